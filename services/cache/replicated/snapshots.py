"""Writes and loads snapshots of the cache. `services.cache.replicated.line_rows` lists their rows."""

from collections import defaultdict
from collections.abc import Iterable, Iterator
from itertools import chain
from operator import attrgetter
from typing import Any

from mufakat_server.common.structures.merge_sort import sorted_in_parts
from mufakat_server.services.base.replicated.versions import COLUMNS_SINCE

from .commands import Offsets
from .eviction_policies import CATEGORIES, COPIES_AND_LEGACY_LRU, PINNED_CATEGORIES, POLICIES, VOLATILE_FIRST
from .large_commit_state import LargeCommitState, Progress
from .line import Line
from .line_rows import LineDecoder, LineEncoder
from .sharers import Sharers
from .store import LineStore
from .tables.lru_order import RECENCY

_LEASE_TABLES = frozenset({"lease", "invalidated", "forgotten"})
_LINE_TABLES = frozenset({"lines", "line", "pinned", "expiry", "category"})
#: A log entry handles its keys in sorted order. So sorting by log index, then by key, restores the order of writes.
_WRITE_ORDER = attrgetter("version", "key")


def snapshot(store: LineStore, version: int) -> Iterator[list[Any]]:
    """Copies the references to all lines now, and returns an iterator that encodes them row by row."""
    encoder = LineEncoder(sorted((d for d in store.directories if d.lines), key=lambda d: d.holders), store.sharers)
    if version >= COLUMNS_SINCE:
        lines = encoder.column_rows(store.lines.unpinned_orders())
    else:
        lines = encoder.single_rows(store.lines.unpinned())
    pinned = encoder.single_rows(list(store.pinned.values()))
    head: list[list[Any]] = [["machine", store.time_ms, store.evicted, store.expired]]
    if store.offsets or store.outages_ms:
        head.append(["clocks", store.outages_ms, [[node, *each] for node, each in store.offsets.items()]])
    if store.is_policy_set or store.spared_from or store.admission.lowest:
        name = store.policy.name if store.is_policy_set else None
        head.append(["eviction", name, store.spared_from, dict(store.admission.lowest)])
    if not store.is_policy_set and store.policy is not VOLATILE_FIRST:
        head.append(["default_policy", store.policy.name])
    if store.lines.legacy_below:
        head.append(["legacy", store.lines.legacy_below])
    if store.key_events:
        head.append(["key_events", store.key_events])
    if store.sharers.nodes:
        head.append(["sharers", *store.sharers.nodes])
    head += [["dead", tag, index] for tag, index in store.tags.dead()]
    kept = chain(store.sender_results.rows(), store.removals.rows(), store.scripts.rows(), store.fill_leases.rows())
    kept = chain(kept, store.subscriptions.rows(), store.uploads.rows(), store.replies.rows())
    kept = chain(kept, () if store.large is None else store.large.rows())
    return chain(head, kept, encoder.directory_rows(), lines, pinned)


def restore(store: LineStore, records: Iterable[list[Any]]) -> None:
    """Loads the rows of `snapshot` into an empty store.

    The event loop runs beside this function, so no single call into C may handle all lines.
    """
    records = iter(records)
    table, store.time_ms, store.evicted, store.expired = next(records, (None, 0, 0, 0))
    if table != "machine":
        raise ValueError(f"a cache snapshot begins with the table 'machine', not {table!r}")
    dead: list[tuple[str, int]] = []
    keys: list[str] = []
    tagged: list[Line] = []
    by_sweep_time: defaultdict[int, list[Line]] = defaultdict(list)
    for line in store.lines.restore(_in_lru_order(store, _without_head(store, records, dead))):
        keys.append(line.key)
        line.stored_directory.lines += 1
        if line.sweep_at is not None:
            by_sweep_time[line.sweep_at].append(line)
        elif line.expires_at is not None:
            store.late_locks.add((line.expires_at, line.key))
        if line.tags:
            tagged.append(line)
    for part in sorted_in_parts(keys):
        store.keys.add_all(part)
    store.by_checksum.restore(keys)
    while by_sweep_time:
        sweep_at, lines = by_sweep_time.popitem()
        for due in sorted_in_parts(lines, key=_WRITE_ORDER):
            store.deadlines.add_all([line.key for line in due], sweep_at, [line.version for line in due])
    store.tags.restore(dead, chain.from_iterable(sorted_in_parts(tagged, key=_WRITE_ORDER)))


def _in_lru_order(store: LineStore, rows: Iterable[list[Any]]) -> Iterator[list[Line]]:
    """Yields all lines, as short lists of one category. The lines of each category come in LRU order."""
    decoder = LineDecoder(store.directories)
    unsorted: list[list[Line]] = [[] for _ in CATEGORIES]
    for row in rows:
        if row[0] == "lines":
            yield decoder.columns(row)
        elif (line := decoder.single(row)) is not None:
            unsorted[store.lines.category_of(line)].append(line)
            if line.category in PINNED_CATEGORIES:
                # This keeps the order of the snapshot, which differs from the LRU order.
                store.pinned[line.key] = line
    for lines in unsorted:
        yield from sorted_in_parts(lines, key=RECENCY)


def _without_head(store: LineStore, records: Iterator[list[Any]], dead: list[tuple[str, int]]) -> Iterator[list[Any]]:
    """Yields the rows of lines and directories. Collects invalidated tags in `dead`, and loads the other rows."""
    for record in records:
        if record[0] in _LINE_TABLES:
            yield record
        elif record[0] == "dead":
            dead.append((record[1], record[2]))
        elif record[0] in _LEASE_TABLES:
            store.fill_leases.restore_row(record)
        elif record[0] == "commit":
            store.sender_results.restore_row(record)
        elif record[0] == "removals":
            store.removals.restore_row(record)
        elif record[0] == "piece":
            store.uploads.restore_row(record)
        elif record[0] == "replies":
            store.replies.restore_row(record)
        elif record[0] == "large":
            if store.large is None:
                store.set_large(LargeCommitState(Progress.of_row(record[2:])))
            else:
                store.large.restore_row(*record[1:])
        elif record[0] == "eviction":
            _, name, store.spared_from, lowest = record
            store.admission.lowest = dict(lowest)
            if name is not None:
                store.policy, store.is_policy_set = POLICIES[name], True
        elif record[0] == "default_policy":
            store.policy = POLICIES[record[1]]
        elif record[0] == "legacy":
            store.lines.legacy_below = record[1]
            if not store.is_policy_set:
                store.policy = COPIES_AND_LEGACY_LRU
        elif record[0] == "key_events":
            store.key_events = record[1]
        elif record[0] == "sharers":
            store.sharers = Sharers(tuple(record[1:]))
        elif record[0] == "clocks":
            store.outages_ms, store.offsets = record[1], {node: Offsets(*each) for node, *each in record[2]}
        elif record[0] == "script":
            store.scripts.load(record[1])
        elif record[0] == "subscriptions":
            store.subscriptions.restore_row(record)
        else:
            yield record
