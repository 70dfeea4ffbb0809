"""Defines how a replica reports its files, and how its host bounds them while disk space is scarce."""

import sys
from collections.abc import Callable
from typing import NamedTuple


class DiskUsage(NamedTuple):
    #: The size of the log files, and the part of it that no snapshot covers.
    log_bytes: int = 0
    new_log_bytes: int = 0
    #: The size of the newest snapshot, and of all other snapshot files. The next snapshot replaces the others.
    snapshot_bytes: int = 0
    older_bytes: int = 0
    #: The size of the payload files, and of the payloads in them that the newest snapshot lists.
    payload_file_bytes: int = 0
    payload_bytes: int = 0
    #: The size of a leader's snapshot, or of its payloads, for which the replica has no space. Usually 0.
    refused_bytes: int = 0
    #: The highest index of an entry that the replica has ignored because of `DiskLimits.append_bytes`.
    refused_index: int = 0
    is_taking_snapshot: bool = False

    @property
    def total_bytes(self) -> int:
        return self.log_bytes + self.snapshot_bytes + self.older_bytes + self.payload_file_bytes


class DiskLimits(NamedTuple):
    #: The log may grow by this much until the next limits arrive. None means that there is no limit.
    append_bytes: int | None = None
    #: Log segments and payload files have at most about this size, because space returns only by whole files.
    file_bytes_max: int = sys.maxsize
    #: True if the replica has fallen behind for lack of space. It then rejects writes, as with a full disk.
    is_exhausted: bool = False
    #: Measures the disk for `has_space`. None until the host has a plan for the disk.
    check_space: Callable[[int, int], bool] | None = None

    def has_space(self, size: int, later_bytes: int = 0) -> bool:
        """Returns True if this much data from the leader fits now. The replica's own next snapshot will need
        `later_bytes` more. This call blocks, so it belongs on the snapshot thread."""
        return self.check_space is None or self.check_space(size, later_bytes)
