"""Tests the exit code of a campaign."""

import pytest

from tests.simulation.harness.campaign import Outcome, report_campaign


def run_seed(seed):
    """Seeds 1 and 2 show a harm, and seed 3 has another failure."""
    return Outcome(seed, failure="failed" * (seed > 0), is_harm=seed in (1, 2))


@pytest.mark.parametrize(("seeds", "harms_max", "code"), [(1, 0, 0), (2, 0, 1), (3, 1, 1), (3, 2, 0), (4, 9, 1)])
def test_only_the_allowed_number_of_harms_passes(seeds, harms_max, code):
    reported = []
    options = {"common": (), "workers": 1, "coverage": False, "on_failure": reported.append}

    assert report_campaign(run_seed, range(seeds), harms_max=harms_max, **options) == code
    assert len(reported) == seeds - 1
