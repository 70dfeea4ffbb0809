"""Tests how the launcher and a node treat the ports of outgoing connections."""

import json
import socket
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from mufakat_server.common.net import ports
from mufakat_server.common.net.listening import listen_to
from mufakat_server.common.net.ports import CannotListen
from mufakat_server.common.settings.config import SettingsError
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.base.node.exit_reasons import advice_for
from mufakat_server.services.tools.launcher import topology
from mufakat_server.services.tools.launcher.backends.backend import check_ports
from mufakat_server.services.tools.launcher.commands.members import Target, add_member
from mufakat_server.services.tools.launcher.commands.up_and_down import UpOptions, down, up
from mufakat_server.services.tools.launcher.errors import Conflict
from mufakat_server.services.tools.launcher.processes import is_port_free
from mufakat_server.services.tools.launcher.topology import COMBINED, SEPARATED, choose_peer_port_offset
from tests.cluster.tools import cluster_in, free_node_port, served, wait_until
from tests.services.protocols.http.greeters import Greeters
from tests.tiers import needs_proc

pytestmark = [
    pytest.mark.cluster,
    pytest.mark.long,
    needs_proc,
]


@pytest.fixture
def set_outgoing_range(tmp_path, monkeypatch):
    monkeypatch.setattr(ports, "SETTINGS", tmp_path)

    def set_range(first: int, last: int, reserved: str = "") -> None:
        (tmp_path / "ip_local_port_range").write_text(f"{first}\t{last}\n")
        (tmp_path / "ip_local_reserved_ports").write_text(f"{reserved}\n")

    return set_range


@contextmanager
def connection_from_a_port(*, is_closed: bool = False) -> Iterator[int]:
    """Occupies a port with an outgoing connection, and yields the port."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        with socket.create_connection(server.getsockname(), source_address=("127.0.0.1", 0)) as outgoing:
            port = outgoing.getsockname()[1]
            # The side that closes first keeps its port in TIME-WAIT.
            with server.accept()[0]:
                if not is_closed:
                    yield port
                    return
                outgoing.close()
        wait_until(lambda: ports.occupant(port) == "closed connection")
        yield port


@pytest.mark.parametrize(("is_closed", "cause"), [(False, "an outgoing connection"), (True, "(TIME-WAIT)")])
async def test_a_node_does_not_blame_a_listener_for_a_connection(is_closed, cause):
    with connection_from_a_port(is_closed=is_closed) as port:
        with pytest.raises(CannotListen) as raised:
            await listen_to(Greeters(), "127.0.0.1", port, backlog=2)
        advice = advice_for(raised.value)
    assert advice.startswith("no program listens there") and cause in advice


def test_the_launcher_tells_a_connection_from_a_listener():
    with connection_from_a_port() as first, socket.create_server(("127.0.0.1", 0)) as server:
        second = server.getsockname()[1]
        with pytest.raises(Conflict) as raised:
            check_ports("127.0.0.1", [(first, COMBINED.nodes[0]), (second, COMBINED.nodes[1])], lambda: "")
    connection, listener = str(raised.value).splitlines()
    assert connection.startswith(f"Port {first} (node1) on 127.0.0.1: taken by an outgoing connection")
    assert listener.startswith(f"Port {second} (node2) on 127.0.0.1: taken by another program")


def test_up_names_the_chosen_ports_that_a_connection_may_take(
    surroundings, request_combined, set_outgoing_range, capsys
):
    first = 8001 + request_combined.port_offset
    set_outgoing_range(first, first + 9, reserved=f"80,{first + 1}-{first + 1}")
    up(surroundings, request_combined)
    assert f"Note: the client ports {first}, {first + 2} are in the range" in capsys.readouterr().out


def test_a_system_without_proc_has_no_ports_at_risk(tmp_path, monkeypatch):
    monkeypatch.setattr(ports, "SETTINGS", tmp_path)
    monkeypatch.setattr(ports, "TABLES", tmp_path)
    assert (ports.at_risk([40_000]), ports.occupant(40_000)) == ([], "listener")


def test_peer_ports_avoid_the_range_and_the_ports_of_other_clusters(set_outgoing_range):
    set_outgoing_range(32_768, 60_999)
    peers = [
        node.client_port + offset + choose_peer_port_offset(offset)
        for offset in range(0, 47_001, 1000)
        for node in SEPARATED.nodes
    ]
    assert ports.at_risk(peers) == []
    assert len(set(peers)) == len(peers)
    assert {choose_peer_port_offset(offset) for offset in (0, 14_000, 43_000)} == {10_000}
    set_outgoing_range(1024, 65_535)
    assert choose_peer_port_offset(22_000) == 10_000


def test_a_client_port_needs_a_valid_peer_port():
    environ = {"MUFAKAT_PEER_PORT_OFFSET": "-9500"}
    assert load_settings({**environ, "MUFAKAT_CLUSTER": "node1=h:60000"}).peer_port == 50_500
    with pytest.raises(SettingsError, match="from 9501 to 65535: its peer port is 9500 lower"):
        load_settings({**environ, "MUFAKAT_CLUSTER": "node1=h:9500"})


def test_an_older_cluster_keeps_its_peer_ports_and_gets_redis(stubs, request_combined, set_outgoing_range, capsys):
    down(stubs, wipe=False)
    content = json.loads(stubs.home.cluster_path.read_text())
    del content["record"]["peer_port_offset"], content["busy_redis_ports"], content["is_without_redis"]
    stubs.home.cluster_path.write_text(json.dumps(content))
    first = 18_001 + request_combined.port_offset
    set_outgoing_range(first, first + 1)

    backend = up(stubs, request_combined)

    assert backend.node_environ(backend.topology.nodes[0])["MUFAKAT_PEER_PORT_OFFSET"] == "10000"
    assert f"Note: the peer ports {first}, {first + 1} are in the range" in capsys.readouterr().out
    assert None not in served(stubs)


def test_nodes_with_moved_peer_ports_form_a_cluster_and_admit_a_node(
    tmp_path, request_combined, set_outgoing_range, monkeypatch
):
    first = 8001 + request_combined.port_offset
    set_outgoing_range(first + 10_000, first + 10_010)
    # Occupy the first client port and its default peer port, so that the search finds other ports.
    with socket.create_server(("127.0.0.1", first)), socket.create_server(("127.0.0.1", first + 10_000)):
        offset = free_node_port() - first
    monkeypatch.setattr(topology, "PEER_PORT_OFFSETS", (10_000, offset))
    with cluster_in(tmp_path / "home") as context:
        up(context, request_combined)
        add_member(context, Target(), "node4", "")
        assert not any(is_port_free("127.0.0.1", first + offset + number) for number in range(4))
        assert up(context, UpOptions()).topology.peer_port_offset == offset
