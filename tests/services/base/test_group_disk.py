"""Tests the credits of a follower whose disk is at its floor."""

from unittest.mock import Mock

import pytest

from mufakat_server.common.system.disk_space import DiskSpace
from mufakat_server.raft.storage.disk_limits import DiskUsage
from mufakat_server.services.base.node.space.decision import Decision
from mufakat_server.services.base.node.space.disk import GroupFiles, plan_disk
from mufakat_server.services.base.node.space.group_disk import GroupDisk

MIB = 1 << 20
TOTAL, SNAPSHOT = 26 * MIB, 12 * MIB


def follower():
    node = Mock(leads=False, leader="n2")
    node.now_ms.return_value = node.applied_index.return_value = node.status.return_value.last_index = 0
    return node


@pytest.mark.parametrize("older_bytes", [0, 6 * MIB, SNAPSHOT])
def test_needed_follower_keeps_space_for_a_copy_after_its_older_snapshot_is_deleted(older_bytes):
    """Regression: the log took the file's space without a credit. No snapshot of the leader fitted afterwards."""
    disk = GroupDisk(node := follower())

    def allowed_bytes(log_bytes, older_bytes):
        usage = DiskUsage(log_bytes, log_bytes, SNAPSHOT, older_bytes)
        files, space = GroupFiles(usage, SNAPSHOT), DiskSpace(TOTAL - usage.total_bytes, TOTAL)
        disk.update(plan_disk(space, [files]), files, Decision(is_needed=True, awaits_voter=True), Mock())
        return node.limit_disk.call_args.args[0].append_bytes

    log_bytes = MIB
    allowed_bytes(log_bytes, min(older_bytes, 5 * MIB))
    allowed_bytes(log_bytes, older_bytes)
    while allowed := allowed_bytes(log_bytes, 0):
        log_bytes += allowed

    assert 3 * MIB < TOTAL - SNAPSHOT - log_bytes < 5 * MIB
