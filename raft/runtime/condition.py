"""Defines `Condition`, the facts outside the Raft core that decide whether a replica can serve."""

from dataclasses import dataclass, field

from ..errors import DiskStuck, LinkBlocked, RaftError, StorageFailed
from ..readiness import Reason
from ..storage.disk_limits import DiskLimits

DISK_FULL = "this node's disk is full; use another node, or free some space"


@dataclass(slots=True)
class Condition:
    """All parts of a replica may read these fields. `RaftNode` sets each field that names no other owner."""

    #: False while the disk is empty and the group has not admitted this node. The core gets no input then.
    admitted: bool = True
    #: The reason why this node was rejected or is not admitted yet, if there is one. `Joining` sets it.
    admission_reason: Reason | None = None
    #: True after a start, until the state machine has the snapshot and the entries from the disk. `Loading` sets it.
    is_loading: bool = False
    #: True once the state has everything that the group had committed at this node's start, and the log version has
    #: reached the floor. `StartupRead` sets it.
    is_current: bool = False
    #: The problem while only the log version keeps `is_current` false; otherwise empty. `StartupRead` sets it.
    version_problem: str = ""
    #: True while the node lacks disk space for its log, and while a write waits for that space.
    is_disk_full: bool = False
    disk_limits: DiskLimits = field(default_factory=DiskLimits)
    #: The verdict of sickness while this node's disk is stuck; otherwise empty.
    stuck_reason: str = ""
    #: The problem while large messages do not pass to or from the leader; otherwise empty. `BlockedLinks` sets it.
    blocked_reason: str = ""
    #: How often this node has stepped down because of blocked links, and the last term and reason.
    #: `BlockedLinks` sets them.
    blocked_step_downs: int = 0
    step_down_term: int = 0
    step_down_reason: str = ""
    #: The error for new requests after the replica has closed; None while it accepts requests.
    closed: RaftError | None = None

    def fault_error(self) -> RaftError:
        """Returns the error that names this node's fault: a full disk, a stuck disk or a blocked link."""
        if self.is_disk_full:
            return StorageFailed(DISK_FULL)
        if self.stuck_reason:
            return DiskStuck(f"node {self.stuck_reason}; use another node")
        return LinkBlocked("large messages do not pass between this node and the leader; use another node")
