"""Leader election (paper 5.2, 5.4.1), PreVote (thesis 9.6), CheckQuorum (thesis 6.2) and transfer (thesis 3.10).

A node that is in contact with a leader grants no votes or pre-votes, so a node that rejoins cannot depose a working
leader. Contact ends after the minimum election timeout without a message, or immediately when the connection from
the leader breaks. After a broken connection, the node starts a pre-vote after a short random delay.
The delay doubles with each retry, up to the election timeout. Safety depends only on terms and votes.
"""

from .messages import RequestVote, RequestVoteReply, TimeoutNow
from .quorum import VoteResult, quorum_value, vote_result
from .server import Server
from .types import NO_NODE, NodeId, Role

#: Number of pre-vote attempts with the short delay before the normal election timeout applies again.
FAST_RETRIES_MAX = 6


def reset_deadline(raft: Server) -> None:
    """Restarts the election timer with a random timeout, which is shorter if the connection from the leader broke."""
    config, election = raft.config, raft.election
    if election.leader_lost and election.fast_attempts < FAST_RETRIES_MAX:
        bound = min(config.fast_election_delay_max_ms << election.fast_attempts, raft.timeouts.max_ms)
        election.fast_attempts += 1
        election.deadline_ms = raft.now_ms + raft.random.randint(1, max(1, bound))
        return
    election.deadline_ms = raft.now_ms + raft.timeouts.draw_ms(raft.random)


def postpone_after_lost_pre_vote(raft: Server) -> None:
    """Schedules an early retry of a failed pre-vote. Peers reject a pre-vote if their logs are longer, or if they
    heard from the old leader recently. In the second case, a retry may succeed just one heartbeat interval later.
    Waiting for another full election timeout would then double the failover time."""
    if raft.election.leader_lost:
        reset_deadline(raft)
        return
    heartbeat_ms = raft.config.heartbeat_ms
    raft.election.deadline_ms = raft.now_ms + raft.random.randint(heartbeat_ms, 3 * heartbeat_ms)


def on_leader_contact(raft: Server) -> None:
    """Records a message from the leader of the current term."""
    expected_ms = raft.election.leader_contact_ms + raft.config.heartbeat_ms
    is_same_leader = raft.election.contact_term == raft.state.term and not raft.election.leader_lost
    if is_same_leader and raft.now_ms - expected_ms > raft.timeouts.harmless_ms:
        raft.timeouts.on_delay(expected_ms, raft.now_ms)
    raft.election.leader_contact_ms, raft.election.contact_term = raft.now_ms, raft.state.term
    raft.election.leader_lost = False
    raft.election.fast_attempts = 0
    reset_deadline(raft)


def on_peer_lost(raft: Server, peer: NodeId) -> None:
    """Handles a broken or refused connection from `peer`. A false alarm costs only one rejected pre-vote."""
    if raft.state.role is Role.FOLLOWER and peer == raft.state.leader and not raft.election.leader_lost:
        raft.election.leader_lost = True
        raft.election.fast_attempts = 0
        if raft.may_campaign:
            reset_deadline(raft)


def has_leader_contact(raft: Server) -> bool:
    """Returns True if this node believes that a leader is active. The node then grants no votes (thesis 4.2.3)."""
    if not raft.config.check_quorum:
        return False
    if raft.state.role is Role.LEADER:
        return raft.timeouts.awake_ms(quorum_contact_ms(raft), raft.now_ms) < raft.timeouts.min_ms
    return (
        raft.state.leader != NO_NODE
        and not raft.election.leader_lost
        and raft.timeouts.awake_ms(raft.election.leader_contact_ms, raft.now_ms) < raft.timeouts.min_ms
    )


def quorum_contact_ms(raft: Server) -> int:
    """Leader: returns the send time of the newest round of messages that a quorum has acknowledged."""
    contacts = {peer: progress.acked_sent_ms for peer, progress in raft.progress.items()}
    contacts[raft.id] = raft.now_ms
    return quorum_value(contacts, raft.configuration.voters)


def maybe_start(raft: Server) -> None:
    """Handles an election timeout: starts a pre-vote, or an election if PreVote is disabled.

    A node that may not campaign, such as a learner, only forgets its leader. A joining node needs this: it knows no
    members yet, so a new leader looks like a non-member. And a node ignores non-members while it has a leader.
    """
    until_ms = raft.election.delayed_until_ms
    if not raft.may_campaign or (until_ms is not None and raft.now_ms < until_ms):
        raft.become_follower(raft.state.term, NO_NODE)
        reset_deadline(raft)
    elif raft.defers_election:
        # This node is loading a snapshot, so let another node win. Skip only one timeout: all nodes may be loading.
        raft.defers_election = False
        raft.election.deadline_ms = raft.now_ms + raft.timeouts.max_ms
    elif raft.config.pre_vote:
        _start_pre_vote(raft)
    else:
        campaign(raft, transfer=False)


def _start_pre_vote(raft: Server) -> None:
    raft.state.become_pre_candidate()
    reset_deadline(raft)
    raft.election.votes = {raft.id: True}
    _request_votes(raft, term=raft.state.term + 1, pre_vote=True, transfer=False)
    _maybe_conclude(raft)


