"""Read leases let a node serve cached values from memory without sending a message, like Chubby's leased caches.

The response to a write is *withheld* until every node that caches the old value has applied the write or its lease
has expired. Then the response is *released*. The leader's driver reports released responses with `publish_release`,
and AppendEntries carries them to the followers. A node may respond for an applied entry once `Leases.is_released`
is true. docs/coherence.md has the safety argument. Leases are enabled only if `lease_ms` > 0.

    L   the lease duration: the leader's `lease_ms`, but at most the value in the committed configuration
    Q   the send time of the leader's latest round that a quorum has acknowledged
    M   the time of the leader's second-last heartbeat

1. The leader's own lease ends by Q + L. No lease that it grants ends later.
2. A follower sends reply number k at time s on its clock, and the leader receives it at R. The leader's next
   message grants (k, d), with d = min(L, Q + L - R, M + 2L - R). The follower serves until s + d, and the leader
   assumes R + d(1 + drift). The follower stops first, because s is before R. It never reuses k, even after a
   restart, so it cannot count the grant from another reply.
3. Nodes may have different settings, because a new leader waits for the duration in the configuration. A leader
   raises that duration before it grants longer leases, and lowers it only after all longer leases have expired.
4. Only members of the committed configuration get a lease, because a new leader might not know about other nodes.
   A member must first apply that configuration.
5. If a response was released because a node's lease expired, the node gets no new lease until it has applied that
   entry. To get a lease from a new leader, a node must first apply that leader's no-op.
6. A node gets no lease until it has applied all entries that were committed at M. Otherwise a node that replies but
   lags could delay responses forever, and there would be no bound on when all nodes know that a key was removed.
7. A new leader does not know earlier grants. It assumes that every node, including a recently removed one, holds a
   lease until L(1 + drift) after the election.
8. If a server is added under the id of a removed server, its replies prove nothing about the removed server's
   lease.
"""

from mufakat_server.raft.core import election
from mufakat_server.raft.core.errors import ConfigurationBusy, ConfigurationRefused
from mufakat_server.raft.core.server import Server
from mufakat_server.raft.core.types import NO_NODE, Configuration, Index, NodeId, Role


def longest_ms(raft: Server) -> int:
    """Returns an upper bound on the duration of any existing lease, on this node's clock."""
    return _longest_ms(raft, raft.configuration)


def _longest_ms(raft: Server, agreed: Configuration) -> int:
    """Returns L(1 + drift) plus a margin for clock resolution. The local setting counts too, because leaders of an
    earlier release granted leases without recording the duration in the configuration."""
    lease_ms = max(raft.config.lease_ms, agreed.lease_ms)
    return lease_ms + lease_ms * raft.config.lease_drift_percent // 100 + 2


def removal_unknown_ms(raft: Server) -> int:
    """Returns how long another node with a valid lease may remain unaware of an entry that this node has applied.

    If the entry was committed after M, that lease ends by M + 2L on the leader's clock, plus drift on the holder's.
    """
    return 3 * _longest_ms(raft, raft.configurations.at(raft.applied_index))


def _length_ms(raft: Server) -> int:
    """Leader: returns L, the duration of its own lease and of the leases that it grants."""
    return min(raft.config.lease_ms, raft.configurations.at(raft.log.commit_index).lease_ms)


def check_lease_duration(raft: Server, configuration: Configuration) -> None:
    """Leader: raises ConfigurationRefused if it may not propose the lease duration in `configuration`."""
    lease_ms, agreed_ms = configuration.lease_ms, raft.configuration.lease_ms
    if lease_ms == agreed_ms:
        return
    if lease_ms != raft.config.lease_ms:
        raise ConfigurationRefused("a leader can propose only the lease duration of its own settings")
    if lease_ms < agreed_ms and raft.now_ms < raft.leases.may_serve_until_ms(NO_NODE):
        raise ConfigurationBusy("longer leases from an earlier leader may still be valid; try again")


