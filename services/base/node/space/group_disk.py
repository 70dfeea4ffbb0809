"""Keeps the files of one replica within the node's `DiskPlan`: requests snapshots, and bounds the log.

Everything about other nodes comes from the group's `Decision`. DESIGN.md has the reasons for these rules.
"""

from collections.abc import Callable

from mufakat_server.raft.storage.disk_limits import DiskLimits, DiskUsage
from mufakat_server.services.base.replicated.replica import HostedReplica

from .decision import Decision, DiskState
from .disk import DiskPlan, GroupFiles

#: A disk counts as short for this long after it has last been measured and has accepted writes. Then the other nodes
#: continue without it, as if it had stopped.
SHORT_MS = 15_000
#: A copy may use the reserves once the group has needed the follower for this long. A node that has just started has
#: no reports yet.
NEEDED_MS = 2_000
#: The files are tidied while the node has less than this to spare. With this much for its log, it has no limit.
SCARCE_BYTES, UNLIMITED_BYTES = 384 << 20, 200 << 20
#: The shortest interval between two snapshots that take space, and between two that free space.
TAKE_AGAIN_MS, FREE_AGAIN_MS = 1_000, 10_000
#: A change of a size is worth a snapshot if it exceeds `STEP_BYTES`, and the size divided by `STEP_DIVISOR`.
STEP_BYTES, STEP_DIVISOR = 256 << 10, 16
#: At the floor, the files may grow by a *credit*: the node's share of the floor divided by this number.
CREDIT_DIVISOR = 8
#: A follower takes no credit from the last half of the floor, or from this much, because a log can exceed its credit
#: by one entry.
LAST_BYTES_MIN = 4 << 20


