"""Planted bugs in the handling of pauses, clock jumps and slow nodes."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "leader_steps_down_after_a_pause",
        "raft.core.raft:RaftCore.paused",
        "self.leases.on_pause(gap_ms)",
        "self.step_down(now_ms)",
    ),
    Bug(
        "own_pause_counts_as_silence",
        "raft.core.timeouts:Timeouts.awake_ms",
        "return elapsed_ms",
        "return now_ms - since_ms",
    ),
    Bug(
        "timeouts_do_not_adapt",
        "raft.core.timeouts:Timeouts.update",
        "max(1.0, wanted)",
        "1.0",
    ),
    Bug(
        "timeouts_ignore_their_limit",
        "raft.core.timeouts:Timeouts.update",
        "self.limit_ms / config.election_timeout_max_ms",
        "100",
    ),
    Bug(
        "follower_ignores_late_heartbeats",
        "raft.core.election:on_leader_contact",
        "raft.timeouts.on_delay(",
        "(",
    ),
    Bug(
        "cluster_time_runs_through_a_sleep",
        "raft.core.cluster_time:on_pause",
        "since_ms += stop_ms",
        "since_ms += 0",
    ),
    Bug(
        "clock_jump_advances_cluster_time",
        "raft.core.cluster_time:on_pause",
        "stop_ms = gap_ms if",
        "stop_ms = pause_ms if",
    ),
    Bug(
        "lock_expires_while_the_host_sleeps",
        "raft.core.cluster_time:on_pause",
        "if stop_ms < raft.stop_ms_min:",
        "if not raft.opens_late:",
        group="lock",
        symptom="a held lock expires during a laptop's sleep",
    ),
    Bug(
        "node_does_not_report_its_pause",
        "raft.node.node:RaftNode._run",
        "self.core.paused(pause_ms, now_ms)",
        "pass",
        group="lock",
        symptom="a laptop's sleep causes an election or expires locks",
    ),
    Bug(
        "timeout_limit_does_not_reach_the_core",
        "raft.host_settings:node_config",
        "settings.election_timeout_limit_ms",
        "0",
        group="lock",
        symptom="a busy host has elections",
    ),
)
