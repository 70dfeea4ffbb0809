"""Applies the commands for *moves*. A move transfers messages from one queue to another, in batches called *steps*.

Each step carries the number of messages moved so far, and is ignored if that number is out of date. So if two
leaders propose the same step, it runs only once.

A moved message keeps its id, its `dedup_id` and its own TTL. Its delivery count is reset, and the `message_ttl` of
the target queue starts from the move. Messages are moved in delivery order, so message groups stay in order.

A move waits for a message group that is blocked by a message in flight. It takes the first message of each priority
while that is in its scope (see `scope`). Otherwise a walk finds the rest (see `walking`). A move that began before
log version `WALK_SINCE` has no walk, and also takes the newer messages that are ahead.
"""

from msgspec.structs import replace

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import (
    REQUEUE_SINCE,
    SCOPE_SINCE,
    WAITING_GROUPS_SINCE,
    WALK_SINCE,
)

from ..admission import dead_letters
from ..admission.capacity import Capacity, quota
from ..delivery import moving
from ..inspection import by_group
from ..inspection.preconditions import Mark, is_past
from ..replicated import life_cycle
from ..replicated.messages import NO_DETAILS, READY, Details, Message
from ..replicated.state import Queue
from ..replicated.store import QueueStore
from ..sweeps.steps import SCANNED_PER_WORK
from . import walking
from .commands import CancelMove, CancelMoveResult, Move, MoveOn, MoveResult, Step
from .scope import MoveScope, Walk
from .state import MOVES_MAX, FailureReason, MoveRecord
from .walking import Head

#: Maximum number of messages that the walks of one log entry visit.
WALKED_PER_ENTRY_MAX = 4_000


def move(store: QueueStore, capacity: Capacity, context: ApplyContext, command: Move) -> MoveResult:
    """Starts a move, unless a move from the same queue is running. Creates the target queue if necessary."""
    moves = store.moves
    newest = next(iter(moves.of(command.queue)), None)
    if newest is not None and newest.state == "running":
        return {"ok": False, "reason": "under_way", "move_id": str(newest.id)}
    if command.as_of and not is_past(store, Mark(*command.as_of)):
        return {"ok": False, "reason": "changed"}
    if moves.is_full:
        detail = f"at most {MOVES_MAX} moves can run at once; retry later, or cancel a move with /queue/cancel_move"
        return {**quota(detail)}
    if command.to:
        error = capacity.check({command.to: (0, 0)}, 0)
        if error is not None:
            return {**error}
        capacity.make_room((command.to,))
        store.queue(command.to)
    queue = store.queues.get(command.queue)
    count = 0 if queue is None else by_group.count(queue, command.group, READY)
    if command.source:
        count = min(count, store.by_source.get((command.source, command.queue), 0))
    begun = MoveRecord(command, moves.new_id(), count, state="running" if count else "completed")
    if queue is not None and count and context.version >= SCOPE_SINCE:
        before_id, _, last_stamp = command.as_of or Mark(store.next_id, store.next_receipt, store.last_stamp)
        scope = queue.move_scope = MoveScope(before_id, context.time_ms, count, command.group, source=command.source)
        scope.is_selective = bool(command.source or command.as_of)
        if context.version >= WALK_SINCE:
            scope.walk, scope.last_stamp = Walk(), last_stamp
        if not command.group and not scope.is_selective and context.version >= WAITING_GROUPS_SINCE:
            scope.waiting_groups = SortedSet()
            moving.find_waiting_groups(store, context, queue)
        begun = replace(begun, has_scope=True)
    moves.put(begun)
    return {"ok": True, "move_id": str(begun.id), "count": count}


def cancel_move(store: QueueStore, command: CancelMove) -> CancelMoveResult:
    before = store.moves.get(command.move_id)
    if before is None:
        return {"ok": False, "reason": "not_found"}
    if before.state != "running":
        return {"ok": False, "reason": "ended"}
    _update(store, replace(before, state="cancelled"))
    return {"ok": True, "moved": before.moved}


