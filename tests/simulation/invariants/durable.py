"""The Raft state that one node has on its disk, in the form in which recovery would read it."""

from collections.abc import Iterable

from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, HardState, Index, SnapshotMeta, Term


class Durable:
    def __init__(self, snapshot: SnapshotMeta | None = None, entries: Iterable[Entry] = ()) -> None:
        self.hard_state = HardState()
        self.snapshot = snapshot
        #: `entries` has the durable entries after `base_index`, without gaps.
        self.base_index: Index = snapshot.index if snapshot else 0
        self.entries = list(entries)

    @property
    def last_index(self) -> Index:
        return self.base_index + len(self.entries)

    def term_at(self, index: Index) -> Term | None:
        """Returns the term of a durable entry or of the snapshot's last entry, or None if it is not known."""
        if self.snapshot is not None and index == self.snapshot.index:
            return self.snapshot.term
        offset = index - self.base_index
        if 0 < offset <= len(self.entries):
            return self.entries[offset - 1].term
        return 0 if index == 0 else None

    def holds(self, index: Index, term: Term) -> bool:
        """Returns True if the entry is durable, in the log or in the snapshot."""
        if self.snapshot is not None and index <= self.snapshot.index:
            return True
        return self.term_at(index) == term

    def write(self, record: HardState | SnapshotMeta | Entry) -> None:
        """Stores one record. A leader's snapshot replaces the log, and an entry replaces all later entries."""
        if isinstance(record, HardState):
            self.hard_state = record
        elif isinstance(record, SnapshotMeta):
            self.snapshot, self.entries, self.base_index = record, [], record.index
        elif record.index > self.base_index:
            assert record.index <= self.last_index + 1, "a hole in the log on disk"
            del self.entries[record.index - self.base_index - 1 :]
            self.entries.append(record)


def records_of(persist: Persist) -> list[HardState | SnapshotMeta | Entry]:
    """Returns the records of a write, in the order in which they reach the disk."""
    return [record for record in (persist.hard_state, persist.snapshot, *persist.entries) if record is not None]
