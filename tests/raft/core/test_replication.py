"""Tests AppendEntries handling: truncation, commits, rejections and conflict hints (paper 5.3)."""

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from tests.raft.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge,
    append,
    entries,
    entry,
    holding,
    leader_of,
    settled_leader,
)

# Truncation


def test_only_a_conflicting_entry_truncates_the_log() -> None:
    """Known bug 22 (openraft 9540c904, hashicorp 0f31a01): reordered, repeated and rejected messages must not
    truncate the log."""
    follower = holding(1, 2, 3)

    follower.receive(append("b", 5, (1, 1), entries(2, first=2)))
    follower.receive(*(append("b", 5, previous) for previous in ((0, 0), (3, 4), (9, 4))))

    assert follower.log_terms == [1, 2, 3]
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [2, 0, 0, 0]


# Commits


def test_leaders_disk_write_has_no_effect_until_a_peer_acknowledges_it() -> None:
    """The driver can then skip a turn. A write of the hard state must be reported at once, because messages wait
    for it."""
    leader = settled_leader()
    index = leader.propose(b"x")
    request = leader.sent(AppendEntries, "b")[-1]
    written = Persist(None, (leader.core.log.entry(index),))

    assert leader.core.waits_for_peers(written)
    assert not leader.core.waits_for_peers(replace(written, hard_state=HardState(5)))
    assert not leader.core.waits_for_peers(Persist(None, ()))
    leader.receive(acknowledge(request))
    assert not leader.core.waits_for_peers(written)


def test_single_voter_does_not_wait_for_peers() -> None:
    alone = leader_of(Configuration(("a",)))
    index = alone.propose(b"x")

    assert not alone.core.waits_for_peers(Persist(None, (alone.core.log.entry(index),)))


def test_follower_commits_only_entries_that_the_append_verified() -> None:
    """Known bugs 24 and 25, etcd's lagging_commit. The tail of the log may come from a dead leader, so the new
    commit index is min(leaderCommit, last verified entry) and not min(leaderCommit, last entry)."""
    follower = holding(1, 1, 4, 4)

    follower.receive(append("b", 5, (2, 1), commit=99), append("b", 5, (1, 1), commit=1))

    assert follower.core.log.commit_index == 2
    assert [e.index for e in follower.applied] == [1, 2]


# Compacted entries


@pytest.mark.parametrize(
    ("previous", "terms", "after"),
    [(3, (1, 1, 2, 2, 5), [2, 2, 5]), (1, (1, 1), [2, 2])],
    ids=["ends after the snapshot", "covered by the snapshot"],
)
def test_compacted_previous_entry_is_not_a_conflict(previous, terms, after) -> None:
    """Known bug 23: openraft#511 deleted the whole log when a late message arrived after an install."""
    follower = holding(2, 2, snapshot=SnapshotMeta(5, 1, 0, THREE))

    follower.receive(append("b", 5, (previous, 1), entries(*terms, first=previous + 1)))

    assert follower.log_terms == after
    assert follower.one_sent(AppendEntriesReply).match_index == previous + len(terms)


def test_first_entry_after_the_snapshot_is_checked_against_the_snapshots_term() -> None:
    """Paper 7: this is the purpose of the last included term."""
    follower = holding(snapshot=SnapshotMeta(5, 3, 0, THREE))

    follower.receive(append("b", 5, (5, 2), [entry(6, 5)]), append("b", 5, (5, 3), [entry(6, 5)]))

    assert [reply.success for reply in follower.sent(AppendEntriesReply)] == [False, True]


# Rejections and backtracking


@pytest.mark.parametrize(
    ("leaders", "followers", "rpcs_max"),
    [((1, *[2] * 1000), (1, *[1] * 1000), 6), (range(1, 62, 2), (1, *range(2, 61, 2)), 62)],
    ids=["a thousand entries", "sixty alternating terms"],
)
def test_last_matching_entry_is_found_in_a_few_rounds(leaders, followers, rpcs_max) -> None:
    """Known bugs 29 and 30 (openraft 6d53aa12, a livelock): every probe skips a term of one of the two logs."""
    leader = leader_of(disk=Disk(HardState(61), entries(*leaders)))
    follower = Replica("b", disk=Disk(HardState(61), entries(*followers)))
    rpcs = 0

    while follower.core.log.last_index != leader.core.log.last_index or follower.log_terms != leader.log_terms:
        requests = leader.sent(AppendEntries, "b")
        rpcs += len(requests)
        assert requests and rpcs <= rpcs_max
        for request in requests:
            leader.receive(*follower.receive(request).sent())

    assert follower.disk.entries == leader.disk.entries
