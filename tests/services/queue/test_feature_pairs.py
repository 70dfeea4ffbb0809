"""Tests that the queues keep their promises for every pair of features, and for all features together."""

from itertools import combinations

import pytest

from tests.services.queue.workload import FEATURES, Workload
from tests.tiers import seeds


@pytest.mark.long
@pytest.mark.parametrize("pair", list(combinations(FEATURES, 2)), ids="+".join)
@pytest.mark.parametrize(
    "numbers", [pytest.param(range(2), id="few"), pytest.param(range(1, 50), id="many", marks=pytest.mark.nightly)]
)
def test_every_message_is_accounted_for_with_each_pair_of_features(pair, numbers):
    effects = set()
    for seed in numbers:
        ledger = Workload(pair, seed).run()

        assert ledger.broken == {}, f"seed {seed}"
        effects |= {frozenset(each.features) for each in ledger.accepted}
        # The second seed is nightly, unless the first one has not combined the features.
        if seed == 0 and frozenset(pair) in effects:
            break
    assert frozenset(pair) in effects, "both features must have an effect on the same message"


@seeds(3, nightly=205)
def test_every_message_is_accounted_for_with_all_features(seed):
    assert Workload(FEATURES, seed).run().broken == {}


@pytest.mark.long
@pytest.mark.parametrize(
    ("pair", "promise"),
    [
        (("delays", "dead_letters"), "dead_ttl"),
        (("delays", "dead_letters"), "max_dead"),
        (("delays", "then"), "no loss"),
        (("delays", "schedules"), "age"),
        (("groups", "moves"), "move completed"),
        (("groups", "moves"), "move overtaken"),
        (("dead_letters", "moves"), "ttl after redrive"),
        (("dead_letters", "full_queues"), "max_messages"),
        (("dead_letters", "full_queues"), "max_bytes"),
    ],
)
def test_the_ledger_finds_the_known_bugs_of_log_version_8(pair, promise):
    """Entries of that version keep their effect, so they serve as planted bugs."""
    assert any(promise in Workload(pair, seed, version=8).run().broken for seed in range(10))


@pytest.mark.parametrize(
    ("feature", "promise"), [("groups", "settings"), ("moves", "no loss"), ("deduplication", "deduplication")]
)
def test_the_ledger_finds_the_sweeps_of_log_version_9_that_undo_later_commands(feature, promise):
    assert any(promise in Workload((feature, "sweeps"), seed, version=9).run().broken for seed in range(10))


@pytest.mark.long
@pytest.mark.parametrize(
    ("feature", "promise"),
    [("delays", "started job outlasts its ttl"), ("then", "cancelled job sends nothing")],
)
def test_the_ledger_finds_the_lost_and_the_surplus_jobs_of_log_version_22(feature, promise):
    assert any(promise in Workload((feature,), seed, version=22).run().broken for seed in range(20))
