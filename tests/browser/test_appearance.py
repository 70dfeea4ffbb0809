"""Tests that the web page and the API documentation are accessible, and readable on every screen."""

import re
from itertools import cycle

import pytest
from playwright.sync_api import expect

from tests.browser.tools import SCREENS, accessibility_violations, check_on_all_screens, edit_bodies
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

VIEWS = (
    "cluster", "log", "charts", "try", "queues", "queues?queue=jobs", "cache", "cache?key=user:1",
    "locks", "locks?key=nightly", "locks?show=graph", "locks?show=graph&key=nightly",
)  # fmt: skip
SLOW_MS = 250.0
#: JavaScript that counts the pixels of a chart that have the colour of its last series.
COLOURED = """canvas => {
    const legend = canvas.closest(".chart").querySelector(".u-series:last-child .u-marker path");
    const colour = getComputedStyle(legend).stroke.match(/[0-9]+/g).map(Number);
    const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
    let count = 0;
    for (let at = 0; at < data.length; at += 4) count += colour.every((part, index) => data[at + index] === part);
    return count;
}"""


def with_one_slow_change(body: dict) -> None:
    """Edits a node's response so that the write latency series has one slow sample and no other samples."""
    for name, values in body.get("columns", {}).items():
        if name.endswith("write_p99_ms"):
            values[:] = [None] * 10 + [SLOW_MS] + [None] * 10


@SCREENS
def test_single_slow_write_is_visible_in_the_chart(page):
    """The sample stretches the axis, so users will look for it."""
    edit_bodies(page, with_one_slow_change)
    page.goto("/#/charts")
    chart = page.get_by_role("figure").filter(has_text="Write latency").first
    expect(chart.locator(".u-series")).to_have_count(4)

    page.wait_for_function(f"canvas => ({COLOURED})(canvas) >= 12", arg=chart.locator("canvas").element_handle())


def test_caption_of_a_chart_has_each_node_although_their_samples_end_at_different_times(page):
    ends = cycle((1_000, 1_001))

    def stagger(body: dict) -> None:
        if "lock.write_p99_ms" in body.get("columns", {}):
            body["ends_at"] = next(ends) * body["seconds"]
            body["columns"]["lock.write_p99_ms"] = [7, 7, 7]

    edit_bodies(page, stagger)
    page.goto("/#/charts")
    chart = page.get_by_role("figure").filter(has_text="Write latency").first

    expect(chart.locator("figcaption")).to_contain_text(re.compile(r": \w+ 7, \w+ 7, \w+ 7$"))


@SCREENS
@pytest.mark.parametrize("view", VIEWS)
def test_views_are_accessible_and_fit_the_screen(page, view, width):
    """On a phone, the page does not scroll sideways, the whole menu is visible, and names have enough space."""
    page.goto(f"/#/{view}")
    expect(page.locator("main section:visible").first).to_be_visible()
    page.wait_for_load_state("networkidle")

    if width == 390:
        assert page.evaluate("document.documentElement.scrollWidth") == width
        expect(page.get_by_role("link", name="Try it")).to_be_in_viewport(ratio=1)
        for name in page.locator("td:visible, th:visible").filter(has=page.locator(".name")).all():
            assert name.bounding_box()["width"] > 100
        for nodes in page.locator("table.nodes").all():
            assert nodes.bounding_box()["width"] < width
    assert accessibility_violations(page) == {}


@pytest.mark.parametrize(
    ("view", "last_shown", "button"),
    [
        ("search?text=r", "user:1", None),
        ("admin?show=limits", "fill_leases_max", "Change"),
        ("admin?show=members", "cache3", "Add a member"),
        ("admin?show=backups", "Download a backup", None),
    ],
)
def test_search_and_admin_views_are_accessible_on_all_screens(page, view, last_shown, button):
    """`button` opens the dialog of the view."""
    page.goto(f"/#/{view}")
    expect(page.get_by_text(last_shown).last).to_be_visible()

    check_on_all_screens(page)
    if button:
        page.get_by_role("button", name=button).last.click()
        check_on_all_screens(page)


@SCREENS
def test_docs_page_has_no_accessibility_violations(page):
    """Checks the list of operations and one executed operation."""
    page.goto("/docs")
    operation = page.locator(".opblock", has_text="/lock/status")
    operation.locator(".opblock-summary-control").click()
    operation.get_by_role("button", name="Try it out").click()
    operation.get_by_role("button", name="Execute").click()
    expect(operation.locator(".live-responses-table")).to_be_visible()

    assert accessibility_violations(page) == {}


@SCREENS
def test_details_of_a_row_far_down_are_visible_and_have_a_shareable_url(page, site, width):
    """The details get the focus. Closing them returns the focus to the row."""
    for number in range(40):
        ask(site.port("node1"), "/lock/acquire", {"key": f"far-{number:02}", "client_id": "host-c", "ttl": 600})
    page.set_viewport_size({"width": width, "height": 700})
    page.goto("/#/locks?contains=far-")
    row = page.get_by_role("link", name="far-39")
    heading = page.get_by_role("heading", name="far-39")

    row.click()
    expect(heading).to_be_focused()
    expect(heading).to_be_in_viewport()
    if width == 1280:
        expect(row).to_be_in_viewport()

    with page.context.new_page() as other:
        other.goto(page.url)
        expect(other.get_by_role("heading", name="far-39")).to_be_visible()
    page.get_by_role("button", name="Close").click()
    expect(row).to_be_focused()
    expect(row).to_be_in_viewport()
