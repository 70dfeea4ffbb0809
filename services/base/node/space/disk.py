"""Computes the disk space that a node must keep free, so that its groups can still shrink. This module does no I/O.

Other nodes may use the same disk, and need as much as this one. So a node counts only on its *share* of the free
space, which is the share that its own files have of the used space. It assumes at most `REPLICAS_MAX` replicas.
"""

from collections.abc import Collection
from typing import NamedTuple

from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.storage.disk_limits import DiskUsage

#: The margin without the next snapshots: 192 MiB of log, 16 MiB for a compaction, and 48 MiB for the writes that
#: arrive until all nodes know of the short disk. The existing log counts towards its part.
MARGIN_BYTES = 256 << 20
LOG_PERCENT = 75
#: On a small volume, that part of the margin is at most the volume's size divided by this number.
MARGIN_DIVISOR = 4
#: Locks and the cache may use `1 / RESERVE_DIVISOR` of that part, because workers need them to drain a full queue.
#: The *floor* has the same size. Only the writes that keep a group running may use it.
RESERVE_DIVISOR = 8
#: A follower that the group can do without leaves this many floors free when it copies data.
COPY_FLOORS = 4
#: A new byte of data takes this many bytes: in the log, and in two snapshots.
COPIES = 3
#: A log on disk can reach this many snapshot intervals, because it grows during a snapshot, keeps entries for
#: followers, and shrinks by whole segments.
LOG_INTERVALS = 6
#: The replicas of a whole cluster. Without this bound, the files of other programs would leave a node no share.
REPLICAS_MAX = 9


class GroupFiles(NamedTuple):
    usage: DiskUsage
    #: An upper bound for the size of the state in a snapshot, and the size of its large payloads.
    state_bytes: int = 0
    payload_bytes: int = 0
    #: The snapshot and the log of a voter that is stopped or behind. It must keep them until it has the current data.
    absent_bytes: int = 0
    members: int = 3

    @property
    def next_bytes(self) -> int:
        """An upper bound for the size of the next snapshot."""
        return min(self.state_bytes, self.usage.snapshot_bytes + self.usage.new_log_bytes)

    @property
    def first_bytes(self) -> int:
        """The free space that the next snapshot needs. It replaces the older one."""
        usage, payloads = self.usage, self.payload_bytes
        # New payloads are in the log. After an upgrade to log version 14, the old ones are in the snapshot.
        upgraded = max(0, min(payloads - usage.payload_bytes, usage.snapshot_bytes - self.state_bytes))
        return max(0, self.next_bytes - usage.older_bytes) + min(payloads, usage.new_log_bytes + upgraded)

    @property
    def coming_bytes(self) -> int:
        """The free space that the next two snapshots need. Later ones need none, unless the data grows."""
        return self.first_bytes + max(0, self.next_bytes - self.usage.snapshot_bytes)

    @property
    def catch_up_bytes(self) -> int:
        """The further space that a replica on a disk like this one needs to catch up."""
        return self.usage.refused_bytes + max(0, self.absent_bytes - self.next_bytes - self.usage.log_bytes)


class DiskPlan(NamedTuple):
    free_bytes: int
    #: The files of all groups of the node.
    own_bytes: int
    #: The node's share of the free space, from 0 to 1.
    share: float
    #: The disk is *short* while less than the margin is free.
    margin_bytes: int
    floor_bytes: int
    #: The bytes by which locks and the cache may still grow. It can be negative.
    growth_bytes: int
    #: The bytes by which a log may grow, so that the next snapshots still fit above the floor. It can be negative.
    append_bytes: int
    #: The log that each group may collect between two snapshots.
    log_bytes_max: int
    #: The bytes by which a backlog may still grow, whose payloads are stored once. It can be negative.
    backlog_bytes: int

    @property
    def spare_bytes(self) -> int:
        """The node's share of the space above the margin. It is negative on a short disk."""
        return int(self.share * (self.free_bytes - self.margin_bytes))

    def has_space(self, size: int, later_bytes: int, free_bytes: int, *, is_needed: bool) -> bool:
        """Returns True if a follower may copy this much data. Unless the group needs it, the follower must also have
        space for its own next snapshot, and must leave enough for the nodes that share its disk. A small copy may
        always take half of the free space, because only that copy can free the follower's disk."""
        wanted, kept = (size, self.floor_bytes) if is_needed else (size + later_bytes, COPY_FLOORS * self.floor_bytes)
        return wanted <= free_bytes - min(kept, free_bytes // 2)


def plan_disk(space: DiskSpace, groups: Collection[GroupFiles]) -> DiskPlan:
    free, own = space.free_bytes, sum([each.usage.total_bytes for each in groups])
    share = min(1.0, max(len(groups) / REPLICAS_MAX, own / max(1, space.total_bytes - free)))
    base = min(MARGIN_BYTES, space.total_bytes // MARGIN_DIVISOR)
    logs, coming = sum([each.usage.log_bytes for each in groups]), sum([each.coming_bytes for each in groups])
    catch_up, floor = sum([each.catch_up_bytes for each in groups]), base // RESERVE_DIVISOR
    margin = base - min(logs, base * LOG_PERCENT // 100) + int(coming / share) + catch_up
    # One large write must fit into the growth, and only the members of its group store it.
    write_share = max(share, 1 / max([each.members for each in groups]))
    return DiskPlan(
        free_bytes=free,
        own_bytes=own,
        share=share,
        margin_bytes=margin,
        floor_bytes=floor,
        growth_bytes=int(write_share * (free - margin + floor)) // COPIES,
        append_bytes=int(share * (free - coming - floor)) // COPIES,
        log_bytes_max=(int(share * (free - catch_up)) + logs - coming) // (LOG_INTERVALS * len(groups)),
        backlog_bytes=int(write_share * (free - margin)),
    )
