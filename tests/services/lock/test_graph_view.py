"""Tests the displayed wait-for graph: its agreement with the reference model, its limits and its route."""

import asyncio
import random

import pytest

from mufakat_server.services.lock.replicated import graph_view, wait_lists
from tests.services.lock.comparison import Comparison, crowded
from tests.services.lock.driver import in_line
from tests.services.lock.reference_model import ReferenceLocks

OWNERS, KEYS = "abcdef", ("k1", "k2", "k3")


def edges_of(shown: dict) -> list[tuple]:
    return [(each["owner"], each["key"], each.get("token"), each.get("place")) for each in shown["edges"]]


def names(shown: dict, kind: str = "lock") -> list[str]:
    return [node["name"] for node in shown["nodes"] if node["kind"] == kind]


def twin_edges(twin: ReferenceLocks) -> list[tuple]:
    """Returns all edges of the model: first the holds with their tokens, then the waiters with their positions."""
    holds = [(each["owner"], each["key"], each["token"], None) for key in KEYS for each in twin.on(key)]
    waits = []
    for key in KEYS:
        line = [wait for wait in twin.line if wait["key"] == key and twin.live(wait)]
        waits += [(wait["owner"], key, None, place) for place, wait in enumerate(line, 1)]
    return holds + waits


def twin_around(twin: ReferenceLocks, key: str, owner: str) -> set[tuple]:
    """Returns the edges that are connected to `key` or `owner`, by expanding until no new lock is found."""
    edges = twin_edges(twin)
    waited_for = {edge[1] for edge in edges if edge[3]}
    locks = {key} if key else {edge[1] for edge in edges if edge[0] == owner}
    while True:
        owners = {edge[0] for edge in edges if edge[1] in locks}
        further = locks | {edge[1] for edge in edges if edge[0] in owners and edge[1] in waited_for}
        if further == locks:
            return {edge for edge in edges if edge[1] in locks}
        locks = further


@pytest.mark.parametrize("swept_max", [1, pytest.param(1_000, marks=pytest.mark.nightly)])
@pytest.mark.parametrize("seed", range(8))
def test_graph_shows_exactly_the_connected_edges(seed, swept_max, monkeypatch):
    """The run includes unswept expired holds and snapshot restores."""
    monkeypatch.setattr(wait_lists, "SWEPT_PER_ENTRY_MAX", swept_max)
    monkeypatch.setattr(wait_lists, "SWEPT_PER_COMMAND_MAX", swept_max)
    choose = random.Random(seed)
    comparison = Comparison(swept_max)
    seen = 0

    for number in range(200):
        comparison.step(choose.choice([0, 0, 0, 1, 4, 20]), crowded(choose, comparison))
        if number % 4 == 0:
            machine, twin = comparison.driver.machine, comparison.twin
            for key, owner in [*((key, "") for key in KEYS), *(("", owner) for owner in OWNERS)]:
                shown = machine.around(key, owner, 1_000)
                assert twin_around(twin, key, owner) == set(edges_of(shown))
                assert not shown["left_out"]
                seen += len(shown["nodes"]) > 4
            waited_for = {edge[1] for edge in twin_edges(twin) if edge[3]}
            page = machine.waited_for("", 1_000)
            assert [edge for edge in edges_of(page) if edge[1] in waited_for] == [
                edge for key in sorted(waited_for) for edge in twin_edges(twin) if edge[1] == key
            ]

    assert seen > 0


def test_nearest_locks_come_first_and_truncation_is_reported(driver):
    """`a` waits for `b`, `b` for `c`, and so on. The uncontended locks of `c` appear only in its own graph."""
    for owner in "bcdefg":
        driver.acquire(owner, key=owner)
    for number in range(50):
        driver.acquire("c", key=f"other-{number}")
    for owner, key in zip("abcdef", "bcdefg", strict=True):
        driver.wait(owner, key=key, waiter=owner)

    whole = driver.machine.around("", "a", 1_000)
    part = driver.machine.around("", "a", 5)
    of_c = driver.machine.around("", "c", 1_000)

    assert (names(whole), whole["left_out"]) == (list("bcdefg"), False)
    assert (names(part), part["left_out"]) == (list("bcd"), True)
    assert len(names(of_c)) == 56


