"""Exchanges the nodes' estimates of a group's room. On the leader, combines them and sets the room in the log."""

from contextlib import suppress

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.wire import WireError, pack, unpacker
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import HostedReplica
from mufakat_server.services.base.replicated.room import Footprint, Room, SetRoom

BEACON = b"room"
#: A node repeats its estimate while space is scarce. An estimate expires, because the last beacon can get lost.
VALID_MS = 15_000
#: The leader ignores a change below `unused room // UNUSED_DIVISOR` or `room // WHOLE_DIVISOR`, to save log entries.
UNUSED_DIVISOR, WHOLE_DIVISOR = 4, 64

_unpack_room = unpacker(Room)


class GroupRoom:
    """`needs_all` is True if the data must fit on every running voter, and False if a majority is enough."""

    def __init__(self, node: HostedReplica, background: Background, *, needs_all: bool) -> None:
        self._node, self._background, self._needs_all = node, background, needs_all
        #: The estimate of each node with scarce space, and its time. Usually empty.
        self.estimates: dict[str, tuple[Room, int]] = {}
        self._is_proposing = False
        node.peers.receive_beacons(BEACON, self._on_beacon)

    def update(self, own: Room, footprint: Footprint) -> None:
        node = self._node
        self._announce(own)
        if node.leads and node.has_applied_term() and node.machine.version >= SetRoom.SINCE:
            self._decide(footprint)

    def repeat(self) -> None:
        """Sends the last estimate again, so that it does not expire."""
        if self._node.id in self.estimates:
            self._announce(self.estimates[self._node.id][0])

    def _announce(self, own: Room) -> None:
        node = self._node
        if own != Room() or node.id in self.estimates:
            # All voters get the estimate, so that a new leader keeps the room.
            for voter in node.configuration.voters:
                if voter != node.id:
                    node.peers.send_beacon(voter, BEACON, pack(list(own)))
        self._note(node.id, own)
        oldest_ms = node.now_ms() - VALID_MS
        self.estimates = {name: each for name, each in self.estimates.items() if each[1] > oldest_ms}

    def _on_beacon(self, sender: str, body: bytes) -> None:
        with suppress(WireError):
            self._note(sender, _unpack_room(body))

    def _note(self, name: str, room: Room) -> None:
        if room == Room():
            self.estimates.pop(name, None)
        else:
            self.estimates[name] = room, self._node.now_ms()

    def _decide(self, footprint: Footprint) -> None:
        node, voters = self._node, self._node.configuration.voters
        # A stopped node cannot help a majority, however much space it has.
        running = [each for each in voters if each == node.id or node.peers.is_connected(each)]
        majority = len(voters) // 2 + 1
        if self._is_proposing or len(running) < majority:
            return
        rooms = [self.estimates[each][0] if each in self.estimates else Room() for each in running]
        memory, disk = (sorted(each)[0 if self._needs_all else -majority] for each in zip(*rooms, strict=True))
        old, used = node.machine.limits.room or Room(), footprint.data_bytes
        # The reserves for workers start at the room. So it never falls below the data that must stay, and it does not
        # rise when workers use them.
        memory = max(memory, min(old.memory_bytes, used - footprint.evictable_bytes))
        disk = max(disk, min(old.disk_bytes, used))
        if _differs(memory, old.memory_bytes, used) or _differs(disk, old.disk_bytes, used):
            self._is_proposing = True
            self._background.start("set the room", self._propose(SetRoom(memory, disk)))

    async def _propose(self, command: SetRoom) -> None:
        try:
            # After a failure, the next update tries again.
            with suppress(RaftError):
                await propose(self._node, command, is_cleanup=True)
        finally:
            self._is_proposing = False


def _differs(new: int, old: int, used: int) -> bool:
    return abs(new - old) > max((new - used) // UNUSED_DIVISOR, new // WHOLE_DIVISOR)
