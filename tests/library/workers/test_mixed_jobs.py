"""Tests that each message ends as its jobs have asked, despite stops, cancellations and lost connections."""

from collections import Counter

import pytest

from tests.library.workers.mixed_jobs import KINDS, played, problems_of

pytestmark = pytest.mark.long

#: The seeds must reach these. A job is `late` if it runs until its timeout.
OUTCOMES = ("succeeded", "failed", "rejected", "snoozed", "held", "interrupted", "late")


def check(seeds: range) -> Counter[tuple[str, str]]:
    counts: Counter[tuple[str, str]] = Counter()
    for seed in seeds:
        story = played(seed)
        assert [] == problems_of(story), f"seed {seed}"
        counts += story.counts()
    return counts


def test_each_message_ends_as_its_jobs_ask():
    """Even seeds limit the attempts in the worker, and odd seeds in the queue."""
    counts = check(range(2))

    assert [] == [each for each in (*OUTCOMES, "stopped") if not any(counts[kind, each] for kind in KINDS)]


@pytest.mark.nightly
@pytest.mark.parametrize("first", range(2, 62, 20))
def test_each_message_ends_as_its_jobs_ask_with_more_seeds(first):
    counts = check(range(first, first + 20))

    assert [] == [(kind, each) for kind in ("async", "thread") for each in OUTCOMES if not counts[kind, each]]
    assert any(counts[kind, "lost"] for kind in KINDS)
