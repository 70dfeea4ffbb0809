"""Tests how a campaign treats the seeds with a known harm."""

import pytest

from tests.simulation.harness.campaign import Outcome, report_campaign
from tests.simulation.health.known_harms import KNOWN_HARMS

CLEAN, HARM, OTHER_HARM, CRASH = range(4)


def run_seed(seed):
    return Outcome(seed, failure="n1 is slower" * (seed != CLEAN), is_harm=seed in (HARM, OTHER_HARM))


def campaign(seeds, listed):
    """Returns the exit code, and the seeds that have failed."""
    failures, known = [], dict.fromkeys(listed, "A link is narrow.")
    options = {"common": (), "workers": 1, "coverage": False, "on_failure": failures.append}
    return report_campaign(run_seed, seeds, known_harms=known, **options), [each.seed for each in failures]


@pytest.mark.parametrize(
    ("listed", "failed"),
    [
        ([], [HARM, OTHER_HARM, CRASH]),
        ([HARM], [OTHER_HARM, CRASH]),
        ([CLEAN, HARM, OTHER_HARM, CRASH], [CRASH]),
    ],
)
def test_the_list_excuses_only_the_harms_of_its_own_seeds(listed, failed):
    assert campaign(range(4), listed) == (1, failed)


@pytest.mark.parametrize(("seed", "result"), [(HARM, "n1 is slower"), (CLEAN, "it did not occur")])
def test_a_listed_seed_passes_and_is_reported_with_its_cause(seed, result, capsys):
    assert campaign(range(seed, seed + 1), [seed, OTHER_HARM]) == (0, [])

    [note] = [line for line in capsys.readouterr().out.splitlines() if "known harm" in line]
    assert note.startswith(f"seed {seed} has a known harm: {result}")
    assert note.endswith("A link is narrow.")


def test_the_list_stays_short():
    """A further harm needs a better rule."""
    assert len(KNOWN_HARMS) <= 3