def move_on(store: QueueStore, context: ApplyContext, command: MoveOn) -> CommandResult:
    for row in command.steps:
        step = Step(*row)
        before = store.moves.get(step.move_id)
        if before is not None and before.state == "running" and before.moved == step.moved:
            scanned_max = max(1, WALKED_PER_ENTRY_MAX // len(command.steps))
            _update(store, _run_step(store, context, before, step.count_max, scanned_max))
    return {"ok": True}


def _update(store: QueueStore, move: MoveRecord) -> None:
    store.moves.put(move)
    if move.state != "running" and (queue := store.queues.get(move.said.queue)) is not None:
        queue.move_scope = None


def _run_step(
    store: QueueStore, context: ApplyContext, move: MoveRecord, count_max: int, scanned_max: int
) -> MoveRecord:
    """Runs one step and returns the updated move."""
    queue = store.queues.get(move.said.queue)
    if queue is not None and not move.has_scope:
        return _run_counted_step(store, context, queue, move, count_max)
    if queue is None or (scope := queue.move_scope) is None:
        # The queue was deleted.
        return replace(move, state="completed")
    for left in range(count_max, 0, -1):
        head = _next_of(store, context, queue, scope)
        if move.state != "running":
            break
        if head is None:
            if scope.walk is not None and _has_hidden(store, queue, scope):
                stretch = walking.look_ahead(store, queue, scope, scope.walk, left, scanned_max)
                move = _walk(store, context, queue, scope, move, stretch, left)
            break
        move = _transfer(store, context, queue, move, head)
    move = replace(move, count=max(0 if scope.is_selective else move.count, move.moved + scope.ready))
    return move if scope.ready or move.trouble else replace(move, state="completed")


def _has_hidden(store: QueueStore, queue: Queue, scope: MoveScope) -> bool:
    """Returns True if other messages may be ahead of those in the scope. Call it if the scope has no head."""
    if not scope.ready or scope.is_selective:
        return scope.ready > 0
    # If `waiting_groups` remain, this entry has used up its budget, and the next one continues with them.
    return not scope.group and not scope.waiting_groups and not moving.has_only_held_up(store, queue)


def _walk(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    scope: MoveScope,
    move: MoveRecord,
    stretch: walking.Stretch,
    count_max: int,
) -> MoveRecord:
    """Moves up to `count_max` messages of a stretch, and returns the updated move."""
    assert scope.walk is not None, "the move has a walk"
    context.spend(stretch.scanned // SCANNED_PER_WORK)
    for message_id, after in stretch.found:
        while visited := walking.included(store, queue, scope, message_id):
            if not count_max or move.state != "running":
                return move
            if (head := walking.next_in_order(store, queue, scope, visited)) is None:
                scope.walk = scope.walk._replace(blocked_id=message_id)
                return move
            move, count_max = _transfer(store, context, queue, move, head), count_max - 1
        scope.walk = after
    # In a move that is not selective, a message can return from its consumer to a place that the walk has passed.
    scope.walk = stretch.end or Walk()
    if stretch.end is None and scope.is_selective:
        scope.ready = 0
    return move


def _run_counted_step(
    store: QueueStore, context: ApplyContext, queue: Queue, move: MoveRecord, count_max: int
) -> MoveRecord:
    """Runs one step of a move that began before log version `SCOPE_SINCE`."""
    for _ in range(min(count_max, move.count - move.moved)):
        if queue.ready == queue.held_up:
            # All ready messages are blocked by message group order. Unblock those that are now first in their group.
            store.dispatcher.activate_groups(context)
        head = next(moving.heads(store, queue), None)
        move = replace(move, state="completed") if head is None else _transfer(store, context, queue, move, head)
        if move.state != "running":
            return move
    return replace(move, state="completed") if move.moved == move.count else move


def is_blocked(store: QueueStore, move: MoveRecord) -> bool:
    """Returns True if a running move cannot continue until a message group of its queue is free."""
    queue = store.queues.get(move.said.queue)
    if move.state != "running" or queue is None or (move.has_scope and queue.move_scope is None):
        return False
    scope = queue.move_scope
    if scope is None:
        return moving.is_blocked(store, queue)
    if not scope.is_selective and moving.is_blocked(store, queue):
        return True
    is_stopped = not scope.waiting_groups and walking.is_blocked(store, queue, scope)
    return is_stopped and _next_in_scope(store, queue, scope) is None


def _next_of(store: QueueStore, context: ApplyContext, queue: Queue, scope: MoveScope) -> Head | None:
    if scope.group:
        return moving.first_of_group(store, queue, scope, scope.group)
    head = _next_in_scope(store, queue, scope)
    if head is None:
        store.dispatcher.activate_groups(context)
        head = _next_in_scope(store, queue, scope) or moving.first_of_waiting_groups(store, queue, scope)
    if head is None and scope.walk is None and _has_hidden(store, queue, scope):
        # Newer messages are ahead. Take the oldest, so that arrivals with a high priority cannot starve the move.
        head = min(moving.heads(store, queue), key=lambda each: each[1].ready_ms, default=None)
    return head


def _next_in_scope(store: QueueStore, queue: Queue, scope: MoveScope) -> Head | None:
    return next((each for each in moving.heads(store, queue) if scope.includes(*each)), None)


def _transfer(store: QueueStore, context: ApplyContext, queue: Queue, move: MoveRecord, head: Head) -> MoveRecord:
    """Moves one message and returns the updated move. An expired message ends, as in a dequeue."""
    context.spend(1)
    message_id, message = head
    if moving.maybe_withdraw(store, queue, message_id, message):
        return move
    if store.is_expired(queue, message):
        life_cycle.expire(store, context, queue, message_id, message)
        return move
    to = _target_of(store, move.said.to, message)
    if not isinstance(to, Queue):
        return replace(move, state="failed", trouble=to)
    ttl_ms = message.expires_ms - context.time_ms if message.expires_ms else 0
    details = replace(_kept(context, message, to), has_started=store.outlasts_ttl(message))
    store.transfer(context, queue, message_id, message, to, details, ttl_ms, context.time_ms)
    return replace(move, moved=move.moved + 1)


def _target_of(store: QueueStore, to: str, message: Message) -> Queue | FailureReason:
    """Returns the target queue of a message, or the reason why the message cannot be moved."""
    details = message.details or NO_DETAILS
    name = to or details.source
    if not name:
        return "no_source"
    queue = store.queues.get(name)
    if queue is None:
        return "queue_gone"
    # A dead letter that returns to its queue is redriven, which is the remedy for too many of them.
    if details.source != name and dead_letters.exceeded(store, queue):
        return "queue_full"
    size = len(message.payload) + details.counted_bytes
    return "queue_full" if queue.exceeded_limit(1, size, store.version) else queue


def _kept(context: ApplyContext, message: Message, to: Queue) -> Details:
    """Returns the details that a message keeps. Clears `source` (where it was dead-lettered) if that is `to`."""
    details = message.details or NO_DETAILS
    source = "" if details.source == to.name else details.source
    dedup_id = details.dedup_id if context.version >= REQUEUE_SINCE else ""
    return Details(
        details.group, dedup_id, headers=details.headers, source=source, until_started=details.until_started
    )
