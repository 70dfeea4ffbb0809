"""Tests that a log grows only by the bytes that `limit_appends` allows."""

import pytest

from mufakat_server.raft.core.errors import LogFull
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply
from tests.raft.core.replica import Replica, entries, settled_leader


def append(previous: int, count: int) -> AppendEntries:
    return AppendEntries(
        sender="b",
        to="a",
        term=1,
        sequence=previous + 1,
        prev_log_index=previous,
        prev_log_term=min(previous, 1),
        leader_commit=0,
        entries=entries(*[1] * count, first=previous + 1),
    )


def test_a_leader_accepts_one_command_beyond_the_limit_and_then_none():
    leader = settled_leader()
    leader.core.limit_appends(10)
    index = leader.propose(b"x" * 1_000)

    with pytest.raises(LogFull):
        leader.propose(b"x")
    leader.core.limit_appends(None)

    assert leader.propose(b"x") == index + 1


def test_a_follower_acknowledges_only_what_it_has_stored():
    follower = Replica().receive(append(0, 2))
    follower.sent()
    follower.core.limit_appends(0)

    replies = [follower.receive(each).sent(AppendEntriesReply) for each in (append(2, 3), append(2, 0), append(0, 2))]

    assert [[reply.match_index for reply in each] for each in replies] == [[], [2], [2]]
    assert (follower.core.log.last_index, follower.core.refused_index) == (2, 5)
