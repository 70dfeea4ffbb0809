"""Tests the `deadlock` error and the cost of the cycle search. `test_machine_random` covers which requests
deadlock."""

import pytest

from mufakat_server.services.lock.replicated import deadlock_detection, wait_lists
from mufakat_server.services.lock.replicated.waiters import STEPS_PER_WORK
from tests.helpers import count_instructions
from tests.services.lock.driver import Driver


@pytest.fixture
def chain(driver) -> Driver:
    """A chain of 40 owners in which `o1` waits for `o2`, `o2` waits for `o3`, and so on."""
    for number in range(1, 41):
        driver.acquire(f"o{number}", key=str(number))
    for number in range(1, 40):
        driver.wait(f"o{number}", key=str(number + 1))
    return driver


def step(owner: int, key: int, held_by: int) -> dict:
    return {"owner": f"o{owner}", "waits_for_key": str(key), "held_by": f"o{held_by}"}


def test_long_cycle_is_truncated_and_reports_its_length(chain):
    """A cycle of ten thousand owners with 256-byte names would be too large to store or send."""
    answer = chain.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["cycle_length"], len(answer["cycle"])) == (40, 16)
    assert answer["cycle"][:2] == [step(40, 1, 1), step(1, 2, 2)]
    assert answer["cycle"][-1] == step(15, 16, 16)


def test_request_is_rejected_if_the_search_would_take_too_long(chain, monkeypatch):
    """Accepting the request could create an undetected deadlock."""
    monkeypatch.setattr(deadlock_detection, "STEPS_MAX", 10)

    answer = chain.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["ok"], answer["reason"], answer["limit"]) == (False, "overloaded", "wait_graph_max")
    assert chain.line("1") == []


def test_long_wait_list_is_scanned_once_per_request(driver, line, monkeypatch):
    """The full search must be linear, although 1,000 waiters have a million edges. Its cost counts as work."""
    monkeypatch.setattr(deadlock_detection, "LOOKED_BACK_MAX", 0)
    driver.wait("behind the last", key="own-last")

    driver.wait("last")

    assert 300 <= line.looked_at <= 2 * 300
    assert driver.context.work >= 300 // STEPS_PER_WORK


def test_wait_list_is_not_scanned_if_few_owners_wait_for_the_requester(driver, line):
    """The search checks those few owners instead. If there are none, no search runs at all. Otherwise the total cost
    would be quadratic when many waiters each hold a lock of their own."""
    driver.acquire("alone", key="own-alone")
    driver.wait("alone")
    assert driver.context.work == 0

    driver.wait("behind the last", key="own-last")
    driver.wait("last")

    assert line.looked_at == 0


@pytest.mark.long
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


@pytest.fixture
def line(driver) -> CountingValues:
    """The wait list of `k`, with 300 owners that each hold another lock. The owner `last` also holds a lock."""
    driver.acquire("holder")
    driver.acquire("last", key="own-last")
    for number in range(300):
        driver.acquire(f"o{number}", key=f"own{number}")
        driver.wait(f"o{number}")
    lock = driver.machine._tables.locks["k"]
    lock.queue = CountingValues(lock.queue)
    return lock.queue


class CountingValues(dict):
    """A wait list that counts how many waiters were iterated over."""

    looked_at = 0

    def values(self):
        for value in super().values():
            self.looked_at += 1
            yield value


def test_expired_hold_causes_no_deadlock_before_it_is_swept(driver, monkeypatch):
    """`c` waits for `k`, but the hold of `a` on `k` has expired. Each entry sweeps only one hold."""
    monkeypatch.setattr(wait_lists, "SWEPT_PER_COMMAND_MAX", 1)
    driver.acquire("early", key="another", ttl_ms=1_000)
    driver.acquire("a", ttl_ms=1_000)
    driver.acquire("c", key="l")
    driver.wait("c", key="k")
    driver.time_ms += 1_000

    assert driver.acquire("a", key="l", wait_ms=1_000) == {"waiting": True}


@pytest.mark.parametrize(("take", "askers", "is_deadlock"), [(1, "b", False), (1, "bc", True), (2, "b", True)])
def test_wait_for_slots_is_a_deadlock_only_if_the_other_holders_free_too_few(driver, take, askers, is_deadlock):
    """`a` holds `l` and waits for `take` slots. `b` has `take` slots and `c` has one. The askers wait for `l`."""
    driver.acquire("a", key="l")
    for owner, count in (("b", take), ("c", 1), ("a", take)):
        driver.acquire(owner, "S", slots=take + 1, take=count, wait_ms=1_000)

    *_, answer = [driver.acquire(owner, key="l", wait_ms=1_000) for owner in askers]

    if is_deadlock:
        first, second, *_ = answer["cycle"]
        assert first == {"owner": askers[-1], "waits_for_key": "l", "held_by": second["owner"]}
    else:
        assert answer == {"waiting": True}
