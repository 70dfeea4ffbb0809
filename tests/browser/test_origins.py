"""Tests which pages of the local host can use nodes without tokens."""

import re
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread

import pytest
from playwright.sync_api import expect

from tests.chaos.clients.proxies import PROXIES, proxy_of
from tests.cluster.tools import NODES, ask, free_port, frozen

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: Sends the two requests that need no preflight, and returns whether the stream has opened.
USE_THE_NODE = """async (node) => {
  const body = new URLSearchParams({ Action: "CreateQueue", QueueName: "of-another-page" });
  await fetch(`http://${node}/`, { method: "POST", mode: "no-cors", body });
  const stream = new WebSocket(`ws://${node}/stream`);
  return new Promise((tell) => Object.assign(stream, { onopen: () => tell(true), onerror: () => tell(false) }));
}"""


class EmptyPage(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.send_header("Content-Type", "text/html")
        self.end_headers()


@contextmanager
def serving_an_empty_page():
    with ThreadingHTTPServer(("127.0.0.1", 0), EmptyPage) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield f"http://127.0.0.1:{server.server_port}/"
        finally:
            server.shutdown()


def expect_to_reach_other_groups(page):
    expect(page.get_by_role("row", name=re.compile("^queue3"))).to_contain_text(re.compile("follower|leader"))


def test_page_of_another_program_cannot_use_the_stream_or_sqs(page, site):
    port = site.port("queue1")
    with serving_an_empty_page() as address:
        page.goto(address)

        assert not page.evaluate(USE_THE_NODE, f"127.0.0.1:{port}")

    assert not ask(port, "/queue/stats?queue=of-another-page")[1]["exists"]


def test_page_that_was_opened_as_localhost_moves_to_an_advertised_address(page, site):
    page.goto(f"http://localhost:{site.port('node1')}/")
    expect_to_reach_other_groups(page)

    with frozen(site, "node1"):
        expect(page.get_by_role("row", name=re.compile("^node1"))).to_contain_text("unreachable")
        expect_to_reach_other_groups(page)


@pytest.mark.parametrize("name", PROXIES)
def test_page_reaches_all_groups_through_a_proxy_on_another_port(browser, site, tmp_path, name):
    """A forwarded port sends the same `Origin` and `Host`."""
    ports = [site.port(node) for node in NODES]
    with (
        proxy_of(name, ports, [free_port() for _ in ports], tmp_path / "proxy") as proxy,
        browser.new_context(ignore_https_errors=True) as context,
    ):
        page = context.new_page()
        page.goto(proxy.url)

        expect_to_reach_other_groups(page)
