"""Tests how `mufakat watch` merges the nodes' reports of an election."""

import pytest

from mufakat_cli.site import ClockOffset
from mufakat_cli.timeline import elections_of
from mufakat_cli.watch import _downtime
from tests.library.election_cases import CASES, ROUND_TRIPS, TWO_KILLS, impossible_steps


@pytest.mark.parametrize("case", CASES.values(), ids=CASES)
def test_order_and_duration_do_not_depend_on_the_clock_offsets(case):
    responses = {node: {"groups": {"lock": {"elections": [each]}}} for node, each in case.records.items()}
    for errors in case.clock_errors_ms():
        offsets_s = {node: error / 1000 for node, error in errors.items()}

        (election,) = elections_of(responses, offsets_s, {"lock": case.voter_count})

        assert [] == impossible_steps(election.steps, case.voter_count), errors
        assert ("a", "b", 0.1) == (election.previous, election.leader, round(election.ended_s - election.began_s, 4))
        assert case.pause_ms == (election.resumed_s and round((election.resumed_s - election.began_s) * 1000))


@pytest.mark.parametrize(("records", "continues"), TWO_KILLS)
def test_pause_is_a_lower_bound_if_the_previous_leader_never_responded(records, continues):
    second, _ = elections_of({"c": {"groups": {"cache": {"elections": records}}}}, {"c": 0}, {"cache": 3})

    assert _downtime(second) == ("at least 800 ms" if continues else "800 ms")


def test_clock_offset_comes_from_the_fastest_messages_and_follows_a_clock_that_is_set():
    clock = ClockOffset()
    for times, offset in ROUND_TRIPS:
        clock.add(*times)

        assert offset == clock.seconds
