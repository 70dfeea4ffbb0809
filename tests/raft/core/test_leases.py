"""Tests every read lease rule of raft/core/leases.py through the interface of one core.

The leader is `a`, and its peers are `b` and `c`. The lease length L is 600 ms and the clock drift is 5 %, so no
lease lasts longer than 632 ms on any clock.
"""

import dataclasses

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.errors import NotLeading
from mufakat_server.raft.core.membership import changed
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, Applied
from mufakat_server.raft.core.types import Configuration
from tests.raft.core.lease_tools import AGREED, LEASE, LONGEST_MS, acknowledged, answer, granted, heartbeat, leading
from tests.raft.core.replica import (
    Replica,
    append,
    configuration_entry,
    entries,
    follower_of,
    leader_of,
    vote_request,
    win,
)


def may_serve(replica: Replica) -> bool:
    return leases.is_valid(replica.core, replica.now_ms)


def following(**options: int) -> Replica:
    return follower_of("b", 1, **LEASE, **options)


def give(follower: Replica, duration_ms: int, *, sent_ms_ago: int = 0, term: int = 1) -> None:
    """Sends the follower a heartbeat and, `sent_ms_ago` later, a lease grant for its reply."""
    follower.receive(append("b", term, sequence=50))
    number = follower.one_sent(AppendEntriesReply).number
    follower.pass_ms(sent_ms_ago)
    follower.receive(replace(append("b", term, sequence=51), lease=(number, duration_ms)))


# Lease validity


def test_node_without_a_lease_may_not_serve_reads() -> None:
    """A leader has no lease before it has applied its no-op."""
    assert not any(map(may_serve, (following(), Replica(**LEASE), leader_of(AGREED, **LEASE))))


def test_lease_starts_when_the_reply_that_earned_it_was_sent() -> None:
    """A lease that started on receipt of the grant would last longer than the leader assumes. The leader's own
    lease starts with the last round that a quorum acknowledged."""
    follower, leader = following(), leading("b", "c")
    give(follower, 600, sent_ms_ago=100)
    request = heartbeat(leader, "b")
    leader.pass_ms(20)
    leader.receive(answer(request, applied=leader.core.applied_index))

    for replica, left_ms in ((follower, 500), (leader, 580)):
        assert leases.remaining_ms(replica.core, replica.now_ms) == left_ms
        replica.now_ms += left_ms - 1
        assert may_serve(replica) and leases.remaining_ms(replica.core, replica.now_ms) == 1
        replica.now_ms += 1
        assert not may_serve(replica) and leases.remaining_ms(replica.core, replica.now_ms) == 0


def test_grant_for_a_reply_from_before_a_restart_is_ignored() -> None:
    """The request was duplicated. The reply after the restart is later than the reply that the grant refers to."""
    first = following()
    first.receive(append("b", 1, sequence=50))
    number = first.one_sent(AppendEntriesReply).number
    first.now_ms += 1
    first.restart()
    first.receive(append("b", 1, sequence=50))

    first.receive(replace(append("b", 1, sequence=51), lease=(number, 600)))

    assert not may_serve(first)


def test_a_lease_survives_a_change_of_leaders_and_ends_with_a_stall() -> None:
    """The new leader waits for the lease to expire."""
    follower = following()
    give(follower, 600)

    follower.receive(append("c", 2))
    assert may_serve(follower.pass_ms(300))
    assert not may_serve(follower.stall(150))


def test_deposed_leader_forgets_its_own_lease_when_it_is_granted_one() -> None:
    deposed = leading("b", "c")
    assert leases.known_until_ms(deposed.core, deposed.now_ms) > deposed.now_ms + 100

    give(deposed, 100, term=2)

    assert leases.known_until_ms(deposed.core, deposed.now_ms) == deposed.now_ms + 100
    assert leases.known_until_ms(deposed.core, deposed.now_ms + 100) == 0


# Granting


def test_a_grant_names_the_reply_and_is_bounded_by_the_leaders_own_lease() -> None:
    leader = leading("b", "c")
    request = heartbeat(leader, "b")
    leader.pass_ms(30)

    leader.receive(answer(request, applied=leader.core.applied_index, number=41))

    # The round was sent 30 ms ago. One more millisecond is subtracted for the clock resolution.
    assert granted(leader, "b") == (41, 569)


