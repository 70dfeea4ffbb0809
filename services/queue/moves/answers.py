"""Response structs of the operations on moves. A *move* is a job that transfers messages between queues."""

from typing import Literal

from msgspec import UNSET, Struct, UnsetType

from mufakat_server.common.clock import Moment
from mufakat_server.services.base.api.answers import Answer, NotDone

from .state import FailureReason, MoveState


class MoveBegun(Answer, kw_only=True):
    """The move has started. `count` is the number of messages to move."""

    move_id: str
    count: int


class UnderWay(NotDone, kw_only=True):
    """This queue is already the source of a running move. `move_id` identifies that move."""

    reason: Literal["under_way"] = "under_way"
    move_id: str


class MoveCancelled(Answer, kw_only=True):
    """`moved` is the number of messages that were moved before the cancellation."""

    moved: int


class NotRunning(NotDone, kw_only=True):
    """`ended`: the move has already ended. `not_found`: the move never existed or is no longer remembered."""

    reason: Literal["ended", "not_found"]


class Move(Struct, kw_only=True):
    """The parameters and the progress of a move."""

    move_id: str
    queue: str
    #: None means that each message returns to the queue in which it became a dead letter.
    to: str | None
    per_second: int | None
    began: Moment
    #: Number of ready messages at the start of the move, plus those that have overtaken one of them.
    count: int
    moved: int
    state: MoveState
    #: Why the move failed, if it did.
    trouble: FailureReason | UnsetType = UNSET
    #: True while a running move waits for a message group whose first message is in flight or delayed.
    blocked: bool | UnsetType = UNSET


class Moves(Answer, kw_only=True):
    """The moves, newest first."""

    moves: list[Move]
