"""What is answered about moves."""

from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.common.clock import Moment
from mufakat_server.services.api.answers import Answer, NotDone
from mufakat_server.services.queue.moves.state import MoveState, Trouble


class MoveBegun(Answer, kw_only=True):
    """`count` messages are there to be moved."""

    move_id: str
    count: int


class UnderWay(NotDone, kw_only=True):
    """Another move takes from the queue: `move_id`."""

    reason: Literal["under_way"] = "under_way"
    move_id: str


class MoveCancelled(Answer, kw_only=True):
    """So many had been moved."""

    moved: int


class NotRunning(NotDone, kw_only=True):
    """It has ended before: `ended`; there is no such move, or it was too long ago: `not_found`."""

    reason: Literal["ended", "not_found"]


class Move(Struct, kw_only=True):
    """As it was said, and how it stands."""

    move_id: str
    queue: str
    #: None: each message goes back to where it was a dead letter.
    to: str | None
    per_second: int | None
    began: Moment
    #: Messages that there were when it began.
    count: int
    moved: int
    state: MoveState
    #: Why it failed.
    trouble: Trouble | UnsetType = UNSET


class Moves(Answer, kw_only=True):
    """Newest first."""

    moves: list[Move]
