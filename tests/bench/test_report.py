"""Tests that the docs match the stored benchmark results, and how the results are collected and formatted."""

from dataclasses import replace

import pytest

from bench.__main__ import QUICK, run_sections
from bench.formats import with_range
from bench.native import PACKAGES, SOURCES
from bench.peers import chosen_cases, peers_named
from bench.report.charts import CHARTS, fingerprint
from bench.report.peers import rates, ratio_table
from bench.report.tables import BLOCK, BLOCKS, PAGES, filled_in
from bench.results import PUBLISHED, Point, read_results
from bench.scenarios import (
    ETCD,
    FIXED_RATES,
    NATS,
    PEER_CASES,
    RABBITMQ,
    REDIS,
    REPLICATED_REDIS,
    STREAM_CASES,
    SUSTAINED,
    Case,
)
from bench.sections.load import CASES, by_cluster, with_peers
from bench.systems import QUEUE_BATCH, REDIS_FEW_WRITES, SHARED_WORKS, WRITE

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


@pytest.mark.parametrize(
    ("name", "cases"),
    [("load", CASES), ("peers", with_peers([*PEER_CASES, *FIXED_RATES])), ("sustained", with_peers(SUSTAINED))],
)
def test_the_stored_results_have_enough_runs_of_every_case(name, cases):
    assert min(len(RESULTS[name].runs_of(case)) for each in by_cluster(cases) for case in each) >= 3


def test_every_stored_long_run_includes_a_snapshot():
    assert min(run.snapshots for case in SUSTAINED for run in RESULTS["sustained"].runs_of(case)) >= 1


def test_a_shared_case_is_measured_once_and_batches_come_last():
    write, batch, of_redis = Case(work=WRITE), Case(work=QUEUE_BATCH), Case(work=WRITE, system=REDIS)

    clusters = by_cluster([batch, write, of_redis, Case(work=QUEUE_BATCH, system=REDIS), write])

    assert [[write, batch], [of_redis]] == clusters


def test_each_load_on_the_shared_keys_has_its_own_cluster():
    cases = with_peers(Case(work=work, is_native=True) for work in (WRITE, *SHARED_WORKS))

    assert [[case] for case in cases] == by_cluster(cases)


@pytest.mark.parametrize(
    ("peers", "start", "works"),
    [
        ([], "write", [WRITE] * 3),
        ([], "write 256", [WRITE]),
        ([], "Shared", [*SHARED_WORKS]),
        ([REDIS], "", [REDIS_FEW_WRITES]),
        ([NATS], "shared", []),
    ],
)
def test_rows_are_chosen_by_their_peer_and_their_first_words(peers, start, works):
    assert works == [case.work for case in chosen_cases(peers, start)]


@pytest.mark.parametrize(("name", "program"), [(ETCD, "etcd"), (NATS, "nats-server")])
def test_a_peer_is_named_with_the_version_that_is_built(name, program):
    assert f"{PACKAGES[program]} v{name.split()[1]}." in (SOURCES / "go.mod").read_text()


@pytest.mark.parametrize(
    ("text", "peers"),
    [
        ("etcd 3.5", [ETCD]),
        ("nats", [NATS]),
        (RABBITMQ, [RABBITMQ]),
        (REDIS, [REDIS]),
        ("Redis", [REDIS, REPLICATED_REDIS]),
    ],
)
def test_a_peer_is_chosen_by_its_full_name_or_by_its_product(text, peers):
    assert peers == peers_named(text)


@pytest.mark.parametrize(("theirs", "end"), [([90, 100, 500], "| 1.10 |"), ([110], "| 1.00 |"), ([], "| - | - |")])
def test_a_ratio_is_that_of_the_medians(theirs, end):
    ours, peer = with_peers([STREAM_CASES[0]])
    runs = [(ours, 110), *((peer, rate) for rate in theirs)]
    points = [Point(case=case, per_second=rate, p50=1, p99=1) for case, rate in runs]

    assert ratio_table(replace(RESULTS["load"], points=points), [ours]).endswith(end)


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


@pytest.mark.parametrize("field", ["model", "python", "date"])
def test_each_setup_is_named_with_its_sections(field):
    usual, new = RESULTS["load"], {field: "different"}
    other = replace(usual, **new) if field == "date" else replace(usual, machine=replace(usual.machine, **new))

    _, peers, rest = BLOCKS["host"]({**dict.fromkeys(RESULTS, usual), "peers": other}).split("\n- ")

    assert [word in peers for word in ("different", "etcd", "scaling")] == [True, True, False]
    assert [word in rest for word in ("different", "etcd", "scaling")] == [False, False, True]
