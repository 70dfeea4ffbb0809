"""Tests the monotonic clock and the wall clock (common/clock.py)."""

import runpy
import time

import pytest

from mufakat_server.common import clock
from mufakat_server.common.clock import wall_us


@pytest.mark.parametrize(
    ("has", "told_ms"),
    [({"CLOCK_BOOTTIME": 7, "CLOCK_MONOTONIC_RAW": 4}, 7), ({"CLOCK_MONOTONIC_RAW": 4}, 4), ({}, 1)],
    ids=["Linux", "macOS", "Windows"],
)
def test_the_clock_keeps_running_during_suspend(has, told_ms, monkeypatch):
    """A lease must also expire while the host is suspended, so each platform needs a clock that keeps running."""
    for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW"):
        monkeypatch.delattr(time, name, raising=False)
    for name, value in has.items():
        monkeypatch.setattr(time, name, value, raising=False)
    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: clock * 1_000_000, raising=False)
    monkeypatch.setattr(time, "monotonic_ns", lambda: 1_000_000)

    assert runpy.run_path(clock.__file__)["now_ms"]() == told_ms


def test_the_wall_clock_returns_microseconds_since_the_epoch():
    """Names that start with this timestamp sort by date."""
    before = time.time_ns() // 1_000

    assert before <= wall_us() <= time.time_ns() // 1_000
