"""Log commands that move messages between queues. The format rules in `services.queue.replicated.commands` apply."""

from typing import ClassVar, NamedTuple

from mufakat_server.services.base.replicated.command import Command, CommandResult

from .results import CancelMoveResult, MoveResult


class Move(Command[MoveResult], frozen=True):
    """Starts a *move* of the messages that are ready now. The leader then proposes a command for each batch."""

    OP: ClassVar[str] = "move"
    SINCE: ClassVar[int] = 7
    queue: str
    #: The target queue. If empty, each message returns to the queue in which it became a dead letter.
    to: str
    #: Maximum number of messages per second. 0 means no limit.
    per_second: int
    #: Start time, by the wall clock of the proposing node.
    began_ms: int


class Step(NamedTuple):
    """The next batch of one move."""

    move_id: int
    #: Number of messages already moved when this step was proposed. If that number has changed, the step is ignored.
    moved: int
    #: Maximum number of messages in this step.
    count_max: int


class MoveOn(Command[CommandResult], frozen=True):
    """Runs one step for each of several moves."""

    OP: ClassVar[str] = "move_on"
    SINCE: ClassVar[int] = 7
    steps: tuple[Step, ...]


class CancelMove(Command[CancelMoveResult], frozen=True):
    """Stops a move. Messages that were already moved stay in the target queue."""

    OP: ClassVar[str] = "cancel_move"
    SINCE: ClassVar[int] = 7
    move_id: int
