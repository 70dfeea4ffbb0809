"""Invariants of snapshots."""

from mufakat_server.raft.core.membership import decode_configuration
from mufakat_server.raft.core.types import Configuration, EntryKind, SnapshotMeta
from tests.simulation.invariants.observer import Observer
from tests.simulation.invariants.replica import Replica


class SnapshotNeverOlder(Observer):
    """A durable snapshot is never replaced by an older one (known bug 41)."""

    section = "paper 7, known bugs 41 and 51"
    trusts_disks = True

    def __init__(self, group) -> None:
        super().__init__(group)
        self._newest: dict[str, int] = {}

    def on_snapshot(self, node: Replica, meta: SnapshotMeta) -> None:
        if meta.index < self._newest.get(node.id, 0):
            self.fail(f"{node.id} went back from snapshot {self._newest[node.id]} to {meta.index}")
        self._newest[node.id] = meta.index

    def on_start(self, node: Replica) -> None:
        snapshot = node.disk.snapshot
        if (snapshot.index if snapshot else 0) < self._newest.get(node.id, 0):
            self.fail(f"{node.id} restarted without its snapshot at {self._newest[node.id]}")


class SnapshotTruthful(Observer):
    """Snapshot metadata has the index, term and time of a committed entry, and the configuration at that entry."""

    section = "paper 7, thesis 5; known bug 46"

    def __init__(self, group) -> None:
        super().__init__(group)
        #: (index, configuration) of the committed changes. `_looked` is the number of scanned entries.
        self._changes: list[tuple[int, Configuration]] = []
        self._looked = 0

    def on_snapshot(self, node: Replica, meta: SnapshotMeta) -> None:
        known = self.group.truth.entries
        if meta.index > len(known):
            self.fail(f"{node.id} has a snapshot at {meta.index}, committed is {len(known)}")
        entry = known[meta.index - 1]
        if (entry.term, entry.time_ms) != (meta.term, meta.time_ms):
            self.fail(f"{node.id} labels its snapshot {meta}, the entry is {entry}")
        expected = self._configuration_at(meta.index)
        if meta.configuration != expected:
            self.fail(f"{node.id}'s snapshot at {meta.index} carries {meta.configuration}, not {expected}")

    def _configuration_at(self, index: int) -> Configuration:
        known = self.group.truth.entries
        for entry in known[self._looked :]:
            if entry.kind is EntryKind.CONFIGURATION:
                self._changes.append((entry.index, decode_configuration(entry.data)))
        self._looked = len(known)
        for since, configuration in reversed(self._changes):
            if since <= index:
                return configuration
        return self.group.first_configuration
