"""Tests the web page with a large cluster. Its requests and its content must not grow with the data."""

import asyncio
import json
import re
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import pytest
from aiohttp import ClientSession
from playwright.sync_api import Page, WebSocket, expect

from tests.browser.tools import SCREENS, accessibility_violations
from tests.cluster.tools import Cluster, ask, running_cluster, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

LOCKS = 20_000
QUEUES = 5_000
#: Extra messages in the first queue, so that its messages need more than one page.
BACKLOG = 50
#: The length of the chain of owners that wait for each other.
CHAIN = 300
#: The number of requests per frame.
TOGETHER = 500
#: A name made of letters that are twice as wide as most letters.
WIDE = "W" * 30
#: The number of rows on one page of a list.
ROWS_MAX = 50
#: The maximum number of characters in a frame that the page receives.
ANSWER_MAX = 100_000


async def fill(port: int, stop: Event) -> None:
    """Creates the locks and queues. Each owner in the chain then waits for the next owner's lock until `stop`."""
    requests = [
        *(("lock.acquire", {"key": f"invoice-{at:05}", "client_id": f"billing-{at % 50}"}) for at in range(LOCKS)),
        *(("queue.push", {"queue": f"mail-{at:04}", "payload": {"to": at}}) for at in range(QUEUES)),
        *(("queue.push", {"queue": "mail-0000", "payload": {"to": QUEUES + at}}) for at in range(BACKLOG)),
        *(("lock.acquire", {"key": f"step-{at:03}", "client_id": f"worker-{at:03}"}) for at in range(CHAIN)),
        ("lock.acquire", {"key": WIDE, "client_id": "wide"}),
    ]
    waits = [{"key": f"step-{at:03}", "client_id": f"worker-{at - 1:03}", "wait": 3600} for at in range(1, CHAIN)]
    async with ClientSession() as session, session.ws_connect(f"http://127.0.0.1:{port}/stream") as stream:
        await stream.receive_json(timeout=5)
        for begin in range(0, len(requests), TOGETHER):
            frame = [[number, *each] for number, each in enumerate(requests[begin : begin + TOGETHER], begin + 1)]
            await stream.send_json(frame)
            answers = []
            while len(answers) < len(frame):
                answers += await stream.receive_json(timeout=20)
            assert all(status == 200 and body["ok"] for _, status, body in answers), answers
        await stream.send_json([[at, "lock.acquire", body] for at, body in enumerate(waits, len(requests) + 1)])
        await asyncio.to_thread(stop.wait)


@pytest.fixture(scope="module")
def site(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Runs a filled cluster. `fill` has its own thread, because Playwright occupies the main thread's event loop."""
    with running_cluster(tmp_path_factory.mktemp("large_site")) as cluster, ThreadPoolExecutor() as pool:
        port, stop = cluster.port("node1"), Event()
        filling = pool.submit(asyncio.run, fill(port, stop))

        def is_filled() -> bool:
            assert not filling.done(), filling.exception()
            return ask(port, f"/lock/status?key=step-{CHAIN - 1}")[1]["queue_length"] > 0

        try:
            wait_until(is_filled, timeout_seconds=300)
            yield cluster
        finally:
            stop.set()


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


@SCREENS
@pytest.mark.parametrize(
    ("view", "operation", "first", "last"),
    [
        ("locks", "lock.list", "invoice-00000", f"invoice-{LOCKS - 1:05}"),
        ("queues", "queue.list", "mail-0000", f"mail-{QUEUES - 1:04}"),
    ],
)
def test_opening_searching_and_paging_take_one_request_each(page, heard, view, operation, first, last):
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
    expect(page.get_by_text(f"and {CHAIN - 1} owners waiting")).to_be_visible()
    page.reload()
    expect(page.locator("tbody tr").first).to_contain_text("step-200")
    expect(page.get_by_role("searchbox", name="Name contains")).to_have_value("step-2")
    assert heard.asked.count("queue.list") == 3


@pytest.mark.parametrize(
    ("view", "shown", "operations"),
    [
        (f"locks?key=invoice-{LOCKS - 1:05}", "Holders", ["lock.list", "lock.status"]),
        (
            f"queues?queue=mail-{QUEUES - 1:04}",
            f'{{"to":{QUEUES - 1}}}',
            ["queue.list", "queue.peek", "queue.stats", "queue.sweeps"],
        ),
        ("locks?show=graph&owner=billing-7", "The graph is incomplete.", ["lock.graph"]),
    ],
)
def test_detail_view_takes_one_request_per_part(page, heard, view, shown, operations):
    page.goto(f"/#/{view}")

    expect(page.get_by_text(shown).first).to_be_visible()
    # The history is requested from every node of the group.
    assert [each for each in heard.asked if each != "lock.history"] == operations


@SCREENS
@pytest.mark.parametrize(
    "view",
    [
        "cluster",
        "locks?sort=waiting&key=step-001",
        "locks?show=graph&key=step-100",
        "queues?sort=ready&queue=mail-0000",
    ],
)
def test_large_views_have_no_accessibility_violations(page, view):
    """This includes a view in which both the list and the details have pagination."""
    page.goto(f"/#/{view}")
    expect(page.locator("main tbody tr, main svg").first).to_be_attached()
    if "queue=" in view:
        expect(page.get_by_role("navigation", name="Pages of the queue")).to_be_visible()

    assert accessibility_violations(page) == {}


# The wait-for graph


@SCREENS
def test_requested_lock_is_highlighted_and_centered(page):
    """Regression: the lock was far to the right of the visible area."""
    page.goto("/#/locks?show=graph&key=step-150")
    box = page.get_by_role("link", name="lock step-150", exact=True)

    expect(box).to_be_in_viewport(ratio=0.99)
    expect(box).to_have_attribute("aria-current", "true")
    expect(page.get_by_text("The graph is incomplete.")).to_be_visible()
    assert abs(box.bounding_box()["y"] - page.viewport_size["height"] / 2) < 50


@SCREENS
def test_the_keyboard_follows_the_chain(page):
    """Tab moves from box to box, and a box keeps the focus after its link is followed."""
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
    page.get_by_text("Show as a list").click()
    row = page.get_by_role("listitem").filter(has_text="worker-007 waits, at position 1, for step-008")

    row.get_by_role("link", name="step-008").click()

    expect(page.get_by_role("link", name="lock step-008")).to_have_attribute("aria-current", "true")


def test_small_graph_is_shown_completely_and_wide_letters_stay_in_their_box(page):
    page.goto(f"/#/locks?show=graph&key={WIDE}")
    expect(page.get_by_role("link", name="owner wide")).to_be_visible()

    expect(page.get_by_text("More is connected")).to_be_hidden()
    box = page.get_by_role("link", name=f"lock {WIDE}")
    assert box.locator("text").bounding_box()["width"] < box.locator("rect").bounding_box()["width"] - 20
