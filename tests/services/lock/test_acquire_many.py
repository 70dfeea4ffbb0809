"""Tests `acquire_many`, which grants several locks atomically. `test_machine_random` covers random orders."""

import asyncio
import sys
from collections.abc import Callable
from itertools import count, product

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait
from tests.services.lock.driver import LockLog, in_line


@pytest.mark.parametrize("keys", ["XY", "YX"])
def test_rejection_names_the_lock_and_holder_that_blocked_the_request(driver, keys):
    """The result must not name another waiter, or an owner that gets a reserved lock as soon as the wait ends."""
    driver.acquire("holder", key="y")
    driver.acquire_many("first", keys, wait_ms=100)
    driver.acquire_many("second", keys, wait_ms=100)
    driver.wait("behind", key="x")
    refused = driver.acquire_many("third", keys)
    reserved = driver.acquire("small", key="x")

    driver.advance(100)

    told = [refused, driver.told()["first"], driver.told()["second"]]
    assert [(each["key"], each["current"]["owner"]) for each in told] == [("y", "holder")] * 3
    assert refused["holders"][0]["owner"] == "holder"
    assert (reserved["reason"], reserved["holders"], reserved["queue_length"]) == ("locked", [], 3)
    assert driver.held_by("behind") == ["x"]


@pytest.mark.parametrize("named", "xyz")
def test_cancelling_one_key_ends_all_holds_of_the_request(driver, named):
    """A retry that found only some of the holds would be rejected as a deadlock. The owner's other holds remain."""
    driver.acquire("a", key="v", wait_ms=1_000)
    driver.acquire_many("a", "XYZ", wait_ms=1_000)
    driver.acquire("a", key="w", wait_ms=1_000)
    driver.wait("b", key="z")

    driver.cancel("a", "a", key=named)

    assert (driver.held_by("a"), driver.held_by("b")) == (["v", "w"], ["z"])
    assert driver.acquire_many("a", "XYZ", wait_ms=1_000) == {"waiting": True}


@pytest.mark.parametrize(("version", "left"), [(7, 31), (8, 0)])
@pytest.mark.parametrize("named", ["k0", "k31"])
def test_cancellation_ends_the_holds_of_other_keys_from_version_8_on(version, left, named):
    log = LockLog()
    log(RaiseVersion(version))
    log(AcquireMany(tuple((f"k{number}", True) for number in range(32)), "a", wait_ms=1_000, waiter="1"))

    log(CancelWait(named, "a", "1"))

    assert log.machine.inner.statistics().holds == left


def test_second_request_for_the_same_locks_joins_the_wait(driver):
    driver.acquire("a", key="x")
    driver.acquire_many("b", "XY", wait_ms=1_000)

    again = AcquireMany((("y", True), ("x", True)), "b", wait_ms=1_000, waiter="again")

    assert driver.apply(again) == {"waiting": True, "waiter": "b"}


def count_calls(work: Callable[[], None]) -> int:
    """Returns the number of Python function calls during `work`."""
    counter = count()
    sys.setprofile(lambda _, event, __: next(counter) if event == "call" else None)
    try:
        work()
    finally:
        sys.setprofile(None)
    return next(counter)


@pytest.mark.long
def test_cost_is_independent_of_the_total_number_of_locks(driver):
    """Compares the number of function calls with 100 locks and with 20,000 locks."""

    def hand_over(name: str) -> None:
        driver.acquire_many(name, "ABCD")
        driver.acquire(name, "S", key=name, slots=3)
        driver.acquire_many(f"{name}2", "ABCD", wait_ms=1_000)
        for owner, key in product((name, f"{name}2"), "abcd"):
            driver.release(owner, key=key)

    for number in range(20_000):
        if number == 100:
            few = count_calls(lambda: hand_over("few"))
        driver.machine._tables.add_hold(Acquire(f"k{number}", f"o{number}"), "", ())

    # The margin allows for the additional levels of a large sorted set.
    assert count_calls(lambda: hand_over("many")) <= few * 1.2


def test_leaving_many_wait_lists_is_cheap_per_lock(driver):
    """A thousand waiters for 32 locks each can time out at once. The cost is measured in function calls per lock."""
    keys = [f"k{number}" for number in range(32)]
    driver.acquire("a", key="k31")
    for number in range(100):
        driver.apply(AcquireMany(tuple((key, True) for key in keys), f"o{number}", None, 10, f"w{number}", "n", "b"))

    def time_out() -> None:
        driver.advance(10)
        while driver.machine.next_due_ms() is not None:
            driver.advance(0)

    assert count_calls(time_out) < 100 * len(keys) * 11
    assert driver.machine.statistics().waiters == 0


async def test_cancelled_waiter_leaves_and_the_next_gets_all_locks_with_their_own_tokens(cluster):
    cluster.log.apply(RaiseVersion(KNOWN))
    body = {"locks": [{"key": "a"}, {"name": "b", "mode": "S"}], "wait": 30, "ttl": 5}
    await cluster.post("/lock/acquire", {"key": "b", "client_id": "first"})
    leaves = asyncio.create_task(cluster.post("/lock/acquire_many", {**body, "client_id": "leaves"}, "node2"))
    await in_line(cluster, 1, "a")
    stays = asyncio.create_task(cluster.post("/lock/acquire_many", {**body, "client_id": "stays"}))
    await in_line(cluster, 2, "a")

    leaves.cancel()
    await in_line(cluster, 1, "a")
    await cluster.post("/lock/release", {"key": "b", "client_id": "first"})

    assert (await stays)["locks"] == [
        {"key": "a", "token": 2, "mode": "exclusive", "expires_in_s": 5.0},
        {"key": "b", "token": 3, "mode": "shared", "expires_in_s": 5.0},
    ]


async def test_response_for_a_single_lock_has_the_format_for_several_locks(cluster):
    """An error must match /openapi.json, so it has no lock fields."""
    path, key = "/lock/acquire_many", {"Idempotency-Key": "one"}

    granted = await cluster.post(path, {"locks": [{"key": "a"}], "client_id": "c"}, headers=key)
    refused = await cluster.post(path, {"locks": [{"key": "a"}], "client_id": "d"})
    error = await cluster.post(path, {"locks": [{"key": "b"}], "client_id": "c"}, headers=key, status=422)

    assert granted == {"ok": True, "locks": [{"key": "a", "token": 1, "mode": "exclusive", "expires_in_s": None}]}
    assert (refused["reason"], refused["key"]) == ("locked", "a")
    assert error.keys() == {"ok", "reason", "detail"}
