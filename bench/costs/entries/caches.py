"""Worst-case log entries of the cache."""

from functools import partial
from typing import Any

from bench.costs.entries.case import Case, Group, Ready
from mufakat_server.services.base.replicated.cancellations import CANCELLED_PER_ENTRY_MAX
from mufakat_server.services.cache.replicated.commands import (
    KEYS_MAX,
    Barrier,
    BeginLarge,
    Change,
    ConditionalWrite,
    DecideLarge,
    Delete,
    EditLine,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    Joined,
    MarkUsed,
    Piece,
    Put,
    PutItem,
    PutMany,
    RenewLeases,
    ReturnLeases,
    SetClocks,
    SetEviction,
    SetKeyEvents,
    SetSharing,
    SetSubscriptions,
    SettleLarge,
    StagePart,
)
from mufakat_server.services.cache.replicated.expiry_and_invalidation import COUNTED_MAX
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.cache.replicated.tables.scripts import SCRIPTS_BYTES_MAX
from mufakat_server.services.cache.replicated.tables.tags import TAGS_PER_LINE_MAX
from mufakat_server.services.cache.replicated.uploads import in_pieces
from mufakat_server.services.protocols.redis.client_state.subscription_table import ROWS_PER_ENTRY_MAX
from mufakat_server.services.protocols.redis.staging.changes import KEY_STEPS, SLICE_STEPS, SPLICE_STEPS
from mufakat_server.services.protocols.redis.writes.log_commands import CHANGE_WEIGHT, PART_WEIGHT

MINUTE_MS = 60_000
#: Number of cache lines in a case. Each line has the maximum number of tags, and no two lines share a tag.
TAGGED = 20_000
KEYS = tuple(f"key-{number}" for number in range(KEYS_MAX))
#: At this size, one more key makes a dict resize and copy all of its items.
LINES = 699_050
#: A value close to the maximum size.
VALUE = b'"%b"' % (b"x" * 1_000_000)


def tags_of(key: str) -> tuple[str, ...]:
    return tuple(f"{key}-{number}" for number in range(TAGS_PER_LINE_MAX))


def tagged(first: int, count: int = KEYS_MAX, *, tag: str = "", ttl_ms: int | None = None) -> tuple[PutItem, ...]:
    """Returns cache lines with 16 tags each. If `tag` is given, it replaces the first tag of every line."""
    keys = [f"key-{number}" for number in range(first, first + count)]
    return tuple((key, b"1", ttl_ms, None, (tag, *tags_of(key)[1:]) if tag else tags_of(key)) for key in keys)


def full(count: int = TAGGED, *, tag: str = "") -> Group:
    """Returns a cache with `count` lines of 16 tags each."""
    group = Group(CacheMachine)
    for first in range(0, count, KEYS_MAX):
        group.apply(PutMany(tagged(first, tag=tag), "n1"))
    return group


def gone() -> Group:
    """Returns a cache where half of the lines and all fill leases expire in a minute. The other half is
    invalidated."""
    group = Group(CacheMachine)
    half = TAGGED // 2
    for first in range(0, half, KEYS_MAX):
        group.apply(PutMany(tagged(first, ttl_ms=MINUTE_MS), "n1"))
    for first in range(half, TAGGED, KEYS_MAX):
        group.apply(PutMany(tagged(first, tag="tag"), "n1"))
    for number in range(half):
        group.apply(Fill(f"absent-{number}", "n1", MINUTE_MS, "boot", ""))
    group.apply(Invalidate("tag"))
    return group


def edit() -> Ready:
    group = full()
    version = group.apply(Put("k", b"1", "n1"))["version"]
    group.machine.limits.set((("bytes_max", 1 << 20),))
    return Ready(group, (EditLine("k", version, "n1", VALUE),))


def evict(command: Put | Incr | PutMany | ConditionalWrite) -> Ready:
    """The size limit was lowered, so the cache is far above the limit."""
    group = full()
    group.machine.limits.set((("bytes_max", 1 << 20),))
    return Ready(group, (command,))


def write_where_evicted() -> Ready:
    """The cache is full, so every new line evicts an old line."""
    group = full()
    group.machine.limits.set((("lines_max", TAGGED),))
    return Ready(group, (PutMany(tagged(TAGGED), "n1"),))


def sweep(*commands: Barrier | Delete | Fill | FillMany | PutMany | ConditionalWrite | SetClocks) -> Ready:
    return Ready(gone(), commands, after_ms=2 * MINUTE_MS)


def grow() -> Ready:
    group = Group(CacheMachine)
    for first in range(0, LINES, KEYS_MAX):
        keys = [f"key-{number}" for number in range(first, min(LINES, first + KEYS_MAX))]
        group.apply(PutMany(tuple((key, b"1", MINUTE_MS, None) for key in keys), "n1"))
    return Ready(group, (Put("new", b"1", "n1", MINUTE_MS),))


def fill_many() -> Ready:
    """A second node becomes a holder of the lines."""
    return Ready(full(), (FillMany(KEYS, "n2"),))


def invalidate() -> Ready:
    return Ready(full(COUNTED_MAX, tag="tag"), (Invalidate("tag", exact=True),))


def change_leases(*, renews: bool) -> Ready:
    group = Group(CacheMachine)
    leases = []
    for number in range(CANCELLED_PER_ENTRY_MAX):
        key = f"absent-{number}"
        told = group.apply(Fill(key, "n1", MINUTE_MS, "boot", ""))["lease"]
        leases.append((key, told, told))
    renewal = RenewLeases(tuple(each[:2] for each in leases), 2_000)
    return Ready(group, (renewal if renews else ReturnLeases(tuple(leases)),))


