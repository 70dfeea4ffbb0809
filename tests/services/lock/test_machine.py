"""Tests results, limits and work per entry of the lock state machine. `test_machine_random` has the grant rules."""

import tracemalloc

import pytest

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.lock.replicated import cancelling, wait_lists
from mufakat_server.services.lock.replicated.commands import Acquire, AcquireMany, ForceRelease, Release
from mufakat_server.services.lock.replicated.machine import LockMachine
from mufakat_server.services.lock.replicated.wait_lists import STEPS_PER_ENTRY_MAX, SWEPT_PER_ENTRY_MAX
from tests.services.lock.driver import copied

NOT_HELD = {"ok": False, "reason": "not_held"}


class TestResults:
    @pytest.mark.parametrize(
        ("held", "asked", "hint"),
        [
            (Acquire("k", "a", False), Acquire("k", "a"), "release it"),
            (Acquire("k", "a"), Acquire("k", "a", period="today"), "another `period`"),
            (Acquire("k", "a", False, period="yesterday"), Acquire("k", "a", False, period="today"), "`period`"),
            (Acquire("k", "a", False, slots=3), Acquire("k", "a", False, slots=3, take=2), "fewer; release it"),
            (Acquire("k", "a", False, slots=3), Acquire("k", "a", False, slots=2), "other `slots`"),
            (Acquire("k", "a"), AcquireMany((("k", True), ("l", True)), "a"), "You hold one of these locks"),
        ],
    )
    def test_rejection_explains_a_likely_mistake(self, driver, held, asked, hint):
        driver.apply(held)

        answer = driver.apply(asked)

        assert (answer["reason"], answer.get("key", "k")) == ("locked", "k")
        assert hint in answer["detail"]

    def test_lower_slot_count_of_a_holder_is_explained_in_a_rejection_and_a_timeout(self, driver):
        driver.acquire("old", "S", slots=3, take=3)
        refused = driver.acquire("new", "S", slots=5)
        driver.wait("new", "S", slots=5, wait_ms=1)

        driver.advance(1)

        assert "with 5 `slots`, but a holder asked with 3" in refused["detail"] == driver.told()["new"]["detail"]
        assert [(holder["slots"], holder["take"]) for holder in refused["holders"]] == [(3, 3)]

    def test_rejection_and_force_release_list_a_bounded_number_of_holders(self, driver):
        """Results are stored with their idempotency keys, so they must not list ten thousand readers."""
        for number in range(50):
            driver.acquire(f"reader{number}", "S")

        refused, forced = driver.acquire("writer", "X"), driver.apply(ForceRelease("k", None))

        assert [holder["owner"] for holder in refused["holders"]] == [f"reader{number}" for number in range(16)]
        assert (refused["holder_count"], forced["released_count"], forced["released"]) == (50, 50, refused["holders"])

    def test_validate_reports_a_token_as_valid_fenced_or_not_held(self, driver):
        old = driver.acquire("a")["token"]
        driver.release("a")
        ended = driver.machine.validate("k", old)
        new = driver.acquire("b", ttl_ms=100)["token"]

        standing = driver.machine.validate("k", new)

        assert ended == {"valid": False, **NOT_HELD}
        assert (standing["valid"], standing["owner"], standing["expires_ms"]) == (True, "b", driver.time_ms + 100)
        assert driver.machine.validate("k", old) == {
            "ok": False,
            "valid": False,
            "reason": "fenced",
            "highest_token": new,
        }
        assert not driver.machine.validate("another key", new)["valid"]


