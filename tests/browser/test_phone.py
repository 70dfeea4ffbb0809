"""Tests that no table is cut off on a phone."""

from collections.abc import Iterator

import pytest
import redis
from playwright.sync_api import expect

from tests.browser.tools import PHONE, reject
from tests.cluster.tools import Cluster, ask
from tests.redis_clients.work import redis_ports

pytestmark = [pytest.mark.cluster, pytest.mark.long]

NAME = "phone-invoices-of-the-accounting-department"
#: Each view with a table, and a text that shows that the table has loaded.
VIEWS = {
    "cluster": " ms",
    "locks": NAME,
    f"locks?key={NAME}": "Release",
    "queues": NAME,
    "queues?show=schedules": NAME,
    f"queues?queue={NAME}&state=dead": "mailbox is full",
    f"queues?queue={NAME}&state=consumers": "worker@",
    "cache": NAME,
    "cache?tab=largest": NAME,
    f"cache?key={NAME}-stream": "invoice",
    f"cache?key={NAME}-hash": "invoice",
    "log?group=cache": "commit, applied",
    "admin": "cache3",
    "admin?show=members": "cache3",
    "admin?show=limits": "fill_leases_max",
    "admin?show=connections&pages=shown": "127.0.0.1",
    "admin?show=backups": "Download",
}
#: JavaScript that returns the text of each cell that is beyond its card, or too narrow for its content. A preview is
#: shortened on purpose.
CUT_OFF = """() => [...document.querySelectorAll(".card table :is(th, td)")].filter((cell) => cell.offsetWidth && (
    cell.getBoundingClientRect().right > cell.closest(".scroll, .card").getBoundingClientRect().right + 1
    || (cell.scrollWidth > cell.clientWidth && !cell.matches(".preview"))
)).map((cell) => cell.textContent)"""


@pytest.fixture(scope="module", autouse=True)
def long_names(site: Cluster) -> Iterator[None]:
    lock, queue, cache = (site.port(node) for node in ("node1", "queue1", "cache1"))
    ask(lock, "/lock/acquire", {"key": NAME, "client_id": f"worker@{NAME}", "ttl": 3600})
    reject(queue, NAME, 1, "The mailbox is full.")
    ask(queue, "/queue/push", {"queue": NAME, "payload": 1})
    ask(queue, "/queue/deq", {"queue": NAME, "consumer": f"worker@{NAME}", "visibility": 3600})
    ask(queue, "/queue/schedule", {"name": NAME, "queue": NAME, "payload": 1, "cron": "0 8 1 1 *"})
    ask(cache, "/cache/put", {"key": NAME, "val": 1, "ttl": 3540})
    with redis.Redis("127.0.0.1", redis_ports(site)["cache1"]) as client:
        client.xadd(f"{NAME}-stream", {"invoice": NAME})
        client.hset(f"{NAME}-hash", NAME, NAME)
        yield
        client.delete(NAME, f"{NAME}-stream", f"{NAME}-hash")
    ask(lock, "/lock/force_release", {"key": NAME})
    ask(queue, "/queue/unschedule", {"name": NAME})
    ask(queue, "/queue/delete", {"queue": NAME})


@pytest.mark.parametrize("view", VIEWS)
@pytest.mark.nightly_except("cluster", "queues")
def test_no_table_is_cut_off(page, view):
    page.set_viewport_size(PHONE)
    page.goto(f"/#/{view}")
    expect(page.locator("table:visible", has_text=VIEWS[view]).first).to_be_visible()

    assert [] == page.evaluate(CUT_OFF)
    assert PHONE["width"] == page.evaluate("document.documentElement.scrollWidth")


@pytest.mark.nightly
def test_lists_can_still_be_sorted(page):
    page.set_viewport_size(PHONE)
    page.goto("/#/queues")

    page.get_by_role("button", name="Dead letters").click()

    expect(page.get_by_role("columnheader", name="Dead letters")).to_have_attribute("aria-sort", "descending")
