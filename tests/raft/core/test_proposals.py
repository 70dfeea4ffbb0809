"""Tests which proposals a leader accepts and when an entry is committed (paper 5.3, 5.4.2)."""

import pytest

from mufakat_server.raft.core.errors import NotLeading, TooMuchUncommitted
from mufakat_server.raft.core.messages import AppendEntries
from tests.raft.core.replica import (
    acknowledge,
    acknowledge_all,
    append,
    entry,
    follower_of,
    leader_of,
    settled_leader,
)


def test_batch_gets_consecutive_indexes_and_is_sent_in_one_message() -> None:
    """Paper 5.3. Batching uses no timer: a batch is everything proposed between two Readys. The driver derives the
    index of each command from the first index."""
    leader = settled_leader()

    first = leader.core.propose((b"x", b"y"), leader.now_ms)
    leader.core.propose((b"z",), leader.now_ms)
    leader.drain()

    assert first == 2
    for request in leader.sent(AppendEntries):
        assert (request.prev_log_index, request.prev_log_term) == (1, 1)
        assert [(e.index, e.term, e.data) for e in request.entries] == [(2, 1, b"x"), (3, 1, b"y"), (4, 1, b"z")]


def test_an_empty_batch_appends_nothing() -> None:
    """A peer may forward an empty batch, which must not crash the leader."""
    leader = settled_leader()

    leader.propose()

    assert leader.core.log.last_index == 1


def test_follower_rejects_proposals() -> None:
    """Paper 5.1."""
    follower = follower_of("b")

    for propose in (lambda: follower.propose(b"x"), lambda: follower.core.propose_advance(follower.now_ms)):
        with pytest.raises(NotLeading):
            propose()
    assert follower.core.log.last_index == 0


# The uncommitted tail


def test_the_uncommitted_tail_is_bounded() -> None:
    """Known bug 35 (etcd#10167): proposals without a quorum must not exhaust memory. A batch is rejected as a
    whole, or some commands would be appended without their clients knowing."""
    leader = settled_leader(uncommitted_bytes_max=100)
    leader.propose(b"x" * 60)

    with pytest.raises(TooMuchUncommitted):
        leader.propose(b"x" * 30, b"x" * 11)
    assert leader.core.log.last_index == 2

    leader.propose(b"x" * 40)
    acknowledge_all(leader)
    assert leader.core.uncommitted_bytes == 0


def test_the_first_proposal_always_fits() -> None:
    """Otherwise a command larger than the bound could never be replicated."""
    leader = settled_leader(uncommitted_bytes_max=10)

    leader.propose(b"x" * 50)

    with pytest.raises(TooMuchUncommitted):
        leader.propose(b"x")


def test_new_leader_counts_uncommitted_entries_of_earlier_terms() -> None:
    node = follower_of("b", 1, uncommitted_bytes_max=100)
    node.receive(append("b", 1, new=[entry(1, 1, b"x" * 50), entry(2, 1, b"x" * 50)]))

    leader = leader_of(disk=node.disk, uncommitted_bytes_max=100)

    assert leader.core.uncommitted_bytes == 100
    with pytest.raises(TooMuchUncommitted):
        leader.propose(b"x")


# Commitment


def test_acknowledgement_from_an_earlier_term_is_ignored() -> None:
    """Known bugs 5 and 28: the acknowledged entries have been replaced since the node last led."""
    leader = settled_leader()
    leader.propose(b"lost")
    old = leader.sent(AppendEntries)
    leader.receive(append("c", 2, (1, 1), [entry(2, 2)]))
    again = leader_of(disk=leader.disk)
    acknowledge_all(again)
    again.propose(b"x")

    again.receive(*map(acknowledge, old))

    assert again.core.log.commit_index == 3


def test_committed_entries_are_returned_in_batches_of_limited_size() -> None:
    follower = follower_of("b", 1, committed_bytes_max=10)
    batch = [entry(index, 1, b"x" * 8) for index in (1, 2, 3)]
    follower.core.receive(append("b", 1, new=batch, commit=3), follower.now_ms)

    assert [len(follower.core.take_ready().committed) for _ in range(4)] == [1, 1, 1, 0]
