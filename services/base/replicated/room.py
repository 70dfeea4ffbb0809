"""Defines the *room* of a group: the size that its data may reach while memory or disk space is scarce.

The leader derives the room from the nodes' measurements (`services.base.node.space`), and sets it through the log. So
all replicas reject and evict the same data. The room applies in addition to the group's limits.
"""

from typing import ClassVar, NamedTuple

from .command import Command, CommandResult, Description

#: The room for a resource that is not scarce.
AMPLE = 1 << 62
#: Errors, metrics and `/admin/limits` use these names for the two fields of `Room`.
MEMORY_ROOM, DISK_ROOM = "memory_room_bytes", "disk_room_bytes"
#: The cause of a rejection and its remedy, by limit.
SHORTAGES = {
    MEMORY_ROOM: "The nodes are close to their memory limit. Remove data, or give them more memory.",
    DISK_ROOM: "The disks of the nodes are nearly full. Remove data, or free space on the disks.",
}


class Room(NamedTuple):
    """Upper bounds for `Footprint.data_bytes` and `Footprint.disk_bytes`."""

    memory_bytes: int = AMPLE
    disk_bytes: int = AMPLE

    def lowest(self) -> tuple[int, str]:
        """Returns the lower of the two bounds, and its name."""
        return min((self.memory_bytes, MEMORY_ROOM), (self.disk_bytes, DISK_ROOM))


class Footprint(NamedTuple):
    """The size of a service's state, counted as for its limits."""

    #: The data in memory, and the most that the group's limits allow.
    data_bytes: int
    data_bytes_max: int
    #: The part of that data which a smaller room would evict.
    evictable_bytes: int = 0
    #: The large payloads, which move from memory to files.
    payload_bytes: int = 0
    #: Further state in memory and in snapshots, which the state machine does not compare with the room. As a part of
    #: `data_bytes`, it would raise the room, and the data could grow by that much.
    other_bytes: int = 0
    #: The part of `data_bytes` that is reserved for the growth of existing data, and is not allocated yet.
    reserved_bytes: int = 0
    #: Only for a backlog: its size with the large payloads.
    backlog_bytes: int | None = None

    @property
    def disk_bytes(self) -> int:
        """The size that the state machine compares with the room on disk."""
        return self.data_bytes if self.backlog_bytes is None else self.backlog_bytes


class Absent(NamedTuple):
    """A voter that is stopped or behind, with the part of its last report that must survive restarts."""

    node: str
    #: The files that it must keep until it has caught up, and the rest of its node's disk space.
    kept_bytes: int
    left_bytes: int


class SetRoom(Command[CommandResult], frozen=True):
    """Records the leader's decision about scarce space. It replaces the previous one."""

    OP = "set_room"
    DESCRIPTION = Description("node.set_room")
    SINCE = 16
    FIELDS_SINCE: ClassVar = {"short_node": 20, "absent": 20}
    memory_bytes: int
    disk_bytes: int
    #: A voter whose short disk stops the sends, or "".
    short_node: str = ""
    #: The fields of each `Absent`.
    absent: tuple[tuple[str, int, int], ...] = ()
