"""Scripts for the commands and rules that the log versions 15 and 16 added: sharers, reported uses, and the room."""

from collections.abc import Iterator
from typing import Any

from tests.released.data.logs.cache_version_9 import POLICIES, PURPOSES, SETTLE, Change
from tests.released.data.logs.workload import SNAPSHOT, WALL_MS, Request, Step, Workload, request

#: The room for a resource that is not scarce.
AMPLE = 1 << 62
RESOURCES = ("memory", "disk")
#: About 16 small cache lines fit, so the reserves have space for one and two more.
CACHE_ROOM = 6_000
ENQUEUING, STORING, BOOKKEEPING, DRAINING = PURPOSES


def script(group: str, workload: Workload) -> Iterator[Step]:
    yield from {"lock": _locks, "queue": _queues, "cache": _cache}[group](workload)
    # Random commands meet a small room. The last snapshot has no room.
    for resource in RESOURCES:
        yield _room(**{resource: _size(workload) + 2_000})
        yield from (workload.next() for _ in range(60))
    yield from (_room(), SNAPSHOT)


def _room(memory: int = AMPLE, disk: int = AMPLE) -> Request:
    return request("set_room", memory_bytes=memory, disk_bytes=disk)


def _size(workload: Workload) -> int:
    return int(workload.machine.inner.footprint().data_bytes)


def _limit(name: str, value: int | None) -> Request:
    return request("set_limits", limits=[(name, value)])


def _locks(workload: Workload) -> Iterator[Step]:
    """A full room rejects new holds, waiters and requests of a waiter. Existing holds and waiters continue."""
    for key in RESOURCES:
        new = request("acquire", key=f"new {key}", owner="other")
        yield from (request("acquire", key=key, owner="first"), _waiting(key, "second", "n1"))
        yield from (_room(**{key: _size(workload)}), SNAPSHOT, new)
        yield request("acquire_many", locks=[("a", "exclusive"), ("b", "shared")], owner="other")
        yield from (_waiting(key, "third", "n1"), _waiting(key, "second", "n2"), _waiting(key, "second", "n1"))
        yield from (_room(**{key: _size(workload) + 1}), new, request("acquire", key=key, owner="first"))
        yield from (_room(**{key: 1}), request("release", key=key, owner="first"), _room())
    # A rejection names the lower room, but the limit has precedence.
    for change in (_room(1, 2), _room(2, 1), _room(1, 1), _limit("bytes_max", _size(workload))):
        yield from (change, request("acquire", key="rejected", owner="other"))
    yield _limit("bytes_max", None)


def _waiting(key: str, owner: str, node: str) -> Request:
    waiter = {"waiter": f"{key} {owner} {node}", "node": node, "boot": "b0"}
    return request("acquire", key=key, owner=owner, wait_ms=60_000, **waiter)


def _queues(workload: Workload) -> Iterator[Step]:
    """Nodes check the room before they propose a message. The state machine only stores it."""
    yield from (_room(1, 2), request("enq", queue="jobs", payload=b"1"), SNAPSHOT, request("pop", queue="jobs"))


def _cache(workload: Workload) -> Iterator[Step]:
    rooms = (_evictions(), _reserves(workload), _share(), _large_commits(), _slow_eviction())
    for steps in (_sharers(), _uses(), *rooms):
        yield from steps
        yield from (_room(), _flush(workload))
    # The random commands run with a sharer.
    yield _sharing("n2", True)


def _sharers() -> Iterator[Step]:
    """A sharer holds the old and the new lines, except those without a holder. It keeps them when it leaves."""
    yield from (_put("old"), _put("untouched"), _put("tagged", tags=["t"]), _put("unheld", keep_copy=False))
    yield from (_sharing("n1", True), _put("own"), _sharing("n2", True), _sharing("n2", True), SNAPSHOT)
    yield from (_put("new"), _put("new unheld", keep_copy=False), _commit([_set("redis")]), request("barrier"))
    yield from (_read("old", "unheld", "missing"), _put("old"), request("invalidate", tag="t"))
    yield from (_sharing("n2", False), _sharing("n2", False), _put("new"), request("used", keys=["own"]), SNAPSHOT)
    yield from (_sharing("n2", True), request("delete", key="old"), _sharing("n1", False), _sharing("n2", False))


