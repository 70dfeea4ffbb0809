"""Tests that the benchmark report matches the stored result files, and that its calculations are correct."""

import math
import re

import pytest

from bench.report.charts import CHARTS, drawings
from bench.report.comparison import pairings
from bench.report.measured import Measured, NothingMeasured, keep_newest, read_kept
from bench.report.model import fit, limit
from bench.report.page import PAGE, filled_in
from bench.results import Machine, Point, Run
from bench.scenarios import SCENARIOS, Case
from bench.systems import WRITE
from bench.timeline import Timeline

MACHINE = Machine(processors=2, model="one", memory_bytes=1, kernel="6.1-x", python="3.11", fsync_us=100.0)


def run_of(*points: Point) -> Run:
    date = "2026-01-02T03:04:05+00:00"
    return Run(machine=MACHINE, commit="abc", date=date, versions={}, settings={}, points=[*points])


def cost(users: int) -> float:
    return 100 + 1000 / math.sqrt(users)


def measured(case: Case) -> Point:
    """Returns a synthetic measurement with saturated CPUs, where the load generator takes 50 us per request."""
    processor_us = 50.0 if case.system != "mufakat" else cost(case.users)
    per_second = 2e6 / (processor_us + 50) * case.load
    return Point(
        scenario=case.scenario, system=case.system, work=case.work, way=case.way, spread=case.spread,
        nodes=case.nodes, users=case.users, rate=per_second if case.load < 1 else None,
        value_bytes=case.value_bytes, state=case.state,
        per_second=per_second, p50=0.001, p90=0.002, p99=0.003, p999=0.004, processor_us=processor_us,
        leader_us=processor_us / 2, users_us=50,
    )  # fmt: skip


def peers() -> Run:
    """Returns a synthetic comparison: Mufakat has 3 times the throughput at 64 users, and half the latency at 1
    user."""
    points = [
        Point(scenario=f"{users} users", system=system, work=WRITE, users=users, per_second=rate * turn, round=turn,
              p50=1 / rate, p90=1, p99=1, p999=1)
        for users, ours in ((1, 20.0), (64, 30.0))
        for turn in (1, 2, 3)
        for system, rate in (("mufakat", ours), ("other", 10.0))
    ]  # fmt: skip
    return run_of(*points)


@pytest.fixture(scope="module")
def whole() -> Measured:
    points = [measured(case) for scenario in SCENARIOS for case in scenario.cases()]
    timeline = Timeline(machine=MACHINE, commit="abc", date="", slice_seconds=0.5, calls=[5, 0, 5], failures=0,
                        gap_seconds=0.5, events=[(0.5, "it is killed")])  # fmt: skip
    return Measured(run_of(*points), peers(), timeline)


def test_the_page_matches_the_stored_results():
    """If this test fails, run `make bench-report`."""
    page = PAGE.read_text("utf-8")
    try:
        kept = read_kept()
    except NothingMeasured:
        kept = None

    assert filled_in(page, kept) == page


def test_each_chart_has_a_placeholder_on_the_page():
    places = re.findall(r"<!-- measured: (\w+) -->", PAGE.read_text("utf-8"))

    assert set(CHARTS) <= set(places)
    assert len(places) == len(set(places))


@pytest.mark.long
def test_all_charts_are_drawn_from_the_result_files(whole):
    """The SVG charts must use text elements, the page's colours and unique ids."""
    drawn = dict(drawings(whole))

    assert list(drawn) == list(CHARTS)
    names = [name for drawing in drawn.values() for name in re.findall(r'\bid="([^"]+)"', drawing)]
    assert len(names) == len(set(names))
    assert all("<text" in drawing and not re.search("#0.0.0.", drawing) for drawing in drawn.values())


def test_the_fit_recovers_the_parameters_of_the_cost_model():
    found = fit([(users, cost(users)) for users in (1, 10, 100, 1000)])

    assert (100, 1000, 0) == pytest.approx((found.own_us, found.shared_us, found.error), abs=1e-6)


def test_the_model_predicts_the_throughput_of_saturated_cpus(whole):
    """With many more CPUs, the leader's CPU time limits the throughput."""
    found = limit(whole, WRITE)

    assert found is not None
    assert found.predicted(found.processors) == pytest.approx(found.measured)
    assert found.predicted(1000) == pytest.approx(1e6 / found.leader_us)


def test_a_ratio_above_one_means_that_we_are_faster(whole):
    assert {"1 users": 2.0, "64 users": 3.0} == pytest.approx({pair.name: pair.ratio for pair in pairings(whole)})


def test_the_newest_run_of_all_scenarios_is_kept(whole, tmp_path):
    """A newer run with only some of the scenarios is ignored."""
    whole.results.write(tmp_path / "2026-01-01.json")
    run_of(whole.results.points[0]).write(tmp_path / "2026-01-02.json")

    keep_newest(tmp_path, tmp_path / "kept")

    assert len(whole.results.points) == len(read_kept(tmp_path / "kept").results.points)
