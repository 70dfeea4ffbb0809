"""What locks answer, their limits, and what an entry costs. Who is granted what, and when: `test_machine_random`."""

import tracemalloc

import pytest

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.lock.replicated import machine as machine_module
from mufakat_server.services.lock.replicated import wait_lists as lines
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.lock.replicated.wait_lists import STEPS_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX
from mufakat_server.services.replicated.envelope import encode_command
from mufakat_server.services.replicated.machine import ReplicatedMachine
from tests.services.lock.driving import Driver, copied

NOT_HELD = {"ok": False, "reason": "not_held"}


@pytest.fixture
def driver() -> Driver:
    return Driver()


class TestAnswers:

    def test_who_holds_shared_and_asks_for_the_exclusive_mode_is_told_what_to_do(self, driver):
        driver.acquire("a", "S")

        assert "release it" in driver.acquire("a", "X")["detail"]

    def test_a_refusal_shows_few_of_many_readers(self, driver):
        """Refusals are kept with their idempotency keys: ten thousand readers in each would be too much."""
        for number in range(50):
            driver.acquire(f"reader{number}", "S")

        answer = driver.acquire("writer", "X")

        assert (len(answer["holders"]), answer["holder_count"]) == (16, 50)

    def test_a_token_stands_is_overtaken_or_has_ended(self, driver):
        old = driver.acquire("a")["token"]
        driver.release("a")
        ended = driver.machine.validate("k", old)
        new = driver.acquire("b", ttl_ms=100)["token"]

        standing = driver.machine.validate("k", new)

        assert ended == {"valid": False, **NOT_HELD}
        assert (standing["valid"], standing["owner"], standing["expires_ms"]) == (True, "b", driver.time_ms + 100)
        assert driver.machine.validate("k", old) == {
            "ok": False, "valid": False, "reason": "fenced", "highest_token": new
        }  # fmt: skip
        assert not driver.machine.validate("another key", new)["valid"]

    def test_a_forced_release_says_whom_it_took_the_key_from(self, driver):
        driver.acquire("a", "S")
        driver.acquire("b", "S")
        driver.wait("c")

        answer = driver.force_release()

        assert (answer["ok"], answer["released_count"]) == (True, 2)
        assert [holder["owner"] for holder in answer["released"]] == ["a", "b"]
        assert driver.holders() == ["C"]


class TestWaiting:
    @pytest.mark.parametrize("late_by_ms", [0, 1, 10_000])
    def test_waiter_whose_deadline_passed_is_never_granted(self, driver, late_by_ms):
        """The hold ended before the waiter's deadline, but the entry that brings it to light comes later: nobody
        may be waiting for the answer any more (etcd issue 11456)."""
        driver.acquire("a", ttl_ms=50)
        driver.wait("b", wait_ms=100)

        driver.advance(100 + late_by_ms)

        assert driver.holders() == []
        assert [body["reason"] for body in driver.told().values()] == ["timeout"]
        assert driver.told()["b"]["current"] is None

    def test_the_same_request_stands_in_line_once(self, driver):
        """An entry that was proposed twice must not wait twice."""
        driver.acquire("a")

        driver.wait("b", waiter="same")
        driver.wait("b", waiter="same")

        assert [len(place.listeners) for place in driver.machine._tables.waiters.values()] == [1]

    def test_one_entry_drops_a_bounded_number_of_waiters(self, driver, monkeypatch):
        """The first to come go first, on every replica; what is left is told."""
        monkeypatch.setattr(machine_module, "DROPPED_PER_ENTRY_MAX", 2)
        driver.acquire("a")
        driver.wait("stays", node="node2", boot="new")
        for owner in ("b", "c", "d"):
            driver.wait(owner, node="node2", boot="old")
        driver.machine = copied(driver.machine)

        first = driver.drop_waiters("node2", "new")
        line = driver.line()
        second = driver.drop_waiters("node2", "new")

        assert (first["dropped"], first["more"], line) == (2, True, ["stays", "d"])
        assert (second["dropped"], second["more"], driver.line()) == (1, False, ["stays"])


class TestLimits:
    @pytest.mark.parametrize(
        ("reason", "limit", "number", "asked"),
        [
            ("quota", "waiters_per_key_max", 1, {"wait_ms": 100}),
            ("overloaded", "waiters_max", 1, {"wait_ms": 100}),
            ("overloaded", "listeners_max", 1, {"owner": "waits", "wait_ms": 100}),
            ("quota", "holds_max", 2, {"key": "another"}),
            ("quota", "holders_per_key_max", 1, {"key": "read", "mode": "S"}),
            ("quota", "bytes_max", 1, {"key": "another"}),
            ("quota", "bytes_max", 1, {"wait_ms": 100}),
            ("quota", "bytes_max", 1, {"owner": "waits", "wait_ms": 100}),
        ],
    )
    def test_what_is_full_takes_nobody_in(self, driver, reason, limit, number, asked):
        driver.acquire("holds")
        driver.acquire("reads", "S", key="read")
        driver.wait("waits")
        driver.machine.limits.set([(limit, number)])

        answer = driver.acquire(**{"owner": "asks", **asked})

        assert answer == {"ok": False, "reason": reason, "limit": limit, "limit_value": number}
        assert driver.acquire("holds")["ok"], "it takes nothing more"

    def test_bytes_are_counted_with_what_lies_around_the_names(self, driver):
        """Holds and waiters of tiny names are not free, and every path in and out is counted."""
        driver.acquire("a", ttl_ms=50)
        driver.wait("b")
        driver.wait("é", "S")
        full = driver.machine.used()["bytes_max"]
        driver.advance(50)
        driver.release("b")
        driver.release("é")

        assert full == (512 + 1 + 1) + (640 + 1 + 1 + 240 + 1) + (640 + 1 + 4 + 240 + 1)
        assert driver.machine.used() == {"holds_max": 0, "waiters_max": 0, "bytes_max": 0}

    def test_a_lock_costs_less_than_600_bytes(self, driver):
        """Key, owner, hold, ttl and all indexes together, with a key and an owner of its own for each."""
        count = 5_000
        tracemalloc.start()

        before = tracemalloc.get_traced_memory()[0]
        for number in range(count):
            driver.acquire(f"client-{number:06}", key=f"lock-{number:06}", ttl_ms=30_000 + number)
        used = tracemalloc.get_traced_memory()[0] - before
        tracemalloc.stop()

        assert used / count < 600


