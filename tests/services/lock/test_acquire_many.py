"""Tests `acquire_many`, which grants several locks atomically. `test_machine_random` covers random orders."""

import sys
from itertools import count

import pytest

from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, CancelWait, Release
from mufakat_server.services.replicated.versions import KNOWN, RaiseVersion
from tests.services.lock.driver import Driver, LockLog, copied
from tests.services.lock.test_routes import in_line, started


@pytest.fixture
def driver() -> Driver:
    return Driver()


def held(driver: Driver, owner: str) -> list[str]:
    keys = driver.machine.page("", "", 100)
    return [key for key in keys if owner in [each["owner"] for each in driver.machine.status(key)["holders"]]]


def test_all_are_granted_or_none(driver):
    driver.acquire("a", key="y")

    refused = driver.acquire_many("b", "XYZ")
    granted = driver.acquire_many("c", "XZ")

    assert (refused["reason"], refused["key"], refused["holders"][0]["owner"]) == ("locked", "y", "a")
    assert [(row["key"], row["token"]) for row in granted["locks"]] == [("x", 2), ("z", 3)]
    assert held(driver, "b") == []


def test_waiter_holds_no_lock_until_it_gets_all(driver):
    """The wait survives a restart."""
    driver.acquire("a", key="x")
    driver.acquire("a", key="y")
    assert driver.acquire_many("b", "XYZ", wait_ms=1_000) == {"waiting": True}
    driver.machine = copied(driver.machine)

    driver.release("a", key="x")
    before = held(driver, "b")
    driver.release("a", key="y")

    assert (before, held(driver, "b")) == ([], ["x", "y", "z"])
    assert list(driver.told()) == ["b"]


@pytest.mark.parametrize("keys", ["XY", "YX"])
def test_timeout_names_the_holder_that_blocked_the_request(driver, keys):
    """The result must not name another waiter, or an owner that gets a reserved lock as soon as the wait ends."""
    driver.acquire("holder", key="y")
    driver.acquire_many("first", keys, wait_ms=100)
    driver.acquire_many("second", keys, wait_ms=100)
    driver.wait("behind", key="x")
    refused = driver.acquire_many("third", keys)

    driver.advance(100)

    told = [refused, driver.told()["first"], driver.told()["second"]]
    assert [(each["key"], each["current"]["owner"]) for each in told] == [("y", "holder")] * 3
    assert held(driver, "behind") == ["x"]


def test_small_requests_do_not_starve_a_large_one(driver):
    """A free lock is reserved for the first waiter in its wait list."""
    driver.acquire("a", key="x")
    driver.acquire_many("large", "XY", wait_ms=1_000)

    refused = driver.acquire("small", key="y")
    driver.wait("small", key="y")
    driver.release("a", key="x")

    assert (refused["reason"], refused["holders"], refused["queue_length"]) == ("locked", [], 1)
    assert held(driver, "large") == ["x", "y"]
    assert driver.line("y") == ["small"]


def test_two_requests_with_opposite_key_orders_do_not_deadlock(driver):
    driver.acquire("a", key="x")
    driver.acquire("a", key="y")
    driver.acquire_many("b", "XY", wait_ms=1_000)
    driver.acquire_many("c", "YX", wait_ms=1_000)

    driver.release("a", key="y")
    driver.release("a", key="x")
    first = held(driver, "b"), held(driver, "c")
    driver.release("b", key="x")
    driver.release("b", key="y")

    assert (first, held(driver, "c")) == ((["x", "y"], []), ["x", "y"])


def test_a_cycle_over_one_of_the_locks_is_a_deadlock(driver):
    driver.acquire("a", key="x")
    driver.acquire("b", key="z")
    driver.acquire_many("a", "YZ", wait_ms=1_000)

    assert driver.acquire_many("b", "VX", wait_ms=1_000)["reason"] == "deadlock"


def test_owner_that_holds_one_of_the_locks_is_rejected(driver):
    """`acquire_many` exists to avoid holding one lock while waiting for others."""
    driver.acquire("a", key="x")

    refused = driver.acquire_many("a", "XY")

    assert (refused["key"], refused["detail"][:31]) == ("x", "You hold one of these locks you")
    assert driver.acquire_many("a", "XY", wait_ms=1_000)["reason"] == "deadlock"


@pytest.mark.parametrize("ends", ["cancelled", "late", "dropped"])
def test_ended_wait_leaves_all_wait_lists(driver, ends):
    driver.acquire("a", key="x")
    driver.acquire_many("b", "XY", wait_ms=100)
    driver.wait("c", key="y")

    if ends == "cancelled":
        driver.cancel("b", "b", key="y")
    elif ends == "late":
        driver.advance(100)
    else:
        driver.drop_waiters("node1")

    assert driver.line("x") == []
    assert held(driver, "c") == ([] if ends == "dropped" else ["y"])


@pytest.mark.parametrize("named", "xyz")
def test_cancelling_one_key_ends_all_holds_of_the_request(driver, named):
    """A retry that found only some of the holds would be rejected as a deadlock. The owner's other holds remain."""
    driver.acquire("a", key="v", wait_ms=1_000)
    driver.acquire_many("a", "XYZ", wait_ms=1_000)
    driver.acquire("a", key="w", wait_ms=1_000)
    driver.wait("b", key="z")

    driver.cancel("a", "a", key=named)

    assert (held(driver, "a"), held(driver, "b")) == (["v", "w"], ["z"])
    assert driver.acquire_many("a", "XYZ", wait_ms=1_000) == {"waiting": True}