class TestWaiting:
    @pytest.mark.parametrize("late_by_ms", [0, 1, 10_000])
    def test_waiter_whose_deadline_passed_is_never_granted(self, driver, late_by_ms):
        """The hold expires before the waiter's deadline, but the next entry comes after that deadline.

        The client may no longer be waiting for the response (etcd issue 11456).
        """
        driver.acquire("a", ttl_ms=50)
        driver.wait("b", wait_ms=100)

        driver.advance(100 + late_by_ms)

        assert driver.machine.status("k")["holders"] == []
        assert [body["reason"] for body in driver.told().values()] == ["timeout"]
        assert driver.told()["b"]["current"] is None

    @pytest.mark.catches("each_request_has_a_place_of_its_own")
    def test_duplicate_request_joins_the_wait_list_once(self, driver):
        """The same command can be proposed twice."""
        driver.acquire("a")

        driver.wait("b", waiter="same")
        driver.wait("b", waiter="same")

        assert [len(place.listeners) for place in driver.machine._tables.waiters.values()] == [1]

    def test_one_entry_drops_a_bounded_number_of_waiters(self, driver, monkeypatch):
        """Every replica drops the oldest waiters first. The result reports whether more remain."""
        monkeypatch.setattr(cancelling, "DROPPED_PER_ENTRY_MAX", 2)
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
    def test_request_over_a_limit_is_rejected(self, driver, reason, limit, number, asked):
        driver.acquire("holds")
        driver.acquire("reads", "S", key="read")
        driver.wait("waits")
        driver.machine.limits.set([(limit, number)])

        answer = driver.acquire(**{"owner": "asks", **asked})

        assert answer == {"ok": False, "reason": reason, "limit": limit, "limit_value": number}
        assert driver.acquire("holds")["ok"], "acquiring a held lock again needs no space"

    def test_byte_count_includes_the_overhead_per_record(self, driver):
        """Holds and waiters with tiny names still use memory. Every addition and removal updates the count."""
        driver.acquire("a", ttl_ms=50)
        driver.wait("b")
        driver.wait("é", "S")
        full = driver.machine.used()["bytes_max"]
        driver.advance(50)
        driver.release("b")
        driver.release("é")

        assert full == (512 + 1 + 1) + (640 + 1 + 1 + 240 + 1) + (640 + 1 + 4 + 240 + 1)
        assert driver.machine.used() == {"holds_max": 0, "waiters_max": 0, "bytes_max": 0}

    @pytest.mark.long
    def test_a_lock_costs_less_than_600_bytes(self, driver):
        """Includes the key, owner, hold, TTL and all indexes. Every lock has its own key and owner."""
        count = 5_000
        tracemalloc.start()

        before = tracemalloc.get_traced_memory()[0]
        for number in range(count):
            driver.acquire(f"client-{number:06}", key=f"lock-{number:06}", ttl_ms=30_000 + number)
        used = tracemalloc.get_traced_memory()[0] - before
        tracemalloc.stop()

        assert used / count < 600


