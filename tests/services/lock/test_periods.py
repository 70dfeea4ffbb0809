"""Tests lock periods, which let a job run once per day, for example. `test_machine_random` covers random orders."""

import pytest

from mufakat_server.common.wire import unpack
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.lock.replicated.limits import PERIODS_QUOTA
from mufakat_server.services.lock.replicated.periods import KEPT_MS
from mufakat_server.services.replicated.envelope import encode_command
from tests.services.lock.driver import Driver, LockLog, copied, everything

DONE = {"ok": False, "reason": "done"}
TODAY, TOMORROW = "2026-12-20", "2026-12-21"


@pytest.fixture
def driver() -> Driver:
    return Driver()


@pytest.fixture
def done(driver: Driver) -> Driver:
    """A driver in which the period `TODAY` of lock `k` is done."""
    driver.acquire("a", period=TODAY)
    assert driver.release("a", done=True) == {"ok": True}
    return driver


class TestDone:
    def test_lock_is_not_granted_for_a_done_period(self, done):
        """This also holds after a restart, and for the owner that did the work."""
        done.machine = copied(done.machine)

        assert [DONE] * 3 == [done.acquire(owner, period=TODAY, wait_ms=wait) for owner, wait in ("a0", "b0", "b9")]
        assert done.machine.status("k")["done_period"] == TODAY
        assert done.holders() == []

    def test_other_periods_and_other_keys_are_not_affected(self, done):
        """Periods have no order. Only the last done period is stored, so a client can repeat an earlier period."""
        assert done.acquire("b", period=TOMORROW)["ok"]
        assert done.acquire("b", period=TODAY, key="k2")["ok"]
        assert done.release("b", done=True)["ok"]
        assert done.acquire("a", period=TODAY)["ok"]

    def test_request_without_a_period_gets_the_lock(self, done):
        assert done.acquire("b")["ok"]

    @pytest.mark.parametrize("ends", ["released", "forced", "late"])
    def test_next_waiter_gets_the_lock_if_the_period_is_not_done(self, driver, ends):
        driver.acquire("a", period=TODAY, ttl_ms=50)
        driver.wait("b", period=TODAY)

        if ends == "released":
            driver.release("a")
        elif ends == "forced":
            driver.force_release()
        else:
            driver.advance(50)

        assert driver.holders() == ["B"]
        assert driver.release("a", done=True) == {"ok": False, "reason": "not_held"}
        assert "done_period" not in driver.machine.status("k")

    def test_all_waiters_for_the_period_are_notified_at_any_position(self, driver):
        """Otherwise `d` would repeat the work after `c` has completed a different period."""
        driver.acquire("a", period=TODAY)
        driver.wait("b", period=TODAY)
        driver.wait("c", period=TOMORROW)
        driver.wait("d", period=TODAY)
        driver.wait("e")

        driver.release("a", done=True)

        told = {name: answer.get("reason") for name, answer in driver.told().items()}
        assert told == {"b": "done", "c": None, "d": "done"}
        assert (driver.holders(), driver.line()) == (["C"], ["e"])

    def test_other_shared_holders_keep_the_lock_when_one_is_done(self, driver):
        """These holders are already working. New owners get `done`."""
        token = [driver.acquire(owner, "S", period=TODAY)["token"] for owner in "ab"][1]

        driver.release("a", done=True)

        assert driver.acquire("b", "S", period=TODAY)["token"] == token
        assert driver.acquire("c", "S", period=TODAY) == DONE
        assert driver.release("b", done=True) == {"ok": True}


