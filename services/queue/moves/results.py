"""The results of the commands for moves. The rules in `services.queue.replicated.results` apply."""

from mufakat_server.services.base.replicated.command import CommandResult


class MoveResult(CommandResult, total=False):
    #: The id of the new move. If the `reason` is "under_way", the id of the running move.
    move_id: str
    #: Number of messages to move.
    count: int


class CancelMoveResult(CommandResult, total=False):
    #: Number of messages that were moved before the cancellation.
    moved: int
