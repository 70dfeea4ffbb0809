"""Read leases: every rule that raft/core/leases.py states, from the outside of one core.

The leader is `a`, with `b` and `c` as peers; L is 600 ms, drift 5 %, so no lease outlives 632 ms of anyone's clock.
"""

import dataclasses
from collections.abc import Collection

import pytest
from msgspec.structs import replace

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.lease_records import HELD_MAX
from mufakat_server.raft.core.membership import changed, encode_configuration
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, Applied
from mufakat_server.raft.core.types import Configuration, EntryKind
from tests.core.replica import Replica, acknowledge, append, entries, entry, follower_of, leader_of, vote_request

LEASE = {"lease_ms": 600, "lease_drift_percent": 5}


#: A group that has agreed on that length.
AGREED = Configuration(("a", "b", "c"), lease_ms=600)
#: L(1 + drift) and the clock's tick.
LONGEST_MS = 632


def answer(request: AppendEntries, *, applied: int, number: int = 7) -> AppendEntriesReply:
    """The peer holds it durably, has applied so much, and calls its reply `number`."""
    return replace(acknowledge(request, applied=applied), number=number)


def leading(*peers: str, configuration: Configuration = AGREED, **options: int) -> Replica:
    """A leader whose no-op is applied by itself and by `peers`; the others never answered. It stays in office
    however long nobody answers, so that time alone can be looked at."""
    leader = leader_of(configuration, **{"check_quorum": False, **LEASE, **options})
    for _ in range(2):
        for request in leader.sent(AppendEntries):
            if request.to in peers:
                leader.receive(answer(request, applied=leader.core.applied_index))
    return leader


def heartbeat(leader: Replica, to: str) -> AppendEntries:
    """The next heartbeat to this peer."""
    leader.sent()
    leader.pass_ms(leader.core.config.heartbeat_ms)
    return leader.sent(AppendEntries, to)[-1]


def granted(leader: Replica, to: str) -> tuple[int, int]:
    """The grant that what was sent to this peer carries, the next heartbeat included."""
    leader.pass_ms(leader.core.config.heartbeat_ms)
    return max(message.lease for message in leader.sent(AppendEntries, to))


def acknowledged(leader: Replica) -> None:
    """Every peer holds and has applied all, and the next heartbeats have been answered."""
    for _ in range(4):
        leader.pass_ms(50)
        while requests := leader.sent(AppendEntries):
            leader.receive(*(answer(request, applied=leader.core.applied_index) for request in requests))


def may_serve(replica: Replica) -> bool:
    return leases.is_valid(replica.core, replica.now_ms)


def following(**options: int) -> Replica:
    return follower_of("b", 1, **LEASE, **options)


def give(follower: Replica, duration_ms: int, *, sent_ms_ago: int = 0, term: int = 1) -> None:
    """A heartbeat that the follower answers now, and after `sent_ms_ago` the grant for that answer."""
    follower.receive(append("b", term, sequence=50))
    number = follower.one_sent(AppendEntriesReply).number
    follower.pass_ms(sent_ms_ago)
    follower.receive(replace(append("b", term, sequence=51), lease=(number, duration_ms)))


# Who may serve


def test_without_a_lease_nobody_serves() -> None:
    """Nor does a leader that has not applied its no-op."""
    assert not any(map(may_serve, (following(), Replica(**LEASE), leader_of(AGREED, **LEASE))))


def test_a_lease_is_counted_from_when_the_answer_was_sent_that_earned_it() -> None:
    """Goal: counted from receipt it would outlive what the leader reckons with. A leader serves until a lease after
    its last round that a quorum answered."""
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


def test_a_grant_for_a_reply_of_an_earlier_life_counts_for_nothing() -> None:
    """Goal: the request was doubled on the way; the second life's reply to it is later than the one that the leader
    dated the grant by."""
    first = following()
    first.receive(append("b", 1, sequence=50))
    number = first.one_sent(AppendEntriesReply).number
    first.now_ms += 1
    first.restart()
    first.receive(append("b", 1, sequence=50))

    first.receive(replace(append("b", 1, sequence=51), lease=(number, 600)))

    assert not may_serve(first)


def test_a_lease_survives_a_change_of_leaders_and_ends_with_a_stall() -> None:
    """Goal: the new leader waits it out."""
    follower = following()
    give(follower, 600)

    follower.receive(append("c", 2))
    assert may_serve(follower.pass_ms(300))
    assert not may_serve(follower.stall())