@pytest.mark.parametrize(("version", "left"), [(7, 31), (8, 0)])
@pytest.mark.parametrize("named", ["k0", "k31"])
def test_cancellation_ends_the_holds_of_other_keys_from_version_8_on(version, left, named):
    log = LockLog()
    log(RaiseVersion(version))
    log(AcquireMany(tuple((f"k{number}", True) for number in range(32)), "a", wait_ms=1_000, waiter="1"))

    log(CancelWait(named, "a", "1"))

    assert log.machine.inner.statistics().holds == left


def test_retry_gets_the_same_locks():
    log = LockLog()
    command = AcquireMany((("x", True), ("y", True)), "a", wait_ms=1_000, waiter="1")

    first, again = log(command, "key"), log(command, "key")
    log(Release("x", "a"))
    later = log(command, "key")

    assert again == {**first, "replayed": True}
    assert later == {"ok": False, "reason": "not_held", "replayed": True}


def test_cost_is_independent_of_the_total_number_of_locks(driver):
    """Compares the number of function calls with 100 locks and with 100,000 locks."""

    def calls(name: str) -> int:
        counter = count()
        sys.setprofile(lambda _, event, __: next(counter) if event == "call" else None)
        try:
            driver.acquire_many(name, "ABCD")
            driver.acquire(name, "S", key=name, slots=3)
            driver.acquire_many(f"{name}2", "ABCD", wait_ms=1_000)
            for key in "abcd":
                driver.release(name, key=key)
        finally:
            sys.setprofile(None)
        for key in "abcd":
            driver.release(f"{name}2", key=key)
        return next(counter)

    numbers = iter(range(100_000))
    for number in numbers:
        if number == 100:
            few = calls("few")
        driver.machine._tables.add_hold(Acquire(f"k{number}", f"o{number}"), "", ())

    # The margin allows for the additional levels of a large sorted set.
    assert calls("many") <= few * 1.2


def test_leaving_many_wait_lists_is_cheap_per_lock(driver):
    """A thousand waiters for 32 locks each can time out at once. The cost is measured in function calls per lock."""
    keys, calls = [f"k{number}" for number in range(32)], count()
    driver.acquire("a", key="k31")
    for number in range(100):
        driver.apply(AcquireMany(tuple((key, True) for key in keys), f"o{number}", None, 10, f"w{number}", "n", "b"))

    sys.setprofile(lambda _, event, __: next(calls) if event == "call" else None)
    try:
        driver.advance(10)
        while driver.machine.next_due_ms() is not None:
            driver.advance(0)
    finally:
        sys.setprofile(None)

    assert driver.machine.statistics().waiters == 0
    assert next(calls) < 100 * len(keys) * 11


class TestOverHttp:
    @pytest.fixture(autouse=True)
    def all_know_it(self, cluster):
        cluster.log.apply(RaiseVersion(KNOWN))

    async def test_each_lock_has_its_own_token_and_is_released_separately(self, cluster):
        body = {"locks": [{"key": "a"}, {"name": "b", "mode": "S"}], "client_id": "c", "ttl": 5}

        answer = await cluster.post("/lock/acquire_many", body)

        assert answer == {
            "ok": True,
            "locks": [
                {"key": "a", "token": 1, "mode": "exclusive", "expires_in_s": 5.0},
                {"key": "b", "token": 2, "mode": "shared", "expires_in_s": 5.0},
            ],
        }
        assert (await cluster.post("/lock/release", {"key": "a", "client_id": "c", "token": 1}))["ok"]
        assert (await cluster.get("/lock/status?key=b"))["held"]

    async def test_single_lock_has_the_same_response_format(self, cluster):
        one = {"locks": [{"key": "a"}]}

        granted = await cluster.post("/lock/acquire_many", {**one, "client_id": "c"})
        refused = await cluster.post("/lock/acquire_many", {**one, "client_id": "d"})

        assert granted == {"ok": True, "locks": [{"key": "a", "token": 1, "mode": "exclusive", "expires_in_s": None}]}
        assert (refused["reason"], refused["key"]) == ("locked", "a")

    async def test_cancelled_waiter_leaves_and_the_next_gets_all_locks(self, cluster):
        body = {"locks": [{"key": "a"}, {"key": "b"}], "wait": 30}
        await cluster.post("/lock/acquire", {"key": "b", "client_id": "first"})
        leaves = started(cluster.post("/lock/acquire_many", {**body, "client_id": "leaves"}, node="node2"))
        await in_line(cluster, 1, "a")
        stays = started(cluster.post("/lock/acquire_many", {**body, "client_id": "stays"}))
        await in_line(cluster, 2, "a")

        leaves.cancel()
        await in_line(cluster, 1, "a")
        await cluster.post("/lock/release", {"key": "b", "client_id": "first"})

        assert [row["key"] for row in (await stays)["locks"]] == ["a", "b"]


async def test_error_response_for_a_single_lock_has_no_lock_fields(cluster):
    """The error must match /openapi.json and have the same fields as for several locks."""
    headers = {"Idempotency-Key": "one"}
    await cluster.post("/lock/acquire_many", {"client_id": "a", "locks": [{"key": "x"}]}, headers=headers)

    refused = await cluster.post(
        "/lock/acquire_many", {"client_id": "a", "locks": [{"key": "y"}]}, headers=headers, status=422
    )

    assert refused.keys() == {"ok", "reason", "detail"}
