"""Reads without a log entry: what is batched, what confirms a round, what refuses it (paper 8, thesis 6.4)."""

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, ReadIndex, ReadIndexReply
from mufakat_server.raft.core.read_rounds import ROUND_PAUSE_MS, ROUNDS_MAX
from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Configuration
from tests.core.replica import (
    FIVE,
    Replica,
    acknowledge,
    acknowledge_all,
    append,
    follower_of,
    leader_of,
    refuse,
    settled_leader,
    win,
)

# Rounds


def test_reads_that_wait_together_share_one_round_of_a_quorum() -> None:
    """Thesis 6.4, step 3. One follower counts once, however often it answers (known bug 67)."""
    leader = settled_leader(FIVE)
    for context in (1, 2):
        leader.core.read(context, leader.now_ms)
    leader.drain()
    requests = leader.sent(AppendEntries)
    assert [request.to for request in requests] == ["b", "c", "d", "e"]

    leader.receive(*[acknowledge(requests[0])] * 3)
    assert leader.read_states == []
    leader.receive(acknowledge(requests[1]))

    assert leader.read_states == [ReadState(1, 1), ReadState(2, 1)]


def test_a_read_that_comes_during_a_round_waits_for_the_next() -> None:
    """The round under way was sent before it: it proves nothing for this read."""
    leader = settled_leader()
    leader.read(1)
    first_round = leader.sent(AppendEntries)
    leader.read(2)

    leader.receive(acknowledge(first_round[0]))

    assert leader.read_states == [ReadState(1, 1)]
    acknowledge_all(leader)
    assert leader.read_states == [ReadState(1, 1), ReadState(2, 1)]


def test_rounds_do_not_wait_for_each_other() -> None:
    """Between distant nodes a read would else take two round trips: the rest of one round and its own."""
    leader = settled_leader()
    leader.read(1)
    first_round = leader.sent(AppendEntries)
    leader.read(2)
    assert leader.sent(AppendEntries) == []

    leader.pass_ms(leader.core.next_deadline_ms() - leader.now_ms)
    second_round = leader.sent(AppendEntries)
    leader.receive(acknowledge(first_round[0]))
    assert leader.read_states == [ReadState(1, 1)]
    leader.receive(acknowledge(second_round[0]))

    assert leader.read_states == [ReadState(1, 1), ReadState(2, 1)]


def test_rounds_under_way_have_a_bound() -> None:
    leader = settled_leader(heartbeat_ms=10_000, election_timeout_min_ms=20_000, election_timeout_max_ms=30_000)
    for context in range(ROUNDS_MAX + 2):
        leader.read(context)
        leader.pass_ms(ROUND_PAUSE_MS)
    rounds = leader.sent(AppendEntries, "b")
    assert len(rounds) == ROUNDS_MAX

    leader.receive(acknowledge(rounds[0]))

    assert leader.read_states == [ReadState(0, 1)]
    leader.receive(*map(acknowledge, leader.sent(AppendEntries, "b")))
    assert [state.context for state in leader.read_states] == list(range(ROUNDS_MAX + 2))


def test_an_answer_to_something_sent_before_the_read_confirms_nothing() -> None:
    """Delayed heartbeat acknowledgements (known bug 67): only what was sent after the read came counts."""
    leader = settled_leader()
    leader.propose(b"x")
    before = leader.sent(AppendEntries)
    leader.read(1)

    leader.receive(*map(acknowledge, before))

    assert leader.read_states == []


def test_a_refusal_confirms_a_round_as_well_as_a_success() -> None:
    """Whoever refuses for its log still follows in this term."""
    leader = leader_of()
    noop = leader.sent(AppendEntries, "b")[0]
    leader.receive(acknowledge(noop))
    leader.sent()
    leader.read(1)
    request = leader.sent(AppendEntries, "c")[0]

    leader.receive(refuse(request, 0, 0))

    assert leader.read_states == [ReadState(1, 1)]


def test_a_later_heartbeat_confirms_a_round_whose_own_messages_were_lost() -> None:
    """Rounds are counted in sequences: any later answer proves more."""
    leader = settled_leader()
    leader.read(1)
    leader.sent()
    leader.pass_ms(50)

    leader.receive(acknowledge(leader.sent(AppendEntries, "b")[0]))

    assert leader.read_states == [ReadState(1, 1)]


def test_an_answer_to_an_earlier_life_of_the_leader_confirms_nothing() -> None:
    """The follower read the old request late and refused it in the term that the restarted leader leads now."""
    leader = settled_leader()
    for _ in range(20):
        leader.pass_ms(50)
        acknowledge_all(leader)
    leader.pass_ms(50)
    late = leader.sent(AppendEntries)[0]
    leader.restart()
    win(leader)
    acknowledge_all(leader)
    leader.read(1)

    leader.receive(replace(refuse(late, 0, 0), term=leader.term))

    assert leader.read_states == []


