"""Tests that the core drops and counts messages that violate the protocol, and does not crash."""

import pytest

from mufakat_server.raft.core.messages import AppendEntriesReply, InstallSnapshot, InstallSnapshotReply
from mufakat_server.raft.core.types import Configuration, EntryKind, SnapshotMeta
from tests.raft.core.replica import append, entries, entry, follower_of, settled_leader, vote_request

MALFORMED = {
    "a gap after the previous entry": append("b", 1, (0, 0), [entry(2, 1)]),
    "a gap between two entries": append("b", 1, (0, 0), [entry(1, 1), entry(3, 1)]),
    "the same index twice": append("b", 1, (0, 0), [entry(1, 1), entry(1, 1)]),
    "an entry of a later term than the message's": append("b", 1, (0, 0), [entry(1, 2)]),
    "decreasing terms": append("b", 2, (0, 0), [entry(1, 2), entry(2, 1)]),
    "an entry of an earlier term than the previous one": append("b", 2, (0, 2), [entry(1, 1)]),
    "a negative previous index": append("b", 1, (-1, 0), [entry(0, 1)]),
    "an invalid configuration after a valid one": append(
        "b",
        1,
        (0, 0),
        [entry(1, 1, b"a,b,c;", EntryKind.CONFIGURATION), entry(2, 1, b"\xff;;", EntryKind.CONFIGURATION)],
    ),
    "a snapshot without voters": InstallSnapshot("b", "a", 1, 2, SnapshotMeta(5, 1, 0, Configuration())),
    "for another node": append("b", 5, to="c"),
    "a second leader of the term": append("c", 1, (0, 0), [entry(1, 1)]),
}


@pytest.mark.parametrize("message", MALFORMED.values(), ids=MALFORMED.keys())
def test_malformed_message_is_counted_and_changes_nothing(message) -> None:
    """`receive` never raises for a peer's message. Applying part of a message would create a log that no leader
    sent."""
    term = message.term if message.to == "a" else 1
    follower = follower_of("b", term)

    follower.receive(message)

    assert follower.core.rejected_messages == 1
    assert (follower.core.state.leader, follower.term, follower.core.log.last_index) == ("b", term, 0)
    assert follower.sent() == []


def test_append_that_would_change_a_committed_entry_is_rejected() -> None:
    """Paper 5.4.3: a committed entry never changes."""
    follower = follower_of("b", 1)
    follower.receive(append("b", 1, (0, 0), entries(1, 1), commit=2))

    follower.receive(append("c", 2, (1, 1), [entry(2, 2)]))

    assert follower.log_terms == [1, 1]
    assert follower.core.rejected_messages == 1


def test_a_leader_follows_neither_itself_nor_a_second_leader_of_its_term() -> None:
    """Such messages mean that two processes have the same id or that a peer is faulty (paper 5.2)."""
    leader = settled_leader()

    leader.receive(append("a", 2), vote_request("a", 2), append("b", 1))

    assert leader.leads
    assert leader.core.rejected_messages == 3


def test_acknowledgements_count_only_from_members_and_for_sent_entries() -> None:
    """Otherwise the leader could commit entries that do not exist or that no quorum has stored."""
    leader = settled_leader()
    leader.propose(b"x")
    sequence = leader.core.last_sequence

    leader.receive(
        AppendEntriesReply("b", "a", 1, sequence, True, match_index=99),
        InstallSnapshotReply("c", "a", 1, sequence, match_index=99),
        *(AppendEntriesReply(stranger, "a", 1, sequence, True, match_index=2) for stranger in "xy"),
        InstallSnapshotReply("z", "a", 1, sequence, match_index=2),
    )

    assert leader.core.log.commit_index == 1
    assert leader.core.progress["b"].match_index == 1
    assert leader.core.rejected_messages == 2
