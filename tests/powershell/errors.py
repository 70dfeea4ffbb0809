"""PowerShell errors, and the value of `$_` in a `catch` block after a node's error response.

    Windows PowerShell 5.1   in the worst case, only the response stream, which has already been read
    PowerShell 7             `ErrorDetails.Message` has the response body
"""

from collections.abc import Callable
from typing import Any

from tree_sitter import Node

from tests.powershell.json import Members
from tests.powershell.web import Edition, Response


class Unsupported(Exception):
    """The script uses a feature that this emulator does not implement."""

    def __init__(self, what: Node | str) -> None:
        super().__init__(what if isinstance(what, str) else f"{what.type}: {what.text!r}")


class Failed(Exception):
    """A command failed. `record` is the value of `$_` in a `catch` block."""

    def __init__(self, record: Any) -> None:
        super().__init__(record)
        self.record = record


class Thrown(Failed):
    """An error that ends the whole script, and not only its statement."""


def record_of(response: Response, edition: Edition) -> Members:
    """Returns the error record (`$_`) for an error response."""
    message = f"The remote server returned an error: ({response.status})."
    if not edition.is_windows:
        return Members(ErrorDetails=Members(Message=response.text), Exception=Members(Message=message))
    stream = Members(Position=len(response.text), Text=response.text)
    return Members(Exception=Members(Message=message, Response=Members(GetResponseStream=lambda: stream)))


def _reader(stream: Members) -> Members:
    return Members(BaseStream=stream, ReadToEnd=lambda: stream["Text"][stream["Position"] :])


#: The supported static methods, by type and name.
STATIC: dict[str, Callable[..., Any]] = {"[IO.StreamReader]::new": _reader}