class TestWorkPerEntry:
    def test_entry_expires_a_bounded_number_of_holds(self, driver):
        """The remaining holds are due immediately, and the next entries remove them."""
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
    def test_command_sweeps_only_a_few_expired_holds(self, key, advances):
        """Requests must not wait for a mass expiry. A command with an idempotency key sweeps twice."""
        machine = ReplicatedMachine(LockMachine)
        for number in range(1, 1_001):
            machine.apply(ApplyContext(number, 1_000), encode_command(Acquire(f"k{number}", "a", True, 5_000)))

        command = encode_command(Acquire("another", "b"), idempotency_key=key, fingerprint=key and b"f")
        machine.apply(ApplyContext(1_001, 6_000), command)

        assert machine.inner.statistics().holds == 1_001 - advances * wait_lists.SWEPT_PER_COMMAND_MAX

    def test_waiters_of_a_done_period_do_not_block_a_free_lock(self, driver):
        """1,200 owners wait for a period that is now done, and one entry notifies only 500 of them."""
        driver.acquire("holder", period="today")
        for number in range(1_200):
            driver.wait(f"o{number}", period="today")
        driver.release("holder", done=True)

        assert driver.acquire("late")["ok"]

    def test_new_reader_joins_while_waiting_readers_are_being_granted(self, driver):
        driver.acquire("holder")
        for number in range(1_200):
            driver.wait(f"o{number}", "S")
        driver.release("holder")

        assert driver.acquire("late", "S")["ok"]
        assert driver.acquire("writer")["reason"] == "locked"

    def test_owner_that_passes_its_own_delayed_waiter_holds_the_lock_once(self, driver, monkeypatch):
        """Both requests get one token, and the hold ends only if both are cancelled."""
        second = self.pass_own_waiter(driver, monkeypatch, wait_ms=60_000, waiter="second", ttl_ms=9_000)
        self.grant_the_rest(driver)

        assert driver.told() == {"last": second}
        assert driver.cancel("last", "second")["cancelled"] is None
        assert driver.cancel("last", "last")["cancelled"] == "granted"

    def test_second_attempt_that_passes_its_first_gets_one_outcome(self, driver, monkeypatch):
        """A node proposes a request again if the outcome is unknown. It cancels a grant that no client waits for."""
        second = self.pass_own_waiter(driver, monkeypatch, wait_ms=60_000, waiter="last")
        assert driver.told()["last"] == second
        self.grant_the_rest(driver)

        assert driver.told() == {}
        assert driver.held_by("last") == ["k"]

    def test_delayed_waiter_gets_a_new_hold_if_that_of_its_owner_has_expired(self, driver, monkeypatch):
        second = self.pass_own_waiter(driver, monkeypatch, ttl_ms=1)
        self.grant_the_rest(driver, after_ms=1)

        assert driver.told()["last"]["token"] > second["token"]
        assert driver.held_by("last") == ["k"]

    def test_delayed_waiter_does_not_share_a_hold_of_another_period(self, driver, monkeypatch):
        self.pass_own_waiter(driver, monkeypatch, period="today")
        self.grant_the_rest(driver)

        assert driver.told()["last"]["reason"] == "locked"

    def pass_own_waiter(self, driver, monkeypatch, **request):
        monkeypatch.setattr(wait_lists, "STEPS_PER_ENTRY_MAX", 1)
        driver.acquire("holder")
        for owner in ("a", "b", "c", "last"):
            driver.wait(owner, "S")
        driver.release("holder")
        second = driver.acquire("last", "S", **request)
        assert second["ok"] and "last" in driver.line()
        return second

    def grant_the_rest(self, driver, after_ms=0):
        while driver.line():
            driver.advance(after_ms)

    def test_dropping_the_waiters_of_a_done_period_leaves_no_state(self, driver):
        """A replica restored from a snapshot would not have the leftover state, so the replicas would differ."""
        driver.acquire("holder", period="today")
        driver.apply(AcquireMany((("a", True), ("k", True)), "many", None, 60_000, "many", "node1", "boot1"))
        for number in range(2 * STEPS_PER_ENTRY_MAX + 5):
            driver.wait(f"o{number}", period="today")
        driver.release("holder", done=True)
        driver.drop_waiters("node1")

        assert driver.machine.statistics().waiters == 0
        assert (driver.machine._tables.unmoved, driver.machine._tables.done) == ({}, {})

    @pytest.mark.long
    def test_entry_grants_a_bounded_number_of_waiters(self, driver):
        """10 holds expire, and each has 200 shared waiters."""
        for number in range(10):
            driver.acquire("holder", key=f"k{number}", ttl_ms=5_000)
            for waiter in range(200):
                driver.wait(f"o{waiter}", "S", key=f"k{number}", waiter=f"{number}-{waiter}")

        told = [len(driver.advance(after_ms)) for after_ms in (5_000, 0, 0, 0, 0)]

        assert told == [STEPS_PER_ENTRY_MAX] * 4 + [0]


def test_tokens_keep_increasing_after_a_restore_without_holds(driver):
    """The snapshot must store the token counter, because no hold remains from which to derive it."""
    token = driver.acquire("a")["token"]
    driver.release("a")

    driver.machine = copied(driver.machine)

    assert driver.acquire("a")["token"] > token


@pytest.mark.parametrize(("period", "lengths"), [("", [3, 9, 11]), ("today", [3, 10, 11])])
def test_records_without_a_period_or_slots_keep_the_old_format(driver, period, lengths):
    """Replicas of all releases must write equal snapshots."""
    driver.acquire("a", ttl_ms=50, period=period)
    driver.wait("b")

    assert [len(record) for record in driver.machine.snapshot()] == lengths
    assert encode_command(Acquire("k", "a")) == pack(["acquire", ["k", "a", True, None, 0, "", "", ""], None, None])
    assert [len(unpack(encode_command(Release("k", "a", token)))[1]) for token in (7, None)] == [3, 2]


def test_snapshot_in_the_previous_format_is_restored(driver):
    """In that format, each request was a separate waiter, and a hold belonged to the one request that obtained it."""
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
def test_records_of_another_version_are_rejected(record):
    with pytest.raises(ValueError, match="lock snapshot version"):
        LockMachine().restore([record])