def campaign(raft: Server, *, transfer: bool) -> None:
    """Starts an election (paper 5.2). The vote requests are sent only after the node's own vote is durable."""
    raft.leases.on_new_term()
    raft.state.become_candidate()
    # Always use the full timeout here. Votes need disk writes on a quorum, and abandoning an election that is
    # almost won costs more than waiting.
    raft.election.deadline_ms = raft.now_ms + raft.timeouts.draw_ms(raft.random)
    raft.election.votes = {}
    _request_votes(raft, term=raft.state.term, pre_vote=False, transfer=transfer)


def _request_votes(raft: Server, *, term: int, pre_vote: bool, transfer: bool) -> None:
    sequence = raft.election.round_sequence = raft.next_sequence()
    for peer in raft.configuration.voters:
        if peer != raft.id:
            raft.send(
                RequestVote(
                    sender=raft.id,
                    to=peer,
                    term=term,
                    sequence=sequence,
                    last_log_index=raft.log.last_index,
                    last_log_term=raft.log.last_term,
                    pre_vote=pre_vote,
                    transfer=transfer,
                )
            )


def on_hard_state_durable(raft: Server) -> None:
    """Candidate: called after a disk write. Counts the node's own vote if that vote is now durable."""
    if raft.durable_hard_state is raft.state.hard_state:
        raft.election.votes[raft.id] = True
        _maybe_conclude(raft)


def on_request_vote(raft: Server, message: RequestVote) -> None:
    """Handles RequestVote (Figure 2). A node in contact with a leader rejects the request, except in a transfer."""
    if message.term < raft.state.term or (has_leader_contact(raft) and not message.transfer):
        _reply(raft, message, granted=False)
        return
    if not message.last_log_index and not raft.admission.may_found:
        # The candidate would create a new group.
        _reply(raft, message, granted=False)
        return
    if message.pre_vote:
        granted = message.term > raft.state.term and raft.log.is_up_to_date(
            message.last_log_index, message.last_log_term
        )
        # Granting a pre-vote must not reset the timer or the known leader (hashicorp/raft 42d3446).
        _reply(raft, message, granted=granted)
        if granted and raft.state.role is Role.PRE_CANDIDATE and message.sender < raft.id:
            # Two nodes that win their pre-votes together would split the vote. The one with the larger id gives way.
            raft.become_follower(raft.state.term, NO_NODE)
        return
    if message.term > raft.state.term:
        raft.become_follower(message.term, NO_NODE)
    state = raft.state
    granted = (
        state.role in (Role.FOLLOWER, Role.PRE_CANDIDATE)
        and (state.vote == message.sender or (state.vote == NO_NODE and state.leader == NO_NODE))
        and raft.log.is_up_to_date(message.last_log_index, message.last_log_term)
    )
    if granted:
        if state.role is Role.PRE_CANDIDATE:
            raft.become_follower(state.term, NO_NODE)
        state.grant_vote(message.sender)
        # Paper 5.2: after granting a vote, wait a full election timeout for the winner.
        raft.election.leader_lost = False
        raft.election.fast_attempts = 0
        reset_deadline(raft)
    _reply(raft, message, granted=granted)


def _reply(raft: Server, request: RequestVote, *, granted: bool) -> None:
    raft.send(
        RequestVoteReply(
            sender=raft.id,
            to=request.sender,
            term=request.term if granted else raft.state.term,
            sequence=request.sequence,
            granted=granted,
            pre_vote=request.pre_vote,
        )
    )


def on_request_vote_reply(raft: Server, message: RequestVoteReply) -> None:
    """Counts a reply of the current round. The caller has already handled a higher term in the reply."""
    expected = Role.PRE_CANDIDATE if message.pre_vote else Role.CANDIDATE
    if raft.state.role is not expected or message.sequence != raft.election.round_sequence:
        return
    raft.election.votes.setdefault(message.sender, message.granted)
    _maybe_conclude(raft)


def _maybe_conclude(raft: Server) -> None:
    result = vote_result(raft.election.votes, raft.configuration.voters)
    if result is VoteResult.LOST:
        raft.become_follower(raft.state.term, NO_NODE)
    elif result is VoteResult.WON and raft.state.role is Role.PRE_CANDIDATE:
        campaign(raft, transfer=False)
    elif result is VoteResult.WON:
        raft.become_leader()


def on_timeout_now(raft: Server, message: TimeoutNow) -> None:
    """Handles a leadership transfer to this node: starts an election immediately, without PreVote (thesis 3.10)."""
    if raft.state.role is Role.FOLLOWER and message.sender == raft.state.leader and raft.may_campaign:
        campaign(raft, transfer=True)


def check_leadership(raft: Server) -> bool:
    """Leader: steps down if it has lost its quorum (CheckQuorum) or its disk hangs (etcd#3068, hashicorp/raft#503).
    Returns True if this node is still the leader."""
    timeouts, contact_ms, persist_ms = raft.timeouts, quorum_contact_ms(raft), raft.oldest_persist_ms
    timeouts.on_delay(contact_ms + raft.config.heartbeat_ms, raft.now_ms)
    lost_quorum = raft.config.check_quorum and timeouts.awake_ms(contact_ms, raft.now_ms) > timeouts.max_ms
    # The disk always gets the longest timeout. Waiting costs nothing, because the followers can commit without it.
    disk_hangs = persist_ms is not None and timeouts.awake_ms(persist_ms, raft.now_ms) > timeouts.limit_ms
    if lost_quorum or disk_hangs:
        raft.become_follower(raft.state.term, NO_NODE)
        return False
    return True
