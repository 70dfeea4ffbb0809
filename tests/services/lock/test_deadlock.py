"""Tests the `deadlock` error and the cost of the cycle search. `test_machine_random` covers which requests
deadlock."""

import pytest

from mufakat_server.services.lock.replicated import graph, wait_lists
from mufakat_server.services.lock.replicated.waiters import STEPS_PER_WORK
from tests.helpers import count_instructions
from tests.services.lock.driver import Driver


@pytest.fixture
def driver() -> Driver:
    """A chain of 40 owners in which `o1` waits for `o2`, `o2` waits for `o3`, and so on."""
    driver = Driver()
    for number in range(1, 41):
        driver.acquire(f"o{number}", key=str(number))
    for number in range(1, 40):
        driver.wait(f"o{number}", key=str(number + 1))
    return driver


def step(owner: int, key: int, held_by: int) -> dict:
    return {"owner": f"o{owner}", "waits_for_key": str(key), "held_by": f"o{held_by}"}


def test_each_cycle_step_names_the_owner_key_and_holder(driver):
    driver.release("o4", key="4")

    answer = driver.acquire("o3", key="1", wait_ms=1_000)

    assert answer == {
        "ok": False, "reason": "deadlock", "cycle": [step(3, 1, 1), step(1, 2, 2), step(2, 3, 3)], "cycle_length": 3
    }  # fmt: skip
    assert driver.line("1") == []
    assert driver.acquire("o3", key="1")["reason"] == "locked", "a request without a wait cannot deadlock"


def test_long_cycle_is_truncated_and_reports_its_length(driver):
    """A cycle of ten thousand owners with 256-byte names would be too large to store or send."""
    answer = driver.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["cycle_length"], len(answer["cycle"])) == (40, 16)
    assert answer["cycle"][:2] == [step(40, 1, 1), step(1, 2, 2)]
    assert answer["cycle"][-1] == step(15, 16, 16)


def test_request_is_rejected_if_the_search_would_take_too_long(driver, monkeypatch):
    """Accepting the request could create an undetected deadlock."""
    monkeypatch.setattr(graph, "STEPS_MAX", 10)

    answer = driver.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["ok"], answer["reason"], answer["limit"]) == (False, "overloaded", "wait_graph_max")
    assert driver.line("1") == []


def test_long_wait_list_is_scanned_once_per_request(monkeypatch):
    """The full search must be linear, although 1,000 waiters have a million edges. Its cost counts as work."""
    monkeypatch.setattr(graph, "LOOKED_BACK_MAX", 0)
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")
    driver.wait("behind the last", key="own-last")

    driver.wait("last")

    assert 300 <= line.looked_at <= 2 * 300
    assert driver.context.work >= 300 // STEPS_PER_WORK


def test_wait_list_is_not_scanned_if_few_owners_wait_for_the_requester():
    """The search checks those few owners instead, and finds that they do not block the requester."""
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")
    driver.wait("behind the last", key="own-last")

    driver.wait("last")

    assert line.looked_at == 0


def test_backward_search_finds_a_cycle():
    """`a` requests the lock of `c`, which waits for `a` through `b`."""
    driver = Driver()
    for owner in "abc":
        driver.acquire(owner, key=owner)
    driver.wait("b", key="a")
    driver.wait("c", key="b")

    assert driver.acquire("a", key="c", wait_ms=1)["reason"] == "deadlock"


def test_no_search_runs_if_no_owner_waits_for_the_requester():
    """Otherwise the total cost would be quadratic when many waiters each hold a lock of their own."""
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")

    driver.wait("last")

    assert (line.looked_at, driver.context.work) == (0, 0)


def test_search_cost_is_independent_of_the_waits_of_the_requester():
    """Otherwise the total cost would be quadratic for an owner that joins many wait lists."""

    def steps(lines: int) -> int:
        driver = Driver()
        for number in range(lines + 1):
            driver.acquire("holder", key=f"k{number}")
        for number in range(lines):
            driver.wait("w", key=f"k{number}")
        return count_instructions(lambda: driver.wait("w", key=f"k{lines}"))

    assert steps(2_000) < steps(200) + 100


def crowd(count: int) -> tuple[Driver, "CountingValues"]:
    """Creates `count` owners that wait for `k` and each hold another lock. Returns the driver and the wait list."""
    driver = Driver()
    driver.acquire("holder")
    for number in range(count):
        driver.acquire(f"o{number}", key=f"own{number}")
        driver.wait(f"o{number}")
    lock = driver.machine._tables.locks["k"]
    lock.queue = CountingValues(lock.queue)
    return driver, lock.queue


class CountingValues(dict):
    """A wait list that counts how many waiters were iterated over."""

    looked_at = 0

    def values(self):
        for value in super().values():
            self.looked_at += 1
            yield value


def test_expired_hold_causes_no_deadlock_before_it_is_swept(monkeypatch):
    """`c` waits for `k`, but the hold of `a` on `k` has expired. Each entry sweeps only one hold."""
    monkeypatch.setattr(wait_lists, "SWEPT_PER_COMMAND_MAX", 1)
    driver = Driver()
    driver.acquire("early", key="another", ttl_ms=1_000)
    driver.acquire("a", ttl_ms=1_000)
    driver.acquire("c", key="l")
    driver.wait("c", key="k")
    driver.time_ms += 1_000

    assert driver.acquire("a", key="l", wait_ms=1_000) == {"waiting": True}
