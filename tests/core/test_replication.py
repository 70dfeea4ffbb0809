"""Appends received and answered: what truncates, what commits, what is refused and with which hint (paper 5.3)."""

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, HardState, SnapshotMeta
from tests.core.replica import (
    THREE,
    Disk,
    Replica,
    acknowledge,
    append,
    entries,
    entry,
    follower_of,
    leader_of,
    refuse,
    settled_leader,
)


def holding(*terms: int, term: int = 5, snapshot: SnapshotMeta | None = None) -> Replica:
    """A follower of b in `term` whose log holds these terms."""
    first = 1 if snapshot is None else snapshot.index + 1
    return follower_of("b", term, disk=Disk(HardState(term), entries(*terms, first=first), snapshot))


# What truncates


def test_a_conflicting_entry_and_all_behind_it_are_replaced() -> None:
    """Paper Figure 2, step 3."""
    follower = holding(1, 2, 2, 2)

    follower.receive(append("b", 5, (1, 1), entries(4, first=2)))

    assert follower.log_terms == [1, 4]


def test_nothing_but_a_conflicting_entry_shortens_the_log() -> None:
    """Known bug 22: reordered, repeated and refused messages do not (openraft 9540c904, hashicorp 0f31a01)."""
    follower = holding(1, 2, 3)

    follower.receive(append("b", 5, (1, 1), entries(2, first=2)))
    follower.receive(*(append("b", 5, previous) for previous in ((0, 0), (3, 4), (9, 4))))

    assert follower.log_terms == [1, 2, 3]
    assert [reply.match_index for reply in follower.sent(AppendEntriesReply)] == [2, 0, 0, 0]


# What commits


def test_a_leaders_write_needs_a_peer_before_anything_follows_from_it() -> None:
    """Its driver then spares itself a turn. What the write says of the term has to be told at once: messages wait."""
    leader = settled_leader()
    index = leader.propose(b"x")
    request = leader.sent(AppendEntries, "b")[-1]
    written = Persist(None, (leader.core.log.entry(index),))

    assert leader.core.waits_for_peers(written)
    assert not leader.core.waits_for_peers(replace(written, hard_state=HardState(5)))
    assert not leader.core.waits_for_peers(Persist(None, ()))
    leader.receive(acknowledge(request))
    assert not leader.core.waits_for_peers(written)


def test_a_leader_that_is_the_only_voter_waits_for_nobody() -> None:
    alone = leader_of(Configuration(("a",)))
    index = alone.propose(b"x")

    assert not alone.core.waits_for_peers(Persist(None, (alone.core.log.entry(index),)))


def test_a_follower_commits_only_what_this_append_verified() -> None:
    """Known bugs 24 and 25, etcd's lagging_commit: the tail may be a dead leader's. It is min(leaderCommit, last
    entry verified), and not min(leaderCommit, last entry)."""
    follower = holding(1, 1, 4, 4)

    follower.receive(append("b", 5, (2, 1), commit=99), append("b", 5, (1, 1), commit=1))

    assert follower.core.log.commit_index == 2
    assert [e.index for e in follower.applied] == [1, 2]


def test_a_commit_index_is_heard_of_although_the_entries_before_it_are_missing() -> None:
    """How far behind it is, a node must know before it has been sent what it lacks."""
    follower = follower_of("b", 5)

    follower.receive(append("b", 5, (900, 5), commit=900))

    assert 900 == follower.core.status().heard_commit_index
    assert 0 == follower.core.status().commit_index


# Compacted away


def test_a_previous_entry_that_is_compacted_is_no_conflict() -> None:
    """Known bug 23: openraft#511 deleted the whole log."""
    follower = holding(2, 2, snapshot=SnapshotMeta(5, 1, 0, THREE))

    follower.receive(append("b", 5, (3, 1), [*entries(1, 1, first=4), *entries(2, 2, 5, first=6)]))

    assert follower.log_terms == [2, 2, 5]
    assert follower.one_sent(AppendEntriesReply).match_index == 8