def on_ack(raft: Server, node: NodeId, reply: int) -> None:
    """Leader: grants `node` a lease for its reply with the number `reply`, if the rules allow one."""
    commit_index = raft.log.commit_index
    agreed = raft.configurations.at(commit_index)
    if node not in agreed.voters and node not in agreed.learners:
        return
    needed_index = max(
        raft.term_start_index, raft.leases.needed_index(node), raft.configurations.index_at(commit_index)
    )
    if raft.progress[node].applied_index < needed_index:
        return
    # The clock has a resolution of 1 ms, so the reply may have arrived up to 1 ms after `now_ms`.
    received_ms, lease_ms = raft.now_ms + 1, min(raft.config.lease_ms, agreed.lease_ms)
    until_ms = min(election.quorum_contact_ms(raft) + lease_ms, raft.leases.marked_ms + 2 * lease_ms)
    duration_ms = min(lease_ms, until_ms - received_ms)
    if duration_ms > 0:
        drift_ms = duration_ms * raft.config.lease_drift_percent // 100 + 1
        raft.leases.note_grant(node, reply, duration_ms, received_ms + duration_ms + drift_ms)


def is_valid(raft: Server, now_ms: int) -> bool:
    """Returns True if this node may serve cached values at `now_ms`. Read the clock *after* reading the value."""
    if not raft.config.lease_ms:
        return False
    if now_ms < raft.leases.valid_until_ms:
        return True
    if raft.state.role is not Role.LEADER:
        return False
    if raft.applied_index < max(raft.term_start_index, raft.leases.needed_index(raft.id)):
        return False
    if now_ms >= raft.leases.leader_until_ms:
        # An acknowledgement by a quorum cannot be revoked, so the cached expiry time is valid until it passes.
        raft.leases.leader_until_ms = _own_until_ms(raft)
    return now_ms < raft.leases.leader_until_ms


def known_until_ms(raft: Server, now_ms: int) -> int:
    """Returns the last computed expiry time of this node's lease, or 0 if it has no valid lease."""
    if not is_valid(raft, now_ms):
        return 0
    until_ms = raft.leases.valid_until_ms
    # `leader_until_ms` is valid only while this node is the leader, which `is_valid` has checked.
    return until_ms if now_ms < until_ms else raft.leases.leader_until_ms


def _own_until_ms(raft: Server) -> int:
    """Leader: computes the expiry time of its own lease."""
    lease_ms = _length_ms(raft)
    return min(election.quorum_contact_ms(raft) + lease_ms, raft.leases.marked_ms + 2 * lease_ms)


def remaining_ms(raft: Server, now_ms: int) -> int:
    """Returns how long after `now_ms` this node's lease lasts without further messages, or 0 if it is not valid."""
    if not is_valid(raft, now_ms):
        return 0
    until_ms = raft.leases.valid_until_ms
    # A new leader may still hold a lease from the previous leader.
    return (until_ms if now_ms < until_ms else _own_until_ms(raft)) - now_ms


def is_open(raft: Server) -> bool:
    """Leader: returns True if it may start releasing responses. Either all leases from earlier leaders have
    expired, or every node has applied this leader's no-op, and therefore every entry that an earlier leader
    released."""
    if raft.applied_index < raft.term_start_index:
        return False
    if raft.now_ms >= raft.leases.may_serve_until_ms(NO_NODE):
        return True
    # A recently removed node may hold a lease. The leader no longer contacts it, so it must wait for the expiry.
    return raft.now_ms >= raft.leases.members_changed_ms + longest_ms(raft) and all(
        progress.applied_index >= raft.term_start_index for progress in raft.progress.values()
    )


def is_done(raft: Server, node: NodeId, index: Index) -> bool:
    """Leader: returns True if `node` can no longer serve the value that the entry at `index` replaced. The node has
    either applied the entry, or its lease has expired and is not renewed until it applies the entry."""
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
