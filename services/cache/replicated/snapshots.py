"""Writes and loads snapshots of the cache. `services.cache.replicated.line` lists their rows."""

from collections.abc import Iterable, Iterator
from itertools import chain
from typing import Any

from msgspec import convert

from mufakat_server.common.structures.merge_sort import sorted_in_runs

from .commands import Offsets
from .eviction_policies import PINNED, POLICIES
from .large_commit_state import LargeCommitState, Progress
from .line import Line, decode_lines, encode_lines
from .store import LineStore
from .tables.lru_order import RECENCY

_LEASE_TABLES = frozenset({"lease", "invalidated", "forgotten"})


def snapshot(store: LineStore) -> Iterator[list[Any]]:
    """Copies the references to all lines now, and returns an iterator that encodes them row by row."""
    directories = sorted((d for d in store.directories if d.lines), key=lambda d: d.holders)
    lines, pinned = store.lines.unpinned(), list(store.pinned.values())
    head: list[list[Any]] = [["machine", store.time_ms, store.evicted, store.expired]]
    if store.offsets or store.outages_ms:
        head.append(["clocks", store.outages_ms, [[node, *each] for node, each in store.offsets.items()]])
    if store.is_policy_set or store.spared_from or store.admission.lowest:
        name = store.policy.name if store.is_policy_set else None
        head.append(["eviction", name, store.spared_from, dict(store.admission.lowest)])
    if store.key_events:
        head.append(["key_events", store.key_events])
    head += [["dead", tag, index] for tag, index in store.tags.dead()]
    kept = chain(
        store.sender_results.rows(), store.removals.rows(), store.scripts.rows(), store.fill_leases.rows()
    )
    kept = chain(kept, store.subscriptions.rows(), store.uploads.rows(), store.replies.rows())
    kept = chain(kept, () if store.large is None else store.large.rows())
    return chain(head, kept, encode_lines(directories, lines, pinned))


def restore(store: LineStore, records: Iterable[list[Any]]) -> None:
    """Loads the rows of `snapshot` into an empty store."""
    records = iter(records)
    table, store.time_ms, store.evicted, store.expired = next(records, (None, 0, 0, 0))
    if table != "machine":
        raise ValueError(f"a cache snapshot begins with the table 'machine', not {table!r}")
    dead: list[tuple[str, int]] = []
    lines: list[Line] = []
    for line in decode_lines(_without_head(store, records, dead), store.directories):
        lines.append(line)
        if line.category >= PINNED:
            # This keeps the order of the snapshot, which differs from the LRU order.
            store.pinned[line.key] = line
        store.keys.add(line.key)
        store.by_checksum.add(line.key)
        line.directory.lines += 1
    _restore_orders(store, lines, dead)


def _without_head(store: LineStore, records: Iterator[list[Any]], dead: list[tuple[str, int]]) -> Iterator[list[Any]]:
    """Yields the rows of lines and directories. Collects invalidated tags in `dead`, and loads the other rows."""
    for record in records:
        if record[0] == "dead":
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
                store.set_large(LargeCommitState(convert(record[2:], Progress)))
            else:
                store.large.restore_row(*record[1:])
        elif record[0] == "eviction":
            _, name, store.spared_from, lowest = record
            store.admission.lowest = dict(lowest)
            if name is not None:
                store.policy, store.is_policy_set = POLICIES[name], True
        elif record[0] == "key_events":
            store.key_events = record[1]
        elif record[0] == "clocks":
            store.outages_ms, store.offsets = record[1], {node: Offsets(*each) for node, *each in record[2]}
        elif record[0] == "script":
            store.scripts.load(record[1])
        elif record[0] == "subscriptions":
            store.subscriptions.restore_row(record)
        else:
            yield record


def _restore_orders(store: LineStore, lines: list[Line], dead: list[tuple[str, int]]) -> None:
    """Rebuilds the LRU order, the deadlines and the tags.

    A log entry handles its keys in sorted order. So sorting by log index, then by key, restores the order.
    """
    for line in sorted_in_runs(lines, key=RECENCY):
        store.lines.put(line, None)
    tagged = []
    due = [line for line in lines if line.expires_at is not None or line.tags]
    for line in sorted_in_runs(due, key=lambda line: (line.version, line.key)):
        if line.sweep_at is not None:
            store.deadlines.add(line.key, line.sweep_at, line.version)
        elif line.expires_at is not None:
            store.late_locks.add((line.expires_at, line.key))
        if line.tags:
            tagged.append(line)
    store.tags.restore(dead, tagged)
