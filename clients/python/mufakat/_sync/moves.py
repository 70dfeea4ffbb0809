"""The methods of `mufakat.sync.Queue` that move messages between queues."""

from __future__ import annotations

from .._threads import Portal
from ..moves import Move
from ..queues import Queue


class Moving:
    """Mixin for `mufakat.sync.Queue`. The methods of `mufakat.Queue` describe the arguments."""

    _portal: Portal
    _queue: Queue

    def move(self, to: str | None = None, *, per_second: int | None = None) -> str:
        """Starts a background job (a "move") that transfers the ready messages to the queue `to`, and returns its id.
        Without `to`, each message returns to the queue in which it became a dead letter."""
        return self._portal.run(self._queue.move(to, per_second=per_second))

    def moves(self) -> list[Move]:
        """Returns the last ten moves from this queue, newest first."""
        return self._portal.run(self._queue.moves())

    def cancel_move(self, move_id: str) -> bool:
        """Cancels a move, whichever queue it takes messages from. Returns False if the move is not running."""
        return self._portal.run(self._queue.cancel_move(move_id))
