"""Tests where MUFAKAT_ALLOW_PARTITIONS is on by default."""

import re
from dataclasses import replace

import pytest
import yaml

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.variable_names import SINGLE_HOST_VARIABLE
from mufakat_server.services.tools.launcher.backends.compose_files import compose_files
from mufakat_server.services.tools.launcher.backends.local import LocalBackend
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from mufakat_server.services.tools.launcher.settings import PARTITIONS_VARIABLE
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES, Node
from tests.cluster.partition_cases import COMPOSE_CASES
from tests.cluster.tools import ROOT


def interpolated(text: object, environ: dict[str, str]) -> str:
    """Replaces `${NAME:-default}` as Compose does."""
    return re.sub(r"\$\{(\w+):-(.*?)\}", lambda found: environ.get(found[1]) or found[2], str(text or ""))


@pytest.mark.parametrize("topology", TOPOLOGIES.values(), ids=list(TOPOLOGIES))
@pytest.mark.parametrize("node_id", ["node1", "node4"], ids=["initial", "added"])
def test_containers_allow_partitions_by_default_only_on_loopback(tmp_path, topology, node_id):
    grown = topology.with_added((Node("node4", topology.nodes[0].groups, 8004),))
    file = compose_files(Home(tmp_path), grown, 0)[node_id in grown.added]
    written = yaml.safe_load(file.read_text())["services"][node_id]["environment"]

    for environ, expected in COMPOSE_CASES:
        settings = load_settings({name: interpolated(text, environ) for name, text in written.items()})
        assert expected == settings.allow_partitions, environ
    # An older image would reject this name.
    assert PARTITIONS_VARIABLE not in written


@pytest.mark.parametrize(("stored", "expected"), [({}, True), ({PARTITIONS_VARIABLE: "false"}, False)])
def test_local_nodes_allow_partitions_and_ignore_the_listen_host_of_the_shell(tmp_path, stored, expected):
    cluster = replace(new_cluster(), settings=stored, record=Record("local", "combined"))
    backend = LocalBackend(Home(tmp_path), cluster, environ={"MUFAKAT_LISTEN_HOST": "0.0.0.0"})

    settings = load_settings(backend.node_environ(backend.topology.nodes[0]))

    assert (expected, "127.0.0.1") == (settings.allow_partitions, settings.listen_host)


def test_other_deployments_do_not_allow_partitions():
    files = [path for path in (ROOT / "docker").rglob("*") if path.is_file()]

    enabling = {path.name for path in files if SINGLE_HOST_VARIABLE.encode() in path.read_bytes()}

    assert enabling == {"docker-compose.yml", "docker-compose.combined.yml"}
    assert not load_settings({"MUFAKAT_PUBLISH": "127.0.0.1", "MUFAKAT_LISTEN_HOST": "127.0.0.1"}).allow_partitions
