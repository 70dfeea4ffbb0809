"""Tests that a list's cursor and status line end with its query."""

from collections.abc import Iterator

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import press
from tests.cluster.tools import Cluster, ask
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

NAMES = [f"paged-{number:03}" for number in range(120)]


@pytest.fixture(scope="module", autouse=True)
def three_pages(site: Cluster) -> Iterator[None]:
    port = site.port("node1")
    for name in NAMES:
        ask(port, "/lock/acquire", {"key": name, "client_id": "pager"})
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"]) as client:
        client.mset(dict.fromkeys(NAMES, 1))
        yield
        client.delete(*NAMES)
    for name in NAMES:
        ask(port, "/lock/release", {"key": name, "client_id": "pager"})


@pytest.mark.parametrize(
    ("view", "others"),
    [
        ("locks?contains=paged", ["locks?contains=paged&show=graph", "locks?contains=page"]),
        ("cache?prefix=paged", ["cache?prefix=paged&tab=largest", "cache?prefix=page", "cache?prefix=paged&db=2"]),
    ],
    ids=["locks", "cache"],
)
def test_cursor_survives_the_details_but_no_other_tab_or_filter(page, view, others):
    first = page.locator("tbody th").first
    page.goto(f"/#/{view}")
    for button, number in (("Next", 50), ("Next", 100), ("Previous", 50)):
        page.get_by_role("button", name=f"{button} page").click()
        expect(first).to_have_text(NAMES[number])
    first.get_by_role("link").click()
    expect(page.locator("#details")).to_have_text(NAMES[50])
    expect(first).to_have_text(NAMES[50])

    for other in others:
        page.goto(f"/#/{other}")
        expect(page.get_by_role("button", name="First page")).to_be_hidden()
        page.goto(f"/#/{view}")
        expect(first).to_have_text(NAMES[0])
        page.get_by_role("button", name="Next page").click()
        expect(first).to_have_text(NAMES[50])


def test_status_line_ends_with_the_filter(page, site):
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"], client_name="closed-by-page") as client:
        client.ping()
        page.goto("/#/admin?show=connections&text=closed-by-page")
        press(page, "Close", "Close connection")
        expect(page.get_by_role("status")).to_contain_text("is closed")

        page.get_by_label("Client, protocol or user contains").fill("other")

        expect(page.get_by_role("status")).to_be_hidden()
