"""Runs a real Prometheus against a real cluster, with our alert rules and dashboard queries."""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from string import Template
from urllib.parse import urlsplit

import pytest

import mufakat.testing
from docker.monitoring.boards import BOARDS
from docker.monitoring.grafana import FOLDER as DASHBOARDS
from docker.monitoring.server import FOLDER, Prometheus, prometheus, write_settings, write_targets
from tests.cluster.tools import free_port, wait_until
from tests.monitoring.recording import PATIENCE_SECONDS, documented_queries, needs_prometheus
from tests.monitoring.traffic import background_traffic

pytestmark = [pytest.mark.nightly, pytest.mark.cluster, needs_prometheus]

INTERVAL = "1s"
#: The variables that Grafana substitutes in a query.
VARIABLES = {"__rate_interval": "4s", "cluster": "test", "instance": ".*"}


@pytest.fixture(scope="module")
def cluster() -> Iterator[mufakat.testing.Cluster]:
    with mufakat.testing.cluster() as nodes:
        yield nodes


@pytest.fixture(scope="module")
def watching(cluster: mufakat.testing.Cluster, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Prometheus]:
    """Runs a Prometheus that scrapes every second. It uses our rules, but alerts fire without delay."""
    folder = tmp_path_factory.mktemp("prometheus")
    addresses = [urlsplit(address).netloc for address in cluster.addresses]
    write_targets(folder, "test", dict(zip(cluster.nodes, addresses, strict=True)))
    alerts = re.sub(r"^( +for:) \w+$", r"\1 0s", (FOLDER / "alerts.yml").read_text(), flags=re.MULTILINE)
    write_settings(folder, interval=INTERVAL, alerts=alerts)
    with prometheus(folder, free_port()) as (server, _):
        yield server


def test_every_query_of_the_dashboards_and_the_manual_returns_data(cluster, watching):
    """A mistyped or removed metric gives an empty panel and no error."""
    wait_until(lambda: watching.query("up"), timeout_seconds=PATIENCE_SECONDS, what="nodes are watched")
    panels = [panel for path in DASHBOARDS.glob("*.json") for panel in json.loads(path.read_text())["panels"]]
    empty = {Template(target["expr"]).substitute(VARIABLES) for panel in panels for target in panel["targets"]}
    empty.update(documented_queries())

    def is_all_found() -> bool:
        empty.difference_update([query for query in empty if watching.query(query)])
        return not empty

    with background_traffic([urlsplit(address).port or 0 for address in cluster.addresses]):
        try:
            wait_until(is_all_found, timeout_seconds=PATIENCE_SECONDS, what="every query finds something")
        except AssertionError:
            assert empty == set()

    assert [each["health"] for each in watching.ask("targets")["activeTargets"]] == ["up"] * 3


def test_dashboard_pictures_are_drawn_from_the_data(watching, tmp_path):
    wait_until(lambda: watching.query("up"), timeout_seconds=PATIENCE_SECONDS, what="nodes are watched")
    options = ["--port", watching.address.rpartition(":")[2], "--minutes", "1", "--to", tmp_path]

    printed = subprocess.check_output([sys.executable, "-m", "docker.monitoring.pictures", *options], text=True)

    assert printed.split() == [str(tmp_path / f"{name}.png") for name in BOARDS]
    assert all(path.read_bytes().startswith(b"\x89PNG") for path in tmp_path.iterdir())


def test_alert_fires_for_a_killed_leader_until_it_is_restarted(cluster, watching):
    def down() -> set[str]:
        alerts = watching.ask("alerts")["alerts"]
        return {each["labels"]["instance"] for each in alerts if each["labels"]["alertname"] == "MufakatNodeDown"}

    assert down() == set()

    killed = cluster.kill_leader("lock").old
    wait_until(lambda: down() == {killed}, timeout_seconds=PATIENCE_SECONDS, what="the alert fires")
    cluster.start(killed)
    wait_until(lambda: down() == set(), timeout_seconds=PATIENCE_SECONDS, what="the alert is resolved")
