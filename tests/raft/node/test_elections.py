"""Tests the election history of a replica (raft/reporting/election_history.py). The tests act as the peers."""

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core.messages import RequestVote, TimeoutNow
from mufakat_server.raft.reporting.election_history import ELECTIONS_MAX, STEPS_MAX, ElectionRecord, ElectionRecords
from tests.raft.core.replica import Replica, acknowledge_all, append, entries, vote_reply, vote_request, win


class RecordingReplica(Replica):
    """A replica that updates its election records after each turn, as the driver does."""

    def start(self) -> None:
        super().start()
        self.elections = ElectionRecords(self.core)

    restart = start

    def drain(self) -> RecordingReplica:
        super().drain()
        self.elections.observe(self.now_ms)
        return self

    @property
    def records(self) -> list[ElectionRecord]:
        return self.elections.records()


def follower(**options: str | int) -> RecordingReplica:
    """Returns a follower of b in term 1 that has committed the first entry."""
    replica = RecordingReplica(**options)
    replica.receive(append("b", 1, new=entries(1), commit=1, to=replica.id))
    replica.sent()
    return replica


@pytest.fixture
def replica() -> RecordingReplica:
    return follower()


def led_by(replica: Replica, leader: str, term: int) -> None:
    """Delivers and commits the first entry of a new leader."""
    log = replica.core.log
    last = (log.last_index, log.last_term)
    replica.receive(append(leader, term, last, entries(term, first=last[0] + 1), commit=last[0] + 1))


def leader(id: str) -> RecordingReplica:
    """Returns the leader of term 1. All peers have its no-op."""
    replica = RecordingReplica(id)
    win(replica)
    acknowledge_all(replica)
    return replica


def told(record: ElectionRecord) -> list[tuple[str, int, str]]:
    return [(step.name, step.term, step.node) for step in record.steps]


def test_winner_records_the_time_of_each_step(replica):
    """Operators use these times to analyze a failover."""
    replica.pass_ms(3)
    replica.core.peer_lost("b", replica.now_ms)
    replica.drain()
    replica.time_out()
    asked_ms = replica.now_ms
    replica.now_ms += 2
    replica.receive(vote_reply(replica.sent(RequestVote)[0]))
    replica.now_ms += 5
    replica.receive(vote_reply(replica.sent(RequestVote)[0]))
    replica.now_ms += 7
    acknowledge_all(replica)

    (record,) = replica.records
    asked = [("leader_lost", 1, "b"), ("pre_vote", 1, "a"), ("vote", 2, "a")]
    assert told(record) == [*asked, ("elected", 2, "a"), ("committed", 2, "a")]
    assert [step.at_ms - asked_ms for step in record.steps] == [record.began_ms - asked_ms, 0, 2, 7, 14]
    assert (record.previous_leader, record.silence_ms, record.leader, record.term) == ("b", 3, "a", 2)
    assert record.over


def test_writes_resume_only_with_a_release_in_the_term_of_the_election():
    replica = follower(lease_ms=600)
    led_by(replica, "c", 2)
    replica.pass_ms(5)
    led_by(replica, "b", 3)
    assert [(True, None)] * 2 == [(record.over, record.resumed_ms) for record in replica.records]

    replica.pass_ms(7)
    replica.receive(replace(append("b", 3, (3, 3), commit=3), release=(3, ())))

    assert [None, replica.now_ms] == [record.resumed_ms for record in replica.records]


def test_failed_rounds_are_steps_of_the_same_election(replica):
    """The sequence is a lost pre-vote, a split vote, and a win by another node."""
    replica.time_out()
    replica.time_out()
    replica.receive(vote_reply(replica.sent(RequestVote)[-1]))
    replica.time_out()

    replica.receive(vote_request("c", 3, (1, 1)))
    led_by(replica, "c", 3)

    (record,) = replica.records
    names = ["leader_lost", "pre_vote", "pre_vote", "vote", "pre_vote", "vote", "elected", "committed"]
    assert [step.name for step in record.steps] == names


def test_a_leader_that_is_lost_before_it_commits_belongs_to_the_same_election(replica):
    """Writes are unavailable until an entry of the new term is committed."""
    replica.receive(append("c", 2, (1, 1)))
    assert not replica.records[0].over

    led_by(replica, "b", 3)

    (record,) = replica.records
    names = ["leader_lost", "elected", "leader_lost", "elected", "committed"]
    assert [step.name for step in record.steps] == names


def test_broken_connection_to_a_live_leader_is_not_recorded_as_an_election(replica):
    replica.core.peer_lost("b", replica.now_ms)
    replica.drain()
    assert [step.name for step in replica.records[0].steps] == ["leader_lost"]

    replica.receive(append("b", 1, (1, 1), commit=1))

    assert replica.records == []


def test_unsuccessful_pre_vote_after_a_silence_is_recorded_even_if_the_leader_stays(replica):
    """The record reveals a poor connection to the leader. No connection broke, so only the timeout detects it."""
    silent_ms = replica.core.next_deadline_ms() - replica.now_ms
    replica.time_out()
    (record,) = replica.records
    assert (record.silence_ms, record.leader, record.over) == (silent_ms, "", False)

    replica.receive(append("b", 1, (1, 1), commit=1))

    (record,) = replica.records
    assert [step.name for step in record.steps] == ["leader_lost", "pre_vote", "leader_heard", "committed"]
    assert record.leader == record.previous_leader == "b"


def test_all_nodes_record_a_leadership_transfer_as_a_transfer():
    """Thesis 3.10. A graceful shutdown must not look like a failure."""
    successor, voter = follower(), follower(id="c")
    successor.receive(TimeoutNow("b", "a", 1, 1))
    voter.receive(vote_request("a", 2, (1, 1), to="c", transfer=True))
    former = leader("b")
    former.transfer("a")
    former.receive(vote_request("a", 2, (1, 1), to="b", transfer=True))

    first = [replica.records[-1].steps[0] for replica in (successor, voter, former)]
    assert [(step.name, step.node, step.term) for step in first] == 3 * [("transfer", "b", 1)]
    assert {replica.records[-1].silence_ms for replica in (successor, voter, former)} == {None}


def test_leader_without_a_quorum_records_that_it_stepped_down():
    replica = leader("a")

    replica.run_ms(2 * replica.core.config.election_timeout_max_ms)

    record = replica.records[-1]
    assert told(record)[0] == ("leader_lost", 1, "a")
    assert (record.previous_leader, record.silence_ms) == ("a", None)


def test_replica_that_restarts_under_a_live_leader_records_no_election(replica):
    replica.restart()
    replica.receive(append("b", 1, (0, 0), commit=0))

    assert replica.records == []


def test_endless_election_keeps_only_its_first_and_latest_steps(replica):
    rounds = 3 * STEPS_MAX
    for _ in range(rounds):
        replica.time_out()

    (record,) = replica.records
    assert len(record.steps) == STEPS_MAX
    assert record.steps_left_out == 1 + rounds - STEPS_MAX
    assert (record.steps[0].name, record.steps[-1].at_ms) == ("leader_lost", replica.now_ms)


def test_the_newest_elections_are_kept(replica):
    for term in range(2, 2 + 2 * ELECTIONS_MAX):
        led_by(replica, "bc"[term % 2], term)

    assert [record.term for record in replica.records] == list(range(2 + ELECTIONS_MAX, 2 + 2 * ELECTIONS_MAX))
