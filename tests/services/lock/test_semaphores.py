"""Tests semaphores whose requests have different values of `slots`."""

import asyncio
import random

import pytest

import mufakat
import mufakat.testing
from mufakat_server.services.base.replicated.versions import KNOWN, MIXED_SLOTS_SINCE, RaiseVersion
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.lock.replicated.wait_lists import STEPS_PER_ENTRY_MAX
from tests.services.lock.comparison import Comparison, crowded
from tests.services.lock.driver import LockLog
from tests.tiers import seeds

WAIT_MS = 60_000


def test_lowest_value_applies_until_its_holder_releases(driver):
    for owner, slots in (("a", 4), ("low", 3), ("b", 4)):
        assert driver.acquire(owner, "S", slots=slots)["ok"]
    for owner in "cde":
        driver.wait(owner, "S", slots=4)

    driver.release("low")

    assert (list(driver.told()), driver.line()) == (["c", "d"], ["e"])


def test_later_requests_wait_behind_one_with_a_lower_value(driver):
    """Otherwise the request would starve, and a deploy could never lower the limit."""
    for owner in "ab":
        driver.acquire(owner, "S", slots=4)
    driver.wait("low", "S", slots=2)
    driver.wait("c", "S", slots=4)

    driver.release("a")

    assert (list(driver.told()), driver.line()) == (["low"], ["c"])


@pytest.mark.parametrize("mode", ["S", "X"])
def test_semaphore_conflicts_with_other_modes(driver, mode):
    driver.acquire("a", "S", slots=5)
    driver.acquire("a", mode, key="other")

    results = [driver.acquire("b", mode), driver.acquire("b", "S", key="other", slots=5)]

    assert [result["reason"] for result in results] == ["locked", "locked"]


def test_owner_that_asks_again_with_a_higher_value_keeps_its_hold_or_its_place(driver):
    held = driver.acquire("a", "S", slots=1)
    driver.wait("b", "S", slots=1)

    results = [driver.acquire(owner, "S", slots=2, wait_ms=WAIT_MS) for owner in "ab"]

    assert results == [held, {"waiting": True, "waiter": "b"}]


@pytest.mark.parametrize(("low", "reason"), [("c", None), ("b", "deadlock")])
def test_lower_value_causes_a_deadlock_only_if_its_holder_cannot_release(driver, low, reason):
    """`a` holds `l` and waits for two slots. `b` and `c` have one slot each, and `b` asks for `l`."""
    driver.acquire("a", key="l")
    for owner in "bc":
        driver.acquire(owner, "S", slots=2 if owner == low else 3)
    driver.wait("a", "S", slots=3, take=2)

    result = driver.acquire("b", key="l", wait_ms=WAIT_MS)

    assert result.get("reason") == reason


def test_waiters_of_the_old_rule_get_their_slots_after_the_raise_in_bounded_steps():
    log, keys = LockLog(), [f"key{number}" for number in range(STEPS_PER_ENTRY_MAX + 1)]
    log(RaiseVersion(MIXED_SLOTS_SINCE - 1))
    for key in keys:
        log(Acquire(key, "old", False, slots=5))
        log(Acquire(key, f"new-{key}", False, None, WAIT_MS, key, slots=6))

    log(RaiseVersion(KNOWN))
    waiters = [log.machine.inner.statistics().waiters]
    while log.machine.next_due_ms() == log.time_ms:
        log.advance(0)
        waiters.append(log.machine.inner.statistics().waiters)

    assert waiters == [len(keys), 1, 0]


@seeds(3, nightly=47)
def test_state_machine_matches_the_reference_model_before_and_after_the_raise(seed):
    """Most requests are for slots, so that the deadlock search and the reordering meet different values."""
    choose, comparison = random.Random(seed), Comparison(version=MIXED_SLOTS_SINCE - 1)

    for step in range(300):
        command = crowded(choose, comparison)
        if isinstance(command, Acquire) and choose.random() < 0.7:
            slots, take = choose.randint(2, 5), choose.choice([1, 1, 1, 2])
            command = Acquire(
                command.key, command.owner, False, command.ttl_ms, command.wait_ms, slots=slots, take=take
            )
        comparison.step(choose.choice([0, 0, 0, 1, 4, 20]), "raise" if step == 80 else command)
        assert not comparison.twin.stuck([])

    assert comparison.mixed > 0
    assert comparison.deadlocks > 0


@pytest.mark.long
def test_deploy_that_raises_slots_keeps_the_old_number_of_holders():
    async def holders_at_each_grant(addresses: list[str]) -> list[int]:
        holders, counts = set[int](), list[int]()

        async def work(number: int) -> None:
            for _ in range(5):
                async with client.lock("pool", slots=5 + number % 2, wait=None):
                    holders.add(number)
                    counts.append(len(holders))
                    await asyncio.sleep(1 + number / 7)
                    holders.remove(number)

        async with mufakat.connect(addresses) as client:
            await asyncio.gather(*map(work, range(10)))
        return counts

    with mufakat.testing.simulated_cluster(1) as cluster:
        counts = cluster.run(holders_at_each_grant(cluster.addresses))

    assert min(counts[5:-5]) >= 4
    assert max(counts) == 5
