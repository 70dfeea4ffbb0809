"""Scripts for the commands and rules that the log versions 17 and 18 added: renewals of several holds, room for new
queues, sets of queues, and delivery limits."""

from collections.abc import Iterable, Iterator
from typing import Any

from tests.released.data.logs.queue import listed
from tests.released.data.logs.workload import SNAPSHOT, WALL_MS, Request, Step, Workload, request

MINUTE_MS, HOUR_MS = 60_000, 3_600_000


def script(group: str, workload: Workload) -> Iterator[Step]:
    """The log starts at version 17. The cache has no new rules, so it gets only random commands."""
    if group == "lock":
        yield from _renewals(workload)
    elif group == "queue":
        yield from _room_for_queues()
        yield from _order_of_queues("before")
    yield from (SNAPSHOT, request("raise_version", version=18))
    if group == "queue":
        yield from _QueueScript(workload).steps()
    yield from (workload.next() for _ in range(60))


def _limit(name: str, value: int | None) -> Request:
    return request("set_limits", limits=[(name, value)])


def _renewals(workload: Workload) -> Iterator[Step]:
    """A renewal shortens, extends or adds a TTL. It skips a hold that has ended, or has another key or owner."""
    ttls_ms = {"short": 500, "long": HOUR_MS, "endless": None, "expired": 100, "released": 500}
    yield from (request("acquire", key=key, owner=key, ttl_ms=ttl_ms) for key, ttl_ms in ttls_ms.items())
    holds = [(key, key, workload.machine.inner.status(key)["holders"][0]["token"]) for key in ttls_ms]
    yield request("acquire", key="short", owner="next", wait_ms=MINUTE_MS, waiter="w", node="n1", boot="b0")
    every, token = request("renew_many", holds=holds, ttl_ms=900)._replace(key="every"), holds[0][2]
    yield from (every, every, request("release", key="released", owner="released"), every)
    yield request("renew_many", holds=[holds[3]] * 2, ttl_ms=100)
    yield from (100, SNAPSHOT, request("renew_many", holds=holds, ttl_ms=900))
    wrong = [("long", "short", token), ("short", "long", token), ("short", "short", token + 1_000)]
    yield from (request("renew_many", holds=wrong, ttl_ms=HOUR_MS), 899, 1, every)


def _send(queue: str, group: str = "", **fields: Any) -> Request:
    return request("enq", queue=queue, payload=b"1", group=group, **fields)


def _fill(queue: str, groups: Iterable[str]) -> Request:
    """Sends a message to each of these message groups."""
    more = [(group, "", False, b"") for group in groups]
    return request("enq_batch", messages=[(queue, b"1", 0, 0, 0)] * len(more), more=more)


def _take(queue: str, count: int = 10, op: str = "deq", **fields: Any) -> Request:
    return request(op, queue=queue, max=count, visibility_ms=HOUR_MS, **fields)


def _from_set(members: dict[str, Any], count: int = 1, **fields: Any) -> Request:
    return request("deq_set", **members, max=count, **fields)


def _exception(queue: str, group: str, **fields: Any) -> Request:
    return request("config_group", queue=queue, group=group, **fields)


def _room_for_queues() -> Iterator[Step]:
    """At `queues_max`, a new queue replaces the one that has been idle longest, if that is ten minutes or more."""
    yield request("config", queue="configured", dead_letter_queue="failed", dedup_window_ms=HOUR_MS)
    yield from (_send("busy"), request("config", queue="scheduled"), request("config", queue="declared"))
    message = {"queue": "scheduled", "payload": b"1", "priority": 0, "delay_ms": 0, "ttl_ms": 0}
    times = {"cron": "", "zone": "", "every_ms": HOUR_MS, "since_ms": WALL_MS, "next_ms": WALL_MS + HOUR_MS}
    yield request("schedule", name="hourly", missed="last", **message, **times)
    for queue in "edcba":
        yield from (_send(queue), request("pop", queue=queue), 1)
    yield from (_limit("queues_max", 10), 10 * MINUTE_MS - 6, request("config", queue="declared"), SNAPSHOT)
    yield from (_send("first"), 1, _send("first"), _send("second"), 4)
    # A batch needs room for all its queues, and never replaces one of them.
    for queues in ("vwxyz", "dx"):
        yield request("enq_batch", messages=[(queue, b"1", 0, 0, 0) for queue in queues])
    yield from (request("config", queue="y", dead_letter_queue="z"), _send("last", "g"))
    yield from (request("unschedule", name="hourly"), _send("last", "g"), _limit("queues_max", None))


