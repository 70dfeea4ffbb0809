"""Tests that an owner keeps its place for a short time after its node has given up its request."""

import random

import pytest

from mufakat_server.services.lock.replicated.commands import Acquire, CancelWaits, DropWaiters, ForceRelease
from tests.services.lock.driver import Driver, copied, everything
from tests.tiers import seeds

KEEP_MS = 2_000


@pytest.fixture(params=["cancelled", "dropped"])
def driver(request) -> Driver:
    """`a` holds the lock, `b` has only its place, and `c` waits behind it."""
    driver = Driver()
    driver.acquire("a")
    driver.wait("b", node="node2")
    driver.wait("c")
    is_dropped = request.param == "dropped"
    driver.apply(DropWaiters("node2", "", KEEP_MS) if is_dropped else CancelWaits((("k", "b", "b"),), KEEP_MS))
    assert driver.told() == {"b": {"ok": False, "reason": "cancelled"}}
    assert [*driver.machine.boots] == [("node1", "boot1")]
    driver.machine = copied(driver.machine)
    return driver


def test_free_lock_waits_for_the_returning_owner(driver):
    driver.release("a")
    assert (driver.held_by("b"), driver.held_by("c"), driver.line()) == ([], [], ["b", "c"])

    driver.wait("b", waiter="again")
    driver.advance(0)

    assert [*driver.told()] == ["again"] and driver.held_by("b") == ["k"]


def test_next_waiter_gets_the_lock_when_the_place_expires(driver):
    driver.release("a")
    assert not driver.drop_waiters("node2")["more"]

    driver.advance(KEEP_MS)

    assert [*driver.told()] == ["c"] and driver.line() == []


@pytest.mark.parametrize("other", [{"mode": "S"}, {"period": "day"}])
def test_another_request_of_the_owner_starts_at_the_end(driver, other):
    driver.wait("b", waiter="other", **other)

    assert driver.line() == ["c", "b"]


def test_owner_that_stops_waiting_does_not_block_itself():
    driver = Driver()
    driver.acquire("a")
    driver.wait("b")
    driver.apply(DropWaiters("node1", "", KEEP_MS))
    driver.release("a")

    assert driver.acquire("b")["ok"]


def test_request_for_several_locks_keeps_all_its_places():
    driver = Driver()
    driver.acquire("a", key="x")
    driver.acquire_many("b", "XY", wait_ms=60_000)
    driver.wait("c", key="y", node="node2")
    driver.apply(DropWaiters("node1", "", KEEP_MS))
    driver.release("a", "x")

    driver.acquire_many("b", "YX", wait_ms=60_000)
    driver.advance(0)

    assert (driver.held_by("b"), driver.line("y")) == (["x", "y"], ["c"])


@seeds(3, 207)
def test_random_commands_never_grant_a_kept_place_and_leave_nothing_behind(seed):
    chance, driver, watched = random.Random(seed), Driver(), {}
    driver.machine.observe("xyz", watched.__setitem__)
    for step in range(300):
        owner, key, node = chance.choice("abcd"), chance.choice("xyz"), chance.choice(("node1", "node2"))
        wait_ms, value = chance.choice((0, 40, 500, 500)), chance.choice(("", "v", "value"))
        waiter = f"w{step}" if wait_ms else ""
        asked = Acquire(key, owner, chance.random() < 0.7, 300, wait_ms, waiter, node, "boot", value=value)
        if (kind := chance.random()) < 0.45:
            driver.apply(asked)
        elif kind < 0.55 and owner not in driver.machine._tables.waiters:
            driver.acquire_many(owner, chance.choice(("XY", "Yz", "xZ")), ttl_ms=300, wait_ms=wait_ms)
        elif kind < 0.7:
            driver.apply(DropWaiters(node, "", 60))
        elif kind < 0.85:
            driver.apply(ForceRelease(key))
        else:
            driver.advance(chance.choice((0, 10, 50)))
        assert "" not in driver.told()
        assert everything(copied(driver.machine)) == everything(driver.machine)
        assert all(watched.get(each, ((), 0))[1] == driver.machine.status(each)["holder_count"] for each in "xyz")
    for _ in range(10):
        driver.advance(1_000)

    assert driver.machine.used()["bytes_max"] == 0 and not driver.machine.boots
    assert driver.machine.next_due_ms() is None
