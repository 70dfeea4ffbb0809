"""Tests the commands and claims about TLS in docs/operate/tls.md on real nodes, including certificate rotation."""

import os
import ssl
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import mufakat.sync
from tests.cluster.doc_runner import shell_for_make
from tests.cluster.tools import COMMAND, ROOT, call, free_port_offset
from tests.library.blocking import warm_up, without_the_loop

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


class Site:
    """The TLS cluster that the commands of the page create."""

    def __init__(self, home: Path, offset: int) -> None:
        self.port = 8001 + offset
        self.url = f"https://127.0.0.1:{self.port}"
        self.ca = str(home / "certs" / "ca.pem")
        self.environ = {"PATH": os.environ["PATH"], "MUFAKAT_HOME": str(home)}


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    """Runs the page's commands."""
    home, offset = tmp_path_factory.mktemp("home"), free_port_offset("combined")
    with shell_for_make(home, offset) as reader:
        reader.read("operate/tls.md")
        yield Site(home, offset)


def test_plain_http_request_gets_a_hint_to_use_https(site):
    refused = call(site.port, "/lock/acquire", {"key": "A", "client_id": "me"})
    well = call(site.port, "/livez")

    assert (400, 200) == (refused[0], well[0])
    assert "This port speaks HTTPS" in refused[1]["detail"]


def test_operator_commands_connect_over_tls(site, tmp_path):
    """The commands get only an address and a CA certificate, so they work with any cluster."""
    node = ["--node", site.url.removeprefix("https://")]
    environ = {"PATH": os.environ["PATH"], "MUFAKAT_TLS_CA": site.ca}

    def run(*words: str) -> subprocess.CompletedProcess[str]:
        command = [*COMMAND, *words, *node]
        return subprocess.run(command, cwd=ROOT, env=environ, capture_output=True, text=True)

    told = run("member", "list")
    kept = run("backup", "--group", "lock", str(tmp_path / "lock.backup"))

    assert (0, 0) == (told.returncode, kept.returncode), told.stderr + kept.stderr
    assert "node3" in told.stdout
    assert "needs https://" in run("doctor").stderr


def test_export_and_import_connect_over_tls(site, tmp_path):
    node, file = ["--node", site.url, "--ca", site.ca], str(tmp_path / "dump.rdb")
    with mufakat.sync.connect(site.url, ca=site.ca) as client:
        client.cache().put("moved", 7)
        subprocess.run([*COMMAND, "export", file, *node], cwd=ROOT, check=True)
        client.cache().delete("moved")
        subprocess.run([*COMMAND, "import", file, *node], cwd=ROOT, check=True)

        assert client.cache().get("moved") == 7


def test_calls_from_the_callers_thread_use_tls(site):
    with mufakat.sync.connect(site.url, ca=site.ca) as client:
        client.cache().put("several records", value := "x" * 100_000)
        warm_up(client)

        with without_the_loop(client):
            assert client.cache().get("several records") == value


def test_client_reports_an_untrusted_certificate(site):
    with mufakat.sync.connect(site.url, timeout=0.5) as client, pytest.raises(mufakat.Unavailable) as caught:
        client.cache().get("A")

    assert "its certificate is not trusted" in str(caught.value)


def test_no_call_fails_during_certificate_rotation(site):
    """New connections get the new certificates, and existing connections keep working."""

    def served() -> str:
        return ssl.get_server_certificate(("127.0.0.1", site.port))

    before, until = served(), time.monotonic() + 30
    with mufakat.sync.connect(site.url, ca=site.ca) as client:
        command = [*COMMAND, "certs"]
        with subprocess.Popen(command, cwd=ROOT, env=site.environ, stdout=subprocess.DEVNULL) as making:
            while served() == before and time.monotonic() < until:
                with mufakat.sync.connect(site.url, ca=site.ca) as another:
                    assert client.cache().incr("count") + 1 == another.cache().incr("count")

    assert making.returncode == 0
    assert served() != before
