"""Exchanges estimates of the room with members of the previous release, which have no reports."""

from contextlib import suppress

from mufakat_server.common.wire import WireError, pack, unpacker
from mufakat_server.services.base.replicated.replica import HostedReplica
from mufakat_server.services.base.replicated.room import Room

from .decision import DiskState, Report

BEACON = b"room"

_unpack_room = unpacker(Room)


class OldMembers:
    def __init__(self, node: HostedReplica, valid_ms: int) -> None:
        self._node, self._valid_ms = node, valid_ms
        #: The last estimate of each member, and its time. A member sends none while it has ample space.
        self._rooms: dict[str, tuple[Room, int]] = {}
        node.peers.receive_beacons(BEACON, self._on_beacon)

    def send(self, room: Room) -> None:
        for name in self._node.configuration.voters:
            if name != self._node.id:
                self._node.peers.send_beacon(name, BEACON, pack(list(room)))

    def report_of(self, name: str, own: Report) -> Report:
        """Assumes that the member has the same files as this node."""
        room, received_ms = self._rooms.get(name, (Room(), 0))
        disk = DiskState(kept_bytes=own.disk.kept_bytes, left_bytes=own.disk.left_bytes)
        return Report(room if self._node.now_ms() - received_ms < self._valid_ms else Room(), disk)

    def _on_beacon(self, sender: str, body: bytes) -> None:
        with suppress(WireError):
            self._rooms[sender] = _unpack_room(body), self._node.now_ms()
