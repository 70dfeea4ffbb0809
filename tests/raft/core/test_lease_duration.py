"""Tests how a leader changes between short and long read leases. The heartbeat interval is 50 ms."""

from dataclasses import replace

import pytest

from mufakat_server.raft.core import leases
from mufakat_server.raft.core.lease_duration import LATE_RENEWALS
from mufakat_server.raft.core.messages import AppendEntries
from tests.raft.core.lease_tools import AGREED, LEASE, LONGEST_MS, answer, leading
from tests.raft.core.replica import leader_of

SHORT_MS, HOLD_MS = 220, 3_000
OPTIONS = {"short_lease_ms": SHORT_MS, "long_lease_hold_ms": HOLD_MS}


def beat(leader, *, silent="", stores=True):
    """Passes one heartbeat interval, and returns the longest grant to b. Peers that are not silent reply at once."""
    leader.pass_ms(50)
    longest_ms = 0
    while requests := leader.sent(AppendEntries):
        for request in requests:
            longest_ms = max(longest_ms, request.lease[1] if request.to == "b" else 0)
            is_stored = stores or request.prev_log_index + len(request.entries) <= committed(leader)
            if is_stored and request.to not in silent:
                leader.receive(answer(request, applied=leader.core.applied_index))
    return longest_ms


def committed(leader):
    return leader.core.log.commit_index


def agreed_ms(leader):
    return leader.core.configuration.lease_ms


def reply_late(leader, times, **options):
    for _ in range(times):
        beat(leader, silent="c", **options)
        beat(leader, **options)
    beat(leader, **options)


def with_short_leases():
    leader = leading("b", "c", configuration=replace(AGREED, lease_ms=SHORT_MS), **OPTIONS)
    for _ in range(10):
        beat(leader)
    return leader


def with_long_leases():
    leader = with_short_leases()
    reply_late(leader, LATE_RENEWALS)
    for _ in range(3):
        beat(leader)
    return leader


@pytest.mark.parametrize(("agreed", "wait_ms"), [(SHORT_MS, 233), (600, LONGEST_MS), (0, LONGEST_MS)])
def test_new_leader_waits_for_the_agreed_duration_or_else_for_a_long_lease(agreed, wait_ms):
    leader = leader_of(replace(AGREED, lease_ms=agreed), **LEASE, **OPTIONS)

    assert leader.core.leases.may_serve_until_ms("b") == leader.now_ms + wait_ms


def test_first_agreed_duration_covers_the_leases_of_an_older_release():
    leader = leading("b", "c", configuration=replace(AGREED, lease_ms=0), **OPTIONS)
    expired_ms = leader.core.leases.may_serve_until_ms("unheard of")

    while leader.now_ms + 50 < expired_ms:
        assert beat(leader) <= SHORT_MS
        assert agreed_ms(leader) == 600
    beat(leader)

    assert agreed_ms(leader) == SHORT_MS


def test_frequent_late_replies_of_one_member_make_leases_long():
    leader = with_long_leases()

    assert agreed_ms(leader) == 600
    assert beat(leader) > 500


def test_rare_late_replies_and_a_dead_member_keep_leases_short():
    leader = with_short_leases()

    for _ in range(3):
        reply_late(leader, LATE_RENEWALS - 1)
        for _ in range(HOLD_MS // 50):
            assert 0 < beat(leader, silent="c") <= SHORT_MS
            assert agreed_ms(leader) == SHORT_MS
        for _ in range(HOLD_MS // 50 + 2):
            beat(leader)


@pytest.mark.parametrize(("missed", "expected_ms"), [(4, SHORT_MS), (LATE_RENEWALS, 600), (12, SHORT_MS)])
def test_one_stall_counts_each_missed_renewal_if_a_long_lease_would_cover_it(missed, expected_ms):
    leader = with_short_leases()

    for _ in range(missed):
        beat(leader, silent="c")
    for _ in range(2):
        beat(leader)

    assert agreed_ms(leader) == expected_ms


def test_leases_stay_short_until_the_long_duration_is_committed():
    leader = with_short_leases()

    reply_late(leader, LATE_RENEWALS + 2, stores=False)

    assert agreed_ms(leader) == 600
    assert 0 < beat(leader, stores=False) <= SHORT_MS
    assert 0 < leases.remaining_ms(leader.core, leader.now_ms) <= SHORT_MS


@pytest.mark.parametrize("pause_ms", [0, 200])
def test_agreed_duration_falls_only_after_the_leaders_long_leases_have_expired(pause_ms):
    """A pause of the leader may have been a jump of its clock, so it does not count."""
    leader = with_long_leases()
    while beat(leader) > SHORT_MS:
        pass
    shortened_ms = leader.now_ms
    leader.core.leases.on_pause(pause_ms)

    while agreed_ms(leader) == 600:
        assert beat(leader) <= SHORT_MS

    assert LONGEST_MS - 50 <= leader.now_ms - shortened_ms - pause_ms <= LONGEST_MS + 50


def test_no_long_lease_is_granted_while_a_lower_duration_is_uncommitted():
    """The next leader may have that entry, and would then wait only for a short lease."""
    leader = with_long_leases()
    while agreed_ms(leader) == 600:
        beat(leader, stores=False)

    reply_late(leader, LATE_RENEWALS, stores=False)

    assert leader.core.lease_duration.wanted_ms == leader.core.configurations.at(committed(leader)).lease_ms == 600
    assert 0 < beat(leader, stores=False) <= SHORT_MS
    assert 0 < leases.remaining_ms(leader.core, leader.now_ms) <= SHORT_MS


def test_missing_keys_allow_for_long_leases():
    assert leases.removal_unknown_ms(with_short_leases().core) == 3 * LONGEST_MS
