"""Tests locks with slots (counting semaphores). `test_machine_random` covers random command orders."""

import pytest

from mufakat_server.common.wire import pack
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.replicated.envelope import encode_command
from tests.services.lock.driver import Driver, copied


@pytest.fixture
def driver() -> Driver:
    return Driver()


def take(driver: Driver, owner: str, count: int = 1, slots: int = 3, **more) -> dict:
    return driver.acquire(owner, "S", slots=slots, take=count, **more)


def test_owner_waits_when_all_slots_are_taken(driver):
    assert all(take(driver, owner)["ok"] for owner in "abc")
    refused = take(driver, "d")
    take(driver, "d", wait_ms=1_000)

    driver.release("b")

    assert (refused["reason"], [holder["take"] for holder in refused["holders"]]) == ("locked", [1, 1, 1])
    assert driver.holders() == ["a", "c", "d"]


def test_request_for_many_slots_is_not_starved_by_small_requests(driver):
    """Free slots are reserved for the first waiter."""
    take(driver, "a", 2)
    take(driver, "many", 3, wait_ms=1_000)
    assert take(driver, "one")["reason"] == "locked", "though one is free"
    take(driver, "one", wait_ms=1_000)

    driver.release("a")

    assert (driver.holders(), driver.line()) == (["many"], ["one"])


def test_request_with_another_slot_count_waits_for_all_holders(driver):
    """A new release of a program uses 5 slots and the old one uses 3. Both work, and at most 5 run at once."""
    take(driver, "old")
    refused = take(driver, "new", slots=5)
    take(driver, "newer", slots=5, wait_ms=1, waiter="newer")
    driver.advance(1)
    late = driver.told()["newer"]
    take(driver, "new", slots=5, wait_ms=1_000)
    take(driver, "old2", wait_ms=1_000)
    before = driver.holders()

    driver.release("old")
    between = driver.holders()
    driver.release("new")

    assert "held with 3 `slots`, and you asked with 5" in refused["detail"] == late["detail"]
    assert [before, between, driver.holders()] == [["old"], ["new"], ["old2"]]


@pytest.mark.parametrize("mode", ["X", "S"])
def test_holds_with_and_without_slots_exclude_each_other(driver, mode):
    take(driver, "a")

    assert driver.acquire("b", mode)["reason"] == "locked"
    driver.release("a")
    driver.acquire("b", mode)
    assert take(driver, "a")["reason"] == "locked"


def test_repeated_acquire_takes_no_additional_slots(driver):
    """A request for the same or fewer slots returns the existing hold. A request for more gets a hint."""
    token = take(driver, "a", 2)["token"]

    assert take(driver, "a")["token"] == take(driver, "a", 2)["token"] == token
    assert "fewer; release it" in take(driver, "a", 3)["detail"]
    assert take(driver, "a", 3, wait_ms=1_000)["reason"] == "deadlock"
    assert take(driver, "b")["ok"]


def test_expired_slot_is_free_even_if_it_is_not_the_oldest_hold(driver):
    """This also holds after a restart and before any entry has swept the hold."""
    take(driver, "a")
    take(driver, "b", ttl_ms=50)
    take(driver, "c")
    driver.machine = copied(driver.machine)
    driver.time_ms += 50

    assert take(driver, "d")["ok"]
    assert driver.holders() == ["a", "c", "d"]


class TestDeadlocks:
    """`a` holds a lock and waits for a slot, and a slot holder waits for that lock."""

    def test_no_deadlock_if_another_holder_can_free_a_slot(self, driver):
        take(driver, "b", slots=2)
        take(driver, "c", slots=2)
        driver.acquire("a", key="l")
        take(driver, "a", slots=2, wait_ms=1_000)

        assert driver.acquire("b", key="l", wait_ms=1_000) == {"waiting": True}
        driver.release("c")
        assert driver.holders() == ["b", "a"]

    def test_deadlock_if_no_holder_can_free_a_slot(self, driver):
        take(driver, "b", slots=2)
        take(driver, "c", slots=2)
        driver.acquire("a", key="l")
        take(driver, "a", slots=2, wait_ms=1_000)
        driver.acquire("b", key="l", wait_ms=1_000)

        answer = driver.acquire("c", key="l", wait_ms=1_000)

        assert answer["reason"] == "deadlock"
        assert answer["cycle"][0] == {"owner": "c", "waits_for_key": "l", "held_by": answer["cycle"][1]["owner"]}

    def test_deadlock_if_the_other_holders_have_too_few_slots(self, driver):
        take(driver, "b", 2)
        take(driver, "c", 1)
        driver.acquire("a", key="l")
        take(driver, "a", 2, wait_ms=1_000)

        assert driver.acquire("b", key="l", wait_ms=1_000)["reason"] == "deadlock"


def test_lock_without_slots_keeps_the_old_format(driver):
    """Earlier releases do not support slots."""
    driver.acquire("a", period="today")
    driver.wait("b")

    lengths = [len(record) for record in driver.machine.snapshot()]

    assert lengths == [3, 10, 11]
    assert encode_command(Acquire("k", "a")) == pack(["acquire", ["k", "a", True, None, 0, "", "", ""], None, None])
