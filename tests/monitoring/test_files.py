"""Tests that the alert rules and dashboards in `docker/monitoring/` match their docs and the nodes' metrics."""

import json
import re
import shutil

import pytest

from docker.monitoring import grafana
from docker.monitoring.boards import BOARDS
from docker.monitoring.server import FOLDER, USUAL_INTERVAL, write_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES
from tests.helpers import code_blocks
from tests.monitoring.recording import documented_queries, promtool

ROOT = FOLDER.parents[1]
ALERTS = (FOLDER / "alerts.yml").read_text("utf-8")
NAMES = re.findall(r"- alert: (\w+)", ALERTS)

#: Metrics that Prometheus itself or the metrics library provides.
NOT_OURS = {"up", "ALERTS", "process_cpu_seconds_total", "process_resident_memory_bytes"}

needs_promtool = pytest.mark.skipif(
    shutil.which("promtool") is None, reason="`promtool` is not installed; Debian has it in the package prometheus"
)


@needs_promtool
@pytest.mark.long
def test_rules_handle_the_borderline_cases():
    promtool("test", "rules", FOLDER / "alerts_test.yml")


@needs_promtool
def test_panel_shows_no_old_skipped_runs_when_a_queue_loses_its_label(tmp_path):
    (panel,) = (each for line in BOARDS["locks-and-queues"].lines for each in line if each.title == "Skipped runs")
    (query,) = panel.queries.values()
    totals = {"old": "7x4 stale", "other": "0x4 7x9 8", "skipping": "0+1x20"}
    series = [
        {"series": f'mufakat_schedule_skipped_total{{cluster="c", queue="{queue}"}}', "values": values}
        for queue, values in totals.items()
    ]
    checks = [
        {
            "expr": query.replace("@", 'cluster="c"').replace("[rate]", "[150s]"),
            "eval_time": time,
            "exp_samples": [{"labels": f'{{queue="{queue}"}}', "value": value} for queue, value in shown.items()],
        }
        for time, shown in {"5m": {"skipping": 2}, "15m": {"skipping": 2, "other": 1}}.items()
    ]
    test = {"interval": "1m", "input_series": series, "promql_expr_test": checks}
    (tmp_path / "test.yml").write_text(json.dumps({"tests": [test]}))

    promtool("test", "rules", tmp_path / "test.yml")


@needs_promtool
@pytest.mark.parametrize("topology", TOPOLOGIES)
def test_prometheus_can_read_its_settings(topology, tmp_path):
    """The test combines the files in the same way as the compose files."""
    write_settings(tmp_path)
    shutil.copy(FOLDER / "targets" / f"{topology}.yml", tmp_path / "targets.yml")

    promtool("check", "config", tmp_path / "prometheus.yml")


@needs_promtool
@pytest.mark.parametrize("place", [0, 1])
def test_prometheus_can_read_the_examples_in_the_docs(place, tmp_path):
    """Only the syntax is checked, because the examples refer to the user's own files. Debian's Prometheus has no
    Kubernetes discovery, so the test replaces that section."""
    shown = code_blocks("operate/monitoring.md", "yaml")[place]
    readable = shown.replace("kubernetes_sd_configs:\n      - role: pod", "static_configs: []")
    (tmp_path / "shown.yml").write_text(readable)

    promtool("check", "config", "--syntax-only", tmp_path / "shown.yml")


def test_the_jobs_in_the_docs_scrape_as_often_as_grafana_assumes():
    """Grafana's shortest rate covers one minute, in which the default of Prometheus gives only one sample."""
    jobs = code_blocks("operate/monitoring.md", "yaml")

    assert [[USUAL_INTERVAL]] * 2 == [re.findall(r"^    scrape_interval: (\w+)$", job, re.MULTILINE) for job in jobs]


def test_no_query_depends_on_the_evaluation_interval():
    """A subquery without a step uses that interval. With its default, a rate over one minute gets only one sample."""
    assert [] == re.findall(r"\[[^][]+:\]", "".join([ALERTS, *grafana.files().values()]))


