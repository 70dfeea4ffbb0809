"""common/clock.py: one clock, in milliseconds, that does not run backward."""

import runpy
import time

import pytest

from mufakat_server.common import clock
from mufakat_server.common.clock import now_ms, wall_us


def test_the_clock_never_runs_backward():
    """Goal: leases and timeouts may subtract two readings."""
    readings = [now_ms() for _ in range(1000)]

    assert sorted(readings) == readings


@pytest.mark.parametrize(
    ("has", "told_ms"),
    [({"CLOCK_BOOTTIME": 7, "CLOCK_MONOTONIC_RAW": 4}, 7), ({"CLOCK_MONOTONIC_RAW": 4}, 4), ({}, 1)],
    ids=["Linux", "macOS", "Windows"],
)
def test_the_clock_counts_suspend(has, told_ms, monkeypatch):
    """Goal: a lease also ends while the machine sleeps, so each system's clock is the one that goes on."""
    for name in ("CLOCK_BOOTTIME", "CLOCK_MONOTONIC_RAW"):
        monkeypatch.delattr(time, name, raising=False)
    for name, value in has.items():
        monkeypatch.setattr(time, name, value, raising=False)
    monkeypatch.setattr(time, "clock_gettime_ns", lambda clock: clock * 1_000_000, raising=False)
    monkeypatch.setattr(time, "monotonic_ns", lambda: 1_000_000)

    assert runpy.run_path(clock.__file__)["now_ms"]() == told_ms


def test_the_wall_clock_counts_microseconds_since_1970():
    """Goal: names that begin with it are in the order of their days."""
    before = time.time_ns() // 1_000

    assert before <= wall_us() <= time.time_ns() // 1_000
