"""Tests where MUFAKAT_ALLOW_PARTITIONS is on by default."""

from dataclasses import replace

import pytest

from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.settings.variable_names import SINGLE_HOST_VARIABLE
from mufakat_server.services.tools.launcher.backends.local import LocalBackend
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from mufakat_server.services.tools.launcher.settings import PARTITIONS_VARIABLE
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES
from tests.cluster.compose_settings import container_environ
from tests.cluster.partition_cases import COMPOSE_CASES
from tests.cluster.tools import ROOT


@pytest.mark.parametrize("topology", TOPOLOGIES.values(), ids=list(TOPOLOGIES))
@pytest.mark.parametrize("node_id", ["node1", "node4"], ids=["initial", "added"])
def test_containers_allow_partitions_by_default_only_on_loopback(tmp_path, topology, node_id):
    for environ, expected in COMPOSE_CASES:
        written = container_environ(tmp_path, topology, node_id, environ)

        assert expected == load_settings(written).allow_partitions, environ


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
