"""Tests that the wait-for graph shows every blocker."""

from itertools import combinations

import pytest
from playwright.sync_api import expect

from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

LAPTOP, PHONE = {"width": 1366, "height": 768}, {"width": 390, "height": 844}
#: JavaScript that sends lock requests on a stream of its own. They wait until the tab is closed.
WAIT = """(bodies) => {
    const socket = window.waiters = new WebSocket(`ws://${location.host}/stream`);
    socket.onopen = () => socket.send(JSON.stringify(bodies.map((body, at) => [at + 1, "lock.acquire", body])));
}"""


def open_chain(page, site, name, locks, waiters=1):
    """Shows a chain in which each holder waits for the next lock. Returns the boxes."""
    keys = [f"report:{name}:{at}" for at in range(locks)]
    holders = [f"worker@{name}:{at}" for at in range(locks)]
    for key, holder in zip(keys, holders, strict=True):
        ask(site.port("node1"), "/lock/acquire", {"key": key, "client_id": holder, "ttl": 60})
    waits = [*((keys[0], f"cron@{name}:{at}") for at in range(waiters)), *zip(keys[1:], holders, strict=False)]
    page.goto(f"/#/locks?show=graph&key={keys[0]}")
    page.evaluate(WAIT, [{"key": key, "client_id": owner, "wait": 60} for key, owner in waits])
    boxes = page.locator("svg.graph a")
    expect(boxes).to_have_count(2 * locks + waiters)
    return boxes


def resize(page, screen):
    """Also waits until the graph is drawn at its natural size, so a graph that only shrinks to fit fails."""
    page.set_viewport_size(screen)
    page.wait_for_function("() => document.querySelector('svg.graph').getScreenCTM().a === 1", timeout=5_000)


def test_chain_of_three_locks_is_visible_without_scrolling(page, site):
    boxes = open_chain(page, site, "billing.example.org", 3)

    for screen in (LAPTOP, PHONE):
        resize(page, screen)
        for box in boxes.all():
            expect(box).to_be_in_viewport(ratio=0.99)
        expect(boxes.last.locator("text")).to_have_text("worker@billing.example.org:2")


@pytest.mark.nightly
@pytest.mark.parametrize(("name", "locks", "waiters"), [("long", 20, 1), ("W" * 200, 3, 5)], ids=["long", "wide"])
def test_large_graph_has_no_clipped_or_overlapping_box(page, site, name, locks, waiters):
    boxes = open_chain(page, site, name, locks, waiters)

    for screen in (LAPTOP, PHONE):
        resize(page, screen)
        frame = page.locator(".picture").evaluate("frame => frame.getBoundingClientRect()")
        places = boxes.evaluate_all("boxes => boxes.map((box) => box.getBoundingClientRect())")
        assert all(frame["left"] <= each["left"] and each["right"] <= frame["right"] for each in places)
        assert all(above["bottom"] < below["top"] for above, below in combinations(places, 2))
        assert places[-1]["bottom"] <= frame["bottom"]
        assert len(set(boxes.locator("text").all_text_contents())) == len(places)


@pytest.mark.nightly
def test_lock_is_found_by_a_part_of_its_name(page, site):
    open_chain(page, site, "searched", 2)

    page.get_by_role("searchbox", name="Around the lock").fill("arched:1")

    expect(page.get_by_text("whose name contains arched:1")).to_be_visible()
    expect(page.get_by_role("link", name="lock report:searched:1")).to_be_visible()
    expect(page.get_by_role("link", name="lock report:searched:0")).to_be_hidden()


@pytest.mark.nightly
def test_lock_that_only_a_waiter_blocks_is_not_shown_as_free(page, site):
    ask(site.port("node1"), "/lock/acquire", {"key": "pair:taken", "client_id": "holder", "ttl": 60})
    page.goto("/#/locks?contains=pair:&key=pair:blocked")
    details = page.locator(".details")
    expect(details).to_contain_text("free")

    both = {"locks": [{"key": "pair:taken"}, {"key": "pair:blocked"}], "client_id": "needs-both", "wait": 60}
    page.evaluate(WAIT.replace("lock.acquire", "lock.acquire_many"), [both])

    expect(details).to_contain_text("not held, but blocked by 1 waiter")
    expect(details.get_by_role("group", name="Waiters")).to_contain_text("needs-both")
    expect(page.get_by_role("row", name="pair:blocked")).to_contain_text("nobody, but waiters block it")