def _uses() -> Iterator[Step]:
    """A reported use saves a line from eviction. It revives no expired or invalidated line."""
    yield from (_put("expired", ttl_ms=100), _put("tagged", tags=["t"]), request("invalidate", tag="t"), 100)
    yield from (_limit("lines_max", 4), *map(_put, "abcd"))
    yield from (request("used", keys=["b", "a", "b", "missing", "expired", "tagged"]), SNAPSHOT)
    yield from (*map(_put, "efg"), _read(*"abcd"), _limit("lines_max", None))


def _evictions() -> Iterator[Step]:
    """Scarce disk space only rejects growth. Scarce memory evicts, but rejects a line that would evict itself."""
    yield from (_put(key, 500) for key in "abcdefgh")
    yield from (_room(disk=3_000), 100, _put("new"), _put("a", 501), _put("a", 500), _put("a", 499))
    yield from (_room(memory=3_000), SNAPSHOT, 100, _put("new"), _put("large", 3_000), _read(*"abcdefgh"))
    # The limit applies if it is lower.
    yield from (_room(memory=CACHE_ROOM), _limit("bytes_max", 4_000), *(_put(key, 500) for key in "abcdef"))
    yield _limit("bytes_max", None)


def _reserves(workload: Workload) -> Iterator[Step]:
    """Pinned lines fill the room, and then the reserves."""
    for policy in POLICIES:
        for resource in RESOURCES:
            yield from (_flush(workload), request("eviction", policy=policy), _room(**{resource: CACHE_ROOM}))
            yield from (_commit([_set(f"job{each}")], ENQUEUING) for each in range(18))
            for purpose in (STORING, BOOKKEEPING, DRAINING):
                yield _commit([(f"cached{purpose}", b"1", 9_000, (), False)], purpose)
                yield from (_commit([_set(f"{purpose}:{each}")], purpose) for each in range(3))
            # A producer must not take the space that the same write frees.
            swap = [("job0", None, None, (), False), _set("next")]
            yield from (_commit(swap, ENQUEUING), _commit(swap, STORING), SNAPSHOT, *map(_put, "abc"))


def _share() -> Iterator[Step]:
    """Evictable lines keep an eighth of the memory room, even if pinned lines exceed that room."""
    yield from (_commit([_set(f"job{each}") for each in range(40)]), *(_put(key, 24) for key in "abcdef"))
    yield from (_room(memory=2 * CACHE_ROOM), 100, _put("g"), _read(*"abcdefg"))


def _large_commits() -> Iterator[Step]:
    """The room at the time of the decision counts."""
    part = request("stage_part", changes=[_set(key) for key in "abcd"], wall_ms=WALL_MS)
    for room in (_room(memory=1_000), _room(disk=1_000), _room()):
        yield from (request("begin_large", node="n1"), part, room, request("decide_large", parts=1), SETTLE)


def _slow_eviction() -> Iterator[Step]:
    """A smaller room needs several entries to evict the lines. Writes are rejected meanwhile."""
    for prefix in "abc":
        yield request("mput", items=[(f"{prefix}{each}", b"1", None, None) for each in range(800)], node="n1")
    yield from (_room(memory=CACHE_ROOM), *map(_put, "abcd"), 1, 1, 1, _put("e"))


def _sharing(node: str, is_sharing: bool) -> Request:
    return request("sharing", node=node, is_sharing=is_sharing)


def _put(key: str, size: int = 1, **fields: Any) -> Request:
    return request("put", key=key, value=b"1" * size, node="n1", **fields)


def _read(*keys: str) -> Request:
    return request("mfill", keys=keys, node="n3")


def _set(key: str) -> Change:
    return key, b"1", None, (), True


def _commit(changes: list[Change], purpose: int = STORING) -> Request:
    return request("commit", versions=(), changes=changes, node="n1", wall_ms=WALL_MS, purpose=purpose)


def _flush(workload: Workload) -> Request:
    return _commit([(key, None, None, (), False) for key in workload.machine.inner.store.page("", "", 1_000)])