def test_leader_without_a_quorum_stops_renewing_the_lease_of_a_reachable_peer() -> None:
    """The other three nodes may have elected a new leader, so a grant must end with the leader's own lease."""
    leader = leading("b", "c", "d", "e", configuration=Configuration(("a", "b", "c", "d", "e"), lease_ms=600))
    last = []

    for _ in range(16):
        leader.receive(answer(heartbeat(leader, "b"), applied=leader.core.applied_index))
        last.append(leader.core.leases.may_serve_until_ms("b"))

    assert last[-1] == last[10] <= leader.now_ms
    assert granted(leader, "b") == (0, 0)


def test_a_new_leader_grants_nothing_to_a_node_that_has_not_applied_its_no_op() -> None:
    leader = leading("b")

    leader.receive(answer(heartbeat(leader, "c"), applied=0))

    assert granted(leader, "c") == (0, 0)


def test_expired_lease_is_renewed_only_after_the_node_applies_the_writes_it_missed() -> None:
    leader = leading("b", "c")
    behind = leader.core.applied_index
    index = leader.propose(b"x")
    leader.pass_ms(leader.core.leases.may_serve_until_ms("b") - leader.now_ms)

    assert leases.is_done(leader.core, "b", index)
    leader.receive(answer(heartbeat(leader, "b"), applied=behind))
    assert granted(leader, "b") == (0, 0)
    leader.receive(answer(heartbeat(leader, "b"), applied=index))
    leader.receive(answer(heartbeat(leader, "c"), applied=index))
    leader.receive(answer(heartbeat(leader, "b"), applied=index))
    assert granted(leader, "b")[1] > 0


def test_node_that_replies_but_lags_gets_no_lease() -> None:
    """Writes then wait no longer for a lagging node than for a dead node."""
    leader = leading("b", "c")
    behind = leader.core.applied_index
    leader.propose(b"x")
    for request in leader.sent(AppendEntries, "c"):
        leader.receive(answer(request, applied=behind))

    for _ in range(20):
        request = heartbeat(leader, "b")
        leader.receive(answer(request, applied=behind))
        leader.receive(*(answer(r, applied=behind + 1) for r in leader.sent(AppendEntries, "c")))

    assert granted(leader, "b") == (0, 0)
    assert leases.is_done(leader.core, "b", behind + 1)


def test_frequent_read_rounds_do_not_deny_leases_to_a_slightly_lagging_node() -> None:
    """The allowed lag is two heartbeat intervals, independent of the number of rounds."""
    leader = leading("b", "c")

    for step in range(100):
        behind = max(1, leader.core.applied_index - 4)
        leader.propose(b"x")
        leader.read(step)
        leader.pass_ms(2)
        for request in leader.sent(AppendEntries):
            leader.receive(answer(request, applied=behind if request.to == "b" else leader.core.applied_index))

    assert leader.core.leases.may_serve_until_ms("b") - leader.now_ms > 500


def test_node_added_by_an_uncommitted_configuration_gets_no_lease() -> None:
    """The next leader may not know the node and could not wait for its lease."""
    leader = leading("b", "c")
    behind = leader.core.applied_index
    leader.configure(changed(AGREED, add="d"))

    leader.receive(answer(heartbeat(leader, "d"), applied=behind))
    before = granted(leader, "d")
    acknowledged(leader)

    assert before == (0, 0)
    assert granted(leader, "d")[1] > 0


def test_lease_of_a_lagging_node_is_bounded_even_with_rare_heartbeats() -> None:
    """A removed node may serve reads for a limited time. That limit must not depend on the heartbeat interval,
    which can differ between nodes."""
    leader = leading("b", "c", heartbeat_ms=1_000)
    marked_ms = leader.now_ms
    leader.pass_ms(900)
    leader.propose(b"x")

    for request in leader.sent(AppendEntries):
        leader.receive(answer(request, applied=leader.core.term_start_index))

    assert leader.core.leases.may_serve_until_ms("b") <= marked_ms + 1_200 + 16


# Nodes with different settings


@pytest.mark.parametrize(("agreed_ms", "own_ms"), [(0, 600), (600, 1_200)], ids=["not agreed yet", "shorter length"])
def test_leader_grants_no_lease_longer_than_the_agreed_length(agreed_ms, own_ms) -> None:
    """The next leader would not wait for a longer lease. The leader first commits the new length in a configuration
    entry, which does not count as a membership change."""
    leader = leading("b", "c", configuration=dataclasses.replace(AGREED, lease_ms=agreed_ms), lease_ms=own_ms)
    began_ms = leader.core.leases.members_changed_ms
    before, served = granted(leader, "b")[1], may_serve(leader)

    acknowledged(leader)

    assert agreed_ms - 100 < before <= agreed_ms
    assert served == bool(agreed_ms)
    assert leader.core.configuration == dataclasses.replace(AGREED, lease_ms=own_ms)
    assert leader.core.leases.members_changed_ms == began_ms
    assert granted(leader, "b")[1] > own_ms - 100
    assert may_serve(leader)


