"""Implements read leases, which let a node serve cached values without sending a message, as in Chubby.

A *response* goes to a client. A *reply* is a follower's answer to AppendEntries. The response to a write is
*withheld* until every node that caches the old value has applied the write or has an expired lease. Then the leader
*releases* the response, and tells the followers in AppendEntries. Responses are released in log order.
docs/internals/coherence.md has the safety argument. Leases are enabled only if the setting `lease_ms` is > 0.

    L   the lease duration: the leader's choice (`lease_duration`), but at most `lease_ms` in the Raft configuration
    Q   the send time of the leader's latest round of AppendEntries that a quorum has acknowledged
    M   the time of the leader's second-last heartbeat

The *margin* of a lease is `lease_drift_percent` of its duration, but at least `lease_margin_ms_min`. The rules assume
that no clock gains more than the margin on another clock during one lease, except by the pauses of rule 9. Only the
waiting leader applies the margin, with its own settings. So no message has it, and nodes need not agree on it.

1. Every lease, including the leader's own, ends by both of these times:
   - Q + L, so that a leader that has lost its quorum cannot extend leases (rule 7 relies on this);
   - M + 2L, so that a node that lacks an entry committed after M serves old values only for a limited time.
2. A follower sends reply number k at time s on its clock, and the leader receives it at time R on its own clock.
   - The leader's next message grants a lease of duration d for reply k. d is L, or less if rule 1 limits R + d.
   - The follower serves until s + d. The leader assumes that the lease lasts until R + d + margin. The leader's
     estimate is never too early, because s is before R.
   - The follower never reuses k, even after a restart, so it cannot start the lease from the wrong reply.
3. Leaders may choose different durations, and may change their choice. The duration in the configuration bounds all
   leases. A higher value applies from its commit on. A leader appends a lower value only after all longer leases have
   expired, and that value applies at once. So a new leader knows how long it must wait for earlier leases (rule 7).
4. Only members of the committed configuration get a lease, because a new leader might not know about other nodes. A
   member must first apply that configuration.
5. If the leader released the response to an entry because a node's lease had expired, that node gets no new lease
   until it has applied the entry. To get a lease from a new leader, a node must first apply that leader's no-op.
6. A node gets no lease until it has applied all entries that were committed at M. Otherwise a lagging node could
   keep renewing its lease, and the responses that wait for this node could be withheld forever.
7. A new leader does not know which leases earlier leaders granted. It assumes that every node, including a recently
   removed node, holds a lease until L + margin after the election.
8. A new server may reuse the id of a removed server. The leader still waits until the removed server's lease
   expires, whatever the new server reports.
9. A node cannot tell a pause from a forward jump of its clock. Its own lease keeps running during a pause. When it
   waits for another node's lease to expire, it adds its `JUMPS_MAX` longest pauses to the wait. A short jump
   is not reported as a pause, so the margin must cover it.
"""

from . import election
from .errors import ConfigurationBusy, ConfigurationRefused
from .server import Server
from .types import NO_NODE, Configuration, Index, NodeId, Role


def longest_ms(raft: Server) -> int:
    """Returns an upper bound on the duration of any existing lease, on this node's clock. The settings count too,
    because an older release did not record L in the configuration. If L is missing, this assumes a long lease."""
    config, agreed_ms = raft.config, raft.configuration.lease_ms
    own_ms = config.short_lease_ms if agreed_ms and config.short_lease_ms else config.lease_ms
    return _with_margin_ms(raft, max(own_ms, agreed_ms))


def _with_margin_ms(raft: Server, lease_ms: int) -> int:
    """Adds the margin, and 2 ms for clock rounding."""
    return lease_ms + _margin_ms(raft, lease_ms) + 2


