"""The timer that wakes a Raft node at its next deadline. A node that wakes late was paused."""

import asyncio
from collections.abc import Callable

#: A node wakes at least this often, so that it can detect a pause of its own process.
WAKE_MS = 100
#: A node that wakes later than this after its deadline was paused. Timers are always a little late.
LATE_MS = 20
#: A pause that is longer than this counts as a *stall* in the node's status and metrics.
STALL_MS = 200
#: The timer is restarted if the deadline has moved by more than this. It is less than the heartbeat interval.
EARLY_MS_MAX = 25


def unnoticed_jump_ms(heartbeat_ms: int) -> int:
    """Returns the longest jump of a leader's clock that may not count as a pause. Such a jump skips the whole wait
    for the next deadline, and then the leader wakes only `LATE_MS` late."""
    return min(heartbeat_ms, WAKE_MS) + LATE_MS


class Alarm:
    """Calls `wake` at the deadline that was last passed to `set`.

    Most deadlines are postponed before they expire, for example by each message from the leader. A busy node
    keeps its timer for many messages. An idle node restarts it at each heartbeat, which is cheaper than a wake-up.
    """

    def __init__(self, clock_ms: Callable[[], int], wake: Callable[[], None]) -> None:
        self._clock_ms = clock_ms
        self._wake = wake
        self._loop = asyncio.get_running_loop()
        self.due_ms = clock_ms()
        self._timer: asyncio.TimerHandle | None = None
        #: The time at which the running timer fires. Never later than `due_ms`.
        self._timer_ms = 0

    def set(self, due_ms: int, now_ms: int) -> None:
        """Replaces the deadline with `due_ms`, but at least one millisecond after `now_ms`."""
        self.due_ms = max(due_ms, now_ms + 1)
        if self._timer is not None:
            if 0 <= self.due_ms - self._timer_ms <= EARLY_MS_MAX:
                return
            self._timer.cancel()
        self._timer_ms = self.due_ms
        self._timer = self._loop.call_later((self.due_ms - now_ms) / 1000, self._on_timer)

    def cancel(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _on_timer(self) -> None:
        self._timer = None
        now_ms = self._clock_ms()
        if now_ms < self.due_ms:
            self.set(self.due_ms, now_ms)
        else:
            self._wake()
