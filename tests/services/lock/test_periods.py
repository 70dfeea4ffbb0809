"""Tests lock periods, which let a job run once per day, for example. `test_machine_random` covers the grants."""

import random

import pytest

from mufakat_server.services.base.replicated.versions import DATED_PERIODS_SINCE
from mufakat_server.services.lock.replicated.commands import Acquire, ForceRelease, Release
from mufakat_server.services.lock.replicated.limits import PERIODS_QUOTA
from mufakat_server.services.lock.replicated.periods import KEPT_MS, names_a_date
from tests.services.lock.comparison import Comparison
from tests.services.lock.driver import Driver, LockLog, copied, everything
from tests.tiers import seeds

DONE = {"ok": False, "reason": "done"}
TODAY, TOMORROW = "2026-12-20", "2026-12-21"


def runs(driver: Driver, labels: str, key: str = "k") -> str:
    """Tries to run the job for each label, and returns those that ran. A short number is a day of January 2027."""
    ran = []
    for label in labels.split():
        period = f"2027-01-{label:0>2}" if len(label) <= 2 and label.isdigit() else label
        if driver.acquire("a", key=key, period=period)["ok"]:
            driver.release("a", key, done=True)
            ran.append(label)
    return " ".join(ran)


class TestRememberedPeriods:
    @pytest.mark.parametrize(
        ("labels", "ran"),
        [
            ("8 9 8 9", "8 9"),
            ("1 2 3 4 1 2 3 4", "1 2 3 4"),
            ("1 2 3 4 5 2 1", "1 2 3 4 5 1"),
            ("am am pm am pm pm", "am pm am pm"),
            ("0800 2030 0800 2030", "0800 2030 0800 2030"),
            ("1 2 3 4 am pm am 1", "1 2 3 4 am pm am"),
            ("am 1 2 3 4 5 am", "am 1 2 3 4 5"),
        ],
    )
    def test_lock_remembers_four_dates_and_one_other_label(self, driver, labels, ran):
        assert ran == runs(driver, labels)

    def test_last_period_of_the_previous_log_version_is_remembered(self, driver):
        driver.version = DATED_PERIODS_SINCE - 1
        before = runs(driver, "8 9 8")
        driver.version = DATED_PERIODS_SINCE

        assert ("8 9 8", "9") == (before, runs(driver, "9 8 9"))

    def test_forced_release_neither_adds_nor_removes_a_period(self, driver):
        runs(driver, "8 9")
        driver.acquire("a", period="2027-01-10")
        driver.apply(ForceRelease("k", None))

        assert "2027-01-09" == driver.machine.status("k")["done_period"]
        assert "10" == runs(driver, "8 9 10")

    def test_shared_holders_of_one_period_displace_no_other(self, driver):
        runs(driver, "1 2 3")
        for owner in "ab":
            driver.acquire(owner, "S", period="2027-01-04")
        for owner in "ab":
            driver.release(owner, done=True)

        assert "" == runs(driver, "1 2 3 4")

    @seeds(2, nightly=20)
    def test_periods_match_the_reference_model(self, seed):
        """Many labels on one key, with expiry, snapshots and the rise of the log version."""
        choose, comparison = random.Random(seed), Comparison(version=DATED_PERIODS_SINCE - 1)
        labels, most = ["am", "pm", *(f"2027-01-0{day}" for day in range(1, 8))], 0
        for step in range(300):
            owner = choose.choice("ab")
            if step == 50:
                command = "raise"
            elif choose.random() < 0.1:
                command = "restore"
            elif any(hold["owner"] == owner for hold in comparison.twin.holds):
                command = Release("k", owner, done=True)
            else:
                command = Acquire("k", owner, choose.random() < 0.5, period=choose.choice(labels))
            comparison.step(choose.choice([0] * 20 + [KEPT_MS // 2]), command)
            most = max(most, len(comparison.twin.done_periods("k")))

        assert 5 == most

    @pytest.mark.parametrize(
        "label",
        [
            "2027-01-08", "2027-01", "2027/1/8", "2027_01_08", "2027-008", "20270108", "202701", "20270108T0200",
            "2027-W01", "2026w52", "2027-Q1", "8.1.2027", "01/08/2027", "1999-12-31", "invoices-2027-01-08-am",
            "08012027", "01312027", "2027-Jan-08", "8 January 2027", "Jan 8, 2027", "08MAR2027",
        ],
    )  # fmt: skip
    def test_label_names_a_date(self, label):
        assert names_a_date(label)

    @pytest.mark.parametrize(
        "label",
        [
            "am",
            "monday",
            "may",
            "market-2030",
            "2030-mayday",
            "02:00",
            "2030",
            "200000",
            "2000-2100",
            "01-08",
            "W01",
            "shard-12",
            "12027-01",
            "2027-٠١",
        ],
    )
    def test_label_may_recur(self, label):
        assert not names_a_date(label)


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

    def test_each_period_is_counted_and_expires_by_its_own_age(self, driver):
        runs(driver, "8")
        driver.advance(1)
        runs(driver, "9")
        both = driver.machine.used()["bytes_max"]
        driver.advance(KEPT_MS - 1)
        driver.machine = copied(driver.machine)

        assert 320 + 160 + len("k") + 2 * len(TODAY) == both == driver.machine.used()["bytes_max"]
        assert "8" == runs(driver, "9 8")
        driver.advance(KEPT_MS)
        assert 0 == driver.machine.used()["bytes_max"]

    def test_records_stop_growing_at_the_period_quota(self, driver):
        """Otherwise the periods of the admitted keys could fill `bytes_max`, and stop all locks."""
        driver.machine.limits.set([("bytes_max", 4_000)])
        runs(driver, "1 2", "k0")
        for key in ("k1", "k2"):
            runs(driver, "1", key)
        at_quota = driver.machine.period_bytes

        assert "3 4" == runs(driver, "3 2 4 3", "k0")
        assert "2" == runs(driver, "2 2", "k1")
        assert 4_000 * PERIODS_QUOTA <= at_quota == driver.machine.period_bytes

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