def _margin_ms(raft: Server, duration_ms: int) -> int:
    return max(duration_ms * raft.config.lease_drift_percent // 100, raft.config.lease_margin_ms_min)


def removal_unknown_ms(raft: Server) -> int:
    """Returns how long another node may still serve a cached value after this node has applied a deletion.

    If the other node has a lease but lacks the deletion, the deletion was committed after M (rule 6). The lease ends
    by M + 2L (rule 1), which is at most 2L from now. The result is over 3L, because the clocks may differ.
    """
    return 3 * _with_margin_ms(raft, max(raft.config.lease_ms, raft.configurations.at(raft.applied_index).lease_ms))


def _length_ms(raft: Server, committed: Configuration) -> int:
    """Leader: returns L, the duration of its own lease and of the leases that it grants."""
    return min(raft.lease_duration.wanted_ms, committed.lease_ms, raft.configurations.latest.lease_ms)


def choose_duration(raft: Server) -> None:
    """Leader: changes between short and long leases. Call this at each periodic heartbeat."""
    before_ms = raft.lease_duration.wanted_ms
    raft.lease_duration.on_heartbeat(raft.progress, raft.now_ms, raft.avoided)
    if raft.lease_duration.wanted_ms < before_ms:
        raft.leases.on_shortened(raft.now_ms + _with_margin_ms(raft, before_ms))


def duration_to_agree_ms(raft: Server) -> int:
    """Leader: returns the lease duration that the configuration should have. A group's first value is never the
    short one, because it must cover the leases of an older release."""
    return raft.lease_duration.wanted_ms if raft.configuration.lease_ms else raft.config.lease_ms


def check_lease_duration(raft: Server, configuration: Configuration) -> None:
    """Leader: raises ConfigurationRefused if it may not propose the lease duration in `configuration`."""
    lease_ms, agreed_ms = configuration.lease_ms, raft.configuration.lease_ms
    if lease_ms == agreed_ms:
        return
    if lease_ms != duration_to_agree_ms(raft):
        raise ConfigurationRefused("a leader can propose only the lease duration that it has chosen")
    if lease_ms < agreed_ms and raft.now_ms < raft.leases.longer_until_ms:
        raise ConfigurationBusy("longer leases may still be valid; try again")


def on_ack(raft: Server, node: NodeId, reply: int) -> None:
    """Leader: grants `node` a lease for its reply with the number `reply`, if the rules allow one."""
    if node in raft.avoided:
        return
    commit_index = raft.log.commit_index
    agreed = raft.configurations.at(commit_index)
    if node not in agreed.voters and node not in agreed.learners:
        return
    needed_index = max(raft.opening_index, raft.leases.needed_index(node), raft.configurations.index_at(commit_index))
    if raft.progress[node].applied_index < needed_index:
        return
    # Add 1 ms, because the clock is rounded down and the reply may have arrived up to 1 ms after `now_ms`.
    received_ms, lease_ms = raft.now_ms + 1, _length_ms(raft, agreed)
    until_ms = min(election.quorum_contact_ms(raft) + lease_ms, raft.leases.marked_ms + 2 * lease_ms)
    duration_ms = min(lease_ms, until_ms - received_ms)
    if duration_ms > 0:
        margin_ms = _margin_ms(raft, duration_ms) + 1
        raft.leases.note_grant(node, reply, duration_ms, received_ms + duration_ms + margin_ms)


def is_valid(raft: Server, now_ms: int) -> bool:
    """Returns True if this node may serve cached values at `now_ms`. Read the clock *after* reading the value."""
    if not raft.config.lease_ms:
        return False
    if now_ms < raft.leases.valid_until_ms:
        return True
    if raft.state.role is not Role.LEADER:
        return False
    if raft.applied_index < max(raft.opening_index, raft.leases.needed_index(raft.id)):
        return False
    if now_ms >= raft.leases.leader_until_ms:
        # Reuse the stored expiry time until it passes. It is based on past replies, which peers cannot take back.
        raft.leases.leader_until_ms = _own_until_ms(raft)
    return now_ms < raft.leases.leader_until_ms


def known_until_ms(raft: Server, now_ms: int) -> int:
    """Returns the last computed expiry time of this node's lease, or 0 if it has no valid lease."""
    if not is_valid(raft, now_ms):
        return 0
    until_ms = raft.leases.valid_until_ms
    # `until_ms` is the end of this node's lease as a follower. If that has passed, the node has a lease as leader.
    return until_ms if now_ms < until_ms else raft.leases.leader_until_ms


def _own_until_ms(raft: Server) -> int:
    """Leader: computes the expiry time of its own lease."""
    lease_ms = _length_ms(raft, raft.configurations.at(raft.log.commit_index))
    return min(election.quorum_contact_ms(raft) + lease_ms, raft.leases.marked_ms + 2 * lease_ms)


def remaining_ms(raft: Server, now_ms: int) -> int:
    """Returns how long after `now_ms` this node's lease lasts without further messages, or 0 if it is not valid."""
    if not is_valid(raft, now_ms):
        return 0
    until_ms = raft.leases.valid_until_ms
    # Prefer the lease that this node got as a follower. That lease can still be valid just after it became leader.
    return (until_ms if now_ms < until_ms else _own_until_ms(raft)) - now_ms


def is_open(raft: Server) -> bool:
    """Leader: returns True if it may start releasing responses. It must have applied its opening entry, and either:
    - all leases from earlier leaders have expired, or
    - every node has applied that entry, and therefore all entries whose responses an earlier leader released.
    """
    if raft.applied_index < raft.opening_index:
        return False
    if raft.now_ms >= raft.leases.may_serve_until_ms(NO_NODE):
        return True
    # A removed node is not in `progress` but may still hold a lease. So wait until any such lease has expired.
    return raft.now_ms >= raft.leases.members_changed_ms + longest_ms(raft) and all(
        progress.applied_index >= raft.opening_index for progress in raft.progress.values()
    )


def is_done(raft: Server, node: NodeId, index: Index) -> bool:
    """Leader: returns True if `node` can no longer serve the value that the entry at `index` replaced. That is the
    case if the node has applied the entry or its lease has expired. For an expired lease, this function also blocks
    a new lease until the node has applied the entry (rule 5)."""
    if node == raft.id:
        return raft.applied_index >= index
    if raft.now_ms < raft.leases.earlier_member_until_ms(node):
        return False
    progress = raft.progress.get(node)
    if progress is not None and progress.applied_index >= index:
        return True
    if raft.now_ms < raft.leases.may_serve_until_ms(node):
        return False
    raft.leases.raise_barrier(node, index)
    return True
