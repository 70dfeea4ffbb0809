"""Exchanges the reports of a group's members, and has the current decision. The leader writes it into the log."""

from collections.abc import Iterable
from contextlib import suppress

from msgspec import to_builtins

from mufakat_server.common.wire import WireError, pack, unpacker
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import HostedReplica
from mufakat_server.services.base.replicated.room import Absent, Room, SetRoom

from ..context import NodeContext
from .decision import Decision, DiskState, Member, Report, decide

BEACON = b"space"
#: A node repeats an unchanged report at this interval. A report is recent for `VALID_MS`.
REPEAT_MS, VALID_MS = 1_000, 15_000
#: A node stops the sends for this long without the leader's entry. The leader may not hear the short node at all.
UNCONFIRMED_MS = 10_000
#: The leader ignores a change below `unused room // UNUSED_DIVISOR` or `room // WHOLE_DIVISOR`, to save log entries.
UNUSED_DIVISOR, WHOLE_DIVISOR = 4, 64
#: For the same reason, it records the files of absent voters only in steps of this size.
KEPT_BYTES_MIN = 1 << 20

_unpack_report = unpacker(Report)


class GroupReports:
    def __init__(self, context: NodeContext, node: HostedReplica, *, is_backlog: bool) -> None:
        self._context, self._node, self._is_backlog = context, node, is_backlog
        #: None until the disk is measured.
        self.own: Report | None = None
        self.decision = Decision()
        #: The last report of each member and its time, and the substitute for a member that has sent none.
        self._received: dict[str, tuple[Report, int]] = {}
        self._assumed: dict[str, Report] = {}
        #: The time of the next repetition, and the index that must be committed by then.
        self._due_ms = self._due_index = 0
        #: The time until which the decision stops the sends at this node, whatever the log says.
        self._unconfirmed_until_ms = 0
        self._is_proposing = False
        node.peers.receive_beacons(BEACON, self._on_beacon)
        node.on_pulse(self._on_pulse)

    def update(self, room: Room | None, disk: DiskState) -> None:
        """Takes this node's measurements. Without `room`, the last one stays."""
        node, old = self._node, self.own or Report(keeps_up=False)
        if (report := Report(room or old.room, disk, old.keeps_up)) != self.own:
            self._publish(report)
        if disk.is_short != old.disk.is_short:
            # A beacon leaves with the next pulse, and the disk keeps filling until then.
            node.hurry_pulse(node.now_ms())
            node.wake()

    def _on_pulse(self) -> None:
        node = self._node
        if self.own is not None and node.now_ms() >= self._due_ms:
            status = node.status()
            keeps_up = bool(node.leader) and node.is_current and status.commit_index >= self._due_index
            self._due_index = status.last_index if node.leads else status.heard_commit_index
            self._due_ms = node.now_ms() + REPEAT_MS
            self._publish(self.own._replace(keeps_up=keeps_up))

    def _publish(self, own: Report) -> None:
        node, body, self.own = self._node, pack(to_builtins(own)), own
        # All members get the report, so that a new leader comes to the same decision. A replica that waits for a
        # snapshot may not know yet that its leader is a member.
        for name in sorted({*node.configuration.members, node.leader}):
            if name and name != node.id:
                node.peers.send_beacon(name, BEACON, body)
        self._decide(own)

    def _on_beacon(self, sender: str, body: bytes) -> None:
        with suppress(WireError):
            self._received[sender] = _unpack_report(body), self._node.now_ms()
        if self.own is not None:
            self._decide(self.own)

    def _member(self, name: str, own: Report) -> Member:
        node, machine = self._node, self._node.machine
        report, received_ms = self._received.get(name, (None, 0))
        is_connected = node.peers.is_connected(name)
        if report is not None and node.now_ms() - received_ms < VALID_MS:
            return Member(report, is_connected)
        for each in machine.limits.absent if machine.has_state and report is None else ():
            if each.node == name:
                report = Report(disk=DiskState(kept_bytes=each.kept_bytes, left_bytes=each.left_bytes))
        # A voter that the log does not list has kept up until this node stopped, so it has about the same files.
        return Member(report or self._assumed.setdefault(name, own), is_connected, is_recent=False)

    def _decide(self, own: Report) -> None:
        node, configuration = self._node, self._node.configuration
        members = {name: self._member(name, own) for name in configuration.members if name != node.id}
        members[node.id] = Member(own)
        if not self.decision.short_node or not node.leader:
            self._unconfirmed_until_ms = node.now_ms() + UNCONFIRMED_MS
        self.decision = decide(
            node.id, configuration.voters, members, leader=node.leader, is_backlog=self._is_backlog
        )
        if self._is_backlog:
            is_early = node.now_ms() < self._unconfirmed_until_ms
            self._context.space.short_node = self.decision.short_node if is_early else ""
        if not node.leads or not node.has_applied_term() or not node.machine.has_state:
            return
        if node.leader_log.last_index() < self.decision.wanted_index:
            with suppress(ProposalRefused):
                node.leader_log.advance_time()
        if not self._is_proposing and (command := self._change(own)):
            self._is_proposing = True
            self._context.background.start("set the room", self._propose(command))

    def _change(self, own: Report) -> SetRoom | None:
        """Returns the command that records the decision, unless the log has nearly the same one."""
        machine, decision = self._node.machine, self.decision
        limits, footprint = machine.limits, machine.inner.footprint()
        old, used = limits.room or Room(), footprint.data_bytes
        memory, disk = decision.room or old
        # The reserves for workers start at the room. So it never falls below the data that must stay, and it does not
        # rise when workers use them.
        memory = max(memory, min(old.memory_bytes, used - footprint.evictable_bytes))
        disk = max(disk, min(old.disk_bytes, footprint.disk_bytes))
        is_new = _differs(memory, old.memory_bytes, used) or _differs(disk, old.disk_bytes, footprint.disk_bytes)
        absent = [each for each in decision.absent if max(each.kept_bytes, own.disk.kept_bytes) >= KEPT_BYTES_MIN]
        is_new |= decision.short_node != limits.short_node or _steps(absent) != _steps(limits.absent)
        return (
            SetRoom(memory, disk, decision.short_node, tuple([(name, kept, left) for name, kept, left in absent]))
            if is_new
            else None
        )

    async def _propose(self, command: SetRoom) -> None:
        try:
            # After a failure, the next report tries again.
            with suppress(RaftError):
                await propose(self._node, command, is_cleanup=True)
        finally:
            self._is_proposing = False


def _differs(new: int, old: int, used: int) -> bool:
    return abs(new - old) > max((new - used) // UNUSED_DIVISOR, new // WHOLE_DIVISOR)


def _steps(absent: Iterable[Absent]) -> dict[str, int]:
    return {each.node: each.kept_bytes // KEPT_BYTES_MIN for each in absent}
