"""What a parent and its child send to each other. A frame is its length in 8 bytes, and then a pickle.

An object of the program may fail to unpickle. So it lies in a further pickle, unless the failure affects only the
child's start or one job.
"""

import pickle
from collections.abc import Mapping
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from ...outcomes import Outcome

LENGTH = Struct("!Q")


def framed(value: object) -> bytes:
    data = pickle.dumps(value, pickle.HIGHEST_PROTOCOL)
    return LENGTH.pack(len(data)) + data


class Ready(NamedTuple):
    """The child has imported the function."""


class Logged(NamedTuple):
    """A record for the handlers of the parent's logger with this name."""

    logger: str
    record: dict[str, Any]


class Progressed(NamedTuple):
    progress: msgspec.Raw


class Asked(NamedTuple):
    """The job calls this method of its message, and waits for `Answered`."""

    method: str
    arguments: tuple[Any, ...]


class Answered(NamedTuple):
    value: Any
    error: Exception | None
    has_ended: bool
    lost: bool


class Failure(NamedTuple):
    #: The outcome of the error, without the error itself.
    outcome: Outcome
    #: The error as a pickle. Empty if it has none.
    error: bytes
    #: Empty if the log needs no traceback.
    traceback: str


class Ended(NamedTuple):
    #: The fields of the ack, or the job's error.
    end: Mapping[str, Any] | Failure
    #: True if the child has reached a limit of `Processes`.
    is_spent: bool