class GroupDisk:
    def __init__(self, node: HostedReplica) -> None:
        self._node = node
        #: The largest size of the data since this object last requested a snapshot, and the time of that request.
        self._peak_bytes, self._requested_ms = 0, -FREE_AGAIN_MS
        #: The size to which the files may grow at the floor; None above the floor.
        self._ceiling_bytes: int | None = None
        #: The free space that a follower keeps at the floor, and the `refused_index` of the last measurement.
        self._last_bytes = self._refused_index = 0
        #: The time since which the group has needed this replica, or None.
        self._needed_ms: int | None = None
        self._short_until_ms = self._wanted_index = 0
        #: True if a snapshot was requested since a member has asked for one.
        self._has_helped = False
        self._state = DiskState()

    @property
    def state(self) -> DiskState:
        """This replica's part of the node's report."""
        return self._state._replace(is_short=self._node.now_ms() < self._short_until_ms)

    def update(self, plan: DiskPlan, files: GroupFiles, decision: Decision, free_bytes: Callable[[], int]) -> None:
        """Handles a measurement of the disk. `free_bytes` measures it again, and blocks."""
        node, usage, now_ms = self._node, files.usage, self._node.now_ms()
        append_bytes = self._append_bytes(plan, files, decision)
        is_exhausted = append_bytes == 0 and self._is_stuck(usage)
        is_awaited = is_exhausted and self._is_uncommitted()
        self._refused_index = usage.refused_index
        self._needed_ms = (self._needed_ms or now_ms) if decision.is_needed and node.leader else None
        is_needed = self._needed_ms is not None and now_ms - self._needed_ms >= NEEDED_MS

        def has_space(size: int, later_bytes: int) -> bool:
            # Other replicas may be copying to the same disk, so the plan's measurement is too old.
            return plan.has_space(size, later_bytes, free_bytes(), is_needed=is_needed)

        node.limit_disk(DiskLimits(append_bytes, max(STEP_BYTES, plan.log_bytes_max), is_exhausted, has_space))
        if plan.free_bytes >= plan.margin_bytes:
            self._short_until_ms = 0
        elif plan.free_bytes and node.why_no_writes() is None:
            self._short_until_ms = now_ms + SHORT_MS
        if not usage.is_taking_snapshot and not node.is_rebuilding():
            self._maybe_request_snapshot(plan, files, decision)
        kept_bytes = usage.snapshot_bytes + usage.log_bytes
        self._state = DiskState(
            is_low=self._ceiling_bytes is not None,
            is_full=is_exhausted or usage.refused_bytes > 0,
            wanted_index=self._wanted_index,
            kept_bytes=kept_bytes,
            left_bytes=plan.free_bytes + plan.own_bytes - kept_bytes,
            is_awaited=is_awaited,
        )

    # The log

    def _append_bytes(self, plan: DiskPlan, files: GroupFiles, decision: Decision) -> int | None:
        if plan.append_bytes > STEP_BYTES:
            self._ceiling_bytes = None
            return None if plan.append_bytes >= UNLIMITED_BYTES else plan.append_bytes
        usage = files.usage
        credit = max(STEP_BYTES, int(plan.share * min(plan.floor_bytes, plan.free_bytes)) // CREDIT_DIVISOR)
        if self._ceiling_bytes is None:
            self._ceiling_bytes = usage.total_bytes + credit
            self._last_bytes = min(max(plan.floor_bytes // 2, LAST_BYTES_MIN), plan.free_bytes // 2)
        elif usage.total_bytes + credit // 2 >= self._ceiling_bytes and self._may_grow(plan, files, decision):
            self._ceiling_bytes = usage.total_bytes + credit
            # A leader must append every entry, so it moves its role to a voter that has more space.
            self._node.leave_leadership(decision.avoided)
        elif not usage.is_taking_snapshot:
            # The space of a deleted file is no credit. The log would otherwise fill the disk with it.
            self._ceiling_bytes = min(self._ceiling_bytes, usage.total_bytes + credit)
        return max(0, min(credit, self._ceiling_bytes - usage.total_bytes))

    def _may_grow(self, plan: DiskPlan, files: GroupFiles, decision: Decision) -> bool:
        """Returns True if the replica gets another credit.

        A completely full disk could take no further snapshot. So the replica reserves space for two: its own, and a
        smaller one from the leader. It uses this reserve only if it leads, or if the group needs it for a majority.
        While a voter is stopped, a follower keeps the space for one snapshot, because that voter may return.
        """
        free_bytes = plan.free_bytes
        if free_bytes > files.first_bytes + self._last_bytes:
            return True
        if files.usage.is_taking_snapshot:
            return False
        can_recover = free_bytes >= min(files.first_bytes, self._last_bytes)
        return self._node.leads or (decision.is_needed and (can_recover or not decision.awaits_voter))

    def _is_stuck(self, usage: DiskUsage) -> bool:
        """Returns True if the follower has refused entries a while ago, and no running snapshot will make space."""
        return self._refused_index > self._node.status().last_index and not usage.is_taking_snapshot

    def _is_uncommitted(self) -> bool:
        """Returns True if the others have not committed the entries that the follower has refused."""
        return self._refused_index > self._node.status().heard_commit_index

    # Snapshots

    def _maybe_request_snapshot(self, plan: DiskPlan, files: GroupFiles, decision: Decision) -> None:
        node, usage, now_ms = self._node, files.usage, self._node.now_ms()
        size, waited_ms = files.state_bytes + files.payload_bytes, now_ms - self._requested_ms
        self._peak_bytes = max(self._peak_bytes, size)
        has_shrunk = _is_step(self._peak_bytes - size, size)
        is_asked = node.leads and decision.wants_snapshot
        self._has_helped &= is_asked
        is_for_follower = is_asked and (has_shrunk or not self._has_helped)
        is_outdated = _is_step(usage.snapshot_bytes - files.next_bytes, files.next_bytes)
        frees_space = plan.spare_bytes < SCARCE_BYTES and (
            has_shrunk
            or _is_step(usage.older_bytes - usage.snapshot_bytes, usage.snapshot_bytes)
            or (usage.new_log_bytes > 0 and (plan.spare_bytes < 0 or is_outdated))
        )
        # Other nodes cannot see what this one needs, until its files have taken that space.
        takes_space = _is_step(files.coming_bytes, files.next_bytes) and files.coming_bytes > plan.spare_bytes
        frees_credit = self._ceiling_bytes is not None and usage.new_log_bytes >= STEP_BYTES // 2
        is_due = ((is_for_follower or frees_space) and waited_ms >= FREE_AGAIN_MS) or (
            (takes_space or frees_credit) and waited_ms >= TAKE_AGAIN_MS
        )
        if is_due and files.first_bytes <= plan.free_bytes:
            self._peak_bytes, self._requested_ms, self._has_helped = size, now_ms, is_asked
            node.request_snapshot(drop_log=is_for_follower)
            # Another snapshot of the same data would not help a follower, and would restart its transfer.
            if not usage.new_log_bytes and (frees_space or takes_space):
                self._wanted_index = node.applied_index() + 1


def _is_step(change_bytes: int, size: int) -> bool:
    return change_bytes > max(STEP_BYTES, size // STEP_DIVISOR)
