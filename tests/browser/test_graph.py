"""Tests the wait-for graph view. The requested lock or owner must be easy to find, even in a large graph."""

import pytest
from playwright.sync_api import expect

from tests.cluster.tools import Cluster, ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: A name made of letters that are twice as wide as most letters.
WIDE = "W" * 30


@pytest.fixture(scope="module")
def site(large_site: Cluster) -> Cluster:
    ask(large_site.port("node1"), "/lock/acquire", {"key": WIDE, "client_id": "wide"})
    return large_site


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1280, 390])
def test_requested_lock_is_highlighted_and_centered(page, width, scheme):
    """Regression: the lock was far to the right of the visible area."""
    page.emulate_media(color_scheme=scheme)
    page.set_viewport_size({"width": width, "height": 800})
    page.goto("/#/locks?show=graph&key=step-150")
    box = page.get_by_role("link", name="lock step-150", exact=True)

    expect(box).to_be_in_viewport(ratio=0.99)
    expect(box).to_have_attribute("aria-current", "true")
    expect(page.get_by_text("More is connected than is shown.")).to_be_visible()
    place, frame = box.bounding_box(), page.locator(".picture").bounding_box()
    assert abs(place["x"] + place["width"] / 2 - frame["x"] - frame["width"] / 2) < 10


@pytest.mark.parametrize("width", [1280, 390])
def test_the_keyboard_follows_the_chain(page, width):
    """Tab moves from box to box, and a box keeps the focus after its link is followed."""
    page.set_viewport_size({"width": width, "height": 800})
    page.goto("/#/locks?show=graph&key=step-150")
    expect(page.get_by_role("link", name="lock step-150", exact=True)).to_be_focused()

    for _ in range(4):
        page.keyboard.press("Tab")
    further = page.get_by_role("link", name="lock step-152", exact=True)
    expect(further).to_be_focused()
    expect(further).to_be_in_viewport(ratio=0.99)
    page.keyboard.press("Enter")

    expect(page.get_by_role("searchbox", name="Around the lock")).to_have_value("step-152")
    expect(further).to_be_focused()
    expect(further).to_have_attribute("aria-current", "true")


def test_list_view_shows_the_same_edges_with_links(page):
    page.goto("/#/locks?show=graph&owner=worker-007")
    page.get_by_text("The same as a list").click()
    row = page.get_by_role("listitem").filter(has_text="worker-007 waits, at place 1, for step-008")

    row.get_by_role("link", name="step-008").click()

    expect(page.get_by_role("link", name="lock step-008")).to_have_attribute("aria-current", "true")


def test_small_graph_is_shown_completely(page):
    page.goto(f"/#/locks?show=graph&key={WIDE}")
    expect(page.get_by_role("link", name="owner wide")).to_be_visible()

    expect(page.get_by_text("More is connected")).to_be_hidden()


def test_wide_letters_stay_in_their_box(page):
    page.goto(f"/#/locks?show=graph&key={WIDE}")
    box = page.get_by_role("link", name=f"lock {WIDE}")

    assert box.locator("text").bounding_box()["width"] < box.locator("rect").bounding_box()["width"] - 20
