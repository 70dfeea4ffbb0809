"""The message of the job in which the calling code runs."""

from collections.abc import Coroutine
from contextvars import ContextVar
from typing import Any, Protocol

from .._consuming.message import handled_message
from ..messages import Message
from ..outcomes import SUCCEEDED


class MessagePortal(Protocol):
    """Runs the coroutines of a message for code without `async`."""

    def is_own_thread(self) -> bool: ...

    def run[Result](self, work: Coroutine[Any, Any, Result]) -> Result: ...


CURRENT_JOB: ContextVar[tuple[Message[Any], MessagePortal]] = ContextVar("mufakat_job")


def current_message() -> Message[Any]:
    """Returns the message that the calling worker function handles, for its `id`, `group` or `is_last_attempt`.

    Its methods must be awaited. In a function without `async`, `mufakat.sync.current_message()` returns the message
    with blocking methods, under either client.

    Raises:
        RuntimeError: no worker has called this code.
    """
    return current_job()[0]


def current_job() -> tuple[Message[Any], MessagePortal]:
    job = CURRENT_JOB.get(None)
    if job is None:
        raise RuntimeError("`current_message` works only while a worker calls its function.")
    return job


def calling_job() -> Message[Any] | None:
    """Like `handled_message`. A task or thread that outlives a failed attempt also counts, because a retry repeats
    its work."""
    if (message := handled_message()) is not None or (job := CURRENT_JOB.get(None)) is None:
        return message
    return None if job[0].outcome is SUCCEEDED else job[0]
