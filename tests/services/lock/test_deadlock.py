"""What a refused cycle looks like, and what the search costs. Which requests close one: `test_machine_random`."""

import pytest

from mufakat_server.services.lock.replicated import graph
from mufakat_server.services.lock.replicated import wait_lists as lines
from mufakat_server.services.lock.replicated.waiters import STEPS_PER_WORK
from tests.helpers import steps_of
from tests.services.lock.driving import Driver


@pytest.fixture
def driver() -> Driver:
    """`o1` waits for the key of `o2`, who waits for that of `o3`, and so on to `o40`."""
    driver = Driver()
    for number in range(1, 41):
        driver.acquire(f"o{number}", key=str(number))
    for number in range(1, 40):
        driver.wait(f"o{number}", key=str(number + 1))
    return driver


def step(owner: int, key: int, held_by: int) -> dict:
    return {"owner": f"o{owner}", "waits_for_key": str(key), "held_by": f"o{held_by}"}


def test_each_step_names_who_waits_for_what_and_who_has_it(driver):
    driver.release("o4", key="4")

    answer = driver.acquire("o3", key="1", wait_ms=1_000)

    assert answer == {
        "ok": False, "reason": "deadlock", "cycle": [step(3, 1, 1), step(1, 2, 2), step(2, 3, 3)], "cycle_length": 3
    }  # fmt: skip
    assert driver.line("1") == []
    assert driver.acquire("o3", key="1")["reason"] == "locked", "who does not wait closes no cycle"


def test_a_long_cycle_is_shown_in_part_with_its_length(driver):
    """Ten thousand owners with names of 256 bytes would be an answer that nothing can keep or send."""
    answer = driver.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["cycle_length"], len(answer["cycle"])) == (40, 16)
    assert answer["cycle"][:2] == [step(40, 1, 1), step(1, 2, 2)]
    assert answer["cycle"][-1] == step(15, 16, 16)


def test_a_search_that_would_take_too_long_refuses_the_request(driver, monkeypatch):
    """To let it in could close a cycle that nobody has seen."""
    monkeypatch.setattr(graph, "STEPS_MAX", 10)

    answer = driver.acquire("o40", key="1", wait_ms=1_000)

    assert (answer["ok"], answer["reason"], answer["limit"]) == (False, "overloaded", "wait_graph_max")
    assert driver.line("1") == []


def test_a_long_line_is_looked_at_once_per_request(monkeypatch):
    """Many wait for the owner, so it is searched for a cycle: but not along each of the million edges between a
    thousand waiters. What it costs counts for the turn."""
    monkeypatch.setattr(graph, "LOOKED_BACK_MAX", 0)
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")
    driver.wait("behind the last", key="own-last")

    driver.wait("last")

    assert 300 <= line.looked_at <= 2 * 300
    assert driver.context.work >= 300 // STEPS_PER_WORK


def test_a_line_is_not_searched_where_few_wait_for_the_owner():
    """They are looked at instead: none of them is in the owner's way."""
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")
    driver.wait("behind the last", key="own-last")

    driver.wait("last")

    assert line.looked_at == 0


def test_a_cycle_is_found_on_the_way_back():
    """The owner waits for one who waits for it through another one."""
    driver = Driver()
    for owner in "abc":
        driver.acquire(owner, key=owner)
    driver.wait("b", key="a")
    driver.wait("c", key="b")

    assert driver.acquire("a", key="c", wait_ms=1)["reason"] == "deadlock"


def test_nothing_is_searched_where_nobody_waits_for_the_owner():
    """A crowd whose members each hold a lock of their own: the time for all would grow with its square."""
    driver, line = crowd(300)
    driver.acquire("last", key="own-last")

    driver.wait("last")

    assert (line.looked_at, driver.context.work) == (0, 0)


def test_who_waits_for_many_locks_is_not_looked_at_whole():
    """An owner that joins one line after the other: the time for all would grow with their square."""

    def steps(lines: int) -> int:
        driver = Driver()
        for number in range(lines + 1):
            driver.acquire("holder", key=f"k{number}")
        for number in range(lines):
            driver.wait("w", key=f"k{number}")
        return steps_of(lambda: driver.wait("w", key=f"k{lines}"))

    assert steps(2_000) < steps(200) + 100


def crowd(count: int) -> tuple[Driver, "CountingValues"]:
    """They wait for `k`, and each holds a lock of its own."""
    driver = Driver()
    driver.acquire("holder")
    for number in range(count):
        driver.acquire(f"o{number}", key=f"own{number}")
        driver.wait(f"o{number}")
    lock = driver.machine._tables.locks["k"]
    lock.queue = CountingValues(lock.queue)
    return driver, lock.queue


class CountingValues(dict):
    """A line that counts how many of its waiters were handed out."""

    looked_at = 0

    def values(self):
        for value in super().values():
            self.looked_at += 1
            yield value


def test_a_hold_that_has_ended_closes_no_cycle_though_it_is_not_swept(monkeypatch):
    """`c` waits for `k`, whose hold has ended, so `a` may wait for what `c` holds. One entry sweeps one hold."""
    monkeypatch.setattr(lines, "SWEPT_PER_COMMAND_MAX", 1)
    driver = Driver()
    driver.acquire("early", key="another", ttl_ms=1_000)
    driver.acquire("a", ttl_ms=1_000)
    driver.acquire("c", key="l")
    driver.wait("c", key="k")
    driver.time_ms += 1_000

    assert driver.acquire("a", key="l", wait_ms=1_000) == {"waiting": True}
