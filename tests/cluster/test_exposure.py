"""Tests that no way of starting a node serves a network without tokens by default. No test here listens on one."""

import os
import socket
import subprocess
from dataclasses import replace
from unittest.mock import patch

import pytest

from mufakat_server.common.settings.config import PEER_PORT_OFFSET, Settings
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.services.cli.node_settings import settings_to_serve
from mufakat_server.services.tools.launcher.backends.containers import DockerBackend
from mufakat_server.services.tools.launcher.backends.docker_engine import Engine
from mufakat_server.services.tools.launcher.backends.local import LocalBackend
from mufakat_server.services.tools.launcher.errors import UsageError
from mufakat_server.services.tools.launcher.home import Home, Record, new_cluster
from mufakat_server.services.tools.launcher.topology import TOPOLOGIES
from tests.cluster.compose_settings import container_environ
from tests.cluster.tools import call, node_environ, single_node
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

TOKENS = {"MUFAKAT_AUTH_TOKENS": "admin:hush-hush"}
ANONYMOUS = {"MUFAKAT_ALLOW_ANONYMOUS": "true"}
BOTH_WAYS = r"^MUFAKAT_AUTH_TOKENS: .* can reach {} .* admin:TOKEN.* MUFAKAT_ALLOW_ANONYMOUS=true"


def to_serve(environ: dict[str, str], **flags: str) -> Settings:
    with patch.dict(os.environ, environ, clear=True):
        return settings_to_serve(None, flags)[0]


def docker_backend(home: Home, settings: dict[str, str], publish: str) -> DockerBackend:
    cluster = replace(new_cluster(), settings=settings, record=Record("docker", "combined"))
    return DockerBackend(home, cluster, Engine("20.10", ("false",)), environ={"MUFAKAT_PUBLISH": publish})


@pytest.mark.parametrize("host", ["", "127.0.0.1", "127.0.0.2", "::1", "localhost"])
def test_node_without_tokens_serves_loopback(host):
    assert to_serve({"MUFAKAT_LISTEN_HOST": host}).listen_host == (host or "127.0.0.1")


@pytest.mark.parametrize("host", ["0.0.0.0", "::", "0", "192.0.2.5", "2001:db8::5", "db1", "db1.localhost"])
@pytest.mark.parametrize(
    "environ",
    [{}, {"MUFAKAT_AUTH_TOKENS": " , "}, {"MUFAKAT_ALLOW_ANONYMOUS": "false"}, {"MUFAKAT_PUBLISH": "127.0.0.1"}],
    ids=["default", "no entries", "false", "the shell of Compose"],
)
def test_node_without_tokens_refuses_other_addresses(host, environ):
    with pytest.raises(UsageError, match=BOTH_WAYS.format(host)):
        to_serve(environ | {"MUFAKAT_LISTEN_HOST": host})
    with pytest.raises(UsageError, match=BOTH_WAYS.format(host)):
        to_serve(environ, listen_host=host)


@pytest.mark.parametrize(
    "environ", [TOKENS, {"MUFAKAT_AUTH_TOKENS_FILE": "/tokens"}, ANONYMOUS, {"_MUFAKAT_ALLOW_ANONYMOUS": "true"}]
)
def test_tokens_or_the_explicit_setting_allow_any_address(environ):
    assert to_serve(environ | {"MUFAKAT_LISTEN_HOST": "0.0.0.0"}).listen_host == "0.0.0.0"


@pytest.mark.long
@pytest.mark.parametrize("topology", TOPOLOGIES.values(), ids=list(TOPOLOGIES))
@pytest.mark.parametrize("node_id", ["node1", "node4"], ids=["initial", "added"])
def test_containers_need_tokens_unless_their_ports_are_on_loopback(tmp_path, topology, node_id):
    def start(**shell: str) -> str:
        environ = container_environ(tmp_path, topology, node_id, shell)
        return to_serve(environ).exposed_host

    assert start() == start(MUFAKAT_ALLOW_ANONYMOUS="false") == "127.0.0.1"
    for host in ("0.0.0.0", "192.0.2.5"):
        assert start(MUFAKAT_PUBLISH=host, **TOKENS) == start(MUFAKAT_PUBLISH=host, **ANONYMOUS) == host
        with pytest.raises(UsageError, match=BOTH_WAYS.format(host)):
            start(MUFAKAT_PUBLISH=host)


@pytest.mark.long
@pytest.mark.parametrize("topology", TOPOLOGIES.values(), ids=list(TOPOLOGIES))
def test_containers_share_a_generated_secret(tmp_path, topology):
    environs = [container_environ(tmp_path, topology, node.id, {}) for node in topology.nodes]

    secrets = {load_settings(environ).cluster_secret for environ in environs}

    assert secrets == {(tmp_path / "cluster-secret").read_text().strip()}


@pytest.mark.long
def test_image_of_the_floor_release_accepts_the_variables_of_the_compose_files(tmp_path):
    """It also rejects a name with an underscore, if the name resembles one of its settings."""
    check_out(FLOOR_RELEASE, tmp_path / "old")
    shell = ANONYMOUS | {"MUFAKAT_CLUSTER_SECRET": "s" * 16}
    environ = node_environ() | container_environ(tmp_path, TOPOLOGIES["combined"], "node1", shell)
    command = [*command_of(tmp_path / "old"), "serve", "--check"]

    done = subprocess.run(command, env=environ, capture_output=True, text=True, check=False)

    assert (done.stdout, done.stderr) == ("The settings are valid.\n", "")


@pytest.mark.parametrize("step", [DockerBackend.prepare, DockerBackend.check_restart])
def test_launcher_refuses_open_ports_before_it_builds_or_stops_anything(tmp_path, monkeypatch, step):
    monkeypatch.setenv("PATH", "")
    for settings in (TOKENS, ANONYMOUS):
        docker_backend(Home(tmp_path), settings, "192.0.2.5").check_restart()
    docker_backend(Home(tmp_path), {}, "127.0.0.1").check_restart()

    with pytest.raises(UsageError, match=r"192\.0\.2\.5 .* set auth-tokens=.* set allow-anonymous=true"):
        step(docker_backend(Home(tmp_path), {}, "192.0.2.5"))


def test_launcher_refuses_a_stored_published_secret_before_it_stops_a_node(tmp_path, monkeypatch):
    monkeypatch.setenv("PATH", "")
    (tmp_path / "cluster_secret").write_text("not-a-secret-set-one-of-your-own\n")
    local = LocalBackend(Home(tmp_path), replace(new_cluster(), record=Record("local", "combined")), environ={})
    docker = docker_backend(Home(tmp_path), {}, "127.0.0.1")

    for step in (local.prepare, local.check_restart, docker.prepare, docker.check_restart):
        with pytest.raises(UsageError, match=r"published example.* `mufakat config set cluster-secret=SECRET`"):
            step()


@pytest.mark.cluster
@pytest.mark.long
def test_revoking_all_tokens_admits_nobody_even_if_anonymous_clients_are_allowed(tmp_path):
    file = tmp_path / "tokens"
    file.write_text("#\n")

    with single_node(tmp_path / "data", auth_tokens_file=str(file), allow_anonymous="true") as port:
        assert call(port, "/lock/status?key=A")[0] == 401


@pytest.mark.cluster
@pytest.mark.long
def test_node_without_a_cluster_secret_opens_no_peer_port(tmp_path):
    """An accepted secret alone must not open it either."""
    with single_node(tmp_path, cluster_secret_accepted="s" * 16) as port, pytest.raises(ConnectionRefusedError):
        socket.create_connection(("127.0.0.1", port + PEER_PORT_OFFSET))
