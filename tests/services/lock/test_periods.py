"""Work that is done once in each period: who is told that it is done, and how long that is known.

`test_machine_random` proves the same for any order of things; here is what must be told in each case.
"""

import pytest

from mufakat_server.common.wire import unpack
from mufakat_server.services.lock.replicated.commands import Acquire, Release
from mufakat_server.services.lock.replicated.limits import PERIODS_SHARE
from mufakat_server.services.lock.replicated.periods import KEPT_MS
from mufakat_server.services.replicated.envelope import encode_command
from tests.services.lock.driving import Driver, LockLog, copied, everything

DONE = {"ok": False, "reason": "done"}
TODAY, TOMORROW = "2026-12-20", "2026-12-21"


@pytest.fixture
def driver() -> Driver:
    return Driver()


@pytest.fixture
def done(driver: Driver) -> Driver:
    """The work of today is done."""
    driver.acquire("a", period=TODAY)
    assert driver.release("a", done=True) == {"ok": True}
    return driver


class TestDone:
    def test_nobody_gets_the_lock_for_a_period_that_is_done(self, done):
        """Also after a restart, and whoever did it."""
        done.machine = copied(done.machine)

        assert [DONE] * 3 == [done.acquire(owner, period=TODAY, wait_ms=wait) for owner, wait in ("a0", "b0", "b9")]
        assert done.machine.status("k")["done_period"] == TODAY
        assert done.holders() == []

    def test_another_period_begins_anew_and_so_does_another_key(self, done):
        """Texts are not compared: whoever goes back to an earlier one means it."""
        assert done.acquire("b", period=TOMORROW)["ok"]
        assert done.acquire("b", period=TODAY, key="k2")["ok"]
        assert done.release("b", done=True)["ok"]
        assert done.acquire("a", period=TODAY)["ok"]

    def test_who_asks_for_no_period_gets_the_lock(self, done):
        assert done.acquire("b")["ok"]

    @pytest.mark.parametrize("ends", ["released", "forced", "late"])
    def test_the_next_one_does_what_was_not_done(self, driver, ends):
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

    def test_all_who_wait_to_do_the_same_are_told_wherever_they_stand(self, driver):
        """One behind somebody else's place would do it again, once that one has done something else."""
        driver.acquire("a", period=TODAY)
        driver.wait("b", period=TODAY)
        driver.wait("c", period=TOMORROW)
        driver.wait("d", period=TODAY)
        driver.wait("e")

        driver.release("a", done=True)

        told = {name: answer.get("reason") for name, answer in driver.told().items()}
        assert told == {"b": "done", "c": None, "d": "done"}
        assert (driver.holders(), driver.line()) == (["C"], ["e"])

    def test_readers_who_hold_it_together_keep_it_when_one_is_done(self, driver):
        """They are at work; whoever comes later is not needed."""
        token = [driver.acquire(owner, "S", period=TODAY)["token"] for owner in "ab"][1]

        driver.release("a", done=True)

        assert driver.acquire("b", "S", period=TODAY)["token"] == token
        assert driver.acquire("c", "S", period=TODAY) == DONE
        assert driver.release("b", done=True) == {"ok": True}


class TestOneOwner:
    @pytest.mark.parametrize("mode", ["X", "S"])
    @pytest.mark.parametrize("period", ["", TODAY])
    def test_who_holds_the_lock_for_something_else_is_in_its_own_way(self, driver, mode, period):
        """Else the end of yesterday's work would say that today's is done."""
        driver.acquire("a", mode, period=period)

        at_once = driver.acquire("a", mode, period=TOMORROW)

        assert (at_once["reason"], "another `period`" in at_once["detail"]) == ("locked", True)
        assert driver.acquire("a", mode, period=TOMORROW, wait_ms=100)["reason"] == "deadlock"
        assert driver.acquire("a", mode)["ok"], "the hold covers that"

    def test_who_waits_for_something_else_is_in_its_own_way(self, driver):
        driver.acquire("a")
        driver.wait("b", "S", period=TODAY)

        for period in ("", TOMORROW):
            assert driver.acquire("b", "S", period=period, wait_ms=100)["reason"] == "deadlock"
        assert driver.acquire("b", "S", period=TODAY, wait_ms=100)["waiting"]

    def test_who_asked_for_no_period_cannot_be_done_with_it(self, driver):
        """And keeps the lock."""
        driver.acquire("a")

        refused = driver.release("a", done=True)

        assert (refused["reason"], "`done`" in refused["detail"]) == ("bad_request", True)
        assert driver.holders() == ["A"]


class TestAskedAgain:
    def test_a_release_is_told_again_and_does_nothing(self):
        log = LockLog()
        log(Acquire("k", "a", period=TODAY))
        first = log(Release("k", "a", done=True), "K")
        log(Acquire("k", "a", period=TOMORROW))

        again = log(Release("k", "a", done=True), "K")

        assert (first, again) == ({"ok": True}, {"ok": True, "replayed": True})
        assert log.machine.inner.status("k")["done_period"] == TODAY
        assert log(Release("k", "a"), "K")["reason"] == "idempotency_key_reused"

    def test_who_waited_is_told_again_that_it_is_done(self):
        log = LockLog()
        log(Acquire("k", "a", period=TODAY))
        for waiter in ("w1", "w2"):
            asked = Acquire("k", "b", True, None, 5_000, waiter, "node1", "boot", TODAY)
            assert log(asked, "K")["waiting"]
        log(Release("k", "a", done=True))

        assert log(asked, "K") == {**DONE, "replayed": True}


class TestMemory:
    def test_a_period_is_known_for_400_days(self, done):
        """Names that are used once go."""
        full = done.machine.used()["bytes_max"]
        done.advance(KEPT_MS - 1)
        before = done.acquire("b", period=TODAY)
        done.advance(1)

        assert (before, full) == (DONE, 320 + len("k") + len(TODAY))
        assert done.machine.used()["bytes_max"] == 0
        assert done.acquire("b", period=TODAY)["ok"]

    def test_one_entry_forgets_a_few_and_the_others_count_for_nothing(self, driver):
        for number in range(20):
            driver.acquire("a", key=f"k{number}", period=TODAY)
            driver.release("a", f"k{number}", done=True)
        driver.advance(KEPT_MS)

        copy = copied(driver.machine)

        assert 0 < driver.machine.used()["bytes_max"] < 20 * 320
        assert everything(copy) == everything(driver.machine)
        assert "done_period" not in copy.status("k19")

    def test_names_that_are_used_once_leave_room_for_other_locks(self, driver):
        """And for the work that was always done."""
        driver.machine.limits.set([("bytes_max", 4_000)])
        for number in range(4):
            driver.acquire("a", key=f"k{number}", period=TODAY)
            driver.release("a", f"k{number}", done=True)

        refused = driver.acquire("a", key="k4", period=TODAY)

        assert refused["reason"] == "quota"
        assert (refused["limit"], refused["limit_value"]) == ("period_bytes_max", 4_000 * PERIODS_SHARE)
        assert driver.acquire("a", key="k4")["ok"]
        assert driver.acquire("a", key="k3", period=TOMORROW)["ok"]

    def test_who_never_asks_for_a_period_stores_what_was_always_stored(self, driver):
        """Nodes of before read it."""
        driver.acquire("a", ttl_ms=50)
        driver.wait("b")

        assert [len(record) for record in driver.machine.snapshot()] == [3, 9, 11]
        for command, fields in ((Acquire("k", "a"), 8), (Release("k", "a", 7), 3), (Release("k", "a"), 2)):
            assert len(unpack(encode_command(command))[1]) == fields
