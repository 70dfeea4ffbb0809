"""API operations that move messages from one queue to another."""

from msgspec import UNSET

from mufakat_server.services.base.api.answers import NotKept, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import get, post

from ..bodies import message_id_of
from ..local.consuming import store_of
from ..operations import check_queue_name
from ..replicated.machine import QueueMachine
from ..replicated.store import QueueStore
from ..schedules.due_times import moment_of
from ..schedules.operations import queue as queue
from . import bodies
from .answers import Move, MoveBegun, MoveCancelled, Moves, NotRunning, UnderWay
from .apply import is_blocked
from .commands import CancelMove
from .state import MoveRecord

_BACK = {"queue": "letters", "to": "jobs", "per_second": 50}


@queue.answers("queue.move", post("/queue/move"), refuses=WRITE, right="admin", example=_BACK)
async def move(call: Call[QueueMachine], body: bodies.MoveBody) -> MoveBegun | UnderWay | NotKept:
    """Start moving the ready messages of a queue to another queue.

    The move runs in the background. It waits for blocked message groups. Later messages are moved only if they
    get ahead of the earlier ones.
    """
    environment, name_bytes_max = call.context.environment, call.context.settings.name_bytes_max
    command = bodies.move_of(body, environment.wall_ms(), store_of(call.node()).queues, name_bytes_max)
    return to_answer(await call.replicate(command), MoveBegun, UnderWay)


@queue.answers("queue.moves", get("/queue/moves"), refuses=READ, example={"queue": "letters"})
async def moves(call: Call[QueueMachine], body: bodies.MovesQuery) -> Moves:
    """List the recent moves from a queue, with their progress."""
    check_queue_name(call, body.queue)
    machine = await call.linearizable()
    return Moves(moves=[_shown(machine.store, each) for each in machine.store.moves.of(body.queue)])


@queue.answers(
    "queue.cancel_move", post("/queue/cancel_move"), refuses=WRITE, right="admin", example={"move_id": "3"}
)
async def cancel_move(call: Call[QueueMachine], body: bodies.CancelMoveBody) -> MoveCancelled | NotRunning | NotKept:
    """Cancel a move.

    Messages that were already moved stay in the target queue.
    """
    return to_answer(await call.replicate(CancelMove(message_id_of(body.move_id))), MoveCancelled, NotRunning)


def _shown(store: QueueStore, known: MoveRecord) -> Move:
    spec = known.said
    return Move(
        move_id=str(known.id),
        queue=spec.queue,
        to=spec.to or None,
        per_second=spec.per_second or None,
        began=moment_of(spec.began_ms, "UTC"),
        count=known.count,
        moved=known.moved,
        state=known.state,
        trouble=known.trouble or UNSET,
        blocked=is_blocked(store, known) or UNSET,
    )
