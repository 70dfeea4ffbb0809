"""A simulated disk with an ordered write queue, a durable state, and crashes.

At a power loss, each unsynced record is independently kept, lost or torn. Recovery stops at the first incomplete
record and discards all later records.
"""

from collections import deque
from collections.abc import Callable
from random import Random
from typing import NamedTuple

from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Entry, HardState, Index, SnapshotMeta
from tests.simulation.invariants.durable import Durable, records_of

#: The write for messages that only wait for the earlier writes.
BARRIER = Persist(None, ())


class DamagedDisk(Exception):
    """The data on disk is corrupt, so the node must not start."""


class Write(NamedTuple):
    persist: Persist
    #: The messages that may be sent once the write is durable.
    messages: tuple[Message, ...]


class SimDisk(Durable):
    """The disk of one node. It survives the node's crashes."""

    def __init__(self) -> None:
        super().__init__()
        #: The data of the snapshots that this node has taken or received, by index.
        self.snapshots: dict[Index, tuple[bytes, ...]] = {}
        self.queue: deque[Write] = deque()
        #: Number of writes that the fsync in progress covers.
        self.syncing = 0
        self.full = self.hung = self.fail_next_sync = self.damaged = False

    @property
    def queued_bytes(self) -> int:
        """Approximate size of the queued entries."""
        return sum([len(entry.data) + 40 for write in self.queue for entry in write.persist.entries])

    def complete_sync(self) -> list[Write]:
        """Makes the writes of the fsync in progress durable, and returns them."""
        done = [self.queue.popleft() for _ in range(self.syncing)]
        self.syncing = 0
        for write in done:
            for record in records_of(write.persist):
                self.write(record)
        return done

    def crash(self, random: Random, count: Callable[[str], None]) -> None:
        """Simulates a power loss: decides which unsynced records survive, and empties the queue."""
        whole = True
        for write in self.queue:
            for record in records_of(write.persist):
                fate = random.choice(("kept", "kept", "lost", "torn"))
                count(f"fault: unsynced record {fate}")
                if fate != "kept":
                    whole = False
                elif whole:
                    self.write(record)
        self.queue.clear()
        self.syncing = 0
        self.full = self.hung = self.fail_next_sync = False

    def recover(self) -> tuple[HardState, SnapshotMeta | None, list[Entry]]:
        """Returns the state that a starting node reads, with the entries after the snapshot. Raises `DamagedDisk`."""
        if self.damaged:
            raise DamagedDisk
        first = self.snapshot.index if self.snapshot is not None else 0
        return self.hard_state, self.snapshot, self.entries[first - self.base_index :]

    def compact(self, index: Index) -> None:
        """Drops the entries up to `index`, which the durable snapshot covers."""
        if index > self.base_index:
            del self.entries[: index - self.base_index]
            self.base_index = index
