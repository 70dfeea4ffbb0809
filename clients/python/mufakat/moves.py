"""The methods of `Queue` that make the cluster move messages to another queue."""

from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._client.base import ClientBase
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import text
from .errors import Refused, error_of
from .queue_admin import subject_of


@dataclass(frozen=True, slots=True)
class Move:
    """The status of a transfer of messages between queues. `Queue.move` starts one, and `Queue.moves` lists them.

    Attributes:
        to: the target queue. None means that each message returns to the queue in which it became a dead letter.
        count: the number of ready messages at the start.
        moved: the number of messages moved until now.
        state: `running`, `completed`, `cancelled` or `failed`.
        trouble: the cause of a failure: `queue_full` (the target has reached a limit, or its share of the space),
            `queue_gone`, or `no_source` (`to` is None, but a message has no original queue to return to).
        blocked: true while the move waits for a message group whose first message is in flight or delayed.
        group: the only message group that the move takes, or None.
    """

    id: str
    queue: str
    to: str | None
    per_second: int | None
    began: datetime
    count: int
    moved: int
    state: str
    trouble: str | None
    blocked: bool = False
    group: str | None = None


@methods_must_be_awaited
class Moving:
    """Mixin that adds moves to `Queue`."""

    name: str
    client: ClientBase

    async def move(self, to: str | None = None, *, per_second: int | None = None, group: str | None = None) -> str:
        """Starts moving the ready messages of this queue. The move continues even if this program exits::

            await mk.queue("letters").move("jobs", per_second=50)

        If the cluster uses access tokens, this requires the role `admin`.

        Args:
            to: the target queue. By default, each message returns to the queue in which it became a dead letter.
            per_second: the maximum number of messages per second.
            group: move only the messages of this message group.

        Returns:
            The id of the move.

        Raises:
            Refused: this queue does not exist, or another move from it is running.
        """
        body = subject_of(self.name, group)
        if to is not None:
            body["to"] = text(to, "to")
        if per_second is not None:
            body["per_second"] = per_second
        answer = await self.client.calls.ask("queue.move", body)
        if answer.get("reason") == "not_found":
            raise error_of(answer)
        if not answer["ok"]:
            raise Refused(
                f"The move {answer['move_id']} from `{self.name}` is still running: wait for it, or cancel it.",
                reason=answer["reason"],
                facts={"move_id": answer["move_id"]},
            )
        return str(answer["move_id"])

    async def moves(self) -> list[Move]:
        """Returns the last ten moves from this queue, newest first."""
        answer = await self.client.calls.ask("queue.moves", {"queue": self.name}, changes=False)
        return [_move(each) for each in answer["moves"]]

    async def cancel_move(self, move_id: str) -> bool:
        """Cancels a move of any queue. Returns False if the move is not running. Moved messages stay moved."""
        return bool((await self.client.calls.ask("queue.cancel_move", {"move_id": text(move_id, "move_id")}))["ok"])


def _move(row: dict[str, Any]) -> Move:
    return Move(
        row["move_id"],
        row["queue"],
        row["to"],
        row["per_second"],
        datetime.fromisoformat(row["began"]),
        row["count"],
        row["moved"],
        row["state"],
        row.get("trouble"),
        row.get("blocked", False),
        row.get("group"),
    )
