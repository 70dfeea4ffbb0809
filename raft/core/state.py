"""Holds a node's role, term, vote and leader. No other module changes them.

An illegal role change is a bug, and raises an error that lists the recent changes. A node returns to FOLLOWER if it
sees a higher term, hears from the leader of its term, loses a pre-vote or an election, or as leader loses its
quorum. It skips PRE_CANDIDATE if PreVote is off, or if it receives TimeoutNow.

    FOLLOWER ──timeout──> PRE_CANDIDATE ──pre-vote won──> CANDIDATE ──election won──> LEADER
"""

from collections import deque

from .types import NO_NODE, HardState, NodeId, Role, Term

LEGAL_TRANSITIONS: frozenset[tuple[Role, Role]] = frozenset(
    {
        (Role.FOLLOWER, Role.FOLLOWER),
        (Role.FOLLOWER, Role.PRE_CANDIDATE),
        (Role.FOLLOWER, Role.CANDIDATE),
        (Role.PRE_CANDIDATE, Role.PRE_CANDIDATE),
        (Role.PRE_CANDIDATE, Role.CANDIDATE),
        (Role.PRE_CANDIDATE, Role.FOLLOWER),
        (Role.CANDIDATE, Role.CANDIDATE),
        (Role.CANDIDATE, Role.PRE_CANDIDATE),
        (Role.CANDIDATE, Role.FOLLOWER),
        (Role.CANDIDATE, Role.LEADER),
        (Role.LEADER, Role.FOLLOWER),
    }
)


class IllegalTransition(AssertionError):
    """A role change that the protocol does not allow."""


class ServerState:
    __slots__ = ("_history", "_id", "elections", "hard_state", "leader", "leader_changes", "role", "term", "vote")

    def __init__(self, id: NodeId, hard_state: HardState) -> None:
        self._id = id
        self.role = Role.FOLLOWER
        #: Latest term that this node has seen. It never decreases (paper 5.1).
        self.term: Term = hard_state.term
        #: The candidate that this node voted for in `term`. Set at most once per term.
        self.vote: NodeId = hard_state.vote
        #: Term and vote, to be persisted. The object is replaced only when they change, so `is` detects a change.
        self.hard_state = hard_state
        #: Leader of `term`, as far as this node knows.
        self.leader: NodeId = NO_NODE
        #: How many elections this node has started, and how many leader changes it has seen, since its own start.
        self.elections = 0
        self.leader_changes = 0
        self._history: deque[tuple[Role, Role, Term]] = deque(maxlen=16)

    def become_follower(self, term: Term, leader: NodeId) -> None:
        self._move(Role.FOLLOWER, term)
        self._follow(leader)

    def become_pre_candidate(self) -> None:
        """Starts a pre-vote, which changes neither the term nor the vote (thesis 9.6)."""
        self._move(Role.PRE_CANDIDATE, self.term)
        self.leader = NO_NODE

    def become_candidate(self) -> None:
        """Increments the term and votes for this node (paper 5.2)."""
        self._move(Role.CANDIDATE, self.term + 1)
        self.leader = NO_NODE
        self._set_vote(self._id)
        self.elections += 1

    def become_leader(self) -> None:
        self._move(Role.LEADER, self.term)
        self._follow(self._id)

    def grant_vote(self, candidate: NodeId) -> None:
        assert self.role is Role.FOLLOWER and self.vote in (NO_NODE, candidate), "one vote per term (paper 5.2)"
        if self.vote != candidate:
            self._set_vote(candidate)

    def _set_vote(self, vote: NodeId) -> None:
        self.vote = vote
        self.hard_state = HardState(self.term, vote)

    def _follow(self, leader: NodeId) -> None:
        assert not (leader and self.leader and leader != self.leader), "two leaders in one term"
        if leader and leader != self.leader:
            self.leader_changes += 1
        self.leader = leader

    def _move(self, role: Role, term: Term) -> None:
        self._history.append((self.role, role, term))
        if (self.role, role) not in LEGAL_TRANSITIONS:
            raise IllegalTransition(f"{self._id}: {self.role.name} to {role.name}; history: {list(self._history)}")
        assert term >= self.term, "terms never decrease (paper 5.1)"
        is_new_term = term > self.term
        if is_new_term or (role is Role.FOLLOWER and self.role is Role.LEADER):
            self.leader = NO_NODE
        self.role, self.term = role, term
        if is_new_term:
            self._set_vote(NO_NODE)
