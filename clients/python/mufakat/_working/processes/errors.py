"""Takes the error of a job from the child to the parent, so that it has the same outcome there."""

import pickle
import signal
from contextlib import suppress
from dataclasses import replace
from traceback import format_exception

from ...holds import Hold
from ...outcomes import Outcome, Reject, Snooze, outcome_of
from .frames import Failure


class InChildProcess(Exception):
    """The cause of a job's error in the parent. Its text is the child's traceback."""


def failure_of(error: BaseException) -> Failure:
    outcome, data = replace(outcome_of(error), error=None), b""
    # The parent uses a stand-in for an error without a pickle, such as a panic of a Rust extension.
    with suppress(Exception):
        data = pickle.dumps(error)
    is_plain_request = isinstance(error, Hold | Reject | Snooze) and error.__cause__ is None
    return Failure(outcome, data, "" if is_plain_request else "".join(format_exception(error)).rstrip())


def error_of(failure: Failure) -> BaseException:
    if (error := _copy_of(failure)) is None:
        error = _stand_in(failure.outcome)
    if failure.traceback:
        error.__cause__ = InChildProcess(f"\n{failure.traceback}")
    return error


def _copy_of(failure: Failure) -> BaseException | None:
    """Returns None if unpickling fails or changes the outcome. That happens to many classes with an `__init__`."""
    with suppress(Exception):
        copy: BaseException = pickle.loads(failure.error)
        if replace(outcome_of(copy), error=None) == failure.outcome:
            return copy
    return None


def _stand_in(outcome: Outcome) -> Exception:
    reason = outcome.reason or ""
    if outcome.kind == "snoozed":
        return Snooze(outcome.seconds)
    if outcome.kind == "rejected":
        hold = Hold(outcome.seconds, outcome.hold) if outcome.hold else None
        return ExceptionGroup("outcomes", [Reject(reason), hold]) if hold else Reject(reason)
    name, _, text = reason.partition(": ")
    kind: type[Exception] = type(name, (Hold if outcome.hold else Exception,), {"__str__": lambda _: text})
    return kind(outcome.seconds, outcome.hold) if outcome.hold else kind(text)


def end_of(code: int | None) -> str:
    """Describes the exit code of a process. It is None if another part of the program has reaped the process."""
    if code is None or code >= 0:
        return "has exited" if code is None else f"has exited with the code {code}"
    try:
        name = signal.Signals(-code).name
    except ValueError:
        name = f"the signal {-code}"
    return f"was ended by {name}" + ", perhaps because the system was out of memory" * (name == "SIGKILL")