def test_an_append_that_lies_wholly_in_the_snapshot_is_acknowledged_as_far_as_it_goes() -> None:
    """Known bug 23: late messages after an install."""
    follower = holding(2, 2, snapshot=SnapshotMeta(5, 1, 0, THREE))

    follower.receive(append("b", 5, (1, 1), entries(1, 1, first=2)))

    assert follower.log_terms == [2, 2]
    assert follower.one_sent(AppendEntriesReply).match_index == 3


def test_the_entry_right_behind_the_snapshot_is_checked_against_the_snapshots_term() -> None:
    """Paper 7: that is what the last included term is kept for."""
    follower = holding(snapshot=SnapshotMeta(5, 3, 0, THREE))

    follower.receive(append("b", 5, (5, 2), [entry(6, 5)]), append("b", 5, (5, 3), [entry(6, 5)]))

    assert [reply.success for reply in follower.sent(AppendEntriesReply)] == [False, True]


# Refusals and back-up


@pytest.mark.parametrize(
    ("log", "previous", "hint"),
    [((1, 1), (9, 4), (2, 1)), ((1, 1, 4, 4, 4), (5, 2), (2, 1))],
    ids=["a short log", "a later term there"],
)
def test_a_refusal_names_the_last_entry_that_can_match(log, previous, hint) -> None:
    """Paper 5.3, thesis 4.2.1: one round instead of one for each entry."""
    follower = holding(*log)

    follower.receive(append("b", 5, previous, entries(5, first=previous[0] + 1)))

    reply = follower.one_sent(AppendEntriesReply)
    assert (reply.success, reply.rejected_index) == (False, previous[0])
    assert (reply.hint_index, reply.hint_term) == hint
    assert follower.log_terms == list(log)


@pytest.mark.parametrize(
    ("leaders", "followers", "rpcs_max"),
    [((1, *[2] * 1000), (1, *[1] * 1000), 6), (range(1, 62, 2), (1, *range(2, 61, 2)), 62)],
    ids=["a thousand entries", "sixty alternating terms"],
)
def test_where_the_logs_meet_is_found_in_a_few_rounds(leaders, followers, rpcs_max) -> None:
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


def test_stale_refusals_do_not_rewind_a_peer_that_is_known_to_match() -> None:
    """Known bug 29 (openraft fbbf37b1, CCF#3723): duplicated and late refusals."""
    leader = settled_leader()
    leader.propose(b"x")
    request = leader.one_sent(AppendEntries, "b")
    leader.receive(acknowledge(request))
    leader.sent()

    for _ in range(5):
        leader.receive(refuse(request, 0, 0))

    assert leader.core.progress["b"].next_index == 3
    assert leader.sent(to="b") == []


def test_a_refusal_that_overtakes_nothing_is_answered_with_one_probe() -> None:
    """A duplicated refusal must not double the probes."""
    leader = leader_of(disk=Disk(HardState(1), entries(1, 1, 1, 1)))
    request = leader.sent(AppendEntries, "b")[0]

    leader.receive(refuse(request, 2, 1), refuse(request, 2, 1), refuse(request, 2, 1))

    assert [p.prev_log_index for p in leader.sent(AppendEntries, "b")] == [2]


def test_hints_that_lie_cannot_move_the_probe_below_what_is_proven_or_above_what_is_refused() -> None:
    """Whatever a peer answers, the search goes down and ends."""
    leader = settled_leader()
    for _ in range(5):
        leader.propose(b"x")
    leader.lose("b")
    seen = []

    for hint in (99, 50, 0, 0):
        probes = leader.sent(AppendEntries, "b")
        if not probes:
            break
        seen.append(probes[-1].prev_log_index)
        leader.receive(refuse(probes[-1], hint, 9))

    assert all(1 <= index <= 6 for index in seen)
    assert leader.core.progress["b"].next_index >= 2
