"""Planted bugs in durability: lost writes, and messages that are sent before a write is durable."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "entries_acknowledged_before_fsync",
        "raft.core.server:Server._must_wait_for_disk",
        "return message.success and message.match_index > self.log.durable_index",
        "return False",
        known=(3, 53),
    ),
    Bug(
        "snapshot_acknowledged_before_fsync",
        "raft.core.log:RaftLog.restore",
        "self.durable_index = 0",
        "self.durable_index = snapshot.index",
        known=(52, 53),
    ),
    Bug(
        "driver_sends_before_the_disk_answered",
        "raft.node.driver:Driver._carry_out",
        "in ready.messages:",
        "in ready.messages + ready.messages_after_persist:",
        known=(3, 53),
    ),
    Bug(
        "failed_fsync_is_taken_for_done",
        "tests.simulation.core.node:SimNode._on_synced",
        "self.crash()",
        "self.driver.completed = [disk.queue.popleft() for _ in range(disk.syncing)]; disk.syncing = 0",
        known=(54, 55),
    ),
    Bug(
        "record_behind_a_torn_one_is_read",
        "tests.simulation.core.disk:SimDisk.crash",
        "whole = False",
        "pass",
        known=(56, 57),
    ),
    Bug(
        "suffix_on_disk_is_not_cut",
        "tests.simulation.invariants.durable:Durable.write",
        "- 1 :]",
        "- 1 : record.index - self.base_index]",
        known=(26, 57),
    ),
    Bug(
        "damage_is_taken_for_the_end_of_the_log",
        "tests.simulation.core.disk:SimDisk.recover",
        "raise DamagedDisk",
        "del self.entries[len(self.entries) // 2 :]",
        known=(58,),
    ),
    Bug(
        "wiped_node_returns_under_its_old_name",
        "tests.simulation.core.disk:SimDisk.recover",
        "raise DamagedDisk",
        "self.__init__()",
        known=(63,),
    ),
    Bug(
        "entries_never_reach_the_disk_again",
        "raft.core.log:RaftLog.append",
        "self.submitted_index = min(self.submitted_index, first - 1)",
        "pass",
        known=(27,),
    ),
)
