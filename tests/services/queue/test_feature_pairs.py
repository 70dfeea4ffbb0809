"""Tests that the queues keep their promises for every pair of features, and for all features together."""

from itertools import combinations

import pytest

from tests.services.queue.ledger import Ledger
from tests.services.queue.workload import FEATURES, Workload
from tests.services.tiers import seeds

#: The promises that the current log version still breaks, each with a pair of features that shows the bug.
OPEN_BUGS = {
    # A redrive stores the queue's `message_ttl` as the message's own TTL, which then also applies after a move.
    "ttl after redrive": ("dead_letters", "moves"),
    # A requeued or newer message gets ahead and uses up the count of a move, so a counted message stays behind.
    "move overtaken": ("groups", "moves"),
}


def violations(ledger: Ledger) -> dict[str, str]:
    return {promise: text for promise, text in ledger.broken.items() if promise not in OPEN_BUGS}


@pytest.mark.parametrize("pair", list(combinations(FEATURES, 2)), ids="+".join)
@pytest.mark.parametrize(
    "numbers", [pytest.param(range(2), id="few"), pytest.param(range(2, 50), id="many", marks=pytest.mark.nightly)]
)
def test_every_message_is_accounted_for_with_each_pair_of_features(pair, numbers):
    effects = set()
    for seed in numbers:
        ledger = Workload(pair, seed).run()

        assert violations(ledger) == {}, f"seed {seed}"
        effects |= {frozenset(each.features) for each in ledger.accepted}
    assert frozenset(pair) in effects, "both features must have an effect on the same message"


@seeds(8, nightly=200)
def test_every_message_is_accounted_for_with_all_features(seed):
    assert violations(Workload(FEATURES, seed).run()) == {}


@pytest.mark.xfail(strict=True, raises=AssertionError, reason="an open bug")
@pytest.mark.parametrize("promise", OPEN_BUGS)
def test_open_bug_is_fixed(promise):
    assert all(promise not in Workload(OPEN_BUGS[promise], seed).run().broken for seed in range(10))


@pytest.mark.parametrize(
    ("pair", "promise"),
    [
        (("delays", "dead_letters"), "dead_ttl"),
        (("delays", "dead_letters"), "max_dead"),
        (("delays", "then"), "no loss"),
        (("delays", "schedules"), "age"),
        (("groups", "moves"), "move completed"),
        (("dead_letters", "full_queues"), "max_messages"),
        (("dead_letters", "full_queues"), "max_bytes"),
    ],
)
def test_the_ledger_finds_the_known_bugs_of_log_version_8(pair, promise):
    """Entries of that version keep their effect, so they serve as planted bugs."""
    assert any(promise in Workload(pair, seed, version=8).run().broken for seed in range(10))
