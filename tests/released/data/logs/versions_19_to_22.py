"""Scripts for the commands and rules that the log versions 19 to 22 added: copies, mixed slots, reports of space, and
preconditions. `queue_versions_19_to_22` has the cases of the queue."""

from collections.abc import Iterator, Sequence
from itertools import takewhile
from typing import Any

from tests.released.data.logs.cache_version_9 import POLICIES, SETTLE, key_tag
from tests.released.data.logs.queue_versions_19_to_22 import QueueCases
from tests.released.data.logs.redis_commits import KEEP_VALUE, splice, store_of
from tests.released.data.logs.versions_15_and_16 import AMPLE
from tests.released.data.logs.workload import RISE, SNAPSHOT, WALL_MS, Case, Request, Step, Workload, request

HOUR_MS = 3_600_000


def script(group: str, workload: Workload, rises: Sequence[int]) -> Iterator[Step]:
    """The log starts at version 18, and rises to each of `rises`. A case surrounds the rise that brings its version.

    The cases continue in reverse order, so only the first ones may let much time pass.
    """
    cases = _cases(group, workload, is_direct=len(rises) == 1)
    for version in rises:
        due = [case for since, each in cases.items() if workload.machine.version < since <= version for case in each]
        for case in due:
            yield from _until_rise(case)
        yield from (SNAPSHOT, request("raise_version", version=version), SNAPSHOT)
        for case in reversed(due):
            yield from _until_rise(case)
    yield from _reports()
    yield from (workload.next() for _ in range(60))


def _until_rise(case: Case) -> Iterator[Step]:
    return (step for step in takewhile(lambda step: step != RISE, case) if step != RISE)


def _cases(group: str, workload: Workload, *, is_direct: bool) -> dict[int, list[Case]]:
    """Returns the cases by log version. A log adopts the default policy only once, so each log has one outcome."""
    if group == "lock":
        return {20: [_mixed_slots()], 22: [_later_holds(workload)]}
    if group == "cache":
        return {19: [_copies(workload), _default_policy(workload, fits=not is_direct)], 22: [_edits(workload)]}
    return QueueCases(workload.machine).by_version()


def _limit(name: str, value: int | None) -> Request:
    return request("set_limits", limits=[(name, value)])


def _reports() -> Iterator[Step]:
    """The state machine only stores the short and the absent voters. Each decision replaces the previous one."""
    ample, absent = {"memory_bytes": AMPLE, "disk_bytes": AMPLE}, [("n2", 5, 7), ("n3", 0, 1 << 40)]
    yield from (request("set_room", **ample, short_node="n1"), request("set_room", **ample, absent=absent))
    yield request("set_room", memory_bytes=1 << 30, disk_bytes=1 << 31, short_node="n3", absent=absent[1:])
    yield from (SNAPSHOT, 0, request("set_room", **ample))


# Locks


def _slot(key: str, owner: str, slots: int, *, waits: bool = False, **fields: Any) -> Request:
    waiter = {"wait_ms": HOUR_MS, "waiter": f"{key} {owner} {slots}", "node": "n1", "boot": "b0"} if waits else {}
    return request("acquire", key=key, owner=owner, exclusive=False, slots=slots, **waiter, **fields)


def _mixed_slots() -> Case:
    """The lowest `slots` among the holders and the request applies. The rise admits the waiters that now fit."""
    yield from _semaphore("before")
    yield from (_slot("rise", "a", 3), *(_slot("rise", owner, 5, waits=True) for owner in "bcd"))
    yield RISE
    yield from (0, request("release", key="rise", owner="a"))
    yield from _semaphore("after")


def _semaphore(key: str) -> Iterator[Step]:
    yield from (_slot(key, "a", 4), _slot(key, "b", 2), _slot(key, "c", 4)._replace(key=key), _slot(key, "d", 1))
    # A higher value is a repetition, and a lower value is an upgrade.
    yield from (_slot(key, "a", 5), _slot(key, "a", 3), _slot(key, "c", 5, waits=True, take=2))
    yield from (_slot(key, "c", 6, waits=True, take=2), _slot(key, "plain", 0), SNAPSHOT)
    yield from (request("release", key=key, owner=owner) for owner in "ba")
    yield from (_slot(key, "e", 3, ttl_ms=500), _slot(key, "f", 9, waits=True), 500)


def _later_holds(workload: Workload) -> Case:
    """`max_token` spares the holds that were granted later."""
    yield from (request("acquire", key="read", owner=owner, exclusive=False) for owner in "abc")
    yield request("acquire", key="read", owner="writer", wait_ms=HOUR_MS, waiter="writer", node="n1", boot="b0")
    yield RISE
    _, second, third = (each["token"] for each in workload.machine.inner.status("read")["holders"])
    yield request("force_release", key="read", owner="c", max_token=second)
    yield from [request("force_release", key="read", max_token=second)] * 2
    yield from [request("force_release", key="read", max_token=third)._replace(key="forced")] * 2
    yield from (request("force_release", key=key, max_token=third) for key in ("read", "free"))