def changes() -> tuple[Change, ...]:
    return tuple((key, value, ttl_ms, tags, False) for key, value, ttl_ms, _, tags in tagged(0))


def load_scripts() -> Ready:
    """Large scripts evict many small scripts."""
    group = Group(CacheMachine)
    for first in range(0, 16 * KEYS_MAX, KEYS_MAX):
        scripts = tuple(b"return %d" % number for number in range(first, first + KEYS_MAX))
        group.apply(ConditionalWrite((), (), "n1", "sender", first + 1, scripts))
    large = tuple(b"-%d" % number + b"-" * (SCRIPTS_BYTES_MAX // 4 - 1_000) for number in range(4))
    return Ready(group, (ConditionalWrite((), (), "n1", "sender", 1 << 40, large),))


def scatter() -> Ready:
    group, count, change = Group(CacheMachine), 2 * SLICE_STEPS // SPLICE_STEPS, ("k", b"", None, (), False)
    elements = [b"x"] * 50 * count
    group.apply(ConditionalWrite((), (change,), "n1", edits=(("k", "list", None, [(0, 0, elements, elements)]),)))
    splices = [(50 * number, 50 * number + 1, [b""], [b""]) for number in range(count)]
    return Ready(group, (ConditionalWrite((), (change,), "n1", edits=(("k", "list", "k", splices),)),))


def written(count: int) -> tuple[Change, ...]:
    return tuple((f"key-{number}", b"1", MINUTE_MS, (), True) for number in range(count))


def write_most() -> Ready:
    most = written(2 * SLICE_STEPS // KEY_STEPS)
    return Ready(Group(CacheMachine), (ConditionalWrite(tuple((key, 0) for key, *_ in most), most, "n1"),))


def large_commit(step: int) -> Ready:
    part = StagePart(changes=written(PART_WEIGHT // CHANGE_WEIGHT))
    return _last_of([BeginLarge("n1"), part, DecideLarge(1), SettleLarge()][: step + 1])


def upload() -> Ready:
    return _last_of([*in_pieces("name", Put("k", b"1" * (32 << 20), "n1"))])


def _last_of(commands: list[Any]) -> Ready:
    group = Group(CacheMachine)
    for command in commands[:-1]:
        group.apply(command)
    return Ready(group, (commands[-1],))


def subscribe() -> Ready:
    rows = tuple((0, b"%01024d" % number, 1) for number in range(ROWS_PER_ENTRY_MAX))
    return Ready(Group(CacheMachine), (SetSubscriptions("n1", rows),))


CASES = (
    Case("write one more of 700,000 lines", (Put,), grow),
    Case("write a large line where lines of 16 tags are evicted", (Put,), partial(evict, Put("k", VALUE, "n1"))),
    Case("count where lines of 16 tags are evicted", (Incr,), partial(evict, Incr("k", 1, "n1"))),
    Case("edit a line where lines of 16 tags are evicted", (EditLine,), edit),
    Case("write 1,000 lines of 16 tags where lines are swept", (PutMany,), partial(sweep, PutMany(tagged(0), "n1"))),
    Case(
        "commit 1,000 such lines where lines are swept",
        (ConditionalWrite,),
        partial(sweep, ConditionalWrite((), changes(), "n1")),
    ),
    Case("write 1,000 lines of 16 tags where others are evicted", (PutMany,), write_where_evicted),
    Case("replace 1,000 lines of 16 tags", (PutMany,), lambda: Ready(full(), (PutMany(tagged(0, tag="tag"), "n1"),))),
    Case("read 1,000 lines that are gone", (FillMany,), partial(sweep, FillMany(KEYS, "n2"))),
    Case("read 1,000 lines that another node holds", (FillMany,), fill_many),
    Case("mark 1,000 lines as used", (MarkUsed,), lambda: Ready(full(), (MarkUsed(KEYS),))),
    Case("share every line", (SetSharing,), lambda: Ready(full(), (SetSharing("n2", is_sharing=True),))),
    Case("get a lease where others have ended", (Fill,), partial(sweep, Fill("k", "n2", MINUTE_MS, "boot", ""))),
    Case("delete a line where lines are swept", (Delete,), partial(sweep, Delete("key-1"))),
    Case("a barrier where lines are swept", (Barrier,), partial(sweep, Barrier())),
    Case("an outage where lines are swept", (SetClocks,), partial(sweep, SetClocks(MINUTE_MS, ()))),
    Case("a policy where lines are swept", (SetEviction,), partial(sweep, SetEviction("noeviction"))),
    Case("key events where lines are swept", (SetKeyEvents,), partial(sweep, SetKeyEvents("gE"))),
    Case("10,000 lines have expired, 10,000 leases have ended", (), sweep),
    Case("invalidate a tag and count its lines", (Invalidate,), invalidate),
    Case("give 500 leases back", (ReturnLeases,), partial(change_leases, renews=False)),
    Case("shorten 500 leases", (RenewLeases,), partial(change_leases, renews=True)),
    Case("load large scripts in the place of 16,000 small ones", (ConditionalWrite,), load_scripts),
    Case("change a large collection in as many places as allowed", (ConditionalWrite,), scatter),
    Case("commit as many keys as a batch may write", (ConditionalWrite,), write_most, allowance=2),
    Case("begin a large commit where lines are swept", (BeginLarge,), partial(sweep, BeginLarge("n1"))),
    Case("stage a part of a large commit", (StagePart,), partial(large_commit, 1)),
    Case("decide a large commit", (DecideLarge,), partial(large_commit, 2)),
    Case("settle a large commit", (SettleLarge,), partial(large_commit, 3)),
    Case("join the pieces of a value of 32 MiB", (Piece, Joined), upload, is_counted=False),
    Case("subscribe to 500 channels", (SetSubscriptions,), subscribe),
)
