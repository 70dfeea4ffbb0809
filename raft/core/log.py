"""Holds the in-memory copy of the replicated log (paper 5.3, 5.4, 7).

    compacted_index          applied_index   commit_index      durable_index        last_index
          |  entries kept in memory ...                                                 |

Entries up to `compacted_index` exist only in a snapshot. `applied <= commit <= last` and `durable <= last` always
hold, and committed entries never change. A written entry counts as durable only if no pending write replaces it.
For example, one leader replaces entry A with B, and the next leader restores A. The disk writes are A, B, A. After
the first write, the disk matches the log in index and term. But A is not durable yet, because the second write will
overwrite it (etcd's `async_storage_writes_append_aba_race`).
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence

from msgspec.structs import replace

from .types import Entry, Index, SnapshotMeta, Term

#: Memory that an entry uses in addition to its data: the objects of its fields and its list slots.
ENTRY_OVERHEAD_BYTES = 220
#: Limits of `RaftLog.overwritten`: the number of entries, and the bytes that are kept of each entry's data.
OVERWRITTEN_ENTRIES_MAX = 32
OVERWRITTEN_DATA_BYTES_MAX = 64 << 10


class RaftLog:
    """The entries after the compaction point, with the commit, applied, durable and submitted indexes."""

    def __init__(self, snapshot: SnapshotMeta, entries: Sequence[Entry]) -> None:
        #: The latest durable snapshot on this node. A leader sends it to followers that are too far behind.
        self.snapshot = snapshot
        #: Index and term of the last entry that was removed from memory, or (0, 0).
        self.compacted_index: Index = snapshot.index
        self.compacted_term: Term = snapshot.term
        self._entries: list[Entry] = list(entries)
        #: Index of the last entry, even if that entry is compacted. Stored, because it is read very often.
        self.last_index: Index = snapshot.index + len(entries)
        #: `_ends[i]` is `_base_bytes` plus the memory use of the entries up to and including `_entries[i]`.
        self._ends: list[int] = []
        self._base_bytes = 0
        self._count(self._entries)
        for offset, entry in enumerate(self._entries):
            assert entry.index == snapshot.index + 1 + offset, "recovered entries must follow the snapshot"
        #: Highest index that this node knows to be committed.
        self.commit_index: Index = snapshot.index
        #: Highest index that was handed out to be applied to the state machine.
        self.applied_index: Index = snapshot.index
        #: Highest index that is fsynced on this node's disk.
        self.durable_index: Index = self.last_index
        #: Highest index that was handed out to be written to disk.
        self.submitted_index: Index = self.last_index
        self._overwritten: list[Entry] = []

    @property
    def first_index(self) -> Index:
        return self.compacted_index + 1

    @property
    def last_term(self) -> Term:
        return self._entries[-1].term if self._entries else self.compacted_term

    @property
    def last_time_ms(self) -> int:
        """Cluster time of the last entry, or of the snapshot if there is no entry."""
        return self._entries[-1].time_ms if self._entries else self.snapshot.time_ms

    def term_at(self, index: Index) -> Term | None:
        """Returns the term at `index`: 0 for index 0, None if the entry is missing or before `compacted_index`."""
        offset = index - self.compacted_index
        if offset == 0:
            return self.compacted_term
        if offset < 0 or offset > len(self._entries):
            return None
        return self._entries[offset - 1].term

    def entry(self, index: Index) -> Entry:
        """Returns the entry at `index`, which must be in memory."""
        assert self.compacted_index < index <= self.last_index, f"no entry {index} in memory"
        return self._entries[index - self.compacted_index - 1]

    def counted_bytes(self, after: Index, to: Index) -> int:
        """Returns the memory use of the entries in the range (`after`, `to`], which must be in memory."""
        assert self.compacted_index <= after and to <= self.last_index
        return self._bytes_up_to(to) - self._bytes_up_to(after)

    def data_bytes(self, after: Index, to: Index) -> int:
        """Returns the size of the data of the entries in the range (`after`, `to`]."""
        return self.counted_bytes(after, to) - (to - after) * ENTRY_OVERHEAD_BYTES

    @property
    def memory_bytes(self) -> int:
        return self._ends[-1] - self._base_bytes if self._ends else 0

    def first_within(self, to: Index, *, entries_max: int, bytes_max: int) -> Index:
        """Counts entries backward from `to`, while they fit both limits. Returns the lowest index that fits, or
        `to + 1` if no entry fits."""
        least = self._bytes_up_to(to) - bytes_max
        first = self.compacted_index + 1
        if least > self._base_bytes:
            first += 1 + bisect_left(self._ends, least)
        return max(first, to + 1 - entries_max)

    def _bytes_up_to(self, index: Index) -> int:
        offset = index - self.compacted_index
        return self._ends[offset - 1] if offset else self._base_bytes

    def _count(self, entries: Iterable[Entry]) -> None:
        ends = self._ends
        end = ends[-1] if ends else self._base_bytes
        for entry in entries:
            end += len(entry.data) + ENTRY_OVERHEAD_BYTES
            ends.append(end)

    def is_up_to_date(self, last_index: Index, last_term: Term) -> bool:
        """Returns True if a log with this last entry is at least as up-to-date as this log (paper 5.4.1)."""
        return (last_term, last_index) >= (self.last_term, self.last_index)

    def slice(self, start: Index, *, entries_max: int, bytes_max: int, end: Index | None = None) -> list[Entry]:
        """Returns the entries from `start` to `end` inclusive, within both limits. The first entry is returned even
        if it exceeds `bytes_max`."""
        low = start - self.compacted_index - 1
        assert low >= 0, f"entry {start} is compacted away"
        high = len(self._entries) if end is None else end - self.compacted_index
        picked = self._entries[low : min(high, low + entries_max)]
        size = 0
        for count, entry in enumerate(picked):
            size += len(entry.data)
            if size > bytes_max and count:
                return picked[:count]
        return picked

    def append(self, entries: Sequence[Entry]) -> None:
        """Appends `entries`. They replace all existing entries at or after their first index."""
        if not entries:
            return
        first = entries[0].index
        assert self.commit_index < first <= self.last_index + 1, "committed entries never change (paper 5.4)"
        if first <= self.last_index:
            self._keep_overwritten(first)
            del self._entries[first - self.compacted_index - 1 :]
            del self._ends[first - self.compacted_index - 1 :]
            self.durable_index = min(self.durable_index, first - 1)
            self.submitted_index = min(self.submitted_index, first - 1)
        self._entries.extend(entries)
        self.last_index = entries[-1].index
        self._count(entries)

    def _keep_overwritten(self, first: Index) -> None:
        start = first - self.compacted_index - 1
        lost = self._entries[start : start + OVERWRITTEN_ENTRIES_MAX]
        self._overwritten += (replace(entry, data=entry.data[:OVERWRITTEN_DATA_BYTES_MAX]) for entry in lost)
        del self._overwritten[:-OVERWRITTEN_ENTRIES_MAX]

    def overwritten(self) -> list[Entry]:
        """Returns recent entries that another leader has replaced, for display. Their data may be cut off."""
        # A later leader can restore an entry.
        return [entry for entry in self._overwritten if self.term_at(entry.index) != entry.term]

    def conflict_hint(self, index: Index, term: Term) -> tuple[Index, Term]:
        """Returns index and term of the last entry at or before `index` whose term is at most `term`.

        This is the fast backtracking of paper 5.3, which skips a whole conflicting term in one step. The search
        stops at the compaction point, because all entries up to there are committed and match every later leader's
        log.
        """
        index = min(index, self.last_index)
        while index > self.compacted_index:
            own_term = self._entries[index - self.compacted_index - 1].term
            if own_term <= term:
                return index, own_term
            index -= 1
        return self.compacted_index, self.compacted_term

    def commit_to(self, index: Index) -> bool:
        """Advances the commit index. Returns False if it is already at or after `index`."""
        if index <= self.commit_index:
            return False
        assert index <= self.last_index, "cannot commit beyond the end of the log"
        self.commit_index = index
        return True

    def take_committed(self, *, entries_max: int, bytes_max: int) -> tuple[Entry, ...]:
        """Returns the next committed entries to apply, and advances `applied_index`."""
        if self.applied_index >= self.commit_index:
            return ()
        taken = self.slice(
            self.applied_index + 1, entries_max=entries_max, bytes_max=bytes_max, end=self.commit_index
        )
        self.applied_index = taken[-1].index
        return tuple(taken)

    def take_unsubmitted(self) -> tuple[Entry, ...]:
        """Returns the entries that were not yet passed to the disk queue, and advances `submitted_index`."""
        entries = tuple(self._entries[self.submitted_index - self.compacted_index :])
        self.submitted_index = self.last_index
        return entries

    def on_durable(self, index: Index) -> bool:
        """Records that the current entries up to `index` are on disk. Returns False if that was already known."""
        if index <= self.durable_index:
            return False
        assert index <= self.submitted_index, "only submitted entries can be durable"
        self.durable_index = index
        return True

    def compact(self, snapshot: SnapshotMeta, retain_from: Index) -> None:
        """Drops the entries before `retain_from`, but only those that the durable `snapshot` covers."""
        assert snapshot.index <= self.applied_index, "a snapshot covers applied entries only"
        if snapshot.index > self.snapshot.index:
            self.snapshot = snapshot
        drop_to = min(retain_from - 1, self.snapshot.index, self.durable_index, self.submitted_index)
        if drop_to <= self.compacted_index:
            return
        term = self.term_at(drop_to)
        assert term is not None
        self._overwritten = self.overwritten()
        self._base_bytes = self._bytes_up_to(drop_to)
        del self._entries[: drop_to - self.compacted_index]
        del self._ends[: drop_to - self.compacted_index]
        self.compacted_index, self.compacted_term = drop_to, term

    def restore(self, snapshot: SnapshotMeta) -> None:
        """Replaces the whole log with a leader's snapshot (paper 7). Nothing is durable until it is written."""
        assert snapshot.index > self.commit_index, "the snapshot must be newer than the commit index"
        self.snapshot = snapshot
        # A snapshot does not tell which entries it has replaced, or restored.
        self._overwritten.clear()
        self._entries.clear()
        self._ends.clear()
        self._base_bytes = 0
        self.compacted_index, self.compacted_term = snapshot.index, snapshot.term
        self.last_index = self.commit_index = self.applied_index = self.submitted_index = snapshot.index
        self.durable_index = 0
