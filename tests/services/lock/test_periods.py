"""Tests lock periods, which let a job run once per day, for example. `test_machine_random` covers the grants."""

from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.lock.replicated.limits import PERIODS_QUOTA
from mufakat_server.services.lock.replicated.periods import KEPT_MS
from tests.services.lock.driver import LockLog, copied, everything

DONE = {"ok": False, "reason": "done"}
TODAY, TOMORROW = "2026-12-20", "2026-12-21"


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
    def test_done_period_is_stored_for_400_days(self, driver):
        """The record expires so that single-use keys do not accumulate."""
        driver.acquire("a", period=TODAY)
        driver.release("a", done=True)
        full = driver.machine.used()["bytes_max"]
        driver.advance(KEPT_MS - 1)
        before = driver.acquire("b", period=TODAY)
        driver.advance(1)

        assert (before, full) == (DONE, 320 + len("k") + len(TODAY))
        assert driver.machine.used()["bytes_max"] == 0
        assert driver.acquire("b", period=TODAY)["ok"]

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
