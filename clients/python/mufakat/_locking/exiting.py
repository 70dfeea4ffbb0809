"""Ends the leaderships of the process before it exits after SIGTERM.

`SystemExit` does not reach other threads. It does not reliably unwind other tasks either: after `asyncio.gather`, it
stops the event loop a second time. So each leader is *dismissed* first. It loses its lock, or stops waiting for it.
"""

import asyncio
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from signal import SIGTERM

from .._runtime.system_threads import original
from .._runtime.tasks import Body
from ..errors import Unavailable

#: The code by which a shell reports a process that SIGTERM has ended.
EXIT_CODE = 128 + SIGTERM
#: The exit waits this long for the dismissed leaders to release their locks.
DISMISSAL_SECONDS = 1.0
POLL_SECONDS = 0.005
EXITING = "The process is exiting."

Dismiss = Callable[[], None]

#: The leaders and candidates: the function that dismisses each, and its event loop.
_leaders: dict[Dismiss, asyncio.AbstractEventLoop] = {}
#: The leaders in whose blocks the current code runs. Child tasks inherit the value.
_ENCLOSING: ContextVar[tuple[Dismiss, ...]] = ContextVar("mufakat_leaders", default=())
#: The time by which the process will have ended. None unless it is exiting.
_ended_s: float | None = None


def begin(ended_s: float) -> None:
    """Dismisses the leaders and waits for them, in a thread without an event loop.

    The caller guarantees that the process has ended at the monotonic time `ended_s`.
    """
    global _ended_s
    _ended_s = ended_s
    for dismiss, loop in _leaders.copy().items():
        try:
            loop.call_soon_threadsafe(dismiss)
        except RuntimeError:
            # The event loop is closed.
            remove_leader(dismiss)
    until_s = time.monotonic() + DISMISSAL_SECONDS
    while _leaders and time.monotonic() < until_s:
        original("time", "sleep")(POLL_SECONDS)


def has_begun() -> bool:
    return _ended_s is not None


def seconds_left() -> float:
    """Returns a time after which no code of this process runs."""
    assert _ended_s is not None, "the process is exiting"
    return _ended_s - time.monotonic()


def add_leader(dismiss: Dismiss) -> None:
    """Has `dismiss` called in the running event loop when the exit begins. That may happen twice."""
    _leaders[dismiss] = loop = asyncio.get_running_loop()
    if has_begun():
        loop.call_soon(dismiss)


def remove_leader(dismiss: Dismiss) -> None:
    _leaders.pop(dismiss, None)


def on_entered(dismiss: Dismiss) -> None:
    """Called by the task or thread that runs the block of a leader."""
    _ENCLOSING.set((*(each for each in _ENCLOSING.get() if each in _leaders), dismiss))


def spare_enclosing_leaders() -> None:
    """Called by `run`. A dismissal would cancel it, and its `SystemExit` ends these blocks anyway."""
    for each in _ENCLOSING.get():
        remove_leader(each)


@contextmanager
def candidacy() -> Iterator[None]:
    """Encloses the wait for a leadership. Raises `Unavailable` if the process exits first."""
    if has_begun():
        raise Unavailable(EXITING)
    body = Body()
    add_leader(body.stop)
    try:
        yield
    except BaseException as error:
        if body.end(error):
            raise Unavailable(EXITING) from None
        raise
    else:
        body.end(None)
    finally:
        remove_leader(body.stop)


def on_forked() -> None:
    global _ended_s
    _ended_s = None
    _leaders.clear()
