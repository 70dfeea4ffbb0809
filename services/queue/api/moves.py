"""API operations that move messages from one queue to another. A *move* runs in the background."""

from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct, UnsetType

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.clock import Moment
from mufakat_server.common.names import Name, NewName
from mufakat_server.services.base.api.answers import Answer, NotDone, NotKept, to_answer
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import READ, WRITE
from mufakat_server.services.base.api.operation import Names, Operations, fields, get, post

from .. import GROUP
from ..local.due_times import moment_of
from ..local.growth import check_declaration
from ..replica import store_of
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Configure
from ..replicated.moves import commands
from ..replicated.moves.apply import is_blocked
from ..replicated.moves.state import FailureReason, MoveRecord, MoveState
from ..replicated.storage.store import QueueStore
from .bodies import OnlyGroup, OnlySource, check_queue, message_id_of, only_group, only_source
from .missing import NoQueue, describe_missing, is_missing
from .operations import check_queue_name
from .ownership import check_move
from .preconditions import AsOf, Changed, parse_mark

PER_SECOND_MAX = 100_000
_BACK = {"queue": "letters", "to": "jobs", "per_second": 50}

queue = Operations(GROUP)


class MoveBegun(Answer, kw_only=True):
    """The move has started. `count` is the number of messages to move, or an upper bound with `source` or `as_of`."""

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
    #: Number of messages to move. With `source` or `as_of`, it is an upper bound until the move has completed.
    count: int
    moved: int
    state: MoveState
    #: Why the move failed, if it did. After `queue_full`, a send to the target names the limit or share to raise.
    trouble: FailureReason | UnsetType = UNSET
    #: True while a running move waits for a message group whose first message is in flight or delayed.
    blocked: bool | UnsetType = UNSET
    group: str | UnsetType = UNSET
    source: str | UnsetType = UNSET


class Moves(Answer, kw_only=True):
    """The moves, newest first."""

    moves: list[Move]


class MoveBody(Struct, forbid_unknown_fields=True):
    queue: Name
    to: Annotated[
        NewName | None, Meta(description="target queue; by default, each dead letter returns to its source queue")
    ] = None
    per_second: Annotated[
        Annotated[int, Meta(ge=1, le=PER_SECOND_MAX)] | None, Meta(description="rate limit; default: no limit")
    ] = None
    group: OnlyGroup = UNSET
    source: OnlySource = UNSET
    as_of: AsOf = UNSET


class MovesQuery(Struct, forbid_unknown_fields=True):
    queue: Name


class CancelMoveBody(Struct, forbid_unknown_fields=True):
    move_id: Annotated[str, Meta(min_length=1, max_length=64, description="the id that `queue.move` returned")]


@queue.answers(
    "queue.move", post("/queue/move"), names=fields("queue", "to"), refuses=WRITE, right="admin", example=_BACK
)
async def move(call: Call[QueueMachine], body: MoveBody) -> MoveBegun | UnderWay | NoQueue | Changed | NotKept:
    """Start moving the ready messages of a queue, or of one `group` or `source`, to another queue.

    The move runs in the background. It waits for blocked message groups. Later messages are not moved.
    """
    check_queue_name(call, body.queue)
    if body.to is not None:
        check_queue(body.to, store_of(call.node()).queues, call.context.settings.name_bytes_max, "to")
    if body.to == body.queue:
        raise bad_request("The field `to` must differ from `queue`.")
    group = only_group(body.group, call.context.settings.name_bytes_max)
    now_ms = call.context.host_state.wall_clock.now_ms()
    source, as_of = only_source(body.source, call.context.settings.name_bytes_max), parse_mark(body.as_of)
    command = commands.Move(body.queue, body.to or "", body.per_second or 0, now_ms, group, source, as_of)
    if await is_missing(call, body.queue):
        return NoQueue(detail=describe_missing(body.queue))
    if command.to:
        # A move creates its target queue.
        await check_declaration(call, Configure(command.to), asked=command)
    result = await call.replicate(command)
    if result.get("reason") == "changed":
        return to_answer(result, MoveBegun, Changed)
    return to_answer(result, MoveBegun, UnderWay)


@queue.answers("queue.moves", get("/queue/moves"), names=fields("queue"), refuses=READ, example={"queue": "letters"})
async def moves(call: Call[QueueMachine], body: MovesQuery) -> Moves:
    """List the recent moves from a queue, with their progress."""
    check_queue_name(call, body.queue)
    machine = await call.linearizable()
    return Moves(moves=[_shown(machine.store, each) for each in machine.features.moves.of(body.queue)])


@queue.answers(
    "queue.cancel_move",
    post("/queue/cancel_move"),
    names=Names(check=lambda call, body: check_move(call, message_id_of(body.move_id))),
    refuses=WRITE,
    right="admin",
    example={"move_id": "3"},
)
async def cancel_move(call: Call[QueueMachine], body: CancelMoveBody) -> MoveCancelled | NotRunning | NotKept:
    """Cancel a move.

    Messages that were already moved stay in the target queue.
    """
    command = commands.CancelMove(message_id_of(body.move_id))
    return to_answer(await call.replicate(command), MoveCancelled, NotRunning)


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
        group=spec.group or UNSET,
        source=spec.source or UNSET,
    )
