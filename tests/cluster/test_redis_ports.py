"""Tests how services/tools/launcher/redis_ports.py assigns Redis ports."""

import json
import socket
from dataclasses import replace

import pytest
import redis
from click.testing import CliRunner

from mufakat_cli.commands import DATA
from mufakat_server.services.tools.launcher.commands.configuring import set_settings
from mufakat_server.services.tools.launcher.commands.nodes import start_nodes, stop_nodes
from mufakat_server.services.tools.launcher.commands.status import status_text
from mufakat_server.services.tools.launcher.commands.up_and_down import down, up
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Cluster, Record, new_cluster
from mufakat_server.services.tools.launcher.inspection.local_view import cluster_view_of
from mufakat_server.services.tools.launcher.redis_ports import redis_port, redis_site, with_free_redis_ports
from mufakat_server.services.tools.launcher.settings import changed
from mufakat_server.services.tools.launcher.topology import Node
from tests.cluster.tools import call, cluster_in, free_port_offset, mufakat, served

pytestmark = pytest.mark.long


def cluster(topology: str = "separated", offset: int = 0, **settings: str) -> Cluster:
    return replace(new_cluster(), settings=settings, record=Record("local", topology, offset))


def ports(cluster: Cluster) -> dict[str, int]:
    return {node.id: port for node in cluster.nodes().nodes if (port := redis_port(cluster, node))}


@pytest.mark.parametrize(
    ("made", "first"),
    [
        (cluster(), 6380),
        (cluster(offset=1000), 7380),
        # The port offset does not apply to an explicit port.
        (cluster(offset=1000, MUFAKAT_REDIS_PORT="7_000"), 7000),
    ],
)
def test_cache_nodes_get_consecutive_ports(made, first):
    assert {"cache1": first, "cache2": first + 1, "cache3": first + 2} == ports(made)
    site = redis_site(made, lambda node, port: f"{node.id}:{port}")
    assert f"cache1=cache1:{first},cache2=cache2:{first + 1},cache3=cache3:{first + 2}" == site


def test_added_node_keeps_its_port_when_another_node_is_removed():
    """Clients are configured with that port."""
    added = [Node(f"node{number}", ("lock", "queue", "cache"), 8000 + number) for number in (4, 5)]
    by_hand = Node("node9", ("cache",), 9000, data_dir="/somewhere")

    grown = cluster("combined").with_added_here((*added, by_hand))

    assert {"node1": 6380, "node2": 6381, "node3": 6382, "node4": 6383, "node5": 6384} == ports(grown)
    assert 6384 == ports(grown.with_added_here((added[1],)))["node5"]


@pytest.mark.parametrize(
    ("port", "why"), [("8101", "8101 is already a port of queue2"), ("65534", "65536 is not from 1 to 65535")]
)
def test_conflicting_or_out_of_range_ports_are_rejected(port, why):
    with pytest.raises(UsageError, match=why):
        with_free_redis_ports(cluster(MUFAKAT_REDIS_PORT=port), "127.0.0.1")


@pytest.mark.cluster
def test_busy_port_is_reported_everywhere_and_never_given_to_clients(tmp_path, request_combined):
    """A real Redis may own the port. A client that a node directed to that port would write to the wrong server."""
    busy, http = 6380 + request_combined.port_offset, 8001 + request_combined.port_offset
    with socket.create_server(("127.0.0.1", busy)), cluster_in(tmp_path) as context:
        up(context, request_combined)

        outputs = [
            *(mufakat(context.home, name).output for name in ("up", "status")),
            *(CliRunner().invoke(DATA, [name, f"--node=127.0.0.1:{http}"]).output for name in ("status", "doctor")),
            # The web page shows the warnings.
            "\n".join(call(http, "/status")[1]["warnings"]),
        ]
        with redis.Redis("127.0.0.1", busy + 1, protocol=2) as client:
            assert client.set("key", "value")
            (sentinel,) = client.execute_command("SENTINEL", "SENTINELS", "mufakat")

    assert busy + 2 == int(sentinel[sentinel.index(b"port") + 1])
    for output in outputs:
        assert f"Redis port of node1 is off, because port {busy} was in use" in output
        assert f"`mufakat config set redis-port={busy + 10}`. Then run `mufakat down` and `mufakat up`" in output


@pytest.mark.cluster
def test_port_that_was_taken_during_a_restart_is_reported(combined):
    busy = 6380 + combined.port_offset
    stop_nodes(combined.surroundings, ["node1"])

    with socket.create_server(("127.0.0.1", busy)):
        combined.start("node1")

    output = mufakat(combined.surroundings.home, "status").output
    assert f"the Redis port of node1 is off, because port {busy} could not be opened (another program" in output


@pytest.mark.cluster
def test_only_the_busy_port_is_off_until_the_cluster_restarts(surroundings, request_combined):
    first = 6380 + request_combined.port_offset
    expected = [f"127.0.0.1:{first}", None, f"127.0.0.1:{first + 2}"]
    with socket.create_server(("127.0.0.1", first + 1)):
        up(surroundings, request_combined)
    assert expected == served(surroundings)

    # The port is free again. Restarting one node does not open it, because the peers do not have its address.
    stop_nodes(surroundings, ["node2"])
    start_nodes(surroundings, ["node2"])
    assert expected == served(surroundings)

    down(surroundings, wipe=False)
    backend = up(surroundings, request_combined)
    assert [f"127.0.0.1:{first + number}" for number in range(3)] == served(surroundings)
    assert f"Redis's clients: redis://127.0.0.1:{first}\n" in status_text(backend, cluster_view_of(backend))


@pytest.mark.cluster
def test_cluster_setting_changes_or_disables_the_redis_ports(stubs):
    first = 6380 + free_port_offset("combined")

    for port, expected in ((str(first), [f"127.0.0.1:{first + number}" for number in range(3)]), ("0", [None] * 3)):
        set_settings(stubs, [f"redis-port={port}"])
        stop_nodes(stubs, ["node1", "node2", "node3"])
        start_nodes(stubs, ["node1", "node2", "node3"])

        assert expected == served(stubs)


@pytest.mark.cluster
def test_ports_that_an_older_release_turned_off_stay_off_until_the_cluster_restarts(stubs, request_combined):
    """A restarted node must not give clients the address of the program that has one of the ports."""
    content = json.loads(stubs.home.cluster_path.read_text())
    del content["busy_redis_ports"]
    stubs.home.cluster_path.write_text(json.dumps({**content, "is_without_redis": True}))

    set_settings(stubs, ["log-level=debug"])
    backend = stubs.require_backend()
    environ = backend.node_environ(backend.topology.nodes[0])
    assert (environ["MUFAKAT_REDIS_PORT"], environ["MUFAKAT_REDIS_SITE"]) == ("0", "")

    down(stubs, wipe=False)
    up(stubs, request_combined)
    assert None not in served(stubs)


@pytest.mark.parametrize("off", [{"busy_redis_ports": (6381,)}, {"is_without_redis": True}])
def test_setting_the_port_again_opens_a_freed_port_in_a_rolling_restart(off):
    after = changed(replace(cluster(), **off), {"MUFAKAT_REDIS_PORT": "6380"})

    assert [redis_port(after, node) for node in after.nodes().members("cache")] == [6380, 6381, 6382]
