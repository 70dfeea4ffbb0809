"""Divides this node's memory and disk space among its groups, and keeps their logs short enough for both."""

import gc
from collections.abc import Collection, Mapping
from pathlib import Path

from mufakat_server.common.system.disk_space import CHECK_SECONDS, DiskSpace
from mufakat_server.common.system.memory import release_free_memory
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.raft.events import CURRENT_TOPIC
from mufakat_server.services.base.replicated.replica import HostedReplica
from mufakat_server.services.base.replicated.room import AMPLE, Footprint, Room

from ..context import NodeContext
from .disk import DiskPlan, GroupFiles, plan_disk
from .group_disk import UNLIMITED_BYTES, GroupDisk
from .memory import MemoryGauge, needed_bytes
from .reclaiming import Reclaimer, is_release_quick
from .reports import GroupReports

#: Data grows at most at this rate. A resource is scarce if it could run out within a second.
FILL_BYTES_PER_S = 128 << 20
#: The shortest interval between two measurements of the disk.
CHECK_SECONDS_MIN = 0.25
#: One full group must not stop the others. So a room is at least `ROOM_BYTES_MIN`, and a room in memory is at least
#: `capacity // GUARANTEED_DIVISOR`. A backlog stops that many bytes before the node is full.
ROOM_BYTES_MIN, GUARANTEED_DIVISOR = 1 << 20, 16
#: A queue reaches its share of a room while some space is still free. So a backlog gets its rooms earlier than other
#: groups do. The lead is its size divided by this number.
EARLY_DIVISOR = 4
#: A full node returns its free memory to the system this often, if that is quick, and before it lowers its estimate.
RELEASE_AGAIN_MS = 10_000

logger = get_logger("services.node.space")
# Near the margin, each snapshot can end the shortage for a moment.
shortages = SparseLog(logger)


