"""Extends the timeouts of a request up to its client's deadline, for as long as the log makes progress.

Each step of a request has a short *timeout*, such as 1.8 s for the result of a command. A request may also have a
*deadline*: the time until which its client waits. Before the deadline, a step fails only if this node has applied no
entry for a whole timeout. That timeout grows with the election timeout, and excludes the pauses of this process.

A deadline is a time on the node's clock. It never shortens a timeout, so 0 stands for a request without a deadline.
"""

import asyncio
from collections.abc import AsyncIterator, Callable
from contextlib import asynccontextmanager
from sys import maxsize

from msgspec import Struct

from ..core.raft import RaftCore

#: The deadline of a client that waits for any length of time.
ENDLESS = maxsize
#: Interval between the checks of a step whose timeout was extended.
RECHECK_MS = 200


class Deadlines:
    """Implements `raft.replica.RequestTimeouts`.

    Args:
        has_majority: returns False if this node is not connected to a majority of the voters.
        wake: requests a turn of the node.
    """

    def __init__(
        self, core: RaftCore, clock_ms: Callable[[], int], has_majority: Callable[[], bool], wake: Callable[[], None]
    ) -> None:
        self._core = core
        self.clock_ms, self.cluster_time_ms = clock_ms, core.estimated_time_ms
        self.wake = wake
        self._has_majority = has_majority
        #: The longest time to which a step is extended. 0 turns extensions off.
        self.limit_ms = 0
        #: The time at which this node last applied an entry.
        self.progress_ms = clock_ms()

    def extension(self, deadline_ms: int, *, wait_ms: int = 0) -> Extension | None:
        if not deadline_ms or not self.limit_ms:
            return None
        now_ms = self.clock_ms()
        wait_ends_ms = self.cluster_time_ms(now_ms) + wait_ms if wait_ms else 0
        return Extension(self, now_ms + wait_ms, min(deadline_ms, now_ms + wait_ms + self.limit_ms), wait_ends_ms)

    def admission(self, deadline_ms: int) -> Extension | None:
        """Allows only half of the remaining time. Under overload, every command would otherwise be accepted just
        before its deadline, and then time out."""
        return self.extension(deadline_ms and (self.clock_ms() + deadline_ms) // 2)

    def is_stuck(self, since_ms: int, timeout_ms: int, now_ms: int) -> bool:
        since_ms = max(since_ms, self.progress_ms)
        return now_ms - since_ms >= timeout_ms and self.has_timed_out(since_ms, timeout_ms, now_ms)

    def has_timed_out(self, since_ms: int, timeout_ms: int, now_ms: int) -> bool:
        timeouts = self._core.timeouts
        awake_ms = timeouts.awake_ms(since_ms, now_ms)
        return awake_ms >= timeout_ms and (awake_ms >= timeout_ms * timeouts.factor or not self._has_majority())

    def stretched_ms(self, timeout_ms: int) -> int:
        return round(self._core.timeouts.factor * timeout_ms)

    def awake_ms(self, since_ms: int, now_ms: int | None = None) -> int:
        return self._core.timeouts.awake_ms(since_ms, self._core.now_ms if now_ms is None else now_ms)


class Extension(Struct):
    """Allows one step of a request to exceed its timeout."""

    deadlines: Deadlines
    #: The start of the step's timeout, and the latest end of the step.
    since_ms: int
    until_ms: int
    #: The cluster time at which the request's own `wait` ends, or 0.
    wait_ends_ms: int = 0
    #: The time at which the leader reported the log position of the command. That is progress, too.
    appended_ms: int = 0

    def holds(self, timeout_ms: int, now_ms: int) -> bool:
        """Returns True if the step may continue, although `timeout_ms` has passed."""
        if now_ms >= self.until_ms:
            return False
        # Cluster time omits long pauses of the leader, so a `wait` can end later than this node's clock says.
        if self.wait_ends_ms and self.deadlines.cluster_time_ms(now_ms) < self.wait_ends_ms + timeout_ms:
            return True
        return not self.deadlines.is_stuck(max(self.since_ms, self.appended_ms), timeout_ms, now_ms)


def is_extended(extension: Extension | None, due_ms: int, now_ms: int) -> bool:
    """Returns True if a step whose timeout ended at `due_ms` may continue."""
    return extension is not None and extension.holds(due_ms - extension.since_ms, now_ms)


class StepTimer:
    """Calls `on_timeout` after `seconds`, or later if the extension holds."""

    def __init__(self, seconds: float, extension: Extension | None, on_timeout: Callable[[], object]) -> None:
        self._loop = asyncio.get_running_loop()
        self._on_timeout = on_timeout
        self._handle: asyncio.Handle
        if extension is None:
            self._handle = self._loop.call_later(seconds, on_timeout)
        else:
            due_ms = extension.deadlines.clock_ms() + round(1000 * seconds)
            self._handle = self._loop.call_later(seconds, self._check_after_turn, extension, due_ms)

    def cancel(self) -> None:
        self._handle.cancel()

    def _check_after_turn(self, extension: Extension, due_ms: int) -> None:
        # This process may just have resumed, and only a turn records the pause.
        extension.deadlines.wake()
        self._handle = self._loop.call_soon(self._check, extension, due_ms, extension.deadlines.clock_ms())

    def _check(self, extension: Extension, due_ms: int, now_ms: int) -> None:
        if is_extended(extension, due_ms, now_ms):
            self._handle = self._loop.call_later(RECHECK_MS / 1000, self._check_after_turn, extension, due_ms)
        else:
            self._on_timeout()


@asynccontextmanager
async def step_timeout(seconds: float, extension: Extension | None) -> AsyncIterator[None]:
    """Like `asyncio.timeout`, but raises TimeoutError only when the extension no longer holds."""
    async with asyncio.timeout(None) as timeout:
        timer = StepTimer(seconds, extension, lambda: timeout.reschedule(0))
        try:
            yield
        finally:
            timer.cancel()
