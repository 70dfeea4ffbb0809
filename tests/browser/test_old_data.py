"""Tests that the page marks data that may no longer be true."""

import re

import pytest
from playwright.sync_api import expect

from mufakat_server.services.tools.launcher.commands.nodes import kill_nodes
from tests.browser.tools import LAPTOP, PHONE, check_on_all_screens, error_of, replace_responses
from tests.cluster.tools import ask, call

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: Collects the page's WebSockets in `sockets`. While `isCut` is true, new ones close at once.
TRACK_SOCKETS = """
    window.sockets = [];
    window.WebSocket = class extends WebSocket {
        constructor(...given) {
            super(...given);
            if (window.isCut) this.close();
            else sockets.push(this);
        }
    };
"""


def test_failed_update_is_marked_until_an_update_succeeds(page):
    errors = {}
    replace_responses(page, lambda node, operation, body: errors.get(operation))
    page.goto("/#/locks?key=nightly")
    expect(page.locator(".details")).to_contain_text("host-a")

    errors["lock.status"] = error_of("overloaded")

    expect(page.locator(".outdated")).to_contain_text(re.compile(r"Old data, from [\d:]{8}\. An update has failed"))
    errors.clear()
    expect(page.locator(".outdated")).to_be_hidden()


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("view", "text", "killed", "healthy_view"),
    [
        ("cache?key=user:1", "9223372036854775783", ("cache2", "cache3"), "locks"),
        ("queues?queue=jobs", "number", ("queue2", "queue3"), "cache"),
        ("locks?key=nightly", "host-a", ("node2", "node3"), "queues"),
    ],
    ids=["cache", "queue", "lock"],
)
def test_data_of_a_group_without_a_majority_is_marked_on_the_screen(page, site, view, text, killed, healthy_view):
    page.goto(f"/#/{view}")
    notice = page.locator(".outdated")
    expect(page.locator(".details")).to_contain_text(text)

    kill_nodes(site.surroundings, killed)
    try:
        expect(notice).to_contain_text(f"with a majority can be reached. Start or reconnect {', '.join(killed)}.")
        for screen in (LAPTOP, PHONE, {**PHONE, "height": 300}):
            page.set_viewport_size(screen)
            page.get_by_role("contentinfo").scroll_into_view_if_needed()
            expect(notice).to_be_in_viewport(ratio=0.99)
        check_on_all_screens(page)
        page.goto(f"/#/{healthy_view}")
        expect(notice).to_be_hidden()
        page.goto(f"/#/{view}")
        expect(notice).to_be_visible()
    finally:
        site.start(*killed)

    expect(notice).to_be_hidden(timeout=20_000)


@pytest.mark.nightly
def test_every_view_is_marked_while_the_page_is_frozen_or_disconnected(page):
    page.add_init_script(TRACK_SOCKETS)
    page.goto("/")
    expect(page.get_by_role("status").first).to_contain_text("All 9 nodes answer")
    notice = page.locator(".outdated")
    page.get_by_role("button", name="Freeze page").click()
    expect(notice).to_contain_text("The page is frozen.")
    page.get_by_role("button", name="Freeze page").click()
    expect(notice).to_be_hidden()

    page.evaluate("window.isCut = true; sockets.forEach((each) => each.close())")

    for link in page.get_by_role("navigation", name="Views").get_by_role("link").all():
        link.click()
        expect(link).to_have_attribute("aria-current", "page")
        expect(notice).to_contain_text(re.compile(r"from [\d:]{8}\. The connection to the cluster is lost"))
    page.evaluate("window.isCut = false")
    expect(notice).to_be_hidden()


@pytest.mark.nightly
def test_killed_leader_has_old_numbers_and_is_behind_by_the_entries_that_it_lacks(page, site):
    def last_index(node):
        return call(site.port(node), "/status")[1]["groups"]["cache"]["last_index"]

    page.goto("/")
    old = site.leader("cache")
    row = page.get_by_role("row", name=re.compile(f"^{old}"))
    behind = row.locator("[data-name=Behind]")
    expect(behind).to_have_text("0")
    had = last_index(old)

    kill_nodes(site.surroundings, (old,))
    try:
        new = site.leader("cache")
        for number in range(22):
            ask(site.port(new), "/cache/put", {"key": "missed", "val": number})
        ask(site.port(new), "/cache/delete", {"key": "missed"})

        expect(behind).to_have_text(f"≥ {last_index(new) - had}")
        expect(row.locator("[data-name=Term]")).to_have_css("font-style", "italic")
        for view, table in (("cluster", "Nodes of Cache"), ("admin", "All nodes"), ("cache", "Lines")):
            page.goto(f"/#/{view}")
            expect(page.get_by_role("group", name=table).get_by_text("last seen")).to_be_visible()
    finally:
        site.start(old)


@pytest.mark.nightly
def test_failure_of_the_proxy_node_does_not_mark_other_nodes_as_unreachable(page):
    page.add_init_script(TRACK_SOCKETS)
    page.goto("/")
    summary = page.get_by_role("status").first
    expect(summary).to_contain_text("All 9 nodes answer")

    # The relayed streams end before the page notices that the proxy node is silent.
    page.evaluate("sockets[0].send = () => {}; sockets.slice(1).forEach((each) => each.close())")

    expect(page.locator("table.nodes .unknown").first).to_be_attached(timeout=10_000)
    expect(summary).to_contain_text("All 9 nodes answer")
    expect(page.get_by_role("group", name="Nodes of Queues").locator(".gone")).to_have_count(0)