class SpaceGuard:
    """The groups in `backlogs` stop growing if one voter is full. The others follow the majority."""

    def __init__(self, context: NodeContext, nodes: Mapping[str, HostedReplica], backlogs: Collection[str]) -> None:
        self._context, self._nodes, self._backlogs = context, nodes, backlogs
        self._reports = {
            group: GroupReports(context, node, is_backlog=group in backlogs) for group, node in self._nodes.items()
        }
        self._memory = MemoryGauge(0)
        self._reclaimer = Reclaimer(self._nodes, context.environment.clock_ms)
        self._disks = {group: GroupDisk(node) for group, node in self._nodes.items()}
        self._disk = DiskPlan(AMPLE, 0, 1.0, 0, 0, AMPLE, AMPLE, AMPLE, AMPLE)
        #: The size of all data when the disk was measured, and that of the backlogs with their large payloads.
        self._planned_bytes = self._backlog_bytes = 0
        #: True if the estimates cannot wait for the next measurement of the disk.
        self._is_watching = False
        self._was_short = False
        self._release_due_ms = self._collection_due_ms = 0
        for node in list(self._nodes.values())[:1]:
            node.on_pulse(self._on_pulse)
        for node in self._nodes.values():
            node.subscribe(CURRENT_TOPIC, lambda _: self._check_memory_limit(self._footprints()))

    def on_space(self, space: DiskSpace | None) -> float:
        """Handles a measurement of the disk, or None after an error. Returns the seconds until the next one."""
        context, footprints = self._context, self._footprints()
        if not self._nodes:
            return CHECK_SECONDS
        # An unknown size must not reject writes, or keep a limit that no measurement can lift.
        space = space or DiskSpace(AMPLE, AMPLE)
        files = {group: self._files(group, footprints.get(group)) for group in self._nodes}
        plan = self._disk = plan_disk(space, files.values())
        self._planned_bytes, context.space.disk_margin_bytes = self._live_bytes(footprints), plan.margin_bytes
        self._backlog_bytes = sum([each.backlog_bytes or 0 for each in footprints.values()])
        for group, each in files.items():
            self._disks[group].update(plan, each, self._reports[group].decision, self._free_bytes)
        sizes = {group: _state_bytes(self._nodes[group], each) for group, each in footprints.items()}
        self._reclaimer.update(sizes, context.environment.resident_bytes())
        self._check_memory_limit(footprints)
        self._update(footprints)
        voting = [group for group, node in self._nodes.items() if node.id in node.configuration.voters]
        is_short = any([self._disks[group].state.is_short for group in voting if group in self._backlogs])
        if is_short and not self._was_short:
            shortages.warning(
                "the disk is nearly full, so sends are rejected", free=plan.free_bytes, margin=plan.margin_bytes
            )
        self._was_short = is_short
        left_bytes = plan.spare_bytes - self._backlog_bytes // (2 * EARLY_DIVISOR)
        if plan.append_bytes < UNLIMITED_BYTES:
            left_bytes = min(left_bytes, plan.append_bytes)
        return max(left_bytes / FILL_BYTES_PER_S, CHECK_SECONDS_MIN)

    def _on_pulse(self) -> None:
        if self._is_watching:
            self._update(self._footprints())

    def _footprints(self) -> dict[str, Footprint]:
        machines = {group: node.machine for group, node in self._nodes.items()}
        return {group: each.inner.footprint() for group, each in machines.items() if each.has_state}

    def _live_bytes(self, footprints: dict[str, Footprint]) -> int:
        return sum([_state_bytes(self._nodes[group], each) for group, each in footprints.items()])

    def _files(self, group: str, footprint: Footprint | None) -> GroupFiles:
        node = self._nodes[group]
        usage, reserve_bytes = node.disk_usage(), self._reports[group].decision.reserve_bytes
        files = GroupFiles(usage, usage.snapshot_bytes, 0, reserve_bytes, max(1, len(node.configuration.members)))
        if footprint is None or node.is_rebuilding():
            return files
        # Before log version 14, a snapshot contains the large payloads.
        in_files = 0 if node.machine.payloads is None else footprint.payload_bytes
        state_bytes = _state_bytes(node, footprint) + footprint.payload_bytes - in_files
        return files._replace(state_bytes=state_bytes, payload_bytes=in_files)

    def _free_bytes(self) -> int:
        """Measures the disk on a snapshot thread."""
        try:
            return self._context.environment.look_at_disk([Path(self._context.settings.data_dir)]).free_bytes
        except OSError:
            return AMPLE  # The write will show what is wrong.

    def _check_memory_limit(self, footprints: dict[str, Footprint]) -> None:
        """Reads the limit again, because a container can be resized. Warns if the groups' limits do not fit."""
        context = self._context
        limit = context.settings.memory_limit_bytes or context.environment.memory_limit_bytes()
        if limit != context.space.memory_limit_bytes:
            self._memory, context.space.memory_limit_bytes, context.space.memory_needed_bytes = (
                MemoryGauge(limit),
                limit,
                0,
            )
        if not all([node.is_current and node.machine.has_state for node in self._nodes.values()]):
            return
        needed = needed_bytes(sum([each.data_bytes_max for each in footprints.values()]))
        if needed != context.space.memory_needed_bytes and 0 < limit < needed:
            logger.warning(
                "the data limits do not fit into the memory limit, so the node will reject or evict data earlier",
                limit_bytes=limit,
                needed_bytes=needed,
                advice="raise the memory limit, or lower the data limits (docs/operate/sizing.md)",
            )
        context.space.memory_needed_bytes = needed

    def _resident_bytes(self, live_bytes: int) -> int:
        """Python's small objects cannot reuse the memory of large ones until it has returned to the system."""
        environment, memory = self._context.environment, self._memory
        size, now_ms = environment.resident_bytes(), environment.clock_ms()
        is_due = now_ms >= self._release_due_ms and is_release_quick(size, live_bytes)
        if size <= (memory.full_bytes if is_due else memory.peak_bytes):
            return size
        self._release_due_ms = now_ms + RELEASE_AGAIN_MS
        # The tracebacks of failed requests keep their data. A collection blocks the node, so it is the last resort.
        if size > memory.peak_bytes and now_ms >= self._collection_due_ms and gc.isenabled():
            gc.collect()
            self._collection_due_ms = environment.clock_ms() + RELEASE_AGAIN_MS
        release_free_memory()
        return environment.resident_bytes()

    def _update(self, footprints: dict[str, Footprint]) -> None:
        rooms = self._rooms(footprints)
        for group, reports in self._reports.items():
            reports.update(rooms.get(group), self._disks[group].state)

    def _rooms(self, footprints: dict[str, Footprint]) -> dict[str, Room]:
        """Estimates the data that fits into each group, and limits the logs."""
        live_bytes = self._live_bytes(footprints)
        reserved_bytes = sum([each.reserved_bytes for each in footprints.values()])
        # A state that is being loaded takes memory, but cannot be counted yet. The last estimate stays in effect.
        if any([node.is_rebuilding() for node in self._nodes.values()]):
            self._is_watching = True
            return {}
        capacity, log_bytes_max = AMPLE, self._disk.log_bytes_max
        if self._memory.limit_bytes:
            capacity = self._memory.capacity(
                self._resident_bytes(live_bytes), live_bytes + reserved_bytes, reserved_bytes
            )
            log_bytes_max = min(log_bytes_max, self._memory.log_bytes_max(len(self._nodes)))
        in_memory = capacity - live_bytes - reserved_bytes
        on_disk = self._planned_bytes + self._disk.growth_bytes - live_bytes
        share = capacity // GUARANTEED_DIVISOR
        self._is_watching = in_memory - share < CHECK_SECONDS * FILL_BYTES_PER_S or on_disk < FILL_BYTES_PER_S
        rooms = {}
        for group, footprint in footprints.items():
            node, used = self._nodes[group], footprint.data_bytes
            node.limit_log(log_bytes_max)
            if group in self._backlogs:
                stored = footprint.disk_bytes
                rooms[group] = Room(
                    _room(used, in_memory - share, share, used // EARLY_DIVISOR),
                    _room(
                        stored, self._backlog_bytes + self._disk.backlog_bytes - stored, 0, stored // EARLY_DIVISOR
                    ),
                )
            else:
                rooms[group] = Room(_room(used, in_memory, share), _room(used, on_disk))
            self._is_watching |= node.machine.limits.room is not None or self._disks[group].state.is_short
        return rooms


def _room(used_bytes: int, growth_bytes: int, least_bytes: int = 0, early_bytes: int = 0) -> int:
    if growth_bytes >= FILL_BYTES_PER_S + early_bytes:
        return AMPLE
    return max(used_bytes + growth_bytes, least_bytes, ROOM_BYTES_MIN)


def _state_bytes(node: HostedReplica, footprint: Footprint) -> int:
    """Returns the size of a group's state, without the memory that it has only reserved."""
    keys = node.machine.idempotency
    data_bytes = footprint.data_bytes - footprint.reserved_bytes
    return data_bytes + footprint.other_bytes + keys.bytes + keys.archive.bytes
