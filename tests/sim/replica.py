"""The part of the simulated driver that applies entries, and takes and installs snapshots."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core import snapshotting
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import Entry, EntryKind, Index, SnapshotMeta, Term
from mufakat_server.raft.state_machine import ApplyContext
from tests.sim.disk import SimDisk
from tests.sim.machine import SimMachine

if TYPE_CHECKING:
    from tests.sim.world import World


class Replica:
    id: str
    frozen: bool

    def __init__(self, world: World) -> None:
        self.world = world
        self.disk = SimDisk()
        #: Boot number. Events that were scheduled in an earlier boot are ignored.
        self.life = 0
        self.core: RaftCore | None = None
        self.machine = SimMachine()
        #: Terms of the entries that were applied since the last start or snapshot installation.
        self.applied: dict[Index, Term] = {}
        self.applied_index: Index = 0
        self.snapshot_job: SnapshotMeta | None = None

    def finish_step(self) -> None:
        raise NotImplementedError

    def begin_life(self, snapshot: SnapshotMeta | None, data: tuple[bytes, ...]) -> None:
        self.snapshot_job = None
        self.machine = SimMachine()
        self.applied = {}
        self.applied_index = 0
        if snapshot is not None:
            self._restore(snapshot, data)

    def _restore(self, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        self.machine = SimMachine()
        self.machine.restore(data)
        self.world.on_snapshot_data(self, meta, self.machine.snapshot())
        self.applied = {}
        self.applied_index = meta.index

    def apply(self, entries: tuple[Entry, ...]) -> None:
        world, every = self.world, self.world.plan.snapshot_every
        for entry in entries:
            answer = self._apply_one(entry)
            for hook in world.observers.on_applied:
                hook(self, entry, answer)
            if every and entry.index % every == 0:
                self._begin_snapshot(entry)
        self.core.applied(entries[-1].index)
        self.world.on_applied(self, entries)

    def _apply_one(self, entry: Entry) -> Any:
        assert entry.index == self.applied_index + 1, "entries are applied in order, each once"
        context = ApplyContext(index=entry.index, time_ms=entry.time_ms)
        answer = None
        if entry.kind is EntryKind.COMMAND:
            answer = self.machine.apply(context, entry.data)
        elif entry.kind is EntryKind.ADVANCE:
            self.machine.advance(context)
        answer = (answer, context.events)
        self.applied_index = entry.index
        self.applied[entry.index] = entry.term
        return answer

    def _begin_snapshot(self, entry: Entry) -> None:
        core = self.core
        if self.snapshot_job is not None:
            return
        if not snapshotting.may_take(core, entry.index):
            return
        meta = snapshotting.meta_at(core, entry.index, entry.time_ms)
        self.snapshot_job = meta
        data = self.machine.snapshot()
        self.world.on_snapshot_data(self, meta, data)
        self.world.after(self.world.plan.snapshot_write_us, self._on_snapshot_written, self.life, meta, data)

    def _on_snapshot_written(self, life: int, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        core, disk, world = self.core, self.disk, self.world
        if life != self.life or core is None:
            return
        if disk.snapshot is not None and disk.snapshot.index >= meta.index:
            self.snapshot_job = None
            return
        if self.frozen or disk.full or disk.hung or disk.term_at(meta.index) != meta.term:
            # A snapshot marker is written to the same ordered log, after the entries that the snapshot covers.
            world.after(2_000, self._on_snapshot_written, life, meta, data)
            return
        self.snapshot_job = None
        if core.log.snapshot.index >= meta.index:
            # A newer snapshot from the leader is in the disk queue.
            return
        disk.store_snapshot(meta, data)
        core.snapshot_taken(meta, meta.index - world.plan.retain + 1)
        disk.compact(min(core.log.compacted_index, meta.index))
        for hook in world.observers.on_snapshot:
            hook(self, meta, data, False)
        self.finish_step()

    def install(self, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        self.world.log("install", self.id, meta.index)
        self._restore(meta, data)
        self.core.applied(meta.index)
