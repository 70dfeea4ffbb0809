"""A simulated disk with an ordered write queue, a durable state, and crashes.

A `Persist` is written as a sequence of records: the hard state, the leader's snapshot, and then each entry. At a
power loss, each unsynced record is independently kept, lost or torn. Recovery stops at the first incomplete record
and discards all later records.

The durable state is stored as recovery would read it, so that checks can inspect it after every event.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from dataclasses import dataclass
from random import Random

from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, HardState, Index, SnapshotMeta, Term

#: Number of recent snapshots, local or installed, that a node can still send to peers.
SNAPSHOTS_KEPT = 2


class DamagedDisk(Exception):
    """The data on disk is corrupt, so the node must not start."""


@dataclass(slots=True)
class Write:
    """A queued `Persist`, and the messages that may be sent once it is durable."""

    persist: Persist | None
    messages_after: tuple[Message, ...]
    snapshot_data: tuple[bytes, ...] = ()


class SimDisk:
    """The disk of one node. It survives the node's crashes."""

    def __init__(self) -> None:
        self.hard_state = HardState()
        self.snapshot: SnapshotMeta | None = None
        self.snapshot_data: tuple[bytes, ...] = ()
        #: Snapshots that can be sent to peers, by index. The newest one is the durable snapshot.
        self.snapshots: dict[Index, tuple[bytes, ...]] = {}
        #: `entries` has the durable entries after `base_index`, without gaps.
        self.base_index: Index = 0
        self.entries: list[Entry] = []
        self.queue: deque[Write] = deque()
        #: Number of writes that the fsync in progress covers.
        self.syncing = 0
        self.full = False
        self.hung = False
        self.fail_next_sync = False
        self.damaged = False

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

    @property
    def queued_bytes(self) -> int:
        """Approximate size of the queued entries."""
        persists = [write.persist for write in self.queue if write.persist is not None]
        return sum([len(entry.data) + 40 for persist in persists for entry in persist.entries])

    def complete(self, count: int) -> list[Write]:
        """Makes the first `count` queued writes durable and returns them."""
        done = [self.queue.popleft() for _ in range(count)]
        self.syncing = 0
        for write in done:
            if write.persist is not None:
                for record in _records(write):
                    record(self)
        return done

    def crash(self, random: Random, cover: Callable[[str], None]) -> None:
        """Simulates a power loss: decides which unsynced records survive, and empties the queue."""
        whole = True
        for write in self.queue:
            if write.persist is None:
                continue
            for position, record in enumerate(_records(write)):
                fate = random.choice(("kept", "kept", "lost", "torn"))
                cover(f"fault: unsynced record {fate}")
                if whole and fate == "kept":
                    record(self)
                    cover("unsynced record survived a crash")
                elif fate == "kept":
                    cover("record behind a torn one was cut off")
                else:
                    if whole and position:
                        cover("write was torn in its middle")
                    whole = False
        self.queue.clear()
        self.syncing = 0
        self.full = self.hung = self.fail_next_sync = False

    def recover(self) -> tuple[HardState, SnapshotMeta | None, tuple[bytes, ...], list[Entry]]:
        """Returns the state that a starting node reads, with the entries after the snapshot. Raises `DamagedDisk`."""
        if self.damaged:
            raise DamagedDisk
        first = self.snapshot.index if self.snapshot is not None else 0
        return self.hard_state, self.snapshot, self.snapshot_data, self.entries[first - self.base_index :]

    def store_snapshot(self, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        """Stores a snapshot that this node took. Its last entry must already be durable."""
        assert self.term_at(meta.index) == meta.term, "a snapshot is marked behind its last entry"
        assert self.snapshot is None or meta.index > self.snapshot.index, "never store an older snapshot"
        self.snapshot, self.snapshot_data = meta, data
        self._keep(meta.index, data)

    def compact(self, index: Index) -> None:
        """Drops the entries up to `index`, which a durable snapshot covers."""
        assert self.snapshot is not None and index <= self.snapshot.index, "compaction before the snapshot"
        drop = min(index, self.last_index) - self.base_index
        if drop > 0:
            del self.entries[:drop]
            self.base_index += drop

    def _keep(self, index: Index, data: tuple[bytes, ...]) -> None:
        self.snapshots[index] = data
        while len(self.snapshots) > SNAPSHOTS_KEPT:
            del self.snapshots[min(self.snapshots)]

    # Records

    def write_snapshot(self, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        self.snapshot, self.snapshot_data = meta, data
        self.entries, self.base_index = [], meta.index
        self._keep(meta.index, data)

    def write_hard_state(self, hard_state: HardState) -> None:
        self.hard_state = hard_state

    def write_entry(self, entry: Entry) -> None:
        if entry.index <= self.base_index:
            return
        assert entry.index <= self.last_index + 1, "a hole in the log on disk"
        del self.entries[entry.index - self.base_index - 1 :]
        self.entries.append(entry)


def _records(write: Write) -> list[Callable[[SimDisk], None]]:
    persist = write.persist
    assert persist is not None
    records: list[Callable[[SimDisk], None]] = []
    if persist.hard_state is not None:
        hard_state = persist.hard_state
        records.append(lambda disk: disk.write_hard_state(hard_state))
    if persist.snapshot is not None:
        meta, data = persist.snapshot, write.snapshot_data
        records.append(lambda disk: disk.write_snapshot(meta, data))
    for entry in persist.entries:
        records.append(lambda disk, entry=entry: disk.write_entry(entry))
    return records
