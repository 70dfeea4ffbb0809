"""Runs seeds of `tests.simulation.batches`, and checks that they reach its faults and rare cases."""

from collections import Counter

import pytest

from tests.simulation.batches.run import FAULTS, INSTALLED, run_seed

pytestmark = pytest.mark.long

#: Nearly every seed has these cases.
CASES = (
    *FAULTS, INSTALLED, "result on disk", "progress", "snooze", "nack", "reject", "crash", "crash in a fan-out",
    "repeated open", "known member", "member adds a member", "stale_receipt", "batch succeeded",
    "final for succeeded: done", "final for failed: done", "final for failed: skipped", "final for ended: done",
    "pop of a large job with a short keep", "replayed pop",
)  # fmt: skip
#: At least a quarter of the seeds have each of these.
RARE_CASES = (
    "ack adds a member", "batch of depth 3", "batch failed", "batch cancelled", "cancel of a member", "batch_closed",
    "batch_cancelled", "redrive from plain", "redrive from letters", "final for succeeded: dead", "replayed ack",
    "replayed batch/open", "wait fails in a stop", "wait fails in a long cut", "wait ends through a snapshot",
)  # fmt: skip


def missing(cases, seeds):
    cover = sum(map(run_seed, seeds), Counter())
    return [each for each in cases if not cover[each]]


@pytest.mark.catches("final_message_ignores_unfinished_members")
def test_batches_and_results_survive_faults():
    assert missing(CASES, [3]) == []


@pytest.mark.nightly
def test_more_seeds_reach_the_rare_cases():
    assert missing(CASES + RARE_CASES, range(5, 45)) == []
