"""Planted bugs in read leases."""

from tests.simulation.planted import Bug

BUGS = (
    Bug(
        "lease_counts_from_the_newest_reply",
        "raft.core.lease_records:Leases.on_append_entries",
        "replied_ms + duration_ms",
        "max(self._replied_ms.values()) + duration_ms",
        known=(69,),
    ),
    Bug(
        "lease_counts_from_the_receipt_of_its_grant",
        "raft.core.raft:RaftCore.receive",
        "self.now_ms = max(self.now_ms, now_ms)",
        "self.now_ms = max(self.now_ms, now_ms); "
        "self.leases._replied_ms.update(dict.fromkeys(self.leases._replied_ms, now_ms))",
    ),
    Bug(
        "lease_grows_with_the_timeout",
        "raft.core.leases:on_ack",
        "_length_ms(raft, agreed)",
        "round(raft.timeouts.factor * _length_ms(raft, agreed))",
    ),
    Bug(
        "leaders_lease_grows_with_the_timeout",
        "raft.core.leases:_own_until_ms",
        "    return min(",
        "    lease_ms = round(raft.timeouts.factor * lease_ms)\n    return min(",
    ),
    Bug(
        "pause_extends_the_leaders_lease",
        "raft.core.lease_records:Leases.on_pause",
        "self.members_changed_ms += pause_ms",
        "self.members_changed_ms += pause_ms; self.leader_until_ms += pause_ms",
    ),
    Bug(
        "clock_jump_ends_granted_leases",
        "raft.core.lease_records:Leases.on_pause",
        "expiry.on_pause(pause_ms)",
        "pass",
    ),
    Bug(
        "lease_outlives_the_leaders_own",
        "raft.core.leases:on_ack",
        "election.quorum_contact_ms(raft) + lease_ms, ",
        "raft.now_ms + lease_ms, ",
        known=(70,),
    ),
    Bug(
        "new_leader_does_not_wait_for_earlier_leases",
        "raft.core.lease_records:Leases.on_elected",
        "_Expiry(now_ms + longest_ms)",
        "_Expiry(0)",
        known=(70,),
    ),
    Bug(
        "new_leader_waits_by_its_own_setting",
        "raft.core.leases:longest_ms",
        "max(own_ms, agreed_ms)",
        "own_ms",
    ),
    Bug(
        "agreed_duration_falls_before_the_long_leases_end",
        "raft.core.lease_records:Leases.on_shortened",
        "_Expiry(until_ms)",
        "_Expiry(0)",
    ),
    Bug(
        "long_lease_is_granted_before_it_is_agreed",
        "raft.core.leases:_length_ms",
        ", committed.lease_ms, raft.configurations.latest.lease_ms)",
        ", committed.lease_ms and raft.config.lease_ms)",
    ),
    Bug(
        "lease_leaves_out_the_drift",
        "raft.core.leases:on_ack",
        "margin_ms = _margin_ms(raft, duration_ms) + 1",
        "margin_ms = 0",
    ),
    Bug(
        "lapsed_lease_is_given_anew_too_early",
        "raft.core.lease_records:Leases.needed_index",
        "max(self._commit_marks[1][0], self._barriers.get(node, 0))",
        "0",
    ),
    Bug(
        "lagging_node_gets_a_full_lease_after_a_pause",
        "raft.core.leases:on_ack",
        "raft.leases.marked_ms + 2 * lease_ms",
        "raft.now_ms + 2 * lease_ms",
    ),
    Bug(
        "lease_comes_before_the_noop",
        "raft.core.leases:on_ack",
        "raft.opening_index, raft.leases.needed_index(node), raft.configurations.index_at(commit_index)",
        "raft.leases.needed_index(node), 0",
    ),
    Bug(
        "leader_serves_before_its_noop_is_applied",
        "raft.core.leases:is_valid",
        "if raft.applied_index < max(raft.opening_index, raft.leases.needed_index(raft.id)):",
        "if False:",
    ),
)
