"""Scripts for the commands and rules that the log versions 10 to 14 added."""

from collections.abc import Iterator

from tests.released.data.logs.cache_version_9 import key_tag
from tests.released.data.logs.workload import SNAPSHOT, WALL_MS, Request, Step, Workload, features_of, request

#: One step of a sweep handles 1,000 messages.
TWO_STEPS = 1_010
#: `OUTCOMES` requires that these commands meet an outdated scope. Random commands change with each new workload.
OUTDATED = {
    "lock": request("acquire", key="k", owner="outdated"),
    "queue": request("cancel", msg_ids=[1]),
    "cache": request("delete", key="k"),
}


def script(group: str, workload: Workload) -> Iterator[Step]:
    """The log is empty at first, so the scripts can predict ids."""
    yield from {"lock": _locks, "queue": _queues, "cache": _cache}[group](workload)
    # The last scope is outdated.
    for scope in ("team", "#5d41402abc4b2a76", "=client-2", "client-2"):
        sent = workload.next()._replace(key=f"{scope}\1key")
        yield from (sent, workload.retry(sent)._replace(key=sent.key))
    yield OUTDATED[group]._replace(key="client-2\1other")


def _locks(workload: Workload) -> Iterator[Step]:
    """Two waiters lose their requests but keep their places. One returns in time."""
    yield request("acquire", key="k", owner="first", value="before")
    yield from (_waiting(owner, node) for owner, node in (("returns", "n1"), ("stays away", "n2"), ("last", "n3")))
    yield request("cancel_waits", waits=[("k", "returns", "returns n1")], keep_ms=900)
    yield request("drop_waiters", node="n2", keep_ms=900)
    yield from (request("acquire", key="k", owner="first", value="after"), SNAPSHOT)
    yield from (request("release", key="k", owner="first"), 500, _waiting("returns", "n3"))
    yield from (request("release", key="k", owner="returns"), 399, 1, request("force_release", key="k"))


def _waiting(owner: str, node: str) -> Request:
    waiter = {"waiter": f"{owner} {node}", "node": node, "boot": "b0"}
    return request("acquire", key="k", owner=owner, wait_ms=60_000, value=owner, **waiter)


def _queues(workload: Workload) -> Iterator[Step]:
    yield from _sweep_scopes()
    yield from _skipped_runs(workload)
    yield from _disk_limits()


def _sweep_scopes() -> Iterator[Step]:
    """A purge leaves a message that returns meanwhile. A delete leaves newer settings and dead letters."""
    yield from (_send("purged"), request("deq", queue="purged"), _send("source"), request("deq", queue="source"))
    yield from (_fill("purged"), request("start_sweep", op="purge", fields=("purged", (0,))))
    yield from (request("nack", msg_id=1), _fill("doomed"), request("start_sweep", op="delete", fields=("doomed",)))
    yield request("config", queue="source", dead_letter_queue="doomed")
    yield from (request("config", queue="doomed", max_deliveries=7), request("reject", msg_id=2), SNAPSHOT)
    yield from (request("continue_sweep", sweep_id=each) for each in (1, 2))
    yield from (request("pop", queue=queue) for queue in ("purged", "purged", "doomed", "doomed"))


def _skipped_runs(workload: Workload) -> Iterator[Step]:
    """The first message of a schedule is still running at its next due times."""
    yield request(
        "schedule",
        name="report",
        queue="reports",
        payload=b"1",
        priority=0,
        delay_ms=0,
        ttl_ms=0,
        cron="",
        zone="",
        every_ms=500,
        missed="all",
        since_ms=WALL_MS,
        next_ms=WALL_MS + 500,
        dedup_id="id",
    )
    for now_ms in (WALL_MS + 1_000, WALL_MS + 2_000):
        revision = features_of(workload.machine).schedules.get("report").revision
        firing = ("report", revision, (now_ms - 500, now_ms), 0, now_ms, now_ms + 500)
        yield request("fire", firings=[firing], again_ms=now_ms, headers=(b'{"n":"1"}', b'{"n":"2"}'))
        yield from (request("deq", queue="reports"), 300, SNAPSHOT)


def _disk_limits() -> Iterator[Step]:
    """Large payloads count only for the disk. A snapshot lacks them, so they are not delivered after it."""
    yield from (_send("large", 511), _send("large", 512), request("deq", queue="large", max=2))
    yield from (_send("large", 512), request("pop", queue="large"))
    for limit in ("memory_bytes_max", "disk_bytes_max"):
        yield request("set_limits", limits=[(limit, 12_000)])
        yield from [_send(limit, 2_000)] * 8
        yield from [_send(limit, 500)] * 16
        yield from [_send(f"reserve of {limit}")] * 2
        yield from (SNAPSHOT, request("delete", queue=limit), request("set_limits", limits=[(limit, None)]))
    yield request("config", queue="set", max_bytes=1 << 30)
    yield request("delete", queue="large", force=True, after_id=1)


def _send(queue: str, size: int = 1) -> Request:
    return request("enq", queue=queue, payload=b"1" * size)


def _fill(queue: str) -> Request:
    return request("enq_batch", messages=[(queue, b"1", 0, 0, 0)] * TWO_STEPS)


def _cache(workload: Workload) -> Iterator[Step]:
    """A write of the source ends only the fill that has asked for that. The other fill outlives its first lease."""
    tag, store = key_tag("source"), workload.machine.inner.store
    for key, claim in (("rejected", f"1 writes:{tag}"), ("renewed", f"2 {tag}")):
        yield request("fill", key=key, node="n1", lease_ms=900, asker="n1", claim=claim)
    leases = [(key, store.lease_token(key)) for key in ("rejected", "renewed")]
    yield request("put", key="source", value=b"1", node="n1", keep_copy=False)
    yield from (request("renew_leases", leases=leases, ttl_ms=5_000), SNAPSHOT, 1_000)
    yield from (request("put", key=key, value=b"1", node="n1", tags=[tag], lease=lease) for key, lease in leases)
    yield request("fill", key="source", node="n2")
    for _ in range(3):
        yield from (request("incr", key="count", by=1, node="n1", initial_ttl_ms=900), 500)
