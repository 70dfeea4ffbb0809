"""Keeps the files of one replica within the node's `DiskPlan`: requests snapshots, and bounds the log.

A follower tells its leader by a beacon if it needs help. DESIGN.md has the reasons for these rules.
"""

from collections.abc import Callable
from contextlib import suppress

from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.storage.disk_limits import DiskLimits, DiskUsage
from mufakat_server.services.base.replicated.replica import HostedReplica

from .disk import DiskPlan, GroupFiles

BEACON = b"disk"
#: The bodies of a beacon. The sender needs an entry for its next snapshot; it is at its floor; it cannot catch up.
IDLE, LOW, FULL = b"idle", b"low", b"full"
#: A beacon counts for this long.
VALID_MS = 15_000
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
        #: The size of the snapshot and the log when all voters were last connected.
        self._connected_bytes: int | None = None
        #: The size to which the files may grow at the floor; None above the floor.
        self._ceiling_bytes: int | None = None
        #: The free space that a follower keeps at the floor, and the `refused_index` of the last measurement.
        self._last_bytes = self._refused_index = 0
        #: Leader: the time of the last `LOW` or `FULL` of each follower, and that of the last `FULL`.
        self._low_ms: dict[str, int] = {}
        self._full_ms = -VALID_MS
        self._is_snapshot_owed = self._was_needed = False
        node.peers.receive_beacons(BEACON, self._on_beacon)

    def files(self, state_bytes: int | None, payload_bytes: int) -> GroupFiles:
        """`state_bytes` is None while the state is being rebuilt."""
        node, usage, is_complete = self._node, self._node.disk_usage(), self._are_all_connected()
        if is_complete or self._connected_bytes is None:
            self._connected_bytes = usage.snapshot_bytes + usage.log_bytes
        state_bytes = usage.snapshot_bytes if state_bytes is None else state_bytes
        absent_bytes, members = 0 if is_complete else self._connected_bytes, len(node.configuration.members)
        return GroupFiles(usage, state_bytes, payload_bytes, absent_bytes, max(1, members))

    def _are_all_connected(self) -> bool:
        node = self._node
        return all([each == node.id or node.peers.is_connected(each) for each in node.configuration.voters])

    def update(self, plan: DiskPlan, files: GroupFiles, free_bytes: Callable[[], int]) -> None:
        """Handles a measurement of the disk. `free_bytes` measures it again, and blocks."""
        node, append_bytes = self._node, self._append_bytes(plan, files)
        is_exhausted = append_bytes == 0 and self._is_stuck(files.usage)
        # A node that has just started is not connected to all voters yet. So it waits for a second measurement.
        was_needed, self._was_needed = self._was_needed, bool(node.leader) and self._is_needed()
        is_needed, self._refused_index = was_needed and self._was_needed, files.usage.refused_index

        def has_space(size: int, later_bytes: int) -> bool:
            # Other replicas may be copying to the same disk, so the plan's measurement is too old.
            return plan.has_space(size, later_bytes, free_bytes(), is_needed=is_needed)

        node.limit_disk(DiskLimits(append_bytes, max(STEP_BYTES, plan.log_bytes_max), is_exhausted, has_space))
        if is_exhausted or files.usage.refused_bytes:
            self._tell_leader(FULL)
        elif self._ceiling_bytes is not None:
            self._tell_leader(LOW)
        if not files.usage.is_taking_snapshot and not node.is_rebuilding():
            self._maybe_request_snapshot(plan, files)

    # The log

    def _append_bytes(self, plan: DiskPlan, files: GroupFiles) -> int | None:
        if plan.append_bytes > STEP_BYTES:
            self._ceiling_bytes = None
            return None if plan.append_bytes >= UNLIMITED_BYTES else plan.append_bytes
        usage = files.usage
        credit = max(STEP_BYTES, int(plan.share * min(plan.floor_bytes, plan.free_bytes)) // CREDIT_DIVISOR)
        if self._ceiling_bytes is None:
            self._ceiling_bytes = usage.total_bytes + credit
            self._last_bytes = min(max(plan.floor_bytes // 2, LAST_BYTES_MIN), plan.free_bytes // 2)
        elif usage.total_bytes + credit // 2 >= self._ceiling_bytes and self._may_grow(plan, files):
            self._ceiling_bytes = usage.total_bytes + credit
            self._maybe_hand_over()
        return max(0, min(credit, self._ceiling_bytes - usage.total_bytes))

    def _may_grow(self, plan: DiskPlan, files: GroupFiles) -> bool:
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
        return self._node.leads or (self._is_needed() and (can_recover or self._are_all_connected()))

    def _is_needed(self) -> bool:
        """Returns True if the other voters are no majority, or have not committed what this one refused earlier."""
        status = self._node.status()
        others = [each for each in status.voters if each in status.connected]
        is_stalled = self._refused_index > max(status.heard_commit_index, status.commit_index)
        return is_stalled or 2 * len(others) <= len(status.voters)

    def _is_stuck(self, usage: DiskUsage) -> bool:
        """Returns True if the follower has refused entries a while ago, and no running snapshot will make space."""
        return self._refused_index > self._node.status().last_index and not usage.is_taking_snapshot

    def _maybe_hand_over(self) -> None:
        """A leader must append every entry, so it moves its role to a voter that has more space."""
        oldest_ms = self._node.now_ms() - VALID_MS
        self._node.leave_leadership(avoided=[voter for voter, low_ms in self._low_ms.items() if low_ms > oldest_ms])

    # Snapshots

    def _maybe_request_snapshot(self, plan: DiskPlan, files: GroupFiles) -> None:
        node, usage, now_ms = self._node, files.usage, self._node.now_ms()
        size, waited_ms = files.state_bytes + files.payload_bytes, now_ms - self._requested_ms
        self._peak_bytes = max(self._peak_bytes, size)
        has_shrunk = _is_step(self._peak_bytes - size, size)
        is_for_follower = node.leads and now_ms - self._full_ms < VALID_MS and (has_shrunk or self._is_snapshot_owed)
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
            self._peak_bytes, self._requested_ms, self._is_snapshot_owed = size, now_ms, False
            node.request_snapshot(drop_log=is_for_follower)
            if not usage.new_log_bytes:
                self._tell_leader(IDLE)

    # Beacons

    def _tell_leader(self, body: bytes) -> None:
        node = self._node
        if node.leader == node.id:
            self._on_beacon(node.id, body)
        elif node.leader:
            node.peers.send_beacon(node.leader, BEACON, body)

    def _on_beacon(self, sender: str, body: bytes) -> None:
        now_ms = self._node.now_ms()
        if body == IDLE:
            # Two snapshots cannot have the same index.
            with suppress(ProposalRefused):
                self._node.leader_log.advance_time()
            return
        self._low_ms[sender] = now_ms
        if body == FULL:
            self._is_snapshot_owed |= now_ms - self._full_ms >= VALID_MS
            self._full_ms = now_ms


def _is_step(change_bytes: int, size: int) -> bool:
    return change_bytes > max(STEP_BYTES, size // STEP_DIVISOR)
