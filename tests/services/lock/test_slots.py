"""Locks with slots: so many may have one at a time. `test_machine_random` proves the same for any order of things;
here is what must happen in each case."""

import pytest

from mufakat_server.common.wire import pack
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.replicated.envelope import encode_command
from tests.services.lock.driving import Driver, copied


@pytest.fixture
def driver() -> Driver:
    return Driver()


def take(driver: Driver, owner: str, count: int = 1, slots: int = 3, **more) -> dict:
    return driver.acquire(owner, "S", slots=slots, take=count, **more)


def test_so_many_have_the_lock_and_the_next_one_waits(driver):
    assert all(take(driver, owner)["ok"] for owner in "abc")
    refused = take(driver, "d")
    take(driver, "d", wait_ms=1_000)

    driver.release("b")

    assert (refused["reason"], [holder["take"] for holder in refused["holders"]]) == ("locked", [1, 1, 1])
    assert driver.holders() == ["a", "c", "d"]


def test_who_asks_for_many_is_not_starved_by_those_who_ask_for_one(driver):
    """Slots that come free are kept for the first in line."""
    take(driver, "a", 2)
    take(driver, "many", 3, wait_ms=1_000)
    assert take(driver, "one")["reason"] == "locked", "though one is free"
    take(driver, "one", wait_ms=1_000)

    driver.release("a")

    assert (driver.holders(), driver.line()) == (["many"], ["one"])


def test_who_says_another_number_waits_until_the_others_have_gone(driver):
    """A new release of a program says 5 where the old one says 3: both work, and never more than 5 at one time."""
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
def test_who_asks_without_slots_waits_until_the_others_have_gone(driver, mode):
    take(driver, "a")

    assert driver.acquire("b", mode)["reason"] == "locked"
    driver.release("a")
    driver.acquire("b", mode)
    assert take(driver, "a")["reason"] == "locked"


def test_an_owner_has_its_slots_once(driver):
    """It asks again for what it has, and gets the same; for more, it is told what to do."""
    token = take(driver, "a", 2)["token"]

    assert take(driver, "a")["token"] == take(driver, "a", 2)["token"] == token
    assert "fewer; release it" in take(driver, "a", 3)["detail"]
    assert take(driver, "a", 3, wait_ms=1_000)["reason"] == "deadlock"
    assert take(driver, "b")["ok"]


def test_a_slot_whose_time_is_over_is_free_wherever_its_holder_stands(driver):
    """Also after a restart, and before any entry has swept it."""
    take(driver, "a")
    take(driver, "b", ttl_ms=50)
    take(driver, "c")
    driver.machine = copied(driver.machine)
    driver.time_ms += 50

    assert take(driver, "d")["ok"]
    assert driver.holders() == ["a", "c", "d"]


class TestDeadlocks:
    """`a` has a lock and waits for a slot; who has one of the slots waits for that lock."""

    def test_a_cycle_is_none_where_somebody_else_may_make_room(self, driver):
        take(driver, "b", slots=2)
        take(driver, "c", slots=2)
        driver.acquire("a", key="l")
        take(driver, "a", slots=2, wait_ms=1_000)

        assert driver.acquire("b", key="l", wait_ms=1_000) == {"waiting": True}
        driver.release("c")
        assert driver.holders() == ["b", "a"]

    def test_it_is_one_where_nobody_is_left_who_could(self, driver):
        take(driver, "b", slots=2)
        take(driver, "c", slots=2)
        driver.acquire("a", key="l")
        take(driver, "a", slots=2, wait_ms=1_000)
        driver.acquire("b", key="l", wait_ms=1_000)

        answer = driver.acquire("c", key="l", wait_ms=1_000)

        assert answer["reason"] == "deadlock"
        assert answer["cycle"][0] == {"owner": "c", "waits_for_key": "l", "held_by": answer["cycle"][1]["owner"]}

    def test_it_is_one_where_the_others_have_too_few(self, driver):
        take(driver, "b", 2)
        take(driver, "c", 1)
        driver.acquire("a", key="l")
        take(driver, "a", 2, wait_ms=1_000)

        assert driver.acquire("b", key="l", wait_ms=1_000)["reason"] == "deadlock"


def test_a_lock_without_slots_is_written_as_before(driver):
    """Nodes and files of earlier releases know no slots."""
    driver.acquire("a", period="today")
    driver.wait("b")

    lengths = [len(record) for record in driver.machine.snapshot()]

    assert lengths == [3, 10, 11]
    assert encode_command(Acquire("k", "a")) == pack(["acquire", ["k", "a", True, None, 0, "", "", ""], None, None])
