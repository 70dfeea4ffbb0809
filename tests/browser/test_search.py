"""Tests the search across locks, queues and cache keys."""

from concurrent.futures import ThreadPoolExecutor

import pytest
from playwright.sync_api import expect

from tests.browser.tools import SCRIPT, error_of, replace_responses
from tests.cluster.tools import ask, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: A text that is special in HTML and in URLs.
SOUGHT = f"?&#{SCRIPT}"


def test_one_field_finds_locks_queues_and_keys_and_its_url_can_be_shared(page, site):
    ask(site.port("node1"), "/lock/acquire", {"key": f"lock{SOUGHT}", "client_id": "host-a"})
    ask(site.port("queue1"), "/queue/push", {"queue": f"queue{SOUGHT}", "payload": 1})
    ask(site.port("cache1"), "/cache/put", {"key": f"key{SOUGHT}", "val": 1})
    page.goto("/#/charts")

    page.get_by_role("searchbox", name="Search locks, queues and keys").fill(SOUGHT)

    expect(page.get_by_role("main").get_by_role("link")).to_have_count(3)
    page.reload()
    expect(page.get_by_role("searchbox")).to_have_value(SOUGHT)
    for name in (f"lock{SOUGHT}", f"queue{SOUGHT}", f"key{SOUGHT}"):
        page.get_by_role("link", name=name).click()
        expect(page.get_by_role("heading", name=name)).to_be_visible()
        page.go_back()
    assert "taken" not in page.title()


@pytest.mark.nightly
def test_many_results_have_pages(page, site):
    ask(site.port("cache1"), "/cache/mput", {"items": [{"key": f"{n:02}-paged", "val": 1} for n in range(21)]})
    page.goto("/#/search?text=-paged")
    expect(page.get_by_text("No queue matches.")).to_be_visible()

    page.get_by_role("button", name="Next page").click()

    expect(page.get_by_role("main").get_by_role("link")).to_have_text(["20-paged"])
    # The cursor of the second page would skip this key.
    page.get_by_role("searchbox").fill("03-paged")
    expect(page.get_by_role("main").get_by_role("link")).to_have_text(["03-paged"])


@pytest.mark.nightly
def test_lock_that_only_waiters_block_is_found(page, site):
    port, holder = site.port("node1"), {"key": "found:taken", "client_id": "host-a"}
    both = {"locks": [{"key": "found:taken"}, {"key": "found:awaited"}], "client_id": "host-b", "wait": 60, "ttl": 1}
    ask(port, "/lock/acquire", holder)
    with ThreadPoolExecutor() as pool:
        pool.submit(ask, port, "/lock/acquire_many", both, timeout_seconds=70)
        wait_until(lambda: ask(port, "/lock/status?key=found:awaited")[1]["queue_length"])

        page.goto("/#/search?text=found:awaited")

        expect(page.get_by_text("0 holders, 1 waiting")).to_be_visible()
        ask(port, "/lock/release", holder)


@pytest.mark.nightly
def test_search_continues_if_one_service_refuses(page):
    def respond(node, operation, body):
        return error_of("forbidden") if operation == "lock.list" else None

    replace_responses(page, respond)
    page.goto("/#/search?text=user:1")

    expect(page.get_by_role("alert")).to_contain_text("Your token does not allow this.")
    expect(page.get_by_role("link", name="user:1", exact=True)).to_be_visible()
