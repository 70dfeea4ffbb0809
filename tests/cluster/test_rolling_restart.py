"""Tests that a graceful rolling restart does not affect client programs, and tests the checker of this run."""

import pytest

from tests.chaos.upgrade.__main__ import campaign
from tests.chaos.upgrade.checker import AGAIN, MESSAGE, OVERLAPS, Checker
from tests.released import FLOOR_RELEASE


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize("release", ["", FLOOR_RELEASE], ids=lambda release: release or "no upgrade")
def test_rolling_restart_does_not_affect_clients(tmp_path, release):
    """`make chaos-upgrade` runs longer, and adds Celery, taskiq and `mufakat queue run`."""
    is_good, report = campaign(tmp_path, seed=1, rounds=1, has_commands=False, release=release)

    assert is_good, report


def test_checker_detects_a_job_that_starts_twice():
    judge = Checker()
    job = judge.new_job("some")

    judge.on_noted("began", job, 1.0)
    assert judge.is_good
    judge.on_noted("began", job, 3.0)

    assert not judge.is_good
    assert f"1  {AGAIN} (0)" in judge.report()


def test_message_wait_counts_only_while_a_consumer_is_running():
    """Otherwise a consumer that is being restarted would appear slow."""
    judge = Checker()
    first, second, third = (judge.new_job("some") for _ in range(3))
    for job in (first, second, third):
        job.sent_s = 1.0

    judge.on_noted("began", first, 5.0)
    judge.on_noted("began", second, 5.5)
    assert judge.is_good
    judge.on_noted("began", third, 6.5)

    assert not judge.is_good
    assert f"1.50 s  the longest wait for {MESSAGE}" in judge.report()


def test_checker_detects_overlapping_critical_sections_and_a_token_that_does_not_increase():
    """The last critical section overlaps with no other, but its writes to an external system could."""
    judge = Checker()

    with judge.locked("some", 2, 0.0), judge.locked("some", 3, 0.0):
        assert f"1  {OVERLAPS} (0)" in judge.report()
    with judge.locked("some", 1, 0.0):
        assert f"2  {OVERLAPS} (0)" in judge.report()