def test_what_a_former_leader_knew_of_its_own_lease_says_nothing_of_the_one_it_is_given() -> None:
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

    # Of the 600 ms, 30 passed since the round was sent, and one may have in the clock's last tick.
    assert granted(leader, "b") == (41, 569)


def test_a_leader_that_hears_one_of_four_peers_stops_renewing_that_ones_lease() -> None:
    """Goal: the other three may have elected another; without the bound by Q its lease would run on and on."""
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


def test_a_lapsed_lease_is_given_anew_only_behind_what_was_answered_without_it() -> None:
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


def test_a_node_that_answers_but_lags_is_given_no_lease() -> None:
    """Goal: it is waited for no longer than a dead one, not for as long as it lags."""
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


def test_rounds_for_reads_do_not_keep_leases_from_a_node_that_applies_a_little_later() -> None:
    """Two heartbeats are the measure of lag, however many rounds go out meanwhile."""
    leader = leading("b", "c")

    for step in range(100):
        behind = max(1, leader.core.applied_index - 4)
        leader.propose(b"x")
        leader.read(step)
        leader.pass_ms(2)
        for request in leader.sent(AppendEntries):
            leader.receive(answer(request, applied=behind if request.to == "b" else leader.core.applied_index))

    assert leader.core.leases.may_serve_until_ms("b") - leader.now_ms > 500


def test_a_node_of_a_configuration_that_is_not_committed_is_given_no_lease() -> None:
    """Goal: the next leader may not know of it, and so could not wait for it."""
    leader = leading("b", "c")
    behind = leader.core.applied_index
    leader.configure(changed(AGREED, add="d"))

    leader.receive(answer(heartbeat(leader, "d"), applied=behind))
    before = granted(leader, "d")
    acknowledged(leader)

    assert before == (0, 0)
    assert granted(leader, "d")[1] > 0


def test_a_lease_does_not_run_on_while_the_leader_looks_at_nothing() -> None:
    """Goal: how long a removal can be unknown to a node that serves must not depend on heartbeats, which nodes may
    be set differently for."""
    leader = leading("b", "c", heartbeat_ms=1_000)
    marked_ms = leader.now_ms
    leader.pass_ms(900)
    leader.propose(b"x")

    for request in leader.sent(AppendEntries):
        leader.receive(answer(request, applied=leader.core.term_start_index))

    assert leader.core.leases.may_serve_until_ms("b") <= marked_ms + 1_200 + 16


# Nodes that are set differently


@pytest.mark.parametrize(("agreed_ms", "own_ms"), [(0, 600), (600, 1_200)], ids=["none yet", "shorter ones"])
def test_a_leader_gives_no_longer_leases_than_the_group_has_agreed_upon(agreed_ms, own_ms) -> None:
    """Goal: a leader after it would not wait for them. It has the group agree, and nobody counts as gone by that."""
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


def test_a_new_leader_waits_out_what_the_group_agreed_upon_whatever_it_gives_itself() -> None:
    leader = leader_of(AGREED, lease_ms=300, lease_drift_percent=5)

    assert leader.core.leases.may_serve_until_ms("unheard of") == leader.now_ms + LONGEST_MS


def test_shorter_leases_are_agreed_upon_once_nothing_longer_can_run() -> None:
    """Goal: what a node holds was given by an earlier leader; the one after this one must still wait for it."""
    leader = leader_of(AGREED, check_quorum=False, lease_ms=300, lease_drift_percent=5)
    elected_ms = leader.now_ms

    acknowledged(leader)
    given = granted(leader, "b")[1]
    while leader.now_ms < elected_ms + LONGEST_MS:
        assert leader.core.configuration.lease_ms == 600
        leader.pass_ms(10)
    acknowledged(leader)

    assert 200 < given <= 300
    assert leader.core.configuration.lease_ms == 300


def test_what_was_removed_may_be_unknown_for_as_long_as_the_group_agreed_upon() -> None:
    shorter = Replica(configuration=AGREED, lease_ms=300, lease_drift_percent=5)

    assert leases.removal_unknown_ms(shorter.core) == 3 * LONGEST_MS


# Waiting


def test_a_node_is_done_once_it_has_applied_the_entry_or_its_lease_is_over() -> None:
    leader = leading("b", "c")
    index = leader.propose(b"x")

    assert not leases.is_done(leader.core, "b", index)
    leader.receive(Applied("b", "a", leader.term, 0, index))
    assert leases.is_done(leader.core, "b", index)
    assert not leases.is_done(leader.core, "c", index)
    leader.pass_ms(leader.core.leases.may_serve_until_ms("c") - leader.now_ms)
    assert leases.is_done(leader.core, "c", index)


