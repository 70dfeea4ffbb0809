"""Tests of the job checker. Each rule has a history that violates it and one that is barely legal.

Times are in seconds. The visibility timeout is 1 s, and a failed job is delayed by 60 s.
"""

import pytest

from tests.simulation.checkers.job_checker import (
    Attempt,
    Job,
    JobHistory,
    Rules,
    judge_with_faults,
    judge_without_faults,
)
from tests.simulation.checkers.queue_checker import NEVER_US

END_S = 10


def us(seconds: float | None) -> int:
    return NEVER_US if seconds is None else round(seconds * 1_000_000)


def ran(job: int, began: float, ended: float | None, worker: str = "healthy", delivery: int = 1, **more) -> Attempt:
    return Attempt(job, worker, delivery, us(began), us(ended), **more)


def history(*attempts: Attempt, jobs=2, queue=0, group=0, frozen_s=(), cancelled_s=None) -> JobHistory:
    """All jobs have one message group, and are sent at the time 0. Only job 0 can be cancelled."""
    sent = [Job("a", 0, us(None if number else cancelled_s)) for number in range(jobs)]
    workers = {"healthy": NEVER_US, "idle": NEVER_US} | {f"frozen{n}": us(each) for n, each in enumerate(frozen_s)}
    return JobHistory(Rules(us(1), us(60), {"": queue, "a": group}), sent, [*attempts], workers)


FAILED = ran(0, 0, 0.1, has_failed=True)
ON_FROZEN = ran(0, 0, None, "frozen0")
#: Each job follows a wait of one timeout.
AFTER_TIMEOUTS = [ran(job, job + 1, job + 1.01, delivery=2) for job in range(3)]

VIOLATIONS = [
    ("concurrency 1 of 'the queue'", history(ran(0, 0, 2), ran(1, 1.9, 3), queue=1)),
    ("concurrency 2 of 'a'", history(ran(0, 0, 2), ran(1, 0, 2), ran(2, 1, 2), jobs=3, group=2)),
    ("exceed", history(ran(0, 0, 3), ran(1, 2, 3), queue=1, cancelled_s=0.1)),
    ("exceed", history(ON_FROZEN, ran(1, 0.5, 0.6), queue=1, frozen_s=[0.1])),
    ("a place was free", history(ran(0, 0, 1), ran(1, 1.4, 2), queue=1)),
    ("a place was free", history(ran(0, 0, 0.2), ran(1, 1, 2), queue=1, cancelled_s=0.1)),
    ("a place was free", history(FAILED, ran(1, 0, 0.1, has_failed=True), jobs=3, group=2)),
    ("a place was free", history(FAILED, queue=1)),
    ("a place was free", history(ran(0, 1.4, 2), jobs=1, frozen_s=[0])),
    ("a place was free", history(ON_FROZEN, jobs=1, frozen_s=[0.1])),
    ("repeatedly", history(*AFTER_TIMEOUTS, jobs=3, queue=1, frozen_s=[0])),
    ("never ran", history(ran(0, 0, 1, delivery=2), jobs=1)),
    ("never ran", history(ran(0, 1, 2, delivery=3), jobs=1, frozen_s=[0])),
]
LEGAL = {
    "one after the other": history(ran(0, 0, 2), ran(1, 2.2, 3), queue=1),
    "no limit": history(ran(0, 0, 2), ran(1, 0, 2)),
    "a cancelled job still runs": history(ran(0, 0, 3), ran(1, 3, 4), queue=1, cancelled_s=0.1),
    "a cancelled job never runs": history(ran(1, 0, 1), cancelled_s=0),
    "an ordered group waits for a retry": history(FAILED, group=1),
    "another group does not": history(FAILED, ran(1, 0, 0.1, has_failed=True), ran(2, 0.2, 1), jobs=3, group=2),
    "a frozen job may have timed out": history(
        ON_FROZEN, ran(0, 0.7, 1, delivery=2), jobs=1, queue=1, frozen_s=[0.1]
    ),
    "one timeout": history(ran(0, 1.2, 2, delivery=2), jobs=1, frozen_s=[0]),
    "one timeout for each": history(ran(0, 2.2, 3, delivery=3), jobs=1, frozen_s=[0, 0]),
    "two jobs before the first timeout": history(*AFTER_TIMEOUTS[:2], queue=2, frozen_s=[0]),
    "no worker is idle": history(ran(0, 0, 2), ran(1, 0, 2, "idle"), ran(2, 2, 3), jobs=3),
}


@pytest.mark.parametrize(("why", "observed"), VIOLATIONS)
def test_a_violation_is_reported(why, observed):
    assert why in judge_without_faults(observed, us(END_S))


@pytest.mark.parametrize("observed", LEGAL.values(), ids=LEGAL)
def test_a_legal_history_is_accepted(observed):
    assert judge_without_faults(observed, us(END_S)) == ""


@pytest.mark.parametrize(("first_s", "second_s", "exceeds"), [(2, 3, True), (0, 3, False), (2, 0, False)])
def test_only_confirmed_deliveries_count_during_faults(first_s, second_s, exceeds):
    attempts = ran(0, 0, 2, confirmed_us=us(first_s)), ran(1, 1, 3, confirmed_us=us(second_s))

    assert ("exceed" in judge_with_faults(history(*attempts, queue=1))) == exceeds
