"""Tests `ServerState` (role, term, vote and leader): the legal role transitions and the paper's invariants."""

from itertools import product

import pytest

from mufakat_server.raft.core.state import LEGAL_TRANSITIONS, IllegalTransition, ServerState
from mufakat_server.raft.core.types import NO_NODE, HardState, Role


def in_role(role: Role, term: int = 3) -> ServerState:
    """Returns a server that has reached this role and term by legal transitions."""
    state = ServerState("a", HardState(term - 1 if role in (Role.CANDIDATE, Role.LEADER) else term))
    if role is Role.PRE_CANDIDATE:
        state.become_pre_candidate()
    elif role is Role.CANDIDATE:
        state.become_candidate()
    elif role is Role.LEADER:
        state.become_candidate()
        state.become_leader()
    assert (state.role, state.term) == (role, term)
    return state


MOVES = {
    Role.FOLLOWER: lambda state: state.become_follower(state.term, NO_NODE),
    Role.PRE_CANDIDATE: lambda state: state.become_pre_candidate(),
    Role.CANDIDATE: lambda state: state.become_candidate(),
    Role.LEADER: lambda state: state.become_leader(),
}


@pytest.mark.parametrize(("before", "after"), list(product(Role, Role)))
def test_every_transition_is_legal_or_raises(before, after) -> None:
    """Paper Figure 4, plus the pre-candidate of thesis 9.6."""
    state = in_role(before)

    if (before, after) in LEGAL_TRANSITIONS:
        MOVES[after](state)
        assert state.role is after
    else:
        with pytest.raises(IllegalTransition):
            MOVES[after](state)


def test_transition_table_matches_the_paper() -> None:
    """Paper Figure 4: only a candidate becomes leader, and a leader can only step down."""
    assert {before for before, after in LEGAL_TRANSITIONS if after is Role.LEADER} == {Role.CANDIDATE}
    assert {after for before, after in LEGAL_TRANSITIONS if before is Role.LEADER} == {Role.FOLLOWER}


def test_error_of_an_illegal_transition_includes_the_recent_history() -> None:
    """The message alone must be enough to understand the bug."""
    state = in_role(Role.LEADER)

    with pytest.raises(IllegalTransition, match=r"LEADER to CANDIDATE.*CANDIDATE.*LEADER"):
        state.become_candidate()


def test_violating_an_invariant_of_the_paper_fails_an_assertion() -> None:
    """Paper 5.1, 5.2, known bug 16. The term never decreases, a term has one vote and one leader, and only
    followers grant votes."""
    voted, following = in_role(Role.FOLLOWER), in_role(Role.FOLLOWER)
    voted.grant_vote("b")
    voted.grant_vote("b")
    following.become_follower(3, "b")

    for wrong in (
        lambda: in_role(Role.FOLLOWER, term=3).become_follower(2, NO_NODE),
        lambda: voted.grant_vote("c"),
        lambda: following.become_follower(3, "c"),
        *(lambda role=role: in_role(role).grant_vote("b") for role in Role if role is not Role.FOLLOWER),
    ):
        with pytest.raises(AssertionError):
            wrong()


def test_new_term_clears_the_vote_and_the_leader() -> None:
    """A pre-candidate and a leader that steps down clear only the leader. A node that still recorded itself as
    leader would reject all pre-votes (known bug 7, etcd#8334)."""
    state = in_role(Role.FOLLOWER)
    state.grant_vote("b")
    state.become_follower(3, "b")

    state.become_pre_candidate()
    assert (state.hard_state, state.leader) == (HardState(3, "b"), NO_NODE)
    state.become_follower(4, "c")
    state.become_follower(5, NO_NODE)
    assert (state.hard_state, state.leader) == (HardState(5, NO_NODE), NO_NODE)

    leader = in_role(Role.LEADER)
    leader.become_follower(3, NO_NODE)
    assert (leader.hard_state, leader.leader) == (HardState(3, "a"), NO_NODE)


def test_campaigns_and_leaders_are_counted() -> None:
    state = in_role(Role.LEADER)
    state.become_follower(5, "b")
    state.become_follower(5, "b")

    assert (state.elections, state.leader_changes) == (1, 2)