def test_a_server_under_the_id_of_one_that_was_removed_does_not_speak_for_it() -> None:
    """Goal: the one that was removed does not know it and serves on by its lease, whatever the new one applies."""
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


def test_no_node_is_done_before_every_lease_of_an_earlier_leader_has_ended() -> None:
    leader = leading("b")
    elected_ms = leader.now_ms

    assert not leases.is_done(leader.core, "c", leader.core.applied_index)
    assert leader.core.leases.may_serve_until_ms("unheard of") == elected_ms + LONGEST_MS


@pytest.mark.parametrize(
    ("peers", "left", "opens"), [("bc", False, True), ("b", False, False), ("bc", True, False)], ids=str
)
def test_answers_stay_shut_until_nobody_can_have_a_lease_of_an_earlier_leader(peers, left, opens) -> None:
    """Every node has applied the no-op, and no member left lately: nobody hears from that one any more. Else the
    longest lease has to be over."""
    leader = leading(*peers)
    leader.core.leases.members_changed_ms = leader.now_ms - (0 if left else LONGEST_MS)
    for request in leader.sent(AppendEntries):
        if request.to in peers:
            leader.receive(answer(request, applied=leader.core.applied_index))

    assert leases.is_open(leader.core) is opens
    leader.pass_ms(LONGEST_MS)
    assert leases.is_open(leader.core)


def test_a_server_that_is_removed_counts_as_one_that_left() -> None:
    """Goal: also if it is added again at once, and a follower learns of both in one message."""
    follower = follower_of("b", 1, configuration=AGREED, **LEASE)
    follower.pass_ms(5)
    without = changed(AGREED, remove="c")
    changes = [without, changed(without, add="c")]

    configurations = [
        entry(index, 1, encode_configuration(each), EntryKind.CONFIGURATION) for index, each in enumerate(changes, 1)
    ]
    follower.receive(append("b", 1, new=configurations, sequence=2))

    assert follower.core.leases.members_changed_ms == follower.now_ms


# Releases


def test_a_release_rides_on_every_message_until_a_newer_one() -> None:
    leader = leading("b", "c")

    leader.core.publish_release((5, (3,)), frozenset({"b"}))
    leader.drain()

    for _ in range(3):
        message = heartbeat(leader, "b")
        assert (message.release, message.wants_applied) == ((5, (3,)), True)


def test_a_release_that_nobody_waits_for_comes_with_the_next_message() -> None:
    """Goal: a write costs two messages and two answers less where no client and no answer waits for a follower."""
    leader = leading("b", "c")

    def told(index: int, *held: int, awaited: Collection[str] = ()) -> list[str]:
        leader.core.publish_release((index, held), frozenset(awaited))
        leader.drain()
        return [message.to for message in leader.sent(AppendEntries)]

    # Whoever waited under the leader before is not known.
    assert told(9) == ["b", "c"]
    assert told(10) == []
    assert told(11, 11, awaited=["b"]) == ["b"]
    leader.core.propose((b"x",) * 20, leader.now_ms, asker="c")
    told(11, 11)
    assert told(12, 11) == ["c"]


def test_a_follower_answers_what_is_released_and_not_held() -> None:
    """An older release that comes late takes nothing back."""
    follower = following()

    follower.receive(replace(append("b", 1, sequence=3), release=(5, (3,))))
    follower.receive(replace(append("b", 1, sequence=2), release=(4, (2,))))

    assert [follower.core.leases.is_released(index) for index in (2, 3, 5, 6)] == [True, False, True, False]


def test_with_too_many_held_everything_behind_the_first_is() -> None:
    leader = leading("b", "c")

    leader.core.publish_release((5_000, tuple(range(1_000, 1_000 + HELD_MAX + 1))), frozenset())

    assert leader.core.leases.is_released(999)
    assert not leader.core.leases.is_released(4_999)


def test_a_deposed_leader_releases_nothing_any_more() -> None:
    leader = leading("b", "c")
    leader.core.publish_release((5, ()), frozenset())

    leader.receive(vote_request("b", 9, (9, 9), transfer=True))

    assert not leader.core.leases.is_released(1)


def test_a_follower_that_is_waited_for_says_so_once_it_has_applied() -> None:
    follower = following()

    follower.receive(replace(append("b", 1, new=entries(1), sequence=2, commit=1), wants_applied=True))

    assert [message.applied_index for message in follower.sent(Applied)] == [1]