def _order_of_queues(name: str) -> Iterator[Step]:
    """From version 18 on, its first message moves a queue to the end of the snapshot."""
    yield from (request("config", queue=f"{name} {each}") for each in "ab")
    yield from (_send(f"{name} {each}") for each in "bab")


class _QueueScript:
    """The cases of version 18. Some commands need the ids of the messages that are in flight."""

    def __init__(self, workload: Workload) -> None:
        self._machine = workload.machine

    def steps(self) -> Iterator[Step]:
        yield from _order_of_queues("after")
        yield from self._turns()
        yield from self._stored_lists()
        yield from self._skipped_queues()
        yield from self._limits_of_a_queue()
        yield from self._limits_of_groups()
        yield from self._exceptions()
        yield from self._holds()
        yield from self._many_groups()

    def _running(self, queue: str) -> list[int]:
        return sorted(self._machine.inner.store.queues[queue].running)

    def _acks(self, queue: str) -> Iterator[Step]:
        return (request("ack", msg_id=each) for each in self._running(queue))

    def _turns(self) -> Iterator[Step]:
        """All sets share the turns. A new queue waits for its turn, and a strict list ignores the turns."""
        prefix, both, strict = {"key": "t:"}, listed("t:a", "t:b"), listed("t:b", "t:a", is_strict=True)
        yield from (_from_set(prefix), _from_set(prefix, waits=True), _fill("t:a", "abcdef"), _fill("t:b", "abcdef"))
        first = _from_set(prefix, 3, visibility_ms=900, consumer="c1", node="n1")._replace(key="turns")
        yield from (first, first, _fill("t:0", "ab"), SNAPSHOT, _from_set(both), _from_set(prefix, 3))
        yield from (*self._acks("t:b"), first, _from_set(strict, 4), 900, first, _from_set(prefix, 20))
        yield from (_fill("t:a", "xx"), _fill("t:b", "xx"), _from_set(both, 4, several=True))

    def _stored_lists(self) -> Iterator[Step]:
        """A command can omit the names of a list, until nobody has used that list for an hour."""
        used, unused = listed("l:a", "l:b"), listed("l:b", "l:a", is_strict=True)
        short = _from_set(used | {"names": ()})._replace(key="list")
        yield from (_fill("l:a", "abcd"), short, _from_set(used)._replace(key="other"), short, _from_set(unused))
        for _ in range(3):
            yield from (50 * MINUTE_MS, _from_set(used | {"names": ()}))
        yield from (SNAPSHOT, _from_set(unused | {"names": ()}), _from_set(unused))

    def _skipped_queues(self) -> Iterator[Step]:
        """A set skips closed queues and expired messages. A prefix also skips dead-letter queues."""
        prefix = {"key": "s:"}
        yield request("config", queue="s:limited", concurrency=1, dead_letter_queue="s:failed")
        yield from (request("config", queue="s:paused", paused=True), _send("s:expired", ttl_ms=1), 1)
        yield from (_fill(f"s:{each}", "abc") for each in ("limited", "paused", "failed", "plain"))
        yield from (_limit("in_flight_per_queue_max", 2), _from_set(prefix, 10), _from_set(prefix, waits=True))
        yield from (_from_set(listed("s:failed", "s:paused")), _limit("in_flight_per_queue_max", None))
        yield from (_from_set(prefix, 10), request("delete", queue="s:limited", force=True), _from_set(prefix, 10))

    def _limits_of_a_queue(self) -> Iterator[Step]:
        """Every kind of delivery counts. A lower limit takes no message away."""
        yield from (request("config", queue="own", concurrency=2, per_second=2.0, burst=3), _fill("own", [""] * 20))
        yield from (_take("own"), request("pop", queue="own"), _take("own", op="receive", waits=True))
        yield from (*self._acks("own"), _take("own"), _take("own", waits=True), SNAPSHOT)
        yield from (499, request("pop", queue="own"), 1, request("pop", queue="own"), 500, _take("own", op="receive"))
        yield from (request("config", queue="own", concurrency=1), 5_000, _take("own"))
        # The default burst is the deliveries of 100 ms.
        yield from (request("config", queue="own", concurrency=0, per_second=30.0, burst=0), _take("own"))
        yield from (33, _take("own"), 1, _take("own"), request("config", queue="own", per_second=0.0), _take("own"))

    def _limits_of_groups(self) -> Iterator[Step]:
        """A requeued message goes before the later ones of its group. A batch with `several` takes one place."""
        yield request("config", queue="each", group_concurrency=2, group_per_second=1.0, group_burst=3)
        yield from (_fill("each", "aaaaaabb"), _send("each"), _take("each"), _take("each", waits=True))
        first, second, *_ = self._running("each")
        yield from (request("ack", msg_id=second), request("config", queue="each", group_concurrency=3))
        yield from (request("nack", msg_id=first), SNAPSHOT, _take("each"))
        yield from self._acks("each")
        yield from (999, _take("each"), 1, _take("each"))
        yield from self._acks("each")
        yield from (request("config", queue="each", group_concurrency=1), 2_000, _take("each", several=True))
        # The messages of a closed group still expire.
        yield from (request("config", queue="each", message_ttl_ms=4_000), 1_000, 1_000)

    def _exceptions(self) -> Iterator[Step]:
        """An exception overrides only its own fields. With a rate, it does not follow the queue's burst."""
        yield from (_exception("missing", "a", reset=True), _limit("queues_max", 1))
        # Each new queue replaces an idle one, until none is left.
        yield from (_exception(f"new {each}", "a", paused=True) for each in range(3))
        yield from (_limit("queues_max", None), request("config", queue="some", group_per_second=1.0, group_burst=2))
        more = _exception("some", "a", concurrency=0, burst=3)._replace(key="exception")
        yield from (more, _exception("some", "b", concurrency=5, per_second=2.0))
        yield from (_exception("some", "c", paused=True), _fill("some", "abcd" * 4), _take("some", 20), SNAPSHOT)
        yield from (_exception("some", "a", reset=True), more, _exception("some", "c", paused=False), 500)
        yield from (_take("some", 20), _exception("some", "b", per_second=0.0), _take("some", 20))
        yield from (request("delete", queue="some", force=True), _fill("some", "bb"), _take("some"))

    def _holds(self) -> Iterator[Step]:
        """A longer hold remains. A resumed scope opens at once, but the nacked message keeps its delay."""
        for op in ("nack", "reject"):
            yield from (request("config", queue=op, group_concurrency=0), _fill(op, ["a", "a", "b", "", ""]))
            yield _take(op)
            long, short, other, ungrouped, last = self._running(op)
            held = request(op, msg_id=long, hold="group", delay_ms=900)._replace(key=op)
            yield from (held, held, request(op, msg_id=short, hold="group", delay_ms=100))
            yield request(op, msg_id=other, receipt="0", hold="queue", delay_ms=HOUR_MS)
            yield request(op, msg_id=other, hold="group", delay_ms=HOUR_MS)
            yield from (request(op, msg_id=ungrouped, hold="group", delay_ms=900), _fill(op, "abc"), SNAPSHOT)
            yield from (899, _take(op), 1, _take(op), _exception(op, "b", paused=False), _take(op))
            yield from (request(op, msg_id=ungrouped, hold="queue", delay_ms=900), _send(op), SNAPSHOT)
            yield from (899, _take(op, waits=True), _from_set({"key": op}), 1, _take(op))
            yield from (request(op, msg_id=last, hold="queue", delay_ms=HOUR_MS), _send(op), _take(op))
            yield from (request("config", queue=op, paused=False), _take(op))

    def _many_groups(self) -> Iterator[Step]:
        """One entry delivers from 500 limited groups, and checks 2,000 waiting messages against a new limit."""
        yield request("config", queue="many", group_per_second=0.001)
        yield from (_fill("many", map(str, range(520))) for _ in range(5))
        yield from (_take("many", 1_000), _take("many", 1_000))
        yield from (request("config", queue="many", group_concurrency=2, group_per_second=0.0), SNAPSHOT, 0, 0)
        yield from (_from_set({"key": "many"}, 1_000), *[request("delete", queue="many", force=True)] * 3)
