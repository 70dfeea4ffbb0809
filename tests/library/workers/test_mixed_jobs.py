"""Tests that each message ends as its jobs have asked, despite stops, cancellations and lost connections."""

from collections import Counter

import pytest

import mufakat.sync
from tests.library.workers import process_story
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


def check_with_processes(seeds, node, key, folder) -> Counter[str]:
    counts: Counter[str] = Counter()
    with mufakat.sync.connect(node) as client:
        for seed in seeds:
            (own := folder / str(seed)).mkdir()
            story = process_story.Story(own)
            story.play(seed, client.queue(f"{key}-{seed}"), node)
            assert [] == [*process_story.problems_of(story)], f"seed {seed}"
            counts += story.counts()
    return counts


@pytest.mark.cluster
def test_jobs_in_processes_keep_their_limits_and_attempts_despite_kills(node, key, tmp_path):
    counts = check_with_processes([0], node, key, tmp_path)

    assert [] == [each for each in process_story.FAULTS if not counts[each]]


@pytest.mark.cluster
@pytest.mark.nightly
@pytest.mark.parametrize("first", [1, 9])
def test_jobs_in_processes_with_more_seeds(first, node, key, tmp_path):
    counts = check_with_processes(range(first, first + 8), node, key, tmp_path)

    assert [] == [each for each in process_story.STEPS if not counts[each]]
