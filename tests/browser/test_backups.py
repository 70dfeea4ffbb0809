"""Tests the download of backups, and the time of the last backup."""

import re
import socket
import socketserver
import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import pytest
from playwright.sync_api import Page, expect

from mufakat_server.raft.storage.backup import verify_backup
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.browser.tools import error_of, replace_responses, rewrite_responses
from tests.cluster.tools import ask, running_cluster

pytestmark = [pytest.mark.cluster, pytest.mark.long]

TOKEN = "a-token-of-an-operator"


def download(page: Page, service: str, folder: Path) -> Path:
    with page.expect_download() as started:
        page.get_by_role("row", name=re.compile(f"^{service}")).get_by_role("button").click()
    path = folder / started.value.suggested_filename
    started.value.save_as(path)
    return path


def test_backup_of_another_group_is_downloaded_and_becomes_the_last_backup(page, site, tmp_path):
    """The first node of the group is stopping. The value needs several parts."""
    ask(site.port("cache1"), "/cache/put", {"key": "backed-up", "val": "x" * 500_000})
    operations = ("admin.backup_parts", "node.backups")
    error = error_of("stopping")
    replace_responses(page, lambda node, name, body: error if node == "cache1" and name in operations else None)
    page.goto("/#/admin?show=backups")
    row = page.get_by_role("row", name=re.compile("^Cache"))
    expect(row).to_contain_text(re.compile(r"none recorded\s*Backups from cache1 are unknown."))

    path = download(page, "Cache", tmp_path)

    head = verify_backup(path).head
    assert (head.group, head.node) == ("cache", "cache2")
    assert path.stat().st_size > 500_000
    expect(page.get_by_role("status")).to_contain_text(f"The backup {path.name}")
    expect(row).to_contain_text(re.compile("s ago, from cache2"))
    page.get_by_role("link", name="Nodes").click()
    expect(page.get_by_role("row", name=re.compile("^cache2"))).to_contain_text(re.compile("Cache: .* ago"))


@pytest.mark.nightly
def test_interrupted_backup_is_not_saved(page):
    downloads = []
    page.on("download", lambda started: downloads.append(started))
    rewrite_responses(page, lambda text: text.replace('200,{"ok":true}]', '503,{"reason":"stopping"}]'))
    page.goto("/#/admin?show=backups")

    page.get_by_role("row", name=re.compile("^Locks")).get_by_role("button").click()

    expect(page.get_by_role("alert")).to_contain_text("The node is shutting down.")
    assert downloads == []


@contextmanager
def proxy_below(path: str, port: int) -> Iterator[int]:
    """Runs a proxy that forwards the requests below `path` to a node, and yields its port. Others get a 404."""

    def forward(source: socket.socket, target: socket.socket, *, is_request: bool) -> None:
        with suppress(OSError):
            while data := source.recv(65_536):
                is_get = is_request and data.startswith(b"GET ")
                below = data.removeprefix(f"GET {path}".encode())
                target.sendall((b"GET /" if below != data else b"GET /outside/") + below if is_get else data)
            target.shutdown(socket.SHUT_WR)

    class Handler(socketserver.BaseRequestHandler):
        def handle(self) -> None:
            with socket.create_connection(("127.0.0.1", port)) as node:
                threading.Thread(target=lambda: forward(self.request, node, is_request=True), daemon=True).start()
                forward(node, self.request, is_request=False)

    with socketserver.ThreadingTCPServer(("127.0.0.1", 0), Handler) as server:
        server.daemon_threads = True
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server.server_address[1]
        finally:
            server.shutdown()


@pytest.mark.nightly
def test_backup_works_with_a_token_behind_a_proxy_and_its_time_survives_a_restart(page, tmp_path):
    environ = {"MUFAKAT_AUTH_TOKENS": f"admin:{TOKEN}", "MUFAKAT_TOKEN": TOKEN}
    with (
        running_cluster(tmp_path / "cluster", environ, topology="separated") as cluster,
        proxy_below("/some/path/", cluster.port("node1")) as port,
    ):
        page.goto(f"http://127.0.0.1:{port}/some/path/#/admin?show=backups")
        page.get_by_label("Token").fill(TOKEN)
        page.get_by_role("button", name="Show the cluster").click()

        head = verify_backup(download(page, "Queues", tmp_path)).head

        assert head.group == "queue"
        stop_nodes(cluster.surroundings, [head.node])
        cluster.start(head.node)
        page.reload()
        expect(page.get_by_role("row", name=re.compile("^Queues"))).to_contain_text(f"ago, from {head.node}")
        page.goto("about:blank")