def test_the_index_is_the_commit_index_when_the_round_began() -> None:
    """Thesis 6.4, step 2: a bound from below; what commits during the round need not be waited for."""
    leader = settled_leader()
    leader.read(1)
    round_sent = leader.sent(AppendEntries)
    leader.propose(b"x")
    leader.receive(acknowledge(leader.sent(AppendEntries, "b")[0]))
    assert leader.core.log.commit_index == 2

    leader.receive(*map(acknowledge, round_sent))

    assert leader.read_states == [ReadState(1, 1)]


def test_reads_wait_for_the_no_op_of_the_term() -> None:
    """Known bug 66 (etcd#7331): before it has committed in its term a leader does not know what is committed."""
    leader = leader_of()
    noops = leader.sent(AppendEntries)

    leader.read(1)
    leader.receive(ReadIndex("b", "a", leader.term, 8))
    assert leader.sent() == []
    leader.receive(*map(acknowledge, noops))
    leader.receive(*map(acknowledge, leader.sent(AppendEntries)))

    assert leader.read_states == [ReadState(1, 1)]
    assert leader.one_sent(ReadIndexReply).index == 1


def test_a_round_ends_when_the_voters_it_waited_for_are_removed() -> None:
    """With the last other voter gone nobody is left to answer, and every later read would wait behind it."""
    leader = settled_leader(Configuration(("a", "b")))
    leader.read(1)

    leader.configure(Configuration(("a",)))
    leader.read(2)

    assert leader.read_states == [ReadState(1, 1), ReadState(2, 2)]


# Questions of followers


def test_a_follower_asks_its_leader_and_hands_out_the_answer() -> None:
    """Thesis 6.4: a follower serves the read once it has applied up to the index."""
    follower = follower_of("b", 3)

    follower.read(9)
    question = follower.one_sent(ReadIndex)
    follower.receive(ReadIndexReply("b", "a", 3, question.sequence, 5))

    assert question.to == "b"
    assert follower.read_states == [ReadState(9, 5)]


def test_the_question_of_a_voter_is_its_acknowledgement() -> None:
    """With the leader's it makes two of three, so nobody else has led since the read came."""
    leader = settled_leader()

    leader.receive(ReadIndex("b", "a", leader.term, 8))

    assert leader.sent() == [ReadIndexReply("a", "b", leader.term, 8, 1)]


def test_a_question_confirms_no_read_but_its_own() -> None:
    """It may have been sent before the leader's own read came."""
    leader = settled_leader()
    leader.read(1)

    leader.receive(ReadIndex("b", "a", leader.term, 8))

    assert leader.read_states == []


@pytest.mark.parametrize(
    ("configuration", "asker"), [(FIVE, "b"), (Configuration(("a", "b", "c"), ("l",)), "l")], ids=["five", "learner"]
)
def test_a_question_needs_a_round_where_asker_and_leader_are_no_quorum(configuration, asker) -> None:
    leader = settled_leader(configuration)

    leader.receive(ReadIndex(asker, "a", leader.term, 8))
    requests = leader.sent()
    assert {type(request) for request in requests} == {AppendEntries}
    leader.receive(*map(acknowledge, requests))

    assert leader.one_sent(ReadIndexReply).index == 1


# Refusals


def test_whoever_waits_is_refused_when_the_leader_steps_down() -> None:
    """Index 0 sends the reader on; silence would cost it its whole patience."""
    leader = settled_leader(FIVE)
    leader.read(1)
    leader.receive(ReadIndex("b", "a", leader.term, 77))
    leader.sent()

    leader.receive(append("c", leader.term + 1))

    assert leader.read_states == [ReadState(1, 0)]
    assert leader.one_sent(ReadIndexReply).index == 0


def test_who_knows_no_leader_or_asks_the_wrong_one_is_refused_at_once() -> None:
    """Who follows a deposed leader learns the newer term before it asks again."""
    lonely, follower, leader = Replica(), follower_of("b", 3), settled_leader()

    lonely.read(4)
    follower.receive(ReadIndex("c", "a", 3, 8))
    leader.receive(ReadIndex("b", "a", leader.term - 1, 8))

    assert lonely.read_states == [ReadState(4, 0)]
    assert follower.one_sent(ReadIndexReply) == ReadIndexReply("a", "c", 3, 8, 0)
    assert leader.one_sent(ReadIndexReply) == ReadIndexReply("a", "b", leader.term, 8, 0)


def test_reads_beyond_the_limit_are_refused() -> None:
    """`reads_waiting_max`: no queue without a bound."""
    leader = settled_leader(reads_waiting_max=2)

    for context in (1, 2, 3):
        leader.core.read(context, leader.now_ms)
    leader.drain()

    assert leader.read_states == [ReadState(3, 0)]
