"""Tests the queue listing: sorting, filters, totals and cost."""

import pytest

from mufakat_server.services.queue.api import listing
from mufakat_server.services.queue.api.answers import Totals
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from tests.helpers import count_instructions
from tests.services.queue.driver import Driver
from tests.services.queue.server import Queues
from tests.tiers import STREAM_AT_NIGHT


@pytest.fixture
async def filled(served: Queues) -> Queues:
    """Creates four queues with different numbers of ready, in-flight, delayed and dead messages."""
    numbers = {"mail-eu": (1, 0, 2, 3), "mail-us": (2, 1, 0, 0), "Mail": (0, 0, 1, 0), "reports": (2, 3, 0, 1)}
    for name, (ready, in_flight, delayed, dead) in numbers.items():
        served.node.log.advance(1_000)
        for _ in range(dead):
            await served.ok("push", {"queue": name, "payload": 1})
            message = await served.ok("deq", {"queue": name})
            await served.ok("reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})
        for _ in range(in_flight):
            await served.ok("push", {"queue": name, "payload": 1})
            await served.ok("deq", {"queue": name, "visibility": 600})
        for _ in range(ready):
            await served.ok("push", {"queue": name, "payload": 1})
        for _ in range(delayed):
            await served.ok("push", {"queue": name, "payload": 1, "delay": 600})
    return served


@STREAM_AT_NIGHT
@pytest.mark.parametrize(
    ("sort", "names"),
    [
        ("name", ["Mail", "mail-eu", "mail-us", "reports"]),
        ("ready", ["mail-us", "reports", "mail-eu", "Mail"]),
        ("in_flight", ["reports", "mail-us", "Mail", "mail-eu"]),
        ("delayed", ["mail-eu", "Mail", "mail-us", "reports"]),
        ("dead", ["mail-eu", "reports", "Mail", "mail-us"]),
        ("oldest", ["mail-eu", "mail-us", "reports", "Mail"]),
        ("running", ["mail-us", "reports", "Mail", "mail-eu"]),
        ("bytes", ["mail-eu", "reports", "mail-us", "Mail"]),
    ],
)
async def test_listing_is_sorted_by_the_requested_field(filled, sort, names):
    """Pagination with one queue per page gives the same order."""
    _, whole = await filled.get("list", sort=sort)
    assert [each["queue"] for each in whole["queues"]] == names
    assert whole["next"] is None

    shown, after = [], ""
    while after is not None:
        _, page = await filled.get("list", sort=sort, limit=1, after=after)
        shown += [each["queue"] for each in page["queues"]]
        after = page["next"]
    assert shown == names

    _, first = await filled.get("list", sort=sort, prefix="mail-", limit=1)
    _, second = await filled.get("list", sort=sort, prefix="mail-", limit=1, after=first["next"])
    assert [each["queue"] for each in first["queues"] + second["queues"]] == [n for n in names if "mail-" in n]
    assert second["next"] is None


async def test_totals_cover_all_matching_queues_and_not_only_the_page(filled):
    _, some = await filled.get("list", contains="ail-", totals="true", limit=1)
    _, one = await filled.get("list", contains="ail-", prefix="mail-e", totals="true", sort="dead")
    _, none = await filled.get("list", contains="nobody")

    assert [each["queue"] for each in some["queues"]] == ["mail-eu"]
    assert some["totals"] == {"queues": 2, "ready": 3, "in_flight": 1, "delayed": 2, "dead": 3, "dead_elsewhere": 0}
    assert one["totals"] == {"queues": 1, "ready": 1, "in_flight": 0, "delayed": 2, "dead": 3, "dead_elsewhere": 0}
    assert none == {"ok": True, "queues": [], "next": None}


async def test_cursor_of_another_sort_order_is_rejected(served):
    status, answer = await served.get("list", sort="dead", after="mail")

    assert (status, answer["reason"]) == (400, "bad_request")
    assert "`after`" in answer["detail"]


async def test_page_ends_early_if_labels_are_long(served, monkeypatch):
    """This bounds the size of each response."""
    monkeypatch.setattr(listing, "DELIVERY_BYTES_MAX", 1_000)
    for name in "abc":
        await served.ok("config", {"queue": name, "labels": {"long": "x" * 400}})

    for sort in ("name", "dead"):
        _, first = await served.get("list", sort=sort)
        _, second = await served.get("list", sort=sort, after=first["next"])

        assert [[each["queue"] for each in page["queues"]] for page in (first, second)] == [["a", "b"], ["c"]]
        assert second["next"] is None


async def test_activity_has_the_counters_of_all_queues_in_pages(filled, monkeypatch):
    monkeypatch.setattr(listing, "ACTIVITY_ROWS_MAX", 3)

    _, first = await filled.get("activity")
    _, second = await filled.get("activity", after=first["next"])

    assert [each["queue"] for each in first["queues"]] == ["Mail", "mail-eu", "mail-us"]
    reports = {"queue": "reports", "ready": 2, "in_flight": 3, "enqueued_total": 6, "delivered_total": 4}
    assert (second["queues"], second["next"]) == ([reports], None)


@pytest.mark.long
@pytest.mark.parametrize("sort", ["name", "dead", "oldest"])
def test_cost_of_one_listing_step_is_independent_of_the_queue_count(sort):
    """A step blocks other requests no longer with 1,500 queues than with 300. The cost per queue is also small."""

    def steps(queues: int) -> int:
        driver = Driver()
        for number in range(queues):
            driver(Enqueue(f"mail-{number:04}", b"1"))
        asked = listing.ListQuery(sort=sort, contains="mail", totals=True)
        slices = listing._sort_keys(driver.machine.store, asked, ("",), Totals())
        return count_instructions(lambda: next(slices))

    few, many = steps(300), steps(1_500)

    # The margin allows for garbage collection during the measurement.
    assert many < 1.1 * few < listing.SLICE_SIZE * 400
