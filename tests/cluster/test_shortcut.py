"""Tests that the client commands find the local cluster without the launcher, but only if it would agree."""

import json
import shutil
import threading
from contextlib import ExitStack
from dataclasses import replace
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from mufakat_cli import connection
from mufakat_cli.shortcut import read_shortcut
from mufakat_server.services.tools.launcher.backends.shortcut import keep_shortcut
from mufakat_server.services.tools.launcher.commands.up_and_down import LauncherContext
from mufakat_server.services.tools.launcher.home import UP, Home, Record, new_cluster
from tests.cluster.tools import free_port_offset

SECRET = "8c1f0b6e5d4a39271605f4e3d2c1b0a9"


class FakeNode(BaseHTTPRequestHandler):
    def do_GET(self):
        self.server.requests.append((self.path, self.headers["Authorization"]))
        self.send_response(200)
        self.end_headers()
        self.wfile.write(json.dumps(self.server.report).encode())

    def log_message(self, *_):
        pass


def keep(home, cluster):
    home.keep(cluster)
    backend = LauncherContext(home, {}).backend(cluster)
    keep_shortcut(home, backend)
    return backend


@pytest.fixture
def home(tmp_path, monkeypatch):
    monkeypatch.setenv("MUFAKAT_HOME", str(tmp_path / "home"))
    return Home(tmp_path / "home")


@pytest.fixture
def nodes(home):
    """Two fake nodes of a cluster with a token. The third node is down."""
    settings = {"MUFAKAT_AUTH_TOKENS": f"admin:{SECRET}"}
    cluster = replace(
        new_cluster(), settings=settings, record=Record("local", "combined", free_port_offset("combined")), state=UP
    )
    backend, servers = keep(home, cluster), []
    with ExitStack() as stack:
        for node in backend.topology.nodes[:2]:
            servers.append(server := stack.enter_context(HTTPServer(backend.address(node), FakeNode)))
            server.report = {"id": node.id, "cluster": cluster.id, "data_dir": str(backend.data_dir(node))}
            server.requests = []
            threading.Thread(target=server.serve_forever, args=(0.01,)).start()
            stack.callback(server.shutdown)
        yield servers


@pytest.fixture
def hooks(monkeypatch):
    """The hooks of the server package that a command has looked for."""
    monkeypatch.setattr(connection, "server_hook", (found := []).append)
    return found


def test_running_nodes_are_found_without_the_launcher(home, nodes, hooks):
    urls = tuple(f"http://127.0.0.1:{each.server_port}" for each in nodes)

    assert ((urls, SECRET, None), []) == (connection.find_here(), hooks)
    assert 0o600 == home.shortcut_path.stat().st_mode & 0o777


@pytest.mark.parametrize("field", ["id", "cluster", "data_dir"])
def test_the_launcher_decides_about_another_node_and_another_cluster_gets_no_token(nodes, hooks, field):
    nodes[1].report[field] = "other"

    assert (None, ["here"]) == (connection.find_here(), hooks)
    assert [("/health", None), *[("/status", f"Bearer {SECRET}")] * (field == "data_dir")] == nodes[1].requests


@pytest.mark.parametrize("change", ["settings", "copy", "damage", "down"])
def test_outdated_shortcut_is_not_used(home, nodes, hooks, change, monkeypatch):
    if change == "settings":
        home.keep(replace(home.cluster(), settings={}))
    elif change == "copy":
        monkeypatch.setenv("MUFAKAT_HOME", str(shutil.copytree(home.root, home.root.with_name("copy"))))
    elif change == "damage":
        home.shortcut_path.write_bytes(b'{"stamp": \xff')
    else:
        home.mark_down()

    assert (None, ["here"], []) == (connection.find_here(), hooks, nodes[0].requests)
    assert home.shortcut_path.exists() == (change != "down")


def test_secret_of_a_token_file_is_not_copied(home, tmp_path):
    (tmp_path / "tokens").write_text(f"admin:{SECRET}\n")
    settings = {"MUFAKAT_AUTH_TOKENS_FILE": str(tmp_path / "tokens")}

    keep(home, replace(new_cluster(), settings=settings, record=Record("local", "combined"), state=UP))

    assert read_shortcut(str(home.root)) is None


@pytest.mark.parametrize(("host", "expected"), [("127.0.0.1", []), ("localhost", []), ("elsewhere", ["here"])])
def test_the_launcher_is_asked_for_a_note_only_about_another_address(nodes, hooks, host, expected):
    cluster = connection.Cluster((f"{host}:{nodes[0].server_port}",), None)
    cluster.is_from_environment = True

    assert ((f"http://{host}:{nodes[0].server_port}",), expected) == (cluster.connection_info.addresses, hooks)
