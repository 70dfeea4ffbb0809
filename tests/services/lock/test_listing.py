"""Tests the lock listing: sorting by the number of waiters, and searching among many locks."""

import asyncio

import pytest

from mufakat_server.services.base.api import search
from mufakat_server.services.lock import listing
from mufakat_server.services.lock.bodies import ListQuery
from mufakat_server.services.lock.replicated import graph_view
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany
from tests.helpers import count_instructions, eventually
from tests.services.lock.driver import Driver


@pytest.fixture
async def lined(cluster):
    """Creates locks whose names end with their number of waiters."""
    lines = {"invoice-2": 2, "import-1": 1, "report-2": 2, "invoice-0": 0, "report-3": 3}
    for key in lines:
        await cluster.post("/lock/acquire", {"key": key, "client_id": "holder"})
    waits = [
        asyncio.create_task(cluster.post("/lock/acquire", {"key": key, "client_id": f"w{number}", "wait": 60}))
        for key, count in lines.items()
        for number in range(count)
    ]
    await eventually(lambda: cluster.machine.statistics().waiters == sum(lines.values()))
    yield cluster
    cluster.log.advance(60_000)
    await asyncio.gather(*waits)


async def test_longest_wait_lists_come_first(lined):
    """Locks without waiters are omitted. Each page continues where the previous page ended."""
    shown, after = [], ""
    while after is not None:
        page = await lined.get(f"/lock/list?sort=waiting&limit=3&after={after}")
        shown += [(row["key"], row["queue_length"]) for row in page["locks"]]
        after = page["next"]

    assert shown == [("report-3", 3), ("invoice-2", 2), ("report-2", 2), ("import-1", 1)]


async def test_substring_filter_works_with_both_sort_orders(lined):
    by_key = await lined.get("/lock/list?contains=voice&totals=true")
    by_line = await lined.get("/lock/list?contains=o&prefix=r&sort=waiting&limit=1")

    assert [row["key"] for row in by_key["locks"]] == ["invoice-0", "invoice-2"]
    assert (by_key["next"], by_key["totals"]) == (None, {"locks": 5, "waiting": 8})
    assert ([row["key"] for row in by_line["locks"]], by_line["next"]) == (["report-3"], "3.report-3")
    assert "totals" not in by_line


@pytest.mark.parametrize("sort", ["name", "waiting"])
async def test_a_lock_that_only_waiters_block_is_listed_on_request(cluster, sort):
    cluster.log.apply(Acquire("held", "ann"))
    cluster.log.apply(AcquireMany((("blocked", True), ("held", True)), "ben", None, 60_000, "w", "node1", "boot"))

    plain = await cluster.get(f"/lock/list?sort={sort}")
    blocked, held = (await cluster.get(f"/lock/list?sort={sort}&blocked=true"))["locks"]

    assert [row["key"] for row in plain["locks"]] == [held["key"]] == ["held"]
    assert blocked == {"key": "blocked", "mode": None, "holders": [], "holder_count": 0, "queue_length": 1}


async def test_the_graph_finds_locks_by_a_part_of_their_name(lined, monkeypatch):
    """A page scans a bounded number of keys, so it can be empty and still have a cursor."""
    monkeypatch.setattr(graph_view, "VISITED_MAX", 1)
    pages, after = [], ""
    while after is not None:
        page = await lined.get(f"/lock/graph?contains=t-&after={after}")
        pages.append([node["name"] for node in page["nodes"] if node["kind"] == "lock"])
        after = page["next"]

    assert pages == [["import-1"], [], ["report-2"], ["report-3"]]
    assert "`contains`" in (await lined.get("/lock/graph?contains=t&key=k", status=400))["detail"]


async def test_search_scans_a_bounded_number_of_keys_per_page(cluster, monkeypatch):
    """A page can therefore be empty and still have a cursor."""
    monkeypatch.setattr(search, "LOOKED_AT_MAX", 30)
    monkeypatch.setattr(search, "SLICE_SIZE", 7)
    for number in range(100):
        cluster.log.apply(Acquire(f"invoice-{number:02}", "billing", True, None))

    pages, after = [], ""
    while after is not None:
        page = await cluster.get(f"/lock/list?contains=-7&limit=4&after={after}")
        pages.append([row["key"][-2:] for row in page["locks"]])
        after = page["next"]

    assert pages == [[], [], ["70", "71", "72", "73"], ["74", "75", "76", "77"], ["78", "79"]]


@pytest.mark.long
@pytest.mark.parametrize("sort", ["name", "waiting"])
def test_cost_of_one_listing_step_is_independent_of_the_lock_count(sort):
    """A step blocks other requests no longer with 2,400 locks than with 600."""

    def steps(locks):
        driver = Driver()
        for number in range(locks):
            driver.apply(Acquire(f"invoice-{number:05}", "billing", True, None))
            if sort == "waiting":
                driver.apply(Acquire(f"invoice-{number:05}", "other", True, None, 60_000, f"w{number}", "n", "b"))
        if sort == "name":
            slices = search.batches(driver.machine.page, ("",), "", search.SLICE_SIZE)
        else:
            slices = listing._sort_keys(driver.machine, ListQuery(sort=sort, contains="9"), ("",))
        return count_instructions(lambda: next(slices))

    few, many = steps(600), steps(2_400)

    # The margin allows for a different starting offset within a chunk.
    assert many < few + 100
    assert many < search.SLICE_SIZE * 200
