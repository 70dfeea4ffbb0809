"""Tests that errors are worded for a person, and that nothing is cut off."""

import pytest
from playwright.sync_api import expect

from tests.browser.tools import LAPTOP, error_of, press, replace_responses
from tests.cluster.tools import ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: JavaScript that records by how many pixels a time label extends beyond its canvas. It assumes the worst case, a
#: label that is centred on the right edge of the plot.
MEASURE_LABELS = """{
    const draw = CanvasRenderingContext2D.prototype.fillText;
    CanvasRenderingContext2D.prototype.fillText = function (text, ...place) {
        const plot = this.canvas.parentNode.querySelector(".u-over");
        if (/:/.test(text) && plot.offsetWidth) {
            window.beyond = plot.offsetLeft + plot.offsetWidth + this.measureText(text).width / 2 - this.canvas.width;
        }
        draw.call(this, text, ...place);
    };
}"""


def test_error_without_a_leader_says_what_the_page_does_and_what_the_person_can_do(page):
    failing = {"queue.list", "queue.config"}
    replace_responses(page, lambda node, operation, body: error_of("no_leader") if operation in failing else None)
    page.goto("/#/queues?queue=jobs")

    problem = page.get_by_role("alert")
    expect(problem).to_contain_text("has no leader at the moment. It needs a majority of its nodes to elect one.")
    expect(problem).to_contain_text("The page keeps trying.")
    expect(problem.get_by_role("link", name="See which nodes are down")).to_have_attribute("href", "#/cluster")
    press(page, "Pause queue")
    expect(page.get_by_role("dialog").get_by_role("alert")).to_contain_text("Nothing was changed. Try again later.")


@pytest.mark.nightly
def test_last_column_of_the_queues_is_visible_next_to_the_details(page, site):
    batch = {"queue": "wide-list-of-invoices", "messages": [{"payload": 1}] * 1000}
    ask(site.port("queue1"), "/queue/enq_batch", batch)
    page.goto("/#/queues?contains=wide-&queue=wide-list-of-invoices")
    expect(page.get_by_role("cell", name="0/s").last).to_be_visible()

    for width in (1280, 1300):
        page.set_viewport_size({"width": width, "height": 800})
        assert page.get_by_role("group", name="All queues").evaluate("list => list.scrollWidth <= list.clientWidth")


@pytest.mark.nightly
@pytest.mark.parametrize(
    ("view", "name"),
    [("locks?key=nightly&contains=nightly", "Held locks"), ("cache?key=user:1&prefix=user:1", "Lines")],
)
def test_last_column_of_the_other_lists_is_visible_next_to_the_details(page, site, view, name):
    ask(site.port("cache1"), "/cache/put", {"key": "user:1a", "val": 1, "ttl": 3590})
    page.goto(f"/#/{view}")

    assert page.get_by_role("group", name=name).evaluate("list => list.scrollWidth <= list.clientWidth")


@pytest.mark.nightly
def test_log_of_three_nodes_and_the_menu_fit_on_a_laptop(page):
    page.set_viewport_size(LAPTOP)
    page.goto("/#/log")
    expect(page.locator("table.log .position")).to_have_count(3)

    expect(page.get_by_role("button", name="Heal")).to_be_in_viewport(ratio=0.99)
    for part in (page.get_by_role("group", name="Entries"), page.get_by_role("navigation", name="Views")):
        assert part.evaluate("part => part.scrollWidth <= part.clientWidth")


@pytest.mark.parametrize("width", [1300])
def test_last_time_label_of_a_chart_is_not_cut_off(page):
    page.add_init_script(MEASURE_LABELS)
    page.goto("/#/charts")

    page.wait_for_function("() => 'beyond' in window")

    assert page.evaluate("beyond") <= 0
