"""Expires cache lines (keys with their values) and fill leases, and invalidates the lines of a tag.

A line is dead as soon as it expires or one of its tags is invalidated, and no later command sees it. `sweep` frees
dead lines later, at most `SWEPT_PER_ENTRY_MAX` at a time, so that a million dead lines do not block the node.
"""

from collections.abc import Iterable
from math import inf

from msgspec.structs import replace

from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.versions import ANNOUNCED_WRITES_SINCE, BOUNDED_SINCE, KEY_TAGS_SINCE

from . import eviction, line_changes
from .commands import BeginLarge, Invalidate
from .directory import Directory
from .eviction import EVICTED_PER_ENTRY_MAX
from .line import Invalidated, Written
from .line_changes import LINE_CHANGES_MAX, SWEEP_LINE_CHANGES_MAX
from .results import InvalidateResult
from .store import LineStore
from .tables.chunked_dict import KeySet
from .tables.key_tags import WRITES, key_tag
from .used_names import count_keys

#: A sweep frees at most this many of each: expired lines, invalidated lines, expired leases to compute a value.
SWEPT_PER_ENTRY_MAX = 1000
#: A command sweeps this many items for each of its keys. It thus frees items faster than it adds them, and still
#: responds quickly after a million lines have expired.
SWEPT_PER_KEY = 16
#: A tag invalidation reports how many lines it affected. This count is exact only up to `COUNTED_MAX` lines (a few
#: ms of work). Before log version 8, the limit is `COUNTED_PER_ENTRY_MAX`.
COUNTED_PER_ENTRY_MAX, COUNTED_MAX = 10_000, 2_000
#: Inspecting this many lines costs one work unit.
COUNTED_PER_WORK = 16

INVALIDATED_TOPIC = Topic["Invalidated"]("cache.tag")


# Sweeping


def sweep(store: LineStore, context: ApplyContext, command: Command | None) -> None:
    """Advances cluster time to the entry's time, and frees dead lines and expired leases.

    The amount of work depends on the entry's command, which may be None. If work remains, `next_due_ms`
    reports it as due immediately.
    """
    assert context.time_ms >= store.time_ms, "cluster time ran backward"
    store.time_ms = context.time_ms
    store.line_changes_left = LINE_CHANGES_MAX if context.version >= BOUNDED_SINCE else inf
    # Most entries have nothing to sweep, so check before each call.
    lines_due = store.deadlines.times
    if (lines_due and lines_due[0] <= store.time_ms + store.outages_ms) or (store.outages_ms and store.late_locks):
        sweep_expired(store, context, _swept_max(store, command))
    if store.tags.to_sweep:
        _sweep_dead(store, context, _swept_max(store, command))
    if store.fill_leases.by_key and store.fill_leases.first_due(context.time_ms) is not None:
        _sweep_leases(store, context, _swept_max(store, command))
    evictions_max = EVICTED_PER_ENTRY_MAX if store.limits_evictions else inf
    store.evictable, store.net_added, store.is_spent = 0 if store.is_frozen else evictions_max, 0, False
    if eviction.is_over(store):
        eviction.evict(store, context)
    elif store.spared_from and not store.unsettled:
        store.spared_from = 0


def sweep_expired(store: LineStore, context: ApplyContext, items_max: int) -> None:
    for _ in range(items_max):
        key = _next_due_key(store) if _may_sweep(store) and not store.is_frozen else None
        if key is None:
            return
        line = store.lines[key]
        if line.is_lock and line.expires_at is not None and line.expires_at > store.time_ms:
            store.pinned[key] = replace(line, sweep_at=None)
            store.late_locks.add((line.expires_at, key))
            store.line_changes_left -= 1
            context.work += 1
        elif isinstance(store.unsettled.get(key), Written):
            # The large commit has replaced this line in time, so clients must not be told that it has expired.
            line_changes.drop(store, context, line, "move")
        else:
            line_changes.drop_dead(store, context, line)


def _next_due_key(store: LineStore) -> str | None:
    if store.outages_ms and (lock := store.late_locks.first()) is not None and lock[0] <= store.time_ms:
        return lock[1]
    return store.deadlines.pop_due(store.time_ms + store.outages_ms)


