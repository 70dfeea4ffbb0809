"""What a parent and its child send to each other. A frame is its length in 8 bytes, and then a pickle.

The parent must be able to unpickle each frame. So a child's frames have only plain values and the library's classes.
A job's exception is a separate pickle inside its frame.
"""

import pickle
from io import BytesIO
from operator import getitem
from struct import Struct
from typing import Any, NamedTuple

import msgspec

from ...outcomes import Outcome

LENGTH = Struct("!Q")


def framed(value: object) -> bytes:
    _Pickler(file := BytesIO(), pickle.HIGHEST_PROTOCOL).dump(value)
    return LENGTH.pack(file.tell()) + file.getvalue()


class _Pickler(pickle.Pickler):
    def reducer_override(self, value: Any) -> Any:
        """pydantic creates a class such as `Event[int]` on demand, so no module has it."""
        generic = getattr(value, "__pydantic_generic_metadata__", None) if isinstance(value, type) else None
        return (getitem, (generic["origin"], generic["args"])) if generic and generic["origin"] else NotImplemented


class Ready(NamedTuple):
    """The child has imported the function."""


class Started(NamedTuple):
    """The child has read its job. A child that dies before this frame has not run it."""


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


class Logged(NamedTuple):
    #: The attributes of a `LogRecord`, and its exception.
    record: dict[str, Any]
    failure: Failure | None


class Ended(NamedTuple):
    #: The fields of the ack, or the job's error.
    end: dict[str, Any] | Failure
    #: True if the child has reached a limit of `Processes`.
    is_spent: bool
