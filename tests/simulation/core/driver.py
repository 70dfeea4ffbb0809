"""Connects the product's `Driver` with a simulated node, as `raft.node.node.RaftNode` connects it with asyncio."""

from __future__ import annotations

from dataclasses import replace
from random import Random
from typing import TYPE_CHECKING

from mufakat_server.raft.core import snapshotting
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.errors import NoLeader
from mufakat_server.raft.hooks import UNTIMED, ServiceHooks
from mufakat_server.raft.node.driver import Driver
from tests.simulation.core.disk import BARRIER, Write
from tests.simulation.core.machine import NothingCached, SimMachine

if TYPE_CHECKING:
    from tests.simulation.core.node import SimNode


class SimDriver(Driver):
    """The driver of one boot of a node."""

    def __init__(self, node: SimNode, core: RaftCore, random: Random) -> None:
        timing = replace(UNTIMED, stopwatch_s=lambda: node.now_ms() / 1000)
        super().__init__(core, SimMachine(), timing, node.now_ms, random)
        self._node, self._disk, self._plan = node, node.disk, node.group.plan
        self.turn_work_max = self._plan.turn_work_max
        withheld = NothingCached() if core.config.lease_ms else None
        self.service = ServiceHooks(count_waiting=lambda: 0, withheld=withheld)
        self.wants_turn = False
        #: Writes that became durable since the last turn.
        self.completed: list[Write] = []
        self._is_taking = False
        self._restoring: SnapshotMeta | None = None

    def send(self, message) -> bool:
        self._node.reach("before messages")
        self._node.group.network.send(message)
        return True

    def write(self, persist, messages) -> None:
        self._node.reach("after messages")
        self._node.submit(Write(persist or BARRIER, messages))
        self._node.reach("after persist")

    def wake(self) -> None:
        self.wants_turn = True

    def feed_completions(self, now_ms: int) -> None:
        if not self.completed:
            return
        done, self.completed = self.completed, []
        persists = [write.persist for write in done if write.persist is not BARRIER]
        for persist in persists[-1:] if self._plan.group_completions else persists:
            self.core.persisted(persist, now_ms)
        for persist, messages in done:
            if persist.snapshot is not None:
                self.restore(persist.snapshot)
            for message in messages:
                self.dispatch(message)

    def why_loading(self) -> None: ...

    def why_no_leader(self) -> NoLeader:
        return NoLeader("no leader")

    # Snapshots, with the steps of `raft.snapshots.snapshotter`

    def restore(self, meta: SnapshotMeta) -> None:
        self._restoring = meta
        self.proposals.on_snapshot_installed(meta.index)
        self._node.later(self._plan.snapshot_write_us, self._on_snapshot_read, meta)

    def _on_snapshot_read(self, meta: SnapshotMeta) -> None:
        if meta is self._restoring:
            self._restoring = None
            self.machine.restore(self._disk.snapshots[meta.index])
            self.on_restored(meta)
            self._node.group.check_state(self._node)

    def maybe_take_snapshot(self) -> None:
        core, index, every = self.core, self.applier.applied_index, self._plan.snapshot_every
        if self._is_taking or not 0 < every <= index - core.log.snapshot.index:
            return
        if snapshotting.may_take(core, index):
            self._is_taking = True
            self._node.group.check_state(self._node)
            meta = snapshotting.meta_at(core, index, self.applier.applied_time_ms)
            self._node.later(self._plan.snapshot_write_us, self._on_snapshot_written, meta, self.machine.snapshot())

    def _on_snapshot_written(self, meta: SnapshotMeta, data: tuple[bytes, ...]) -> None:
        core, disk = self.core, self._disk
        if core.log.snapshot.index >= meta.index:
            # A newer snapshot has arrived from the leader.
            self._is_taking = False
        elif disk.full or disk.hung or disk.term_at(meta.index) != meta.term:
            # A snapshot marker is written to the same ordered log, after the entries that the snapshot covers.
            self._node.later(2_000, self._on_snapshot_written, meta, data)
        else:
            self._is_taking = False
            disk.snapshot, disk.snapshots[meta.index] = meta, data
            core.snapshot_taken(meta, meta.index - self._plan.retain + 1)
            disk.compact(min(core.log.compacted_index, meta.index))