class TestOneOwner:
    @pytest.mark.parametrize("mode", ["X", "S"])
    @pytest.mark.parametrize("period", ["", TODAY])
    def test_hold_for_another_period_blocks_its_own_owner(self, driver, mode, period):
        """Otherwise the release of yesterday's hold would mark today's period as done."""
        driver.acquire("a", mode, period=period)

        at_once = driver.acquire("a", mode, period=TOMORROW)

        assert (at_once["reason"], "another `period`" in at_once["detail"]) == ("locked", True)
        assert driver.acquire("a", mode, period=TOMORROW, wait_ms=100)["reason"] == "deadlock"
        assert driver.acquire("a", mode)["ok"], "the hold covers a request without a period"

    def test_wait_for_another_period_blocks_its_own_owner(self, driver):
        driver.acquire("a")
        driver.wait("b", "S", period=TODAY)

        for period in ("", TOMORROW):
            assert driver.acquire("b", "S", period=period, wait_ms=100)["reason"] == "deadlock"
        assert driver.acquire("b", "S", period=TODAY, wait_ms=100)["waiting"]

    def test_release_with_done_is_rejected_for_a_hold_without_a_period(self, driver):
        """The owner keeps the lock."""
        driver.acquire("a")

        refused = driver.release("a", done=True)

        assert (refused["reason"], "`done`" in refused["detail"]) == ("bad_request", True)
        assert driver.holders() == ["A"]


class TestRetries:
    def test_retried_release_is_replayed_and_has_no_effect(self):
        log = LockLog()
        log(Acquire("k", "a", period=TODAY))
        first = log(Release("k", "a", done=True), "K")
        log(Acquire("k", "a", period=TOMORROW))

        again = log(Release("k", "a", done=True), "K")

        assert (first, again) == ({"ok": True}, {"ok": True, "replayed": True})
        assert log.machine.inner.status("k")["done_period"] == TODAY
        assert log(Release("k", "a"), "K")["reason"] == "idempotency_key_reused"

    def test_retry_of_a_waiter_gets_done_again(self):
        log = LockLog()
        log(Acquire("k", "a", period=TODAY))
        for waiter in ("w1", "w2"):
            asked = Acquire("k", "b", True, None, 5_000, waiter, "node1", "boot", TODAY)
            assert log(asked, "K")["waiting"]
        log(Release("k", "a", done=True))

        assert log(asked, "K") == {**DONE, "replayed": True}


class TestMemory:
    def test_done_period_is_stored_for_400_days(self, done):
        """The record expires so that single-use keys do not accumulate."""
        full = done.machine.used()["bytes_max"]
        done.advance(KEPT_MS - 1)
        before = done.acquire("b", period=TODAY)
        done.advance(1)

        assert (before, full) == (DONE, 320 + len("k") + len(TODAY))
        assert done.machine.used()["bytes_max"] == 0
        assert done.acquire("b", period=TODAY)["ok"]

    def test_expired_periods_are_swept_in_steps_and_have_no_effect(self, driver):
        for number in range(20):
            driver.acquire("a", key=f"k{number}", period=TODAY)
            driver.release("a", f"k{number}", done=True)
        driver.advance(KEPT_MS)

        copy = copied(driver.machine)

        assert 0 < driver.machine.used()["bytes_max"] < 20 * 320
        assert everything(copy) == everything(driver.machine)
        assert "done_period" not in copy.status("k19")

    def test_period_quota_leaves_space_for_other_locks(self, driver):
        """A key that already has a done period can still start a new period."""
        driver.machine.limits.set([("bytes_max", 4_000)])
        for number in range(4):
            driver.acquire("a", key=f"k{number}", period=TODAY)
            driver.release("a", f"k{number}", done=True)

        refused = driver.acquire("a", key="k4", period=TODAY)

        assert refused["reason"] == "quota"
        assert (refused["limit"], refused["limit_value"]) == ("period_bytes_max", 4_000 * PERIODS_QUOTA)
        assert driver.acquire("a", key="k4")["ok"]
        assert driver.acquire("a", key="k3", period=TOMORROW)["ok"]

    def test_records_without_a_period_keep_the_old_format(self, driver):
        """Nodes of earlier releases must be able to read them."""
        driver.acquire("a", ttl_ms=50)
        driver.wait("b")

        assert [len(record) for record in driver.machine.snapshot()] == [3, 9, 11]
        for command, fields in ((Acquire("k", "a"), 8), (Release("k", "a", 7), 3), (Release("k", "a"), 2)):
            assert len(unpack(encode_command(command))[1]) == fields
