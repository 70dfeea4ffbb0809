"""Tests how the launcher and a node treat the ports of outgoing connections. Uses stub nodes."""

import socket
import sys
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from mufakat_server.common import ports
from mufakat_server.services.http.listeners import listen_to
from mufakat_server.services.launcher.backend import check_ports
from mufakat_server.services.launcher.errors import Conflict
from mufakat_server.services.launcher.lifecycle import up
from mufakat_server.services.launcher.topology import COMBINED
from mufakat_server.services.node.exit_reasons import CannotListen, advice_for
from tests.cluster.tools import wait_until
from tests.services.test_listeners import Greeters

pytestmark = [pytest.mark.cluster, pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")]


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
            check_ports("127.0.0.1", [(first, COMBINED.nodes[0]), (second, COMBINED.nodes[1])])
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
