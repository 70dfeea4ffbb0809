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


class SnapshotStore(LineStore):
    """A `LineStore` that can save and restore its state."""

    #: The flags of the last `SetKeyEvents`.
    key_events = ""

    def snapshot(self) -> Iterator[list[Any]]:
        """Copies the references to all lines now, and returns an iterator that encodes them row by row."""
        directories = sorted((d for d in self._directories if d.lines), key=lambda d: d.holders)
        lines, pinned = self._lines.unpinned(), list(self._pinned.values())
        head: list[list[Any]] = [["machine", self._time_ms, self._evicted, self._expired]]
        if self.offsets or self.outages_ms:
            head.append(["clocks", self.outages_ms, [[node, *each] for node, each in self.offsets.items()]])
        if self.is_policy_set or self._spared_from or self._admission.lowest:
            name = self.policy.name if self.is_policy_set else None
            head.append(["eviction", name, self._spared_from, dict(self._admission.lowest)])
        if self.key_events:
            head.append(["key_events", self.key_events])
        head += [["dead", tag, index] for tag, index in self._tags.dead()]
        kept = chain(
            self._sender_results.rows(), self._removals.rows(), self.scripts.rows(), self._fill_leases.rows()
        )
        kept = chain(kept, self.subscriptions.rows(), self._uploads.rows(), self.replies.rows())
        kept = chain(kept, () if self.large is None else self.large.rows())
        return chain(head, kept, encode_lines(directories, lines, pinned))

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Loads the rows of `snapshot` into an empty store."""
        records = iter(records)
        table, self._time_ms, self._evicted, self._expired = next(records, (None, 0, 0, 0))
        if table != "machine":
            raise ValueError(f"a cache snapshot begins with the table 'machine', not {table!r}")
        dead: list[tuple[str, int]] = []
        lines: list[Line] = []
        for line in decode_lines(self._without_head(records, dead), self._directories):
            lines.append(line)
            if line.category >= PINNED:
                # This keeps the order of the snapshot, which differs from the LRU order.
                self._pinned[line.key] = line
            self._keys.add(line.key)
            self.by_checksum.add(line.key)
            line.directory.lines += 1
        self._restore_orders(lines, dead)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Does nothing. Other services advance their counters here, so that a restored backup reuses no id or token.
        The cache's versions and lease tokens are log indexes, and the restore already advances the log index."""

    def _without_head(self, records: Iterator[list[Any]], dead: list[tuple[str, int]]) -> Iterator[list[Any]]:
        """Yields the rows of lines and directories. Collects invalidated tags in `dead`, and loads the other rows."""
        for record in records:
            if record[0] == "dead":
                dead.append((record[1], record[2]))
            elif record[0] in _LEASE_TABLES:
                self._fill_leases.restore_row(record)
            elif record[0] == "commit":
                self._sender_results.restore_row(record)
            elif record[0] == "removals":
                self._removals.restore_row(record)
            elif record[0] == "piece":
                self._uploads.restore_row(record)
            elif record[0] == "replies":
                self.replies.restore_row(record)
            elif record[0] == "large":
                if self.large is None:
                    self._set_large(LargeCommitState(convert(record[2:], Progress)))
                else:
                    self.large.restore_row(*record[1:])
            elif record[0] == "eviction":
                _, name, self._spared_from, lowest = record
                self._admission.lowest = dict(lowest)
                if name is not None:
                    self.policy, self.is_policy_set = POLICIES[name], True
            elif record[0] == "key_events":
                self.key_events = record[1]
            elif record[0] == "clocks":
                self.outages_ms, self.offsets = record[1], {node: Offsets(*each) for node, *each in record[2]}
            elif record[0] == "script":
                self.scripts.load(record[1])
            elif record[0] == "subscriptions":
                self.subscriptions.restore_row(record)
            else:
                yield record

    def _restore_orders(self, lines: list[Line], dead: list[tuple[str, int]]) -> None:
        """Rebuilds the LRU order, the deadlines and the tags.

        A log entry handles its keys in sorted order. So sorting by log index, then by key, restores the order.
        """
        for line in sorted_in_runs(lines, key=RECENCY):
            self._lines.put(line, None)
        tagged = []
        due = [line for line in lines if line.expires_at is not None or line.tags]
        for line in sorted_in_runs(due, key=lambda line: (line.version, line.key)):
            if line.sweep_at is not None:
                self._deadlines.add(line.key, line.sweep_at, line.version)
            elif line.expires_at is not None:
                self._late_locks.add((line.expires_at, line.key))
            if line.tags:
                tagged.append(line)
        self._tags.restore(dead, tagged)
