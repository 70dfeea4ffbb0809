"""Tests the charts of one queue, one lock and one prefix of cache keys."""

import pytest
from playwright.sync_api import expect

from tests.browser.tools import check_on_all_screens, error_of, replace_responses
from tests.cluster.tools import ask, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]


@pytest.fixture(scope="module")
def recorded(site):
    """Waits once until the nodes have two samples of each item. Nobody has asked for the queue."""
    ask(site.port("queue1"), "/queue/enq_batch", {"queue": "charted", "messages": [{"payload": 1}] * 7})
    ask(site.port("cache1"), "/cache/mput", {"items": [{"key": f"charted:{n}", "val": 1} for n in range(4)]})

    def samples() -> int:
        lock = ask(site.port("node1"), "/lock/history", {"key": "nightly"})[1]["columns"]["holders"]
        keys = ask(site.port("cache2"), "/cache/history", {"prefix": "charted:"})[1]["columns"]["keys"]
        return min(len(lock), len(keys))

    wait_until(lambda: samples() >= 2, timeout_seconds=30)


@pytest.mark.nightly
def test_queue_shows_what_happened_before_the_page_was_opened(page, recorded):
    page.goto("/#/queues?queue=charted")

    page.get_by_role("link", name="History").click()

    expect(page.get_by_role("figure").first).to_contain_text("ready 7, dead 0", timeout=10_000)
    expect(page.get_by_role("figure").last).to_contain_text("in 0, delivered 0, done 0")


def test_lock_shows_the_longest_record_and_since_when(page, recorded):
    page.goto("/#/locks?key=nightly")

    expect(page.get_by_role("figure")).to_contain_text("holding 1, waiting 0")
    expect(page.get_by_text("Recorded by node1 since")).to_be_visible()


@pytest.mark.nightly
def test_prefix_of_the_list_has_a_history(page, recorded):
    page.goto("/#/cache?prefix=charted:")

    page.get_by_role("link", name="History of these keys").click()

    expect(page.get_by_role("figure").first).to_contain_text("keys 4")
    expect(page.get_by_text("Recorded by cache2 since")).to_be_visible()


@pytest.mark.nightly
@pytest.mark.parametrize(
    "view", ["queues?queue=charted&state=history", "locks?key=nightly", "cache?history=charted:*"]
)
def test_charts_are_accessible_on_all_screens(page, recorded, view):
    page.goto(f"/#/{view}")
    expect(page.get_by_role("figure").first).to_be_visible(timeout=10_000)

    check_on_all_screens(page)


@pytest.mark.nightly
def test_first_look_at_a_lock_starts_its_recording(page):
    page.goto("/#/locks?key=never-seen")

    expect(page.get_by_text("Recording has just begun")).to_be_visible()
    expect(page.get_by_role("figure")).to_contain_text("holding 0", timeout=20_000)


@pytest.mark.nightly
def test_lock_is_shown_without_its_history_if_the_nodes_are_too_old(page):
    replace_responses(page, lambda node, name, body: error_of("no_such_route") if name == "lock.history" else None)
    page.goto("/#/locks?key=nightly")

    expect(page.get_by_role("alert")).to_contain_text("This needs a newer release")
    expect(page.get_by_role("rowheader", name="host-a")).to_be_visible()