# The cache


def _put(key: str, **fields: Any) -> Request:
    return request("put", key=key, value=b"1", node="n1", **fields)


def _commit(*keys: str, value: bytes | None = b"1", ttl_ms: int | None = None, **fields: Any) -> Request:
    changes = [(key, value, ttl_ms, (), False) for key in keys]
    return request("commit", versions=(), changes=changes, node="n1", **fields)


def _flush(workload: Workload) -> Request:
    return _commit(*store_of(workload.machine).page("", "", 1_000), value=None)


def _default_policy(workload: Workload, *, fits: bool) -> Case:
    """The rise protects all lines, unless they exceed 7/8 of a limit. A stored rejection has its version's advice."""

    def too_many(number: int) -> Request:
        changes = [(f"job{each}", b"1", None, (), True) for each in range(20)]
        return request("commit", versions=(), changes=changes, node="n1", sender="leader", number=number)

    yield from (_limit("lines_max", 16), *(_put(f"old{each}", ttl_ms=HOUR_MS) for each in range(18)), too_many(1))
    yield _commit(*store_of(workload.machine).page("old", "", 2 if fits else 1), value=None)
    yield RISE
    yield from (_put(f"copy{each}", is_copy=True) for each in range(4))
    yield from (_put("protected"), too_many(2), SNAPSHOT, request("eviction", policy="copies-lru", is_initial=True))
    yield from (_put("protected"), _limit("lines_max", None))


def _copies(workload: Workload) -> Case:
    """The last write decides whether a line is a copy. Each policy then gets more lines than fit."""
    yield request("eviction", policy="copies-lru")
    yield RISE
    for policy in (*POLICIES, "copies-lru"):
        yield from (_flush(workload), request("eviction", policy=policy), _limit("lines_max", 16))
        for each in "abc":
            yield from (_put(f"copy {each}", is_copy=True), _put(f"expiring {each}", ttl_ms=HOUR_MS, is_copy=True))
            items = [(f"many {each}{number}", b"1", HOUR_MS, None) for number in range(3)]
            yield request("mput", items=items, node="n1", copies=(0, 2))
            yield _commit(f"committed {each}", f"committed copy {each}", copies=(1,))
            yield from (
                _put(f"counter {each}", is_copy=True),
                request("incr", key=f"counter {each}", by=1, node="n1"),
            )
            yield from (_put(f"redis {each}", is_copy=True), _put(f"rewritten {each}", is_copy=True))
            yield _commit(f"redis {each}", value=KEEP_VALUE, ttl_ms=HOUR_MS, wall_ms=WALL_MS)
            yield _put(f"rewritten {each}")
        yield SNAPSHOT
    # A large commit protects the copies that it replaces.
    yield from (_flush(workload), *(_put(key, is_copy=True) for key in "abcdefgh"), request("begin_large", node="n1"))
    yield request("stage_part", changes=[(key, b"2", None, (), False) for key in "abcdijklmnop"], wall_ms=WALL_MS)
    yield from (request("decide_large", parts=1), SETTLE, _put("q", is_copy=True), _limit("lines_max", None))


def _edits(workload: Workload) -> Case:
    """An edit keeps all that it does not name, including the category. It invalidates the key tag."""

    def edit(key: str, **fields: Any) -> Request:
        version = store_of(workload.machine).row(key).version
        return request("edit_line", key=key, if_version=version, node="n2", **fields)

    yield RISE
    yield from (_flush(workload), _put("copy", is_copy=True, tags=["t"]), _put("plain", ttl_ms=HOUR_MS))
    yield from (_commit("permanent", wall_ms=WALL_MS), _commit("claimed", claimed=["claimed"], wall_ms=WALL_MS))
    yield _commit("lock", ttl_ms=HOUR_MS, claimed=["lock"], wall_ms=WALL_MS)
    for key in ("copy", "plain", "permanent", "claimed", "lock"):
        for fields in ({"value": b"2"}, {"ttl_ms": 900}, {"tags": ["u"]}, {"ttl_ms": None}, {"tags": []}):
            yield edit(key, **fields)
    yield _put("view", tags=[key_tag("plain")])
    first = edit("plain", value=b"3", ttl_ms=900)
    yield from (first._replace(key="edit"), first._replace(key="edit"), first, SNAPSHOT, 900, first)
    edits = [("list", "list", None, [splice(0, 0, 2)])]
    yield request("commit", versions=(), changes=[("list", KEEP_VALUE, None, (), True)], node="n1", edits=edits)
    yield from (edit("list", ttl_ms=900), _limit("bytes_max", 4_000))
    yield from (edit("permanent", value=b"1" * 4_000), _limit("bytes_max", None))