@needs_promtool
def test_the_commit_rate_ignores_a_node_that_catches_up(tmp_path):
    (panel,) = (each for line in BOARDS["raft"].lines for each in line if each.title == "Entries committed")
    query = panel.queries["{{group}}"].replace("@", "").replace("[rate]", "[1m]")
    nodes = {"a": "0+30x40", "b": "0+30x40", "restarted": "0+30x37 0 1170 1200"}
    series = [
        {"series": f'raft_commit_index{{group="g", instance="{node}"}}', "values": values}
        for node, values in nodes.items()
    ]
    expected = {"expr": query, "eval_time": "10m7s", "exp_samples": [{"labels": '{group="g"}', "value": 2}]}
    test = {"interval": USUAL_INTERVAL, "input_series": series, "promql_expr_test": [expected]}
    (tmp_path / "test.yml").write_text(json.dumps({"evaluation_interval": "1m", "tests": [test]}))

    promtool("test", "rules", tmp_path / "test.yml")


def test_only_the_tiles_ask_for_the_current_value():
    """With a range query, a tile would keep its old value while the query has no result."""
    panels = [panel for board in BOARDS.values() for panel in grafana.dashboard(board)["panels"]]

    kinds = {(panel["type"], each.get("instant"), each.get("range")) for panel in panels for each in panel["targets"]}

    assert {("stat", True, False), ("timeseries", None, None), ("state-timeline", None, None)} == kinds


def test_each_alert_has_a_scenario_in_which_real_metrics_fire_it():
    scenarios = "".join(path.read_text("utf-8") for path in ROOT.glob("tests/monitoring/test_alerts_of_*.py"))

    assert set(NAMES) == {f"Mufakat{name}" for name in re.findall(r'\balert\("(\w+)"', scenarios)}


def test_each_alert_has_a_description_and_a_runbook_section():
    """docs/operate/alerts.md has one section for each alert, in the order of the rules."""
    page = (ROOT / "docs/operate/alerts.md").read_text("utf-8")
    headings = re.findall(r"^## (Mufakat\w+)$", page, re.MULTILINE)

    assert NAMES == headings
    assert re.findall(r"runbook: (\S+)", ALERTS) == [f"docs/operate/alerts.md#{name.lower()}" for name in NAMES]
    assert re.findall(r'runbook_url: "{{ \$externalURL }}/alerts\?search=(\w+)"', ALERTS) == NAMES
    for said in ("severity: (critical|warning)", "summary: .", "description: ."):
        assert len(re.findall(said, ALERTS)) == len(NAMES), said


def test_queries_use_only_metrics_that_exist():
    """With a mistyped name an alert never fires, and a panel with `or vector(0)` always looks healthy."""
    there = {family.name for family in Metrics()._families} | NOT_OURS
    rules = ["".join(each) for each in re.findall(r"expr: (?:\|\n((?: {10}.*\n)+)|(.*))", ALERTS)]
    panels = [panel for board in BOARDS.values() for line in board.lines for panel in line]
    queries = [*rules, *documented_queries(), *(query for panel in panels for query in panel.queries.values())]

    # Skip quoted strings, label lists and function names.
    texts = [re.sub(r'"[^"]*"|\b(by|on) \([^)]*\)', "", query) for query in queries]
    named = {name for text in texts for name in re.findall(r"\b(?:\w+_\w+|up|ALERTS)\b(?![(=!])", text)}

    assert len(rules) == len(NAMES)
    assert set() == {re.sub("_(bucket|sum|count)$", "", name) for name in named} - there


def test_dashboard_files_are_up_to_date():
    """Run `make dashboards` to regenerate them."""
    assert grafana.files() == {path.name: path.read_text("utf-8") for path in grafana.FOLDER.iterdir()}


@pytest.mark.parametrize("topology", TOPOLOGIES.values(), ids=lambda topology: topology.name)
def test_all_containers_of_a_topology_are_scrape_targets(topology):
    targets = (FOLDER / "targets" / f"{topology.name}.yml").read_text("utf-8")

    assert re.findall(r"^    - (\S+)$", targets, re.MULTILINE) == [
        f"{node.id}:{node.client_port}" for node in topology.nodes
    ]


def test_prometheus_and_grafana_are_published_on_localhost_only():
    """Neither service has a password in this setup."""
    published = re.findall(r'^      - "(.*:\d+)"$', (FOLDER / "compose.yml").read_text("utf-8"), re.MULTILINE)

    assert len(published) == 2
    assert all(each.startswith("127.0.0.1:") for each in published)
