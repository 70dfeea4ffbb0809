"""Compares the lock state machine with a reference model on random commands and checks invariants after every step.

A few owners compete for a few keys, so wait lists grow, cycles form, and an owner often has several requests
waiting for the same lock.
"""

import hashlib
import random

import pytest
from msgspec.structs import replace

from mufakat_server.services.lock.replicated import periods, wait_lists
from mufakat_server.services.lock.replicated.commands import Release, Renew
from tests.services.lock.comparison import Comparison, crowded
from tests.services.lock.driver import Driver, copied, everything
from tests.tiers import seeds


@pytest.fixture(autouse=True)
def periods_end(monkeypatch) -> None:
    """Makes done periods expire during a test instead of after a year."""
    monkeypatch.setattr(periods, "KEPT_MS", 300)


@pytest.mark.parametrize("joins", [False, True])
@seeds(3, nightly=27)
def test_state_machine_matches_the_reference_model(seed, joins):
    """Compares results, event order, state and next due time, with snapshot restores at random points.

    An exclusive hold excludes all other holds, waiters are served in order, and tokens increase per key.
    """
    choose = random.Random(seed)
    comparison = Comparison(joins=joins)

    for _ in range(250):
        comparison.step(choose.choice([0, 0, 0, 1, 4, 20]), crowded(choose, comparison))

    assert (comparison.longest_entry > 1) == joins
    assert comparison.longest_line >= 3
    assert comparison.most_taken >= 2
    assert comparison.deadlocks > 0


@seeds(3, nightly=37)
def test_expired_holds_and_waiters_have_no_effect_before_the_sweep(seed, monkeypatch):
    """Each entry sweeps only one hold or waiter, and most holds expire by TTL."""
    monkeypatch.setattr(wait_lists, "SWEPT_PER_ENTRY_MAX", 1)
    monkeypatch.setattr(wait_lists, "SWEPT_PER_COMMAND_MAX", 1)
    choose = random.Random(seed)
    comparison = Comparison(swept_max=1, joins=seed % 2 == 1)

    for _ in range(250):
        comparison.step(choose.choice([0, 0, 0, 0, 0, 0, 1, 20]), crowded(choose, comparison, ttls_ms=(1, 3, 5, 20)))

    assert comparison.behind > 0


@seeds(3, nightly=17)
def test_work_that_is_split_over_entries_has_the_same_result(seed, monkeypatch):
    """With one step per entry, the final outcome is unchanged, and restored replicas agree at every step."""
    choose, comparison = random.Random(seed), Comparison()
    life = []
    for _ in range(250):
        comparison.step(choose.choice([0, 0, 0, 1, 4, 20]), "advance")
        command = crowded(choose, comparison)
        if isinstance(command, Release | Renew):
            # Tokens may be assigned in a different order.
            command = replace(command, token=None)
        comparison.step(0, command)
        life.append((comparison.driver.time_ms, comparison.last, outcome(comparison.driver.machine)))
    monkeypatch.setattr(wait_lists, "STEPS_PER_ENTRY_MAX", 1)
    driver, split = Driver(), 0

    for time_ms, command, expected in life:
        driver.advance(time_ms - driver.time_ms)
        split += settle(driver)
        while not isinstance(command, str) and driver.apply(command).get("more"):
            pass
        split += settle(driver)
        assert outcome(driver.machine) == expected

    assert split > 0


@seeds(3, nightly=17)
def test_commands_may_arrive_while_waiters_are_left_over(seed, monkeypatch):
    """With one step per entry, requests pass waiters that are only delayed. Every request still gets one outcome."""
    monkeypatch.setattr(wait_lists, "STEPS_PER_ENTRY_MAX", 1)
    choose, driver = random.Random(seed), Driver()
    waiting, told = [], []
    for turn in range(20):
        driver.acquire("writer")
        for number in range(16):
            if number == 8:
                driver.release("writer")
                told += driver.told()
            owner, id, period = choose.choice("abcdefgh"), f"{turn}-{number}", choose.choice(["", "", "", "today"])
            ttl_ms = choose.choice([1, 50])
            result = driver.acquire(owner, "S", wait_ms=100, waiter=id, ttl_ms=ttl_ms, period=period)
            waiting += [id] if "waiting" in result else []
            told += driver.told()
            driver.time_ms += choose.choice([0, 0, 1])
            assert everything(copied(driver.machine)) == everything(driver.machine)
        while driver.machine.next_due_ms() is not None:
            told += [outcome.waiter for _, outcome in driver.advance(10)]

    assert waiting and [id for id in waiting if told.count(id) != 1] == []


def settle(driver: Driver) -> int:
    """Applies entries until nothing is due and returns their number."""
    count = 0
    while (due_ms := driver.machine.next_due_ms()) is not None and due_ms <= driver.time_ms:
        assert everything(copied(driver.machine)) == everything(driver.machine)
        driver.advance(0)
        count += 1
    return count


def outcome(machine) -> tuple:
    """Returns the holds and the waiters in order, without tokens."""
    holds, places = machine._tables.holds.values(), machine._tables.waiters.values()
    held = sorted((hold.key, hold.owner, hold.exclusive, hold.expires_ms, hold.period) for hold in holds)
    return held, [(place.id, [listener.id for listener in place.listeners]) for place in places]


def digest(seed: int) -> str:
    """Returns a hash of the events and the final state of one random run."""
    choose = random.Random(seed)
    comparison = Comparison()
    hashed = hashlib.sha256()
    for _ in range(500):
        comparison.step(choose.choice([0, 0, 0, 1, 4, 20]), crowded(choose, comparison))
        hashed.update(repr(comparison.driver.events).encode())
    hashed.update(repr(everything(comparison.driver.machine)).encode())
    return hashed.hexdigest()