class TestWhatOneEntryDoes:
    def test_it_ends_a_bounded_number_of_holds(self, driver):
        """The rest is due at once and goes with the entries that follow."""
        count = 3 * SWEPT_PER_ENTRY_MAX + 1
        for number in range(count):
            driver.acquire("a", key=f"k{number}", ttl_ms=5_000)

        left = []
        driver.advance(5_000)
        while driver.machine.next_due_ms() is not None:
            assert driver.machine.next_due_ms() <= driver.time_ms
            left.append(driver.machine.statistics().holds)
            driver.advance(0)

        assert left == [count - SWEPT_PER_ENTRY_MAX, count - 2 * SWEPT_PER_ENTRY_MAX, 1]
        assert driver.machine.statistics().holds == 0

    @pytest.mark.parametrize(("key", "advances"), [(None, 1), ("key", 2)])
    def test_a_command_ends_few_beside_its_own_work(self, key, advances):
        """So 1,000 clients that ask behind the end of 100,000 holds do not wait for all of that. With an idempotency
        key, time goes on first, and the machine lets it go on once more."""
        machine = ReplicatedMachine(LockMachine)
        for number in range(1, 1_001):
            machine.apply(ApplyContext(number, 1_000), encode_command(Acquire(f"k{number}", "a", True, 5_000)))

        command = encode_command(Acquire("another", "b"), idempotency_key=key, fingerprint=key and b"f")
        machine.apply(ApplyContext(1_001, 6_000), command)

        assert machine.inner.statistics().holds == 1_001 - advances * lines.SWEPT_PER_COMMAND_MAX

    def test_who_only_has_to_be_told_keeps_nobody_from_a_free_lock(self, driver):
        """The work is done for which 1,200 others wait; one entry tells 500 of them."""
        driver.acquire("holder", period="today")
        for number in range(1_200):
            driver.wait(f"o{number}", period="today")
        driver.release("holder", done=True)

        assert driver.acquire("late")["ok"]

    def test_a_reader_comes_in_with_readers_that_are_let_in(self, driver):
        driver.acquire("holder")
        for number in range(1_200):
            driver.wait(f"o{number}", "S")
        driver.release("holder")

        assert driver.acquire("late", "S")["ok"]
        assert driver.acquire("writer")["reason"] == "locked"

    def test_nothing_is_left_of_a_period_whose_waiters_have_gone(self, driver):
        """A replica that was restored from a snapshot would not know of it."""
        driver.acquire("holder", period="today")
        driver.apply(AcquireMany((("a", True), ("k", True)), "many", None, 60_000, "many", "node1", "boot1"))
        for number in range(2 * STEPS_PER_ENTRY_MAX + 5):
            driver.wait(f"o{number}", period="today")
        driver.release("holder", done=True)
        driver.drop_waiters("node1")

        assert driver.machine.statistics().waiters == 0
        assert (driver.machine._tables.unmoved, driver.machine._tables.done) == ({}, {})

    def test_it_grants_a_bounded_number_of_places(self, driver):
        """10 holds end, and 200 shared waiters stand behind each."""
        for number in range(10):
            driver.acquire("holder", key=f"k{number}", ttl_ms=5_000)
            for waiter in range(200):
                driver.wait(f"o{waiter}", "S", key=f"k{number}", waiter=f"{number}-{waiter}")

        told = [len(driver.advance(after_ms)) for after_ms in (5_000, 0, 0, 0, 0)]

        assert told == [STEPS_PER_ENTRY_MAX] * 4 + [0]


def test_tokens_go_on_rising_after_a_restore_of_a_machine_that_holds_nothing():
    """The token counter is state of its own: no hold is left that could tell it."""
    driver = Driver()
    token = driver.acquire("a")["token"]
    driver.release("a")

    driver.machine = copied(driver.machine)

    assert driver.acquire("a")["token"] > token


def test_a_snapshot_of_the_version_before_is_read():
    """There each request had a place of its own, and a hold went with the request that it was granted to."""
    driver = Driver()

    driver.machine.restore(
        [
            ["lock", 1, 7],
            ["hold", 6, "k", "a", True, "node1", None, ""],
            ["hold", 7, "j", "b", True, "node1", 9_000, "w-b"],
            ["waiter", "w1", "k", "c", False, None, 61_000, "node1", "boot", 30],
            ["waiter", "w2", "k", "c", False, 500, 62_000, "node2", "boot", 31],
        ]
    )

    assert driver.cancel("b", "w-b", key="j")["cancelled"] == "granted"
    driver.release("a")
    granted = {"ok": True, "token": 8, "mode": "shared", "expires_ms": driver.time_ms + 500}
    assert driver.told() == {"w1": granted, "w2": granted}
    assert driver.line() == []


@pytest.mark.parametrize("record", [["lock", 99, 0], ["semaphore", 1]])
def test_records_of_another_version_are_refused(record):
    with pytest.raises(ValueError, match="lock snapshot version"):
        LockMachine().restore([record])
