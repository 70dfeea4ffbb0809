"""Turns the end of a job into its outcome. Workers and `with message` blocks share these rules.

| the job | kind | its message | uses an attempt |
|---|---|---|---|
| returns | `succeeded` | is acknowledged | |
| raises an error, or times out | `failed` | is retried after a backoff, or is dead after the last attempt | yes |
| raises `Reject`, or adds to a cancelled batch | `rejected` | is a dead letter | |
| raises `Snooze` | `snoozed` | returns after the delay | no |
| raises `Hold` | `held` | returns after the delay, during which its group or queue waits too | no |
| outlasts a drain | `interrupted` | returns at once | no |
| is stopped by Ctrl-C or by a cancellation of its task | `stopped` | returns at once | yes |
| has lost its message | `lost` | was cancelled, or is with another consumer | |
"""

from collections.abc import Iterator
from dataclasses import dataclass
from typing import Literal

from ._runtime.tasks import is_failure
from ._values.arguments import seconds as _seconds
from .errors import Refused
from .holds import HOLD_SECONDS_MAX, Hold, Scope

Kind = Literal["succeeded", "failed", "rejected", "snoozed", "held", "interrupted", "stopped", "lost"]


class Reject(Exception):
    """A job raises this if no further attempt can succeed. Its message becomes a dead letter at once.

    Args:
        reason: stored with the dead letter.
    """

    def __init__(self, reason: str) -> None:
        self.reason: str = str(reason)
        super().__init__(self.reason)


class Snooze(Exception):
    """A job raises this to run again later. It uses no attempt.

    Args:
        seconds: the delay until the next delivery.
    """

    def __init__(self, seconds: float) -> None:
        self.seconds: float = _seconds(seconds, "seconds", most=HOLD_SECONDS_MAX)
        super().__init__(self.seconds)

    def __str__(self) -> str:
        return f"the message must wait for {self.seconds:g} s"


@dataclass(frozen=True, slots=True)
class Outcome:
    """How a job has ended. A `Middleware` reads it from `Message.outcome`.

    Attributes:
        kind: `succeeded`, `failed`, `rejected`, `snoozed` or `held`. Otherwise `interrupted` by a drain, `stopped` by
            Ctrl-C or a cancellation of its task, or `lost` because the message was cancelled or requeued.
        error: the exception that has ended the job, including a `Reject`, `Snooze` or `Hold`.
        reason: the text that is stored with the message.
        seconds: the delay that the job has asked for, or 0.
        hold: `group` or `queue` if a `Hold` pauses it during that delay, and otherwise None.
    """

    kind: Kind
    error: BaseException | None = None
    reason: str | None = None
    seconds: float = 0.0
    hold: Scope | None = None


SUCCEEDED = Outcome("succeeded")


def outcome_of(error: BaseException, *, is_interrupted: bool = False) -> Outcome:
    """Returns the outcome of a job that has raised the error. `is_interrupted` means that a drain has cancelled it.

    In an exception group, a `Reject` wins, then the longest `Hold`, then any other error, and last the longest
    `Snooze`. So a `Snooze` cannot hide a failure for ever. A `Hold` stops the other messages even beside a `Reject`.
    """
    if not is_failure(error):
        return Outcome("interrupted" if is_interrupted else "stopped", error)
    errors = [*_leaves(error)]
    # A subclass may have skipped the constructor. Without its arguments, a wait counts as an ordinary error.
    holds = [
        each for each in errors if isinstance(each, Hold) and hasattr(each, "seconds") and hasattr(each, "scope")
    ]
    snoozes = [each for each in errors if isinstance(each, Snooze) and hasattr(each, "seconds")]
    hold = max(holds, key=_duration, default=None)
    seconds, scope = (hold.seconds, hold.scope) if hold else (0.0, None)
    if reject := next((each for each in errors if _is_final(each)), None):
        return Outcome("rejected", error, _rejection_of(reject), seconds, scope)
    if hold:
        return Outcome("held", error, reason_of(hold), seconds, scope)
    if len(snoozes) == len(errors):
        return Outcome("snoozed", error, None, max(map(_duration, snoozes)))
    # A cancelled job may turn its cancellation into any error.
    return Outcome("interrupted", error) if is_interrupted else Outcome("failed", error, reason_of(error))


def _is_final(error: BaseException) -> bool:
    """A cancelled batch stays so, and would refuse each retry."""
    return isinstance(error, Reject) or (isinstance(error, Refused) and error.reason == "batch_cancelled")


def _rejection_of(error: BaseException) -> str:
    return _text_of(getattr(error, "reason", error) if isinstance(error, Reject) else error)


def _leaves(error: BaseException) -> Iterator[BaseException]:
    if isinstance(error, BaseExceptionGroup):
        for each in error.exceptions:
            yield from _leaves(each)
    else:
        yield error


def _duration(wait: Hold | Snooze) -> float:
    return wait.seconds


def reason_of(error: BaseException) -> str:
    return without_surrogates(f"{type(error).__name__}: {_text_of(error)}")


def _text_of(value: object) -> str:
    """A bug in the `__str__` of a job's error must not end the worker."""
    try:
        return str(value)
    except Exception:
        return "<str() failed>"


def without_surrogates(reason: str) -> str:
    """Surrogates are not valid UTF-8. A file name in an error may contain them."""
    return reason.encode("utf-8", "replace").decode()
