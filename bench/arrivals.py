"""Generates Poisson arrival times for an open-loop load, as many independent clients would.

Event loop timers fire up to a millisecond late, and some operations take no longer than that. This module therefore
uses timerfd_create(2) through ctypes. Python has its own binding only from 3.13 on.
"""

import asyncio
import ctypes
import os
import random
import struct
import time
from collections.abc import Callable, Sequence

_libc = ctypes.CDLL(None, use_errno=True)
_ABSOLUTE = 1
#: `struct itimerspec`: seconds and nanoseconds of the interval (always 0), then of the expiry time.
_ITIMERSPEC = struct.Struct("@qqqq")


class Arrivals:
    """Calls `on_due` whenever operations become due, starting now.

    Args:
        rate: Operations per second.
        until: The latest due time, by `time.perf_counter`.
        on_due: Receives the due times, and a flag that is true in the last call.
    """

    def __init__(self, rate: float, until: float, on_due: Callable[[Sequence[float], bool], None]) -> None:
        self._rate = rate
        self._until = until
        self._on_due = on_due
        self._random = random.Random(1)
        self._next = time.perf_counter()
        self._timer = _libc.timerfd_create(time.CLOCK_MONOTONIC, os.O_NONBLOCK | os.O_CLOEXEC)
        if self._timer < 0:
            raise OSError(ctypes.get_errno(), "timerfd_create failed")
        asyncio.get_running_loop().add_reader(self._timer, self._on_alarm)
        self._set_alarm()

    def close(self) -> None:
        asyncio.get_running_loop().remove_reader(self._timer)
        os.close(self._timer)

    def _set_alarm(self) -> None:
        seconds, nanoseconds = divmod(int(self._next * 1e9), 1_000_000_000)
        _libc.timerfd_settime(self._timer, _ABSOLUTE, _ITIMERSPEC.pack(0, 0, seconds, nanoseconds), None)

    def _on_alarm(self) -> None:
        os.read(self._timer, 8)
        now = time.perf_counter()
        due = []
        while self._next <= min(now, self._until):
            due.append(self._next)
            self._next += self._random.expovariate(self._rate)
        is_all = self._next > self._until
        if not is_all:
            self._set_alarm()
        self._on_due(due, is_all)
