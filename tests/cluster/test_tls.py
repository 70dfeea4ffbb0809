"""Tests the commands and claims of docs/tls.md on real nodes, including certificate rotation under load."""

import os
import ssl
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import mufakat.sync
from mufakat_server.services.launcher.home import Home
from mufakat_server.services.launcher.topology import TOPOLOGIES
from tests.cluster.doc_runner import DocRunner
from tests.cluster.tools import ROOT, call, free_port_offset, kill_nodes_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


class Site:
    """The TLS cluster that the commands of the page create."""

    def __init__(self, home: Path, offset: int) -> None:
        self.home = home
        self.nodes = TOPOLOGIES["combined"].shifted(offset).nodes
        self.ca = str(home / "certs" / "ca.pem")
        self.environ = {"PATH": os.environ["PATH"], "MUFAKAT_HOME": str(home)}
        self.url = f"https://127.0.0.1:{self.nodes[0].client_port}"


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Runs all commands of the page."""
    offset = free_port_offset("combined")
    made = Site(tmp_path_factory.mktemp("home"), offset)
    environ = {**made.environ, "TOPOLOGY": "combined", "MODE": "local", "PORT_OFFSET": str(offset)}
    try:
        with DocRunner(environ, {}) as reader:
            reader.read("tls.md")
            yield made
    finally:
        kill_nodes_of(Home(made.home))


def test_plain_http_request_gets_a_hint_to_use_https(site):
    port = site.nodes[0].client_port

    refused = call(port, "/lock/acquire", {"key": "A", "client_id": "me"})
    well = call(port, "/livez")

    assert (400, 200) == (refused[0], well[0])
    assert "This port speaks HTTPS" in refused[1]["detail"]


def test_operator_commands_connect_over_tls(site, tmp_path):
    """The commands get only an address and a CA certificate, so they work with any cluster."""
    node = ["--node", site.url.removeprefix("https://")]
    environ = {"PATH": os.environ["PATH"], "MUFAKAT_TLS_CA": site.ca}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [sys.executable, "-m", "mufakat_server.services.cli", *words, *node]
        return subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True)

    told = run("member", "list")
    kept = run("backup", "--group", "lock", str(tmp_path / "lock.backup"))

    assert (0, 0) == (told.returncode, kept.returncode), told.stderr + kept.stderr
    assert "node3" in told.stdout


def test_client_reports_an_untrusted_certificate(site):
    with mufakat.sync.connect(site.url, timeout=0.5) as client, pytest.raises(mufakat.Unavailable) as caught:
        client.cache().get("A")

    assert "its certificate is not trusted" in str(caught.value)


def test_no_call_fails_during_certificate_rotation(site):
    """New connections get the new certificates, and existing connections keep working."""

    def served() -> str:
        return ssl.get_server_certificate(("127.0.0.1", site.nodes[0].client_port))

    before, until = served(), time.monotonic() + 30
    with mufakat.sync.connect(site.url, ca=site.ca) as client:
        command = [sys.executable, "-m", "mufakat_server.services.cli", "certs"]
        with subprocess.Popen(command, cwd=ROOT, env=site.environ, stdout=subprocess.DEVNULL) as making:
            while served() == before and time.monotonic() < until:
                with mufakat.sync.connect(site.url, ca=site.ca) as another:
                    assert client.cache().incr("count") + 1 == another.cache().incr("count")

    assert making.returncode == 0
    assert served() != before
