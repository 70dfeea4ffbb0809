"""Planted bugs in snapshots and log compaction."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "older_snapshot_is_installed",
        "raft.core.snapshotting:on_install_snapshot",
        "if snapshot.index <= log.commit_index:",
        "if False:",
        known=(41, 51),
    ),
    Bug(
        "conflicting_entry_at_the_snapshot_is_kept",
        "raft.core.snapshotting:on_install_snapshot",
        "if log.term_at(snapshot.index) == snapshot.term:",
        "if log.term_at(snapshot.index) is not None:",
        known=(42,),
    ),
    Bug(
        "lost_reply_to_a_snapshot_ends_replication",
        "raft.core.progress:Progress.on_snapshot_delivered",
        "if self.state is ProgressState.SNAPSHOT:",
        "if False:",
        known=(37, 44),
    ),
    Bug(
        "failed_snapshot_is_not_repeated",
        "raft.core.progress:Progress.on_snapshot_failed",
        "self.become_probe()",
        "pass",
        known=(37, 40),
    ),
    Bug(
        "snapshot_carries_an_uncommitted_configuration",
        "raft.core.snapshotting:meta_at",
        "raft.configurations.at(index)",
        "raft.configuration",
        known=(46, 82),
    ),
    Bug(
        "snapshot_before_any_configuration",
        "raft.core.snapshotting:may_take",
        "return bool(raft.configurations.at(index).voters)",
        "return True",
        known=(46,),
    ),
    Bug(
        "snapshot_forgets_the_configuration",
        "raft.core.snapshotting:on_install_snapshot",
        "ConfigurationHistory(snapshot.index, snapshot.configuration, ())",
        "ConfigurationHistory(snapshot.index, raft.configurations._history[0][1], ())",
        known=(46,),
    ),
    Bug(
        "compacted_follower_is_sent_nothing",
        "raft.core.replication:maybe_send_entries",
        "_send_snapshot(raft, peer, progress)",
        "pass",
        known=(49,),
    ),
    Bug(
        "snapshot_loses_the_idempotency_table",
        "tests.simulation.core.machine:SimMachine.snapshot",
        "self.registers, self.answers]",
        "self.registers, {}]",
        known=(46, 79),
    ),
    Bug(
        "snapshot_loses_a_deadline",
        "tests.simulation.core.machine:SimMachine.restore",
        "strict_map_key=False)",
        "strict_map_key=False)\n        self.registers = {key: [row[0], 0] for key, row in self.registers.items()}",
        known=(46, 78),
    ),
    Bug(
        "installed_snapshot_never_reaches_the_disk",
        "raft.core.snapshotting:on_install_snapshot",
        "raft.snapshot_to_persist = snapshot",
        "raft.log.durable_index = snapshot.index",
        known=(52,),
    ),
)
