"""Log commands that move messages between queues. The rules of `Command` apply."""

from typing import ClassVar, NamedTuple

from mufakat_server.services.base.replicated.command import Command, CommandResult, Description
from mufakat_server.services.base.replicated.subjects import numbered


class MoveResult(CommandResult, total=False):
    #: The id of the new move. If the `reason` is "under_way", the id of the running move.
    move_id: str
    #: Number of messages to move.
    count: int


class CancelMoveResult(CommandResult, total=False):
    #: Number of messages that were moved before the cancellation.
    moved: int


class Move(Command[MoveResult], frozen=True):
    """Starts a *move* of the messages that are ready now. The leader then proposes a command for each batch."""

    OP = "move"
    DESCRIPTION = Description("queue.move", "queue")
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"group": 21, "source": 22, "as_of": 22}
    queue: str
    #: The target queue. If empty, each message returns to the queue in which it became a dead letter.
    to: str
    #: Maximum number of messages per second. 0 means no limit.
    per_second: int
    #: Start time, by the wall clock of the proposing node.
    began_ms: int
    #: If not empty, only this message group is moved.
    group: str = ""
    #: If not empty, only the messages that became dead letters in this queue are moved.
    source: str = ""
    #: The fields of a `Mark`. If not empty, only the messages that were already ready then are moved.
    as_of: tuple[int, ...] = ()


class Step(NamedTuple):
    """The next batch of one move."""

    move_id: int
    #: Number of messages already moved when this step was proposed. If that number has changed, the step is ignored.
    moved: int
    #: Maximum number of messages in this step.
    count_max: int


class MoveOn(Command[CommandResult], frozen=True):
    """Runs one step for each of several moves."""

    OP = "move_on"
    DESCRIPTION = Description("queue.continue", "steps", numbered("move"))
    SINCE = 7
    steps: tuple[Step, ...]


class CancelMove(Command[CancelMoveResult], frozen=True):
    """Stops a move. Messages that were already moved stay in the target queue."""

    OP = "cancel_move"
    DESCRIPTION = Description("queue.cancel_move", "move_id", numbered("move"))
    SINCE = 7
    move_id: int
