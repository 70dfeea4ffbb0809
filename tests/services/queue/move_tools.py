"""Helpers that fill queues and move messages between them, on one state machine."""

from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.moves.commands import Move, MoveOn, Step
from mufakat_server.services.queue.replicated.moves.state import MoveRecord
from tests.services.queue.driver import Driver


def begin(queues: Driver, queue: str = "dead", to: str = "", per_second: int = 0) -> int:
    """Starts a move and returns its id."""
    return int(queues(Move(queue, to, per_second, 5))["move_id"])


def found(queues: Driver, move_id: int) -> MoveRecord:
    move = queues.features.moves.get(move_id)
    assert move is not None
    return move


def go_on(queues: Driver, move_id: int, count_max: int = 100) -> tuple[str, int, str | None]:
    """Applies one step and returns the move's state, number of moved messages and failure reason."""
    queues(MoveOn((Step(move_id, found(queues, move_id).moved, count_max),)))
    move = found(queues, move_id)
    return move.state, move.moved, move.trouble


def ready(queues: Driver, queue: str) -> list[bytes]:
    """Empties the queue and returns the payloads in delivery order."""
    payloads = []
    while "item" in (answer := queues(commands.Pop(queue))):
        payloads.append(answer["item"])
    return payloads


def put(queues: Driver, queue: str, *payloads: bytes, group: str = "") -> None:
    for payload in payloads:
        queues(commands.Enqueue(queue, payload, group=group))


def fail_first(queues: Driver, queue: str) -> None:
    for delivery in queues(commands.Dequeue(queue))["messages"]:
        queues(commands.Reject(int(delivery["msg_id"]), delivery["receipt"], "no such address"))