def test_pages_cover_all_locks_that_have_waiters(driver):
    for number in range(30):
        driver.acquire("a", key=f"k{number:02}")
        if number % 3 == 0:
            driver.wait("b", key=f"k{number:02}", waiter=f"w{number}")

    after, pages = "", []
    while after is not None:
        page = driver.machine.waited_for(after, 3)
        pages.append(names(page))
        after = page["next"]

    assert pages == [["k00", "k03"], ["k06", "k09"], ["k12", "k15"], ["k18", "k21"], ["k24", "k27"]]


def test_long_wait_list_shows_its_head_and_the_queried_owner(driver):
    for number in range(40):
        driver.acquire(f"r{number}", "S")
    for number in range(40):
        driver.wait(f"w{number}", waiter=f"w{number}")
    driver.acquire("x", key="own")

    around_lock = driver.machine.around("k", "", 1_000)
    around_waiter = driver.machine.around("", "w29", 1_000)
    around_reader = driver.machine.around("", "r30", 1_000)

    assert len(around_lock["edges"]) == 2 * graph_view.SHOWN_PER_LOCK_MAX
    assert around_lock["left_out"]
    assert (around_lock["nodes"][0]["holder_count"], around_lock["nodes"][0]["queue_length"]) == (40, 40)
    assert ("w29", "k", None, 30) in edges_of(around_waiter)
    assert ("r30", "k", 31, None) in edges_of(around_reader)


def test_contended_locks_are_found_among_many_holds_of_one_owner(driver, monkeypatch):
    """The search scans the contended locks or the owner's holds, whichever set is smaller."""
    monkeypatch.setattr(graph_view, "VISITED_MAX", 200)
    for number in range(300):
        driver.acquire("hub", key=f"k{number}")
    for number in (5, 290):
        driver.wait(f"w{number}", key=f"k{number}")

    shown = driver.machine.around("k5", "", 1_000)

    assert names(shown) == ["k5", "k290"]
    assert not shown["left_out"]


def test_search_that_reaches_its_scan_limit_reports_truncation(driver, monkeypatch):
    monkeypatch.setattr(graph_view, "VISITED_MAX", 10)
    for number in range(30):
        driver.acquire("a", key=f"k{number}")
        driver.wait(f"w{number}", key=f"k{number}")

    shown = driver.machine.around("k0", "", 1_000)

    assert 5 < len(names(shown)) < 30
    assert shown["left_out"]


class TestOverHttp:
    async def test_edges_and_deadlocks_report_times_in_seconds(self, cluster):
        await cluster.post("/lock/acquire", {"key": "1", "client_id": "a", "ttl": 50})
        await cluster.post("/lock/acquire", {"key": "2", "client_id": "b"})
        body = {"key": "2", "client_id": "a", "wait": 30}
        waiting = asyncio.create_task(cluster.post("/lock/acquire", body, node="node2"))
        await in_line(cluster, 1, "2")
        await cluster.post("/lock/acquire", {"key": "1", "client_id": "b", "wait": 5}, status=409)
        cluster.log.advance(2_000)

        answer = await cluster.get("/lock/graph?owner=a", node="node2")

        edges = [(each["owner"], each.get("expires_in_s"), each.get("deadline_in_s")) for each in answer["edges"]]
        assert edges == [("b", None, None), ("a", None, 28), ("a", 48, None)]
        assert [(each["owner"], each["key"], each["ago_s"]) for each in answer["deadlocks"]] == [("b", "1", 2)]
        await cluster.post("/lock/release", {"key": "2", "client_id": "b"})
        await waiting

    async def test_a_node_remembers_the_last_hundred_deadlocks(self, cluster):
        await cluster.post("/lock/acquire", {"key": "k", "client_id": "a", "mode": "S"})
        for number in range(102):
            body = {"key": "k", "client_id": "a", "wait": 1 + number}
            await cluster.post("/lock/acquire", body, status=409)
            cluster.log.advance(1_000)

        deadlocks = (await cluster.get("/lock/graph"))["deadlocks"]

        assert [each["ago_s"] for each in deadlocks] == list(range(1, 101))
