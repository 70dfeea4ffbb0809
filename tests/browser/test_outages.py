"""Tests the web pages while nodes fail or run different releases, and behind a proxy."""

import json
import os
import re
import signal
import time
from dataclasses import replace

import pytest
from playwright.sync_api import expect

from mufakat_server.services.base.version import VERSION
from mufakat_server.services.tools.launcher.backends.local import SERVE_COMMAND
from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes, start_nodes, stop_nodes
from tests.browser.tools import error_of, replace_responses
from tests.cluster.tools import ask, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


def test_footer_lists_the_node_versions_if_they_differ(page, site):
    """Versions differ during a rolling upgrade."""
    page.goto("/")
    footer = page.get_by_role("contentinfo")
    expect(footer).to_contain_text(f"Served by node1, version {VERSION} · ")

    other = replace(site.surroundings, serve_command=("/usr/bin/env", "MUFAKAT_VERSION=7.1", *SERVE_COMMAND))
    stop_nodes(other, ["cache3"])
    start_nodes(other, ["cache3"])

    expect(footer).to_contain_text("; 7.1 on cache3 · ")
    stop_nodes(site.surroundings, ["cache3"])
    site.start("cache3")


def test_dead_leader_is_shown_within_two_seconds(page, site):
    """The page also shows the new leader."""
    page.goto("/")
    leader = site.leader("queue")
    row = page.get_by_role("row", name=re.compile(f"^{leader}"))
    expect(row).to_contain_text("leader")

    killed = time.monotonic()
    kill_nodes(site.surroundings, (leader,))
    killed = (killed + time.monotonic()) / 2
    expect(row).to_contain_text("unreachable", timeout=2_000)
    seen = time.monotonic() - killed

    expect(page.get_by_role("status").first).to_contain_text(f"{leader} cannot be reached.")
    expect(page.locator("section", has=page.get_by_role("heading", name="Queues"))).to_contain_text("leads in term")
    site.start(leader)
    assert seen < 2.0


@pytest.mark.parametrize("fault", [signal.SIGKILL, signal.SIGSTOP], ids=["killed", "frozen"])
def test_the_page_outlives_the_node_that_served_it(page, site, fault):
    """A frozen process closes no connections, like a host that has lost power."""
    with page.expect_response("**/openapi.json") as described:
        page.goto("/")
    described.value.finished()
    expect(page.get_by_role("rowheader", name="node2")).to_be_visible()
    process = site.backend.processes()["node1"].pid
    assert process is not None

    os.kill(process, fault)

    expect(page.get_by_role("row", name=re.compile("^node1"))).to_contain_text("unreachable", timeout=10_000)
    expect(page.get_by_role("row", name=re.compile("^queue3"))).to_contain_text(re.compile("follower|leader"))
    page.get_by_role("link", name="Try it").click()
    page.get_by_role("link", name="node.health").click()
    page.get_by_role("button", name="Send").click()
    expect(page.get_by_role("heading", name=re.compile("^200"))).to_be_visible()
    page.get_by_role("link", name="Cluster").click()
    if fault is signal.SIGSTOP:
        os.kill(process, signal.SIGCONT)
    else:
        start_nodes(site.surroundings, ("node1",))
    # A second row follows while the node is not ready yet.
    row = page.get_by_role("row", name=re.compile("^node1")).first
    expect(row).to_contain_text(re.compile("follower|leader"))


def test_queues_view_explains_a_lost_majority_and_recovers(page, site):
    page.goto("/#/queues")
    expect(page.get_by_role("link", name="jobs", exact=True)).to_be_visible()

    kill_nodes(site.surroundings, ("queue2", "queue3"))
    try:
        expect(page.get_by_role("alert")).to_contain_text(re.compile("majority.*keeps trying"), timeout=20_000)
        expect(page.get_by_role("row", name=re.compile("^jobs")).get_by_role("cell").last).to_have_text("\N{EN DASH}")
    finally:
        site.start("queue2", "queue3")

    expect(page.get_by_role("alert")).to_be_hidden(timeout=20_000)


def test_try_view_links_to_another_node_if_the_api_description_is_unavailable(page):
    """The node that served the page may die before the page has loaded `/openapi.json`."""
    page.route("**/openapi.json", lambda route: route.abort())
    page.goto("/#/try?operation=node.health")
    expect(page.get_by_role("link", name="page of another node")).to_have_attribute("href", re.compile("/#/try"))

    page.unroute("**/openapi.json")
    expect(page.get_by_role("button", name="Send")).to_be_visible()


def test_page_skips_a_node_that_does_not_support_a_field_yet(page, site):
    """This happens during a rolling upgrade."""

    def respond(node, operation, body):
        return error_of("bad_request") if (node, operation) == ("queue1", "queue.list") else None

    ask(site.port("queue1"), "/queue/push", {"queue": "upgraded", "payload": 1})
    replace_responses(page, respond)

    page.goto("/#/queues?contains=upgraded")

    expect(page.get_by_role("link", name="upgraded")).to_be_visible()


def test_documented_operation_can_be_tried_behind_a_proxy_with_a_path_prefix(page):
    """All URLs that `/docs` requests must be relative."""
    page.route("**/some/path/**", lambda route: route.continue_(url=route.request.url.replace("/some/path/", "/")))
    asked: list[str] = []
    page.on("request", lambda request: asked.append(request.url))
    page.goto("/some/path/docs")
    operation = page.locator(".opblock", has_text="/lock/release")

    operation.locator(".opblock-summary-control").click()
    operation.get_by_role("button", name="Try it out").click()
    operation.get_by_role("textbox").last.fill(json.dumps({"key": "tried", "client_id": "a page"}))
    operation.get_by_role("button", name="Execute").click()

    expect(operation.locator(".live-responses-table")).to_contain_text('"reason": "not_held"')
    assert [url for url in asked if "/some/path/" not in url and not url.startswith("data:")] == []
    page.unroute_all()


def test_the_page_does_not_move_to_another_cluster(page, site):
    """Every advertised node claims another cluster id here, and the page's own node stops responding."""
    own, opened, rejected = f":{site.port('node1')}/stream", [], []

    def connect(route):
        if own not in route.url:
            route.on_close(lambda *_: rejected.append(route.url))
            greeting = {"node": "stranger", "groups": [], "site": {}, "nodes": ["stranger"], "cluster": "other"}
            route.send(json.dumps([[0, 100, greeting]]))
        elif "?" in route.url or not opened:
            opened.append(route)
            route.connect_to_server()
        else:
            route.close()

    page.route_web_socket("**/stream*", connect)
    page.goto("/")
    expect(page.get_by_role("rowheader", name="node2")).to_be_visible()

    opened[0].close()

    wait_until(lambda: page.title() and len(rejected) > 1)
    expect(page.get_by_role("contentinfo")).to_contain_text("Served by node1")
