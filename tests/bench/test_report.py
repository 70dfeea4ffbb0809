"""Tests that the benchmark report matches the stored result files, and that its calculations are correct."""

from dataclasses import replace

from bench.report import KEPT, PAGE, filled_in, keep_newest, peers_table
from bench.results import Point, read_run
from bench.scenarios import SCENARIOS


def test_the_page_shows_the_stored_results_of_every_scenario():
    """If this test fails, run `make bench-report`."""
    page = PAGE.read_text("utf-8")

    assert filled_in(page) == page
    assert [scenario.name for scenario in SCENARIOS if f"<!-- measured: {scenario.name} -->" not in page] == []


def test_a_ratio_above_one_means_that_we_are_faster():
    """The ratio compares latency for one user, and throughput for more users."""
    points = [
        Point(scenario="other", work="write", system=system, users=users, per_second=rate, p50=latency, p99=1)
        for users in (1, 64)
        for system, rate, latency in (("mufakat", 30, 0.001), ("other", 10, 0.002))
    ]

    assert "| 2.00 (2.00 to 2.00): 1.0 ms and 2.0 ms | 3.00 (3.00 to 3.00): 30/s and 10/s |" in peers_table(points)


def test_the_newest_run_of_all_scenarios_is_kept(tmp_path):
    """A newer run with only some of the scenarios is ignored."""
    whole = read_run(KEPT / "results.json")
    replace(whole, commit="older").write(tmp_path / "results-1.json")
    whole.write(tmp_path / "results-2.json")
    replace(whole, points=whole.points[:1]).write(tmp_path / "results-3.json")

    keep_newest(tmp_path, tmp_path)

    assert whole == read_run(tmp_path / "results.json")
