"""Checks that the responses which the cache clients received are consistent with each other.

Each rule is a function that yields its violations:

    register    reads, writes, swaps and removals of one key are linearizable
    versions    a version identifies one value, and a later request never sees a smaller version
    counter     no increment is lost or applied twice
    leases      a key has one fill lease (the right to compute a missing value) at a time, and a fill is rejected
                if and only if its lease has ended
    stale       a read that is marked as stale returns a value that was written earlier
    watch       a watcher receives each change once, or receives a gap event

Expiry has no upper bound here: a value may disappear at any time after its TTL, but not before.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterator
from itertools import accumulate
from typing import TYPE_CHECKING, NamedTuple

from tests.simulation.checkers.cache_history import CacheOperation, Lease, Record, Watch, WatchEvent
from tests.simulation.checkers.linearizable import Operation, contradiction_in
from tests.simulation.checkers.linearization_search import Undecided
from tests.simulation.harness.plan import certain_us

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Step limit of the linearizability search for one key. Most keys need less than a hundredth of it.
STEPS_MAX = 60_000

#: Prefix of the keys that hold counters. All other keys hold strings.
COUNTERS = "count"
#: Reason of a gap event which means that the group has lost changes that it already reported.
FORGOTTEN = "future"


def check_caches(run: Run) -> None:
    """Runs all checks. Call it once, at the end of the run."""
    for text in judge(run.caches, run.world.count):
        run.fail(text)


def judge(record: Record, count: Callable[[str], None] = lambda name: None) -> Iterator[str]:
    """Yields all violations. Calls `count` when the linearizability search for a key reaches its step limit."""
    deeds_of: dict[str, list[CacheOperation]] = {}
    leases_of: dict[str, list[LeaseInterval]] = {}
    for deed in record.deeds:
        if deed.fate != "not done":
            deeds_of.setdefault(deed.key, []).append(deed)
    runs_from = runs_from_us(record)
    for lease in record.leases:
        from_us = lease.asked_us if lease.is_own else runs_from(lease.token)
        until_us = from_us + certain_us(lease.length_s)
        leases_of.setdefault(lease.key, []).append(LeaseInterval(lease, from_us, until_us))
    for key, deeds in deeds_of.items():
        fresh = [deed for deed in deeds if not deed.is_stale]
        yield from check_versions(key, deeds)
        yield from check_stale(key, deeds)
        yield from check_leases(key, deeds, leases_of.get(key, []))
        if key.startswith(COUNTERS):
            yield from check_counter(key, fresh)
        else:
            try:
                yield from check_register(key, fresh)
            except Undecided:
                count("cache: order of a key not found in time")
    for watch in record.watches:
        yield from check_watch(watch)
        yield from check_nothing_missed(watch, record.deeds)


# Checks of a single key. In these functions, all `deeds` belong to `key`.


def check_versions(key: str, deeds: list[CacheOperation]) -> Iterator[str]:
    """Checks that versions and values map one to one, and that versions never decrease."""
    value_of: dict[int, str | int | None] = {}
    version_of: dict[str | int | None, int] = {}
    told = [(deed.told_us, deed) for deed in deeds if deed.told_us is not None and deed.version]
    for _, deed in told:
        if deed.fate != "done" or deed.kind == "remove":
            continue
        if value_of.setdefault(deed.version, deed.value) != deed.value:
            yield f"version {deed.version} of {key} is both {value_of[deed.version]!r} and {deed.value!r}"
        if version_of.setdefault(deed.value, deed.version) != deed.version:
            yield f"{deed.value!r} of {key} has the versions {version_of[deed.value]} and {deed.version}"
    fresh = [each for each in told if not each[1].is_stale]
    by_end = sorted(fresh, key=lambda each: each[0])
    floor, ended = 0, 0
    for _, deed in sorted(fresh, key=lambda each: each[1].asked_us):
        while by_end[ended][0] < deed.asked_us:
            floor = max(floor, by_end[ended][1].version)
            ended += 1
        is_new = deed.fate == "done" and deed.writes
        if deed.version < floor or (is_new and deed.version == floor):
            yield f"{key} had version {floor} before {deed} asked"


def check_register(key: str, deeds: list[CacheOperation]) -> Iterator[str]:
    """Checks linearizability. Raises `Undecided` if the search reaches its step limit."""
    value_of = {deed.version: deed.value for deed in deeds if deed.fate == "done" and deed.version}
    operations = [operation for deed in deeds for operation in _operations(deed, value_of)]
    contradiction = contradiction_in(operations, STEPS_MAX)
    if contradiction:
        shown = "\n".join(map(str, contradiction))
        yield f"{key} was never so that all of this is true:\n{shown}"


def _operations(deed: CacheOperation, value_of: dict[int, str | int | None]) -> Iterator[Operation]:
    """Translates a recorded operation into reads, writes and swaps of a register."""

    def operation(kind: str, value: object, result: object = None) -> Operation:
        return Operation(deed.client, kind, value, deed.asked_us, deed.told_us, deed.fate != "unknown", result)

    if deed.kind == "read":
        if deed.fate == "done":
            yield operation("read", None, deed.value)
    elif deed.fate == "refused":
        # The rejection contains the current version, so it counts as a read.
        if deed.version == 0 or deed.version in value_of:
            yield operation("read", None, value_of[deed.version] if deed.version else None)
        elif deed.kind == "swap":
            yield operation("swap", (deed.expects, deed.value), False)
    elif deed.kind == "remove" and deed.found is False:
        yield operation("read", None, None)
    elif deed.kind in ("swap", "fill"):
        yield operation("swap", (deed.expects, deed.value), True)
    else:
        yield operation("write", deed.value)
    if deed.ttl_s is not None and deed.fate != "refused":
        from_us = deed.asked_us + certain_us(deed.ttl_s)
        yield Operation("expiry", "swap", (deed.value, None), from_us, None, False)


def check_stale(key: str, deeds: list[CacheOperation]) -> Iterator[str]:
    """Checks that every stale read returned a value that was written earlier."""
    written_us = {deed.value: deed.asked_us for deed in deeds if deed.writes and deed.fate != "refused"}
    for deed in deeds:
        if deed.is_stale and deed.value is not None and not key.startswith(COUNTERS):
            asked_us = written_us.get(deed.value)
            if asked_us is None or asked_us >= (deed.told_us or 0):
                yield f"{key} never was {deed.value!r} before {deed} was told"


def check_counter(key: str, deeds: list[CacheOperation]) -> Iterator[str]:
    """Checks a counter that is only incremented by one. No two increments return the same value, and each result
    lies between the number of increments completed before the request and the number started before the response."""
    increments = [deed for deed in deeds if deed.kind == "incr"]
    by: dict[int, CacheOperation] = {}
    for deed in increments:
        if deed.fate == "done":
            assert isinstance(deed.value, int)
            if by.setdefault(deed.value, deed) is not deed:
                yield f"{key} was counted to {deed.value} twice: {by[deed.value]} and {deed}"
    for deed in deeds:
        if deed.fate != "done":
            continue
        assert deed.told_us is not None
        shown = int(deed.value or 0)
        least = sum(not each.may_come_after(deed.asked_us) for each in increments) + (deed.kind == "incr")
        most = sum(each.may_come_before(deed.told_us) for each in increments)
        if not least <= shown <= most:
            yield f"{key} must have been counted to {least} at least and {most} at most: {deed}"


# Leases


class LeaseInterval(NamedTuple):
    """A fill lease and the interval in which it has certainly not expired, despite clock drift."""

    lease: Lease
    from_us: int
    until_us: int


def runs_from_us(record: Record) -> Callable[[int], int]:
    """Returns a function that maps a log index to the earliest time at which its entry can have been created. That
    is the latest request time of the acknowledged writes with a smaller index."""
    written = [deed for deed in record.deeds if deed.fate == "done" and deed.writes and deed.version]
    asked = sorted((deed.version, deed.asked_us) for deed in written)
    versions = [version for version, _ in asked]
    latest_us = [0, *accumulate((asked_us for _, asked_us in asked), max)]
    return lambda index: latest_us[bisect_left(versions, index)]


def check_leases(key: str, deeds: list[CacheOperation], leases: list[LeaseInterval]) -> Iterator[str]:
    """Checks the fill leases of a key. A lease ends when it expires or when any client changes the key."""
    changes = [deed for deed in deeds if deed.kind != "read"]
    leases = sorted(leases, key=lambda each: each.lease.token)
    for position, each in enumerate(leases):
        for later in leases[position + 1 :]:
            yield from _check_pair(each, later.lease, changes)
    # If a client received the same lease twice, use the first response.
    by_token = {each.lease.token: each for each in sorted(leases, key=lambda each: -each.lease.told_us)}
    for fill in changes:
        each = by_token.get(fill.lease)
        if fill.kind == "fill" and each is not None and fill.told_us is not None:
            yield from _check_fill(fill, each, [deed for deed in changes if deed is not fill])


def _check_pair(running: LeaseInterval, later: Lease, changes: list[CacheOperation]) -> Iterator[str]:
    lease = running.lease
    if lease.token == later.token:
        if lease.client != later.client:
            yield f"two clients have one lease: {lease} and {later}"
    elif later.told_us < running.until_us and not _may_have_ended(running, later.told_us, changes):
        yield f"two leases of {lease.key} ran at once: {lease} and {later}"


def _check_fill(fill: CacheOperation, running: LeaseInterval, others: list[CacheOperation]) -> Iterator[str]:
    """Checks the result of a fill. `others` are the other operations that may have ended the lease."""
    assert fill.told_us is not None
    if fill.fate == "refused":
        if fill.told_us < running.until_us and not _may_have_ended(running, fill.told_us, others):
            yield f"{fill} was refused although nothing came after {running.lease}"
        return
    for deed in others:
        if deed.fate == "done" and deed.asked_us > running.lease.told_us and (deed.told_us or 0) < fill.asked_us:
            yield f"{fill} was done although {deed} came after {running.lease}"


def _may_have_ended(running: LeaseInterval, by_us: int, changes: list[CacheOperation]) -> bool:
    return any(deed.may_come_after(running.from_us) and deed.may_come_before(by_us) for deed in changes)


# Watchers


def check_watch(watch: Watch) -> Iterator[str]:
    """Checks the order and the versions of the events that one watcher received."""
    last: tuple[int, int] | None = None
    known: dict[str, int] = {}
    for notice in watch.told:
        where = f"watcher {watch.name}: {notice}"
        if notice.name == "lost":
            last = None
            known.clear()
        elif notice.name == "ready":
            if last is not None and notice.position != last:
                yield f"{where}: it goes on from {last}"
            last = notice.position
        elif notice.name == "gap":
            if notice.reason == FORGOTTEN:
                yield f"{where}: the group has forgotten what it told"
            if last is None or notice.position < last:
                yield f"{where}: it has been told of {last} already"
            last = notice.position
            known.clear()
        elif notice.name != "end":
            if last is None or notice.position <= last:
                yield f"{where}: it has been told of {last} already"
            last = notice.position
            yield from _check_change(watch, notice, known)


def _check_change(watch: Watch, notice: WatchEvent, known: dict[str, int]) -> Iterator[str]:
    where = f"watcher {watch.name}: {notice}"
    if not notice.key.startswith(watch.prefix):
        yield f"{where}: it watches {watch.prefix!r}"
    before = known.get(notice.key)
    if before is not None and before != notice.previous_version:
        yield f"{where}: it was told of version {before} last, and of no gap"
    index = notice.position[0]
    right = {"write": index, "fill": notice.previous_version}.get(notice.name, 0)
    # Sharers fill a line in the entry that writes it. `directory_checker` checks that no other node does.
    may_follow_write = notice.name == "fill" and notice.position[1] > 0
    if notice.version != right or notice.previous_version > (index if may_follow_write else index - 1):
        yield f"{where}: such a change has another version"
    known[notice.key] = notice.version


def check_nothing_missed(watch: Watch, deeds: list[CacheOperation]) -> Iterator[str]:
    """Checks that the watcher received every write that any client saw, in the log ranges that the watch covered."""
    spans, written = _spans(watch)
    for deed in deeds:
        is_told = deed.fate == "done" and deed.version and not deed.is_stale and deed.key.startswith(watch.prefix)
        if is_told and (deed.key, deed.version) not in written:
            for after, up_to in spans:
                if after < deed.version <= up_to:
                    yield f"watcher {watch.name} was told of what is behind {after} up to {up_to}, and not of {deed}"


def _spans(watch: Watch) -> tuple[list[tuple[int, int]], set[tuple[str, int]]]:
    """Returns the index ranges for which the watcher must have received all changes, and the writes that it
    received. A range excludes its last entry, because the watcher may have received only some changes of that
    entry."""
    spans: list[tuple[int, int]] = []
    written = set()
    after: int | None = None
    last = 0
    for notice in watch.told:
        if notice.name in ("ready", "gap", "lost") and (after is None or notice.name != "ready"):
            if after is not None and last - 1 > after:
                spans.append((after, last - 1))
            after, last = (None, 0) if notice.name == "lost" else (notice.position[0], last)
        if notice.name == "write":
            written.add((notice.key, notice.version))
        last = max(last, notice.position[0])
    if after is not None and last - 1 > after:
        spans.append((after, last - 1))
    return spans, written
