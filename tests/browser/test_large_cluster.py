"""Tests the web page with a large cluster. Its requests and its content must not grow with the data."""

import json
import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Page, WebSocket, expect

from tests.browser.bulk_client import BACKLOG, CHAIN, LOCKS, QUEUES
from tests.browser.conftest import accessibility_violations
from tests.cluster.tools import Cluster, ask

pytestmark = [pytest.mark.cluster, pytest.mark.long]

#: The number of rows on one page of a list.
ROWS_MAX = 50
#: The maximum number of characters in a frame that the page receives.
ANSWER_MAX = 100_000


@pytest.fixture(scope="module")
def site(large_site: Cluster) -> Cluster:
    return large_site


class PageTraffic:
    """Records the page's lock and queue requests, and the size of the largest received frame."""

    def __init__(self, page: Page) -> None:
        #: (operation, body) pairs. A request that the page repeats to refresh counts once.
        self._questions: set[tuple[str, str]] = set()
        self.longest = 0
        page.on("websocket", self._listen)

    @property
    def asked(self) -> list[str]:
        return sorted(operation for operation, _ in self._questions)

    def _listen(self, socket: WebSocket) -> None:
        socket.on("framesent", self._sent)
        socket.on("framereceived", self._received)

    def _sent(self, frame: str) -> None:
        for _, operation, body, *_ in json.loads(frame):
            if operation.startswith(("lock.", "queue.")):
                self._questions.add((operation, json.dumps(body)))

    def _received(self, frame: str) -> None:
        self.longest = max(self.longest, len(frame))


@pytest.fixture
def heard(page: Page) -> Iterator[PageTraffic]:
    heard = PageTraffic(page)
    yield heard
    assert 0 < heard.longest < ANSWER_MAX


@pytest.mark.parametrize("width", [1280, 390])
@pytest.mark.parametrize(
    ("view", "operation", "first", "last"),
    [
        ("locks", "lock.list", "invoice-00000", f"invoice-{LOCKS - 1:05}"),
        ("queues", "queue.list", "mail-0000", f"mail-{QUEUES - 1:04}"),
    ],
)
def test_opening_searching_and_paging_take_one_request_each(page, heard, view, operation, first, last, width):
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"/#/{view}?contains={first[:-4]}")
    expect(page.get_by_role("link", name=first)).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(ROWS_MAX)
    assert heard.asked == [operation]

    page.get_by_role("button", name="Next page").click()
    expect(page.get_by_role("link", name=re.compile("50$")).first).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(ROWS_MAX)
    assert heard.asked == [operation] * 2

    page.get_by_role("searchbox", name="Name contains").fill(last)
    expect(page.get_by_role("link", name=last)).to_be_visible()
    expect(page.locator("tbody tr")).to_have_count(1)
    assert heard.asked == [operation] * 3


def test_sorting_finds_the_longest_wait_lists_and_the_most_dead_letters(page, heard, site):
    """A column heading sorts all rows and keeps the focus. The URL reproduces the view."""
    port = site.port("node1")
    _, message = ask(port, "/queue/deq", {"queue": "mail-4321"})
    ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})
    page.goto("/#/queues")
    expect(page.get_by_text(f"{QUEUES:,} queues: {QUEUES + BACKLOG - 1:,} ready")).to_be_visible()

    dead = page.get_by_role("button", name="Dead letters")
    dead.press("Enter")

    expect(page.locator("tbody tr").first).to_contain_text("mail-4321")
    expect(page.get_by_role("columnheader", name="Dead letters")).to_have_attribute("aria-sort", "descending")
    expect(dead).to_be_focused()
    page.get_by_role("button", name="Next page").click()
    expect(page.get_by_role("link", name="mail-0049")).to_be_visible()

    page.goto("/#/locks?contains=step-2")
    page.get_by_role("button", name="Waiting").click()
    expect(page.locator("tbody tr").first).to_contain_text("step-200")
    expect(page.get_by_text(f"and {CHAIN - 1} owners in line")).to_be_visible()
    page.reload()
    expect(page.locator("tbody tr").first).to_contain_text("step-200")
    expect(page.get_by_role("searchbox", name="Name contains")).to_have_value("step-2")
    assert heard.asked.count("queue.list") == 3


@pytest.mark.parametrize(
    ("view", "shown", "operations"),
    [
        (f"locks?key=invoice-{LOCKS - 1:05}", "Holds it", ["lock.list", "lock.status"]),
        (f"queues?queue=mail-{QUEUES - 1:04}", f'{{"to":{QUEUES - 1}}}', ["queue.list", "queue.peek", "queue.stats"]),
        ("locks?show=graph&owner=billing-7", "More is connected than is shown.", ["lock.graph"]),
    ],
)
def test_detail_view_takes_one_request_per_part(page, heard, view, shown, operations):
    page.goto(f"/#/{view}")

    expect(page.get_by_text(shown).first).to_be_visible()
    assert heard.asked == operations


@pytest.mark.parametrize("scheme", ["light", "dark"])
@pytest.mark.parametrize("width", [1280, 390])
@pytest.mark.parametrize(
    "view",
    [
        "cluster",
        "locks?sort=waiting&key=step-001",
        "locks?show=graph&key=step-100",
        "queues?sort=ready&queue=mail-0000",
    ],
)
def test_large_views_have_no_accessibility_violations(page, view, scheme, width):
    """This includes a view in which both the list and the details have pagination."""
    page.emulate_media(color_scheme=scheme, reduced_motion="reduce")
    page.set_viewport_size({"width": width, "height": 800})
    page.goto(f"/#/{view}")
    expect(page.locator("main tbody tr, main svg").first).to_be_attached()
    if "queue=" in view:
        expect(page.get_by_role("navigation", name="Pages of the queue")).to_be_visible()

    assert accessibility_violations(page) == {}