@pytest.mark.catches("leader_waits_for_leases_of_its_own_length")
def test_agreed_lease_length_shrinks_only_after_all_longer_leases_expire() -> None:
    """A node may hold a lease from an earlier leader, and the next leader must still wait for that lease."""
    leader = leader_of(AGREED, check_quorum=False, lease_ms=300, lease_drift_percent=5)
    elected_ms = leader.now_ms
    assert leader.core.leases.may_serve_until_ms("unheard of") == elected_ms + LONGEST_MS

    acknowledged(leader)
    given = granted(leader, "b")[1]
    while leader.now_ms < elected_ms + LONGEST_MS:
        assert leader.core.configuration.lease_ms == 600
        leader.pass_ms(10)
    acknowledged(leader)

    assert 200 < given <= 300
    assert leader.core.configuration.lease_ms == 300


def test_time_until_a_node_notices_its_removal_depends_on_the_agreed_length() -> None:
    shorter = Replica(configuration=AGREED, lease_ms=300, lease_drift_percent=5)

    assert leases.removal_unknown_ms(shorter.core) == 3 * LONGEST_MS


# Waiting for lease holders


def test_write_waits_for_a_node_until_it_applies_the_entry_or_its_lease_expires() -> None:
    leader = leading("b", "c")
    index = leader.propose(b"x")

    assert not leases.is_done(leader.core, "b", index)
    leader.receive(Applied("b", "a", leader.term, 0, index))
    assert leases.is_done(leader.core, "b", index)
    assert not leases.is_done(leader.core, "c", index)
    leader.pass_ms(leader.core.leases.may_serve_until_ms("c") - leader.now_ms)
    assert leases.is_done(leader.core, "c", index)


@pytest.mark.catches("lease_of_a_removed_member_is_forgotten")
def test_re_added_id_does_not_end_the_wait_for_the_lease_of_the_removed_server() -> None:
    """The removed server may not know of its removal, and serves reads until its lease expires."""
    leader = leading("b", "c")
    acknowledged(leader)
    until_ms = leader.core.leases.may_serve_until_ms("c")
    leader.configure(changed(leader.core.configuration, remove="c"))
    leader.receive(*(answer(request, applied=1) for request in leader.sent(AppendEntries, "b")))
    leader.configure(changed(leader.core.configuration, add="c"))
    index = leader.propose(b"x")

    leader.receive(Applied("c", "a", leader.term, 0, index))

    assert leader.now_ms < until_ms
    assert not leases.is_done(leader.core, "c", index)
    leader.pass_ms(until_ms - leader.now_ms)
    assert leases.is_done(leader.core, "c", index)


def test_write_waits_for_a_silent_node_until_leases_of_earlier_leaders_expire() -> None:
    leader = leading("b")
    elected_ms = leader.now_ms

    assert not leases.is_done(leader.core, "c", leader.core.applied_index)
    assert leader.core.leases.may_serve_until_ms("unheard of") == elected_ms + LONGEST_MS


@pytest.mark.parametrize(
    ("peers", "left", "opens"), [("bc", False, True), ("b", False, False), ("bc", True, False)], ids=str
)
def test_responses_are_withheld_until_no_lease_of_an_earlier_leader_can_remain(peers, left, opens) -> None:
    """The wait ends early if all nodes have applied the no-op and no member was removed recently, because a removed
    member no longer reports. Otherwise the longest possible lease must expire."""
    leader = leading(*peers)
    leader.core.leases.members_changed_ms = leader.now_ms - (0 if left else LONGEST_MS)
    for request in leader.sent(AppendEntries):
        if request.to in peers:
            leader.receive(answer(request, applied=leader.core.applied_index))

    assert leases.is_open(leader.core) is opens
    leader.pass_ms(LONGEST_MS)
    assert leases.is_open(leader.core)


def test_removing_a_server_is_recorded_as_a_membership_change() -> None:
    """This also holds if the server is added again at once and a follower gets both entries in one message."""
    follower = follower_of("b", 1, configuration=AGREED, **LEASE)
    follower.pass_ms(5)
    without = changed(AGREED, remove="c")
    changes = [configuration_entry(1, without), configuration_entry(2, changed(without, add="c"))]

    follower.receive(append("b", 1, new=changes, sequence=2))

    assert follower.core.leases.members_changed_ms == follower.now_ms


