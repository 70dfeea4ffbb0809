"""Tests `Alarm`: it never fires early, and postponing it creates no new timer."""

from collections.abc import Callable
from types import SimpleNamespace

import pytest

from mufakat_server.raft.runtime import alarm
from mufakat_server.raft.runtime.alarm import Alarm
from tests.helpers import ManualClock


class Loop:
    """A minimal event loop on a manual clock. `woken` records the times at which the alarm fired."""

    def __init__(self) -> None:
        self.clock = ManualClock(0)
        self.timers: list[SimpleNamespace] = []
        self.woken: list[int] = []

    def call_later(self, delay_s: float, callback: Callable[[], None]) -> SimpleNamespace:
        timer = SimpleNamespace(at_ms=self.clock() + round(delay_s * 1000), callback=callback)
        timer.cancel = lambda: self.timers.remove(timer)
        self.timers.append(timer)
        return timer

    def pass_ms(self, milliseconds: int) -> None:
        for _ in range(milliseconds):
            self.clock.advance(1)
            for timer in [each for each in self.timers if each.at_ms <= self.clock()]:
                self.timers.remove(timer)
                timer.callback()


@pytest.fixture
def loop(monkeypatch: pytest.MonkeyPatch) -> Loop:
    loop = Loop()
    monkeypatch.setattr(alarm.asyncio, "get_running_loop", lambda: loop)
    return loop


@pytest.fixture
def subject(loop: Loop) -> Alarm:
    return Alarm(loop.clock, lambda: loop.woken.append(loop.clock()))


def test_postponed_alarm_fires_only_at_the_new_time_and_starts_no_new_timer(subject, loop):
    """Heartbeats postpone the election every 50 ms, so postponing must be cheap."""
    for _ in range(20):
        subject.set(loop.clock() + 400, loop.clock())
        assert len(loop.timers) == 1
        loop.pass_ms(50)

    last_set_ms = loop.clock() - 50
    loop.pass_ms(1_000)

    assert loop.woken == [last_set_ms + 400]


def test_an_earlier_time_replaces_a_later_one(subject, loop):
    subject.set(100, 0)
    subject.set(20, 0)

    loop.pass_ms(200)

    assert loop.woken == [20]


def test_alarm_set_in_the_past_fires_in_the_next_millisecond(subject, loop):
    """Firing at once could cause a busy loop that starves other tasks."""
    loop.clock.advance(500)
    subject.set(100, 500)

    loop.pass_ms(10)

    assert loop.woken == [501]
