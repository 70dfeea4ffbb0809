"""Tests that removals and promotions depend on which voters respond (raft/core/voter_liveness.py)."""

import pytest

from mufakat_server.raft.core.errors import ConfigurationBusy, VotersSilent
from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.core.types import Configuration
from mufakat_server.raft.core.voter_liveness import check_removal
from tests.raft.core.replica import FIVE, THREE, Replica, acknowledge, heartbeat, leader_of, settled_leader

TIMEOUT_MS = 800


def silence(leader: Replica, *silent: str) -> Replica:
    """Advances the time by an election timeout during which only the `silent` peers do not reply."""
    end_ms = leader.now_ms + TIMEOUT_MS + 2 * leader.core.config.heartbeat_ms
    while leader.now_ms < end_ms:
        leader.receive(*(acknowledge(r) for r in heartbeat(leader) if r.to not in silent))
    assert leader.leads
    return leader


def heard_by_b_alone() -> Replica:
    """Returns a new leader. Only b has acknowledged its no-op."""
    leader = leader_of()
    return leader.receive(*(acknowledge(request) for request in leader.sent(AppendEntries) if request.to == "b"))


def without(configuration: Configuration, removed: str) -> Configuration:
    return Configuration(tuple(voter for voter in configuration.voters if voter != removed))


@pytest.mark.parametrize(
    ("voters", "silent", "removed", "told"),
    [
        ("abc", "c", "b", "without b, 2 of the voters a, c must respond, but c does not: start c"),
        ("abc", "c", "a", "without a, 2 of the voters b, c"),
        ("abcde", "de", "b", "d, e do not: start d or e, or remove one of them first"),
    ],
)
def test_removal_is_rejected_if_the_remaining_voters_would_have_no_quorum(voters, silent, removed, told) -> None:
    """The change could never be committed or undone."""
    everybody = Configuration(tuple(voters))
    leader = silence(settled_leader(everybody), *silent)

    with pytest.raises(VotersSilent) as refusal:
        leader.configure(without(everybody, removed))

    assert told in str(refusal.value)
    assert leader.core.configuration == everybody


@pytest.mark.parametrize(
    ("configuration", "silent", "wanted"),
    [
        (THREE, "c", without(THREE, "c")),
        (FIVE, "e", without(FIVE, "d")),
        (Configuration(("a", "b", "c"), ("l",)), "c", THREE),
    ],
    ids=["the silent voter", "a live voter of five", "a learner"],
)
def test_removal_is_allowed_if_a_majority_of_the_remaining_voters_responds(configuration, silent, wanted) -> None:
    leader = silence(settled_leader(configuration), silent)

    assert leader.configure(wanted) == 2


def test_new_leader_defers_a_removal_until_it_knows_which_voters_respond() -> None:
    """A wrong rejection would ask the operator to start a running node. The leader waits one election timeout."""
    leader, other = heard_by_b_alone(), heard_by_b_alone()

    with pytest.raises(ConfigurationBusy):
        leader.configure(without(THREE, "b"))

    leader.receive(*map(acknowledge, heartbeat(leader)))
    assert leader.configure(without(THREE, "b")) == 2
    with pytest.raises(VotersSilent):
        silence(other, "c").configure(without(THREE, "b"))


def test_reply_from_before_the_removal_request_does_not_prove_liveness() -> None:
    """The peer may have been killed since then without the leader noticing."""
    leader = settled_leader()
    asked_ms = leader.now_ms
    with pytest.raises(ConfigurationBusy):
        check_removal(leader.core, without(THREE, "b"), after_ms=asked_ms)

    leader.receive(*map(acknowledge, heartbeat(leader, "c")))

    check_removal(leader.core, without(THREE, "b"), after_ms=asked_ms)
    with pytest.raises(ConfigurationBusy):
        check_removal(leader.core, without(THREE, "c"), after_ms=asked_ms)


def test_learner_is_promoted_only_if_a_majority_of_the_new_voters_responds() -> None:
    """Four voters need a quorum of three. With b and c silent, no change could be committed."""
    leader = settled_leader(Configuration(("a", "b", "c"), ("l",)), check_quorum=False)
    silence(leader, "b", "c", "l")
    (request,) = heartbeat(leader, "l")

    leader.receive(acknowledge(request, applied=1))

    assert leader.core.configuration.learners == ("l",)