def _sweep_leases(store: LineStore, context: ApplyContext, items_max: int) -> None:
    for _ in range(items_max):
        key = store.fill_leases.first_due(context.time_ms) if _may_sweep(store) else None
        if key is None:
            return
        store.line_changes_left -= 1
        line_changes.end_lease(store, context, key)


def _sweep_dead(store: LineStore, context: ApplyContext, items_max: int) -> None:
    for _ in range(items_max):
        key = store.tags.pop_dead() if _may_sweep(store) else None
        if key is None:
            return
        line_changes.drop_dead(store, context, store.lines[key])


def _may_sweep(store: LineStore) -> bool:
    return store.line_changes_left > LINE_CHANGES_MAX - SWEEP_LINE_CHANGES_MAX


# Invalidation


def invalidate(store: LineStore, context: ApplyContext, command: Invalidate) -> InvalidateResult:
    """Marks all lines with the tag as dead. The result has their number (see `_count`)."""
    store.fill_leases.on_invalidated(command.tag, context.index)
    return {"ok": True, "invalidated": _invalidate_lines(store, context, [command.tag], exact=command.exact)[0]}


def invalidate_key_tags(
    store: LineStore, context: ApplyContext, written: Iterable[str] = (), deleted: Iterable[str] = ()
) -> set[str]:
    """Invalidates the key tags of these keys, and returns the keys whose tag had live lines.

    Call this before the entry's first write. `Tags` treats a line with the entry's index as newer than the
    invalidation. The call frees dead lines, so read the lines of the keys again afterwards.
    """
    if context.version < KEY_TAGS_SINCE or not (store.tags.may_have_key_tags or store.fill_leases.announced):
        return set()
    keys = {key_tag(key): key for key in deleted}
    written_keys = {key_tag(key): key for key in written}
    writes = [WRITES + tag for tag in written_keys] if context.version >= ANNOUNCED_WRITES_SINCE else []
    for name in (*keys, *writes):
        if name in store.fill_leases.announced:
            store.fill_leases.on_invalidated(name, context.index)
    keys |= written_keys
    tags = [tag for tag in keys if store.tags.keys_of(tag)]
    if not tags:
        return set()
    context.spend(len(tags))
    store.line_changes_left -= len(tags)
    counts = _invalidate_lines(store, context, tags, exact=True)
    return {keys[tag] for tag, count in zip(tags, counts, strict=True) if count}


def _invalidate_lines(store: LineStore, context: ApplyContext, tags: list[str], *, exact: bool) -> list[int]:
    """Marks the lines of each tag as dead, frees some of them, and returns their number for each tag."""
    counts, inspected = [], 0
    all_holders = _holders(each for each in store.directories if each.lines)
    for tag in tags:
        keys = store.tags.keys_of(tag)
        lines = _count(store, context, keys, exact=exact and inspected <= COUNTED_MAX)
        inspected += len(keys)
        holders = all_holders
        if inspected <= COUNTED_MAX:
            holders = _holders(map(store.sharers.directory_of, filter(None, map(store.row, keys))))
        store.tags.invalidate(tag, context.index)
        # The event makes the leader delay the response while a node may still serve a line with this tag.
        context.events.append((INVALIDATED_TOPIC, Invalidated(tag, context.index, holders, lines)))
        counts.append(lines)
    _sweep_dead(store, context, SWEPT_PER_ENTRY_MAX)
    return counts


def _count(store: LineStore, context: ApplyContext, keys: KeySet, *, exact: bool) -> int:
    """Returns the number of `keys`. With `exact`, leaves out dead lines if there are few enough keys to check."""
    counted_max = COUNTED_MAX if context.version >= BOUNDED_SINCE else COUNTED_PER_ENTRY_MAX
    if not exact or len(keys) > counted_max:
        return len(keys)
    context.spend(len(keys) // COUNTED_PER_WORK)
    return sum(store.line(key) is not None for key in keys)


def _swept_max(store: LineStore, command: Command | None) -> int:
    if command is None or not store.sweeps_by_command or isinstance(command, BeginLarge):
        return SWEPT_PER_ENTRY_MAX
    return min(SWEPT_PER_ENTRY_MAX, SWEPT_PER_KEY * count_keys(command))


def _holders(directories: Iterable[Directory]) -> tuple[str, ...]:
    return tuple(sorted({node for each in set(directories) for node, _ in each.holders}))
