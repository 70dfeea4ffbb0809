"""Tests that a requester passes (overtakes) waiters if only the order of the wait lists would cause a cycle."""

import random
from dataclasses import dataclass, field

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.lock.replicated import deadlock_detection
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, Release
from mufakat_server.services.lock.replicated.machine import LockMachine
from tests.services.lock.comparison import Comparison
from tests.services.lock.driver import LockLog, copied, everything
from tests.tiers import seeds

KEYS = "abcde"
WAIT_MS = 60_000


def test_only_owners_that_wait_for_the_requester_are_passed(driver):
    """Otherwise a stream of such requests could starve `early`. The order survives a snapshot."""
    driver.acquire("ann", key="a")
    driver.acquire("holder", key="b")
    driver.wait("early", key="b")
    driver.acquire_many("ben", "AB", wait_ms=WAIT_MS)
    driver.wait("late", key="b")

    driver.wait("ann", key="b")
    driver.machine = copied(driver.machine)
    driver.wait("last", key="b")

    assert driver.line("b") == ["early", "ann", "ben", "late", "last"]


def test_owner_with_an_abandoned_waiting_request_gets_another_lock(driver):
    """The node has not cancelled the request yet, and the owner holds no lock."""
    driver.acquire("holder", key="a")
    driver.wait("ann", key="a", waiter="abandoned")
    driver.acquire_many("ben", "AB", wait_ms=WAIT_MS)

    assert driver.acquire("ann", key="b", wait_ms=WAIT_MS)["ok"]
    assert driver.line("a") == ["ann", "ben"]


def test_deadlock_shows_the_cycle_of_holders_and_changes_no_wait_list(driver):
    """The search finds the cycle through ben first, which is not the cause."""
    driver.acquire("ann", key="a")
    driver.acquire("cem", key="b")
    driver.wait("cem", key="a")
    driver.acquire_many("ben", "AB", wait_ms=WAIT_MS)
    before = everything(driver.machine)

    answer = driver.acquire("ann", key="b", wait_ms=WAIT_MS)

    assert [(step["owner"], step["held_by"]) for step in answer["cycle"]] == [("ann", "cem"), ("cem", "ann")]
    assert everything(driver.machine) == before


def test_request_that_would_move_too_many_waiters_is_rejected(driver, monkeypatch):
    monkeypatch.setattr(deadlock_detection, "STEPS_MAX", 100)
    driver.acquire("ann", key="a")
    driver.acquire_many("ben", "AB", wait_ms=WAIT_MS)
    for number in range(100):
        driver.wait(f"owner{number}", key="a")
    before = everything(driver.machine)

    answer = driver.acquire("ann", key="b", wait_ms=WAIT_MS)

    assert (answer["reason"], answer["limit"]) == ("overloaded", "wait_graph_max")
    assert everything(driver.machine) == before


def test_a_retry_of_a_request_that_passed_gets_the_same_token():
    log = LockLog()
    log(RaiseVersion(KNOWN))
    log(Acquire("a", "ann"))
    log(AcquireMany((("a", True), ("b", True)), "ben", wait_ms=WAIT_MS, waiter="1"))
    command = Acquire("b", "ann", wait_ms=WAIT_MS, waiter="2")

    first, again = log(command, "key"), log(replace(command, waiter="3"), "key")

    assert again == {**first, "replayed": True}
    assert first["ok"]


def test_entry_of_version_7_still_rejects_the_request():
    """A replay of a stored log must reach the state that the release reached."""
    machine = LockMachine()
    machine.apply(ApplyContext(1, 0, version=7), Acquire("a", "ann"))
    machine.apply(ApplyContext(2, 0, version=7), AcquireMany((("a", True), ("b", True)), "ben", None, WAIT_MS, "1"))

    answer = machine.apply(ApplyContext(3, 0, version=7), Acquire("b", "ann", True, None, WAIT_MS, "2"))

    assert answer["reason"] == "deadlock"


@dataclass
class Program:
    """Takes its locks in the order of their keys, one or several in each request, and then releases them."""

    owner: str
    requests: list[Acquire | AcquireMany]
    keys: list[str] = field(default_factory=list)

    def next_command(self, choose: random.Random) -> Acquire | AcquireMany | Release:
        if not self.requests:
            return Release(self.keys.pop(choose.randrange(len(self.keys))), self.owner)
        self.keys += self.requests[0].keys
        return self.requests.pop(0)


def new_program(choose: random.Random, owner: str) -> Program:
    keys = sorted(choose.sample(KEYS, choose.randint(2, 4)))
    size = choose.choice([1, 1, 2, len(keys)])
    requests: list[Acquire | AcquireMany] = []
    for start in range(0, len(keys), size):
        locks = [(key, choose.random() < 0.7) for key in keys[start : start + size]]
        choose.shuffle(locks)
        if len(locks) > 1:
            requests.append(AcquireMany(tuple(locks), owner, None, WAIT_MS))
        else:
            ((key, exclusive),) = locks
            slots = 0 if exclusive else choose.choice([0, 0, 2, 3])
            requests.append(Acquire(key, owner, exclusive, None, WAIT_MS, slots=slots))
    return Program(owner, requests)


@seeds(3, nightly=17)
def test_programs_that_lock_together_or_in_order_all_finish_in_any_mix(seed):
    """No wait times out. New programs keep arriving, so a starving program would still run at the end."""
    choose, comparison = random.Random(seed), Comparison()
    arriving = [new_program(choose, f"owner{number}") for number in range(50)]
    first, running = arriving[:8], list[Program]()

    while arriving or running:
        if arriving and len(running) < len(first):
            running.append(arriving.pop(0))
            assert arriving or not any(program in running for program in first), "a program starves"
            continue
        waiting = {wait["owner"] for wait in comparison.twin.line}
        ready = [program for program in running if program.owner not in waiting]
        assert ready, "all programs wait for each other"
        program = choose.choice(ready)
        comparison.step(0, program.next_command(choose))
        assert comparison.deadlocks == 0
        if not program.requests and not program.keys:
            running.remove(program)
        if choose.random() < 0.05:
            comparison.step(0, "restore")

    assert comparison.twin.passes > 0
    assert comparison.driver.machine.statistics().locks_held == 0
