"""Tests ReadIndex reads: batching, confirmation rounds and rejections (paper 8, thesis 6.4)."""

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, ReadIndex, ReadIndexReply
from mufakat_server.raft.core.read_rounds import ROUND_PAUSE_MS, ROUNDS_MAX
from mufakat_server.raft.core.ready import ReadState
from mufakat_server.raft.core.types import Configuration
from tests.raft.core.replica import (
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


def test_concurrent_reads_share_one_confirmation_round() -> None:
    """Thesis 6.4, step 3. Repeated replies from one follower count once (known bug 67)."""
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


def test_rounds_do_not_wait_for_each_other() -> None:
    """Otherwise a read could take two round trips: the rest of the current round and its own round."""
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


def test_number_of_rounds_in_flight_is_limited() -> None:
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


def test_rejected_append_also_confirms_a_round() -> None:
    """A follower that rejects because of its log still accepts the leader of this term."""
    leader = leader_of()
    noop = leader.sent(AppendEntries, "b")[0]
    leader.receive(acknowledge(noop))
    leader.sent()
    leader.read(1)
    request = leader.sent(AppendEntries, "c")[0]

    leader.receive(refuse(request, 0, 0))

    assert leader.read_states == [ReadState(1, 1)]


def test_later_heartbeat_confirms_a_round_after_lost_messages() -> None:
    """Rounds are identified by sequence numbers, and a reply confirms all earlier rounds."""
    leader = settled_leader()
    leader.read(1)
    leader.sent()
    leader.pass_ms(50)

    leader.receive(acknowledge(leader.sent(AppendEntries, "b")[0]))

    assert leader.read_states == [ReadState(1, 1)]


def test_reply_to_a_request_from_before_the_leaders_restart_confirms_nothing() -> None:
    """The follower got the old request late, so its rejection carries the leader's new term."""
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


def test_read_index_is_the_commit_index_at_the_start_of_the_round() -> None:
    """Thesis 6.4, step 2: the read need not wait for entries that are committed during the round."""
    leader = settled_leader()
    leader.read(1)
    round_sent = leader.sent(AppendEntries)
    leader.propose(b"x")
    leader.receive(acknowledge(leader.sent(AppendEntries, "b")[0]))
    assert leader.core.log.commit_index == 2

    leader.receive(*map(acknowledge, round_sent))

    assert leader.read_states == [ReadState(1, 1)]


def test_reads_wait_for_the_no_op_of_the_term() -> None:
    """Known bug 66 (etcd#7331): a leader does not know the commit index before it commits an entry of its term."""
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
    """Otherwise the round would never end and would block all later reads."""
    leader = settled_leader(Configuration(("a", "b")))
    leader.read(1)

    leader.configure(Configuration(("a",)))
    leader.read(2)

    assert leader.read_states == [ReadState(1, 1), ReadState(2, 2)]


# Follower reads


def test_read_index_request_confirms_no_other_read() -> None:
    """The request may have been sent before the leader's own read arrived."""
    leader = settled_leader()
    leader.read(1)

    leader.receive(ReadIndex("b", "a", leader.term, 8))

    assert leader.read_states == []


@pytest.mark.parametrize(
    ("configuration", "asker"), [(FIVE, "b"), (Configuration(("a", "b", "c"), ("l",)), "l")], ids=["five", "learner"]
)
def test_read_index_request_needs_a_round_unless_sender_and_leader_are_a_quorum(configuration, asker) -> None:
    leader = settled_leader(configuration)

    leader.receive(ReadIndex(asker, "a", leader.term, 8))
    requests = leader.sent()
    assert {type(request) for request in requests} == {AppendEntries}
    leader.receive(*map(acknowledge, requests))

    assert leader.one_sent(ReadIndexReply).index == 1


# Rejections


def test_pending_reads_are_rejected_when_the_leader_steps_down() -> None:
    """Index 0 lets the reader retry at once instead of waiting for its timeout."""
    leader = settled_leader(FIVE)
    leader.read(1)
    leader.receive(ReadIndex("b", "a", leader.term, 77))
    leader.sent()

    leader.receive(append("c", leader.term + 1))

    assert leader.read_states == [ReadState(1, 0)]
    assert leader.one_sent(ReadIndexReply).index == 0


def test_read_is_rejected_at_once_without_a_leader_or_at_the_wrong_node() -> None:
    """A follower with an outdated term learns the current term from the rejection."""
    lonely, follower, leader = Replica(), follower_of("b", 3), settled_leader()

    lonely.read(4)
    follower.receive(ReadIndex("c", "a", 3, 8))
    leader.receive(ReadIndex("b", "a", leader.term - 1, 8))

    assert lonely.read_states == [ReadState(4, 0)]
    assert follower.one_sent(ReadIndexReply) == ReadIndexReply("a", "c", 3, 8, 0)
    assert leader.one_sent(ReadIndexReply) == ReadIndexReply("a", "b", leader.term, 8, 0)


def test_reads_beyond_the_limit_are_rejected() -> None:
    leader = settled_leader(reads_waiting_max=2)

    for context in (1, 2, 3):
        leader.core.read(context, leader.now_ms)
    leader.drain()

    assert leader.read_states == [ReadState(3, 0)]
