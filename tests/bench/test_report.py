"""Tests that the docs match the stored benchmark results, and how the results are collected and formatted."""

from dataclasses import replace

import pytest

from bench.__main__ import QUICK, run_sections
from bench.formats import with_range
from bench.report.__main__ import check_one_host
from bench.report.charts import CHARTS, fingerprint
from bench.report.tables import BLOCK, BLOCKS, PAGES, filled_in, rates
from bench.results import PUBLISHED, Point, read_results
from bench.scenarios import ETCD, Case
from bench.sections.load import CASES, by_cluster
from bench.systems import QUEUE_BATCH, QUEUE_CYCLE, WRITE

pytestmark = pytest.mark.long

RESULTS = read_results(PUBLISHED)


@pytest.mark.parametrize("page", PAGES, ids=lambda page: page.name)
def test_a_page_shows_the_stored_results(page):
    """If this test fails, run `make bench-report`."""
    text = page.read_text("utf-8")

    assert filled_in(text, RESULTS) == text


@pytest.mark.parametrize("name", CHARTS)
def test_a_chart_was_drawn_from_the_stored_results(name):
    """If this test fails, run `make bench-report`."""
    assert fingerprint(RESULTS).encode() in (PUBLISHED.parent / name).read_bytes()


def test_each_block_appears_once():
    shown = [found["name"] for page in PAGES for found in BLOCK.finditer(page.read_text("utf-8"))]

    assert sorted(BLOCKS) == sorted(shown)


def test_the_stored_results_have_enough_runs_of_every_case():
    load = RESULTS["load"]
    measured = [point.case for point in load.points]

    counts = {measured.count(case) for cases in by_cluster(CASES) for case in cases}

    assert min(counts) >= min(3, load.effort.rounds)


def test_a_shared_case_is_measured_once_and_batches_come_last():
    write, batch, of_etcd = Case(work=WRITE), Case(work=QUEUE_BATCH), Case(work=WRITE, system=ETCD)

    clusters = by_cluster([batch, write, of_etcd, Case(work=QUEUE_CYCLE, system=ETCD), write])

    assert [[write, batch], [of_etcd]] == clusters


@pytest.mark.parametrize(
    ("values", "shown"),
    [([1234, 100_400, 999.9], "1,230 (1,000–100,000)"), ([0.0812, 0.08123], "0.0812"), ([0], "0"), ([], "-")],
)
def test_a_cell_has_the_median_and_the_range(values, shown):
    assert shown == with_range(values)


def test_a_rate_shows_the_failed_operations():
    run = Point(case=Case(work=WRITE), per_second=10, p50=1, p99=1, failures=2)

    assert "10, 4 failed" == rates([run, run])


def test_a_failed_section_keeps_its_earlier_results_and_the_others_are_saved(tmp_path, capsys):
    path = tmp_path / "results.json"

    def adding(value):
        return lambda section: section.add("row", "column", value)

    def failing(section):
        section.add("row", "column", 0)
        raise OSError("no server")

    first = run_sections({"a": adding(1), "b": adding(2), "c": adding(3)}, QUICK, path)
    second = run_sections({"a": failing, "b": adding(4)}, QUICK, path)

    saved = {name: section.samples["row"]["column"] for name, section in read_results(path).items()}
    assert (0, 1, {"a": [1], "b": [4], "c": [3]}) == (first, second, saved)
    assert "make bench ONLY=a" in capsys.readouterr().out


def test_sections_from_different_hosts_are_not_published_together():
    load = RESULTS["load"]
    elsewhere = replace(load, machine=replace(load.machine, model="another processor"))

    check_one_host(RESULTS)
    with pytest.raises(ValueError, match="different hosts"):
        check_one_host({**RESULTS, "load": elsewhere})