# Releases of withheld responses


def test_every_message_carries_the_latest_release() -> None:
    leader = leading("b", "c")

    leader.core.publish_release(5, {"b": 3, "c": 5})
    leader.drain()

    for _ in range(3):
        message = heartbeat(leader, "b")
        assert (message.release, message.wants_applied) == ((4, ()), True)


def test_release_gets_its_own_message_only_if_the_follower_needs_it() -> None:
    """This saves two requests and two replies per write if no client waits at a follower and no response waits for
    a follower."""
    leader = leading("b", "c")

    def told(index: int, **pending: int) -> list[str]:
        leader.core.publish_release(index, pending)
        leader.drain()
        return [message.to for message in leader.sent(AppendEntries)]

    # A new leader does not know which followers have waiting clients.
    assert told(9) == ["b", "c"]
    assert told(10) == []
    assert told(11, b=11) == ["b"]
    leader.core.propose((b"x",) * 20, leader.now_ms, asker="c")
    told(11, b=11)
    assert told(12, b=11) == ["b"]
    assert told(12) == ["c"]


def test_a_release_that_arrives_late_changes_nothing() -> None:
    follower = following()

    follower.receive(replace(append("b", 1, sequence=3), release=(5, ())))
    follower.receive(replace(append("b", 1, sequence=2), release=(4, ())))

    assert follower.core.leases.released_index == 5


def test_node_waits_for_every_pending_node_except_itself() -> None:
    leader = leading("b", "c")

    leader.core.publish_release(9, {"b": 3, "c": 7})

    assert [leader.core.leases.released_to(node) for node in (leader.core.id, "b", "c")] == [2, 6, 2]


def test_new_member_waits_for_the_removed_server_that_had_its_id() -> None:
    leader = leading("b", "c")
    leader.core.leases.note_grant("b", 1, 600, leader.now_ms + 600)
    leader.core.leases.on_joined("b")

    leader.core.publish_release(9, {"b": 3})

    assert leader.core.leases.released_to("b") == 2


def test_deposed_leader_releases_nothing() -> None:
    leader = leading("b", "c")
    leader.core.publish_release(5, {})

    leader.receive(vote_request("b", 9, (9, 9), transfer=True))

    assert leader.core.leases.released_index == 0


def test_follower_reports_its_applied_index_when_the_leader_requests_it() -> None:
    follower = following()

    follower.receive(replace(append("b", 1, new=entries(1), sequence=2, commit=1), wants_applied=True))

    assert [message.applied_index for message in follower.sent(Applied)] == [1]


def test_leader_that_opens_late_serves_nothing_before_its_opening_entry() -> None:
    leader = Replica("a", AGREED, **LEASE)
    leader.core.opens_late = True
    win(leader)
    acknowledged(leader.read(1))
    with pytest.raises(NotLeading):
        leader.propose(b"write")

    leader.core.open_term(b"first")
    assert (may_serve(leader), leader.core.reads.count, granted(leader, "b")) == (False, 1, (0, 0))
    acknowledged(leader)

    assert (may_serve(leader), leader.core.reads.count, leader.commands) == (True, 0, [b"first"])


@pytest.mark.parametrize("peers", [("b",), ("b", "c")], ids=["from an earlier leader", "from this leader"])
def test_a_jump_of_the_leaders_clock_does_not_end_the_lease_of_another_node(peers):
    leader = leading(*peers)
    if "c" in peers:
        for _ in range(4):
            acknowledged(leader)
    index = leader.core.log.last_index + 1

    leader.stall(60_000)

    assert not may_serve(leader)
    assert not leases.is_done(leader.core, "c", index)
    leader.pass_ms(LONGEST_MS)
    assert leases.is_done(leader.core, "c", index)


@pytest.mark.parametrize("is_withheld", [False, True])
def test_late_reply_may_wait_unless_a_response_is_withheld(is_withheld) -> None:
    leader = leading("b", "c", commit_notice_ms=5)
    for _ in range(6):
        acknowledged(leader)
    index = leader.propose(b"x")
    of_b, of_c = (answer(request, applied=index - 1) for request in leader.sent(AppendEntries))
    leader.receive(of_b)

    leader.core.publish_release(index, {"c": index} if is_withheld else {})

    assert leader.core.may_wait(of_c) != is_withheld
