"""Who of the voters answers, and the removals and promotions that follow from it (raft/core/answering.py)."""

import pytest

from mufakat_server.raft.core.answering import check_removal
from mufakat_server.raft.core.errors import ConfigurationBusy, VotersSilent
from mufakat_server.raft.core.messages import AppendEntries
from mufakat_server.raft.core.types import Configuration
from tests.core.replica import FIVE, THREE, Replica, acknowledge, heartbeat, leader_of, settled_leader

TIMEOUT_MS = 800


def silence(leader: Replica, *silent: str) -> Replica:
    """Let an election timeout pass in which these do not answer, and all others do."""
    end_ms = leader.now_ms + TIMEOUT_MS + 2 * leader.core.config.heartbeat_ms
    while leader.now_ms < end_ms:
        leader.receive(*(acknowledge(r) for r in heartbeat(leader) if r.to not in silent))
    assert leader.leads
    return leader


def heard_by_b_alone() -> Replica:
    """A new leader whose no-op b has acknowledged."""
    leader = leader_of()
    return leader.receive(*(acknowledge(request) for request in leader.sent(AppendEntries) if request.to == "b"))


def without(configuration: Configuration, removed: str) -> Configuration:
    return Configuration(tuple(voter for voter in configuration.voters if voter != removed))


@pytest.mark.parametrize(
    ("voters", "silent", "removed", "told"),
    [
        ("abc", "c", "b", "without b, 2 of the voters a, c would have to answer, and c does not: start c"),
        ("abc", "c", "a", "without a, 2 of the voters b, c"),
        ("abcde", "de", "b", "d, e do not: start d or e, or remove one of them first"),
    ],
)
def test_a_voter_is_not_removed_where_the_others_could_decide_nothing(voters, silent, removed, told) -> None:
    """What the leader proposed could never be committed, nor taken back."""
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
    ids=["the silent one", "a live one of five", "a learner"],
)
def test_whoever_is_removed_while_a_majority_of_the_others_answers_may_go(configuration, silent, wanted) -> None:
    leader = silence(settled_leader(configuration), silent)

    assert leader.configure(wanted) == 2


def test_a_leader_that_has_not_heard_everybody_yet_says_neither_yes_nor_no() -> None:
    """A wrong refusal would send an operator to start what runs. After an election timeout it knows."""
    leader, other = heard_by_b_alone(), heard_by_b_alone()

    with pytest.raises(ConfigurationBusy):
        leader.configure(without(THREE, "b"))

    leader.receive(*map(acknowledge, heartbeat(leader)))
    assert leader.configure(without(THREE, "b")) == 2
    with pytest.raises(VotersSilent):
        silence(other, "c").configure(without(THREE, "b"))


def test_who_answered_before_the_removal_was_asked_for_is_not_known_to_be_alive() -> None:
    """It may have been killed in between, and the leader may not have noticed yet."""
    leader = settled_leader()
    asked_ms = leader.now_ms
    with pytest.raises(ConfigurationBusy):
        check_removal(leader.core, without(THREE, "b"), after_ms=asked_ms)

    leader.receive(*map(acknowledge, heartbeat(leader, "c")))

    check_removal(leader.core, without(THREE, "b"), after_ms=asked_ms)
    with pytest.raises(ConfigurationBusy):
        check_removal(leader.core, without(THREE, "c"), after_ms=asked_ms)


def test_a_learner_is_promoted_only_where_a_majority_of_the_voters_then_answers() -> None:
    """Four voters need three: with b and c silent, neither the promotion nor any other change could be committed."""
    leader = settled_leader(Configuration(("a", "b", "c"), ("l",)), check_quorum=False)
    silence(leader, "b", "c", "l")
    (request,) = heartbeat(leader, "l")

    leader.receive(acknowledge(request, applied=1))

    assert leader.core.configuration.learners == ("l",)
