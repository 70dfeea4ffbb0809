"""Applies the commands for *moves*. A move transfers messages from one queue to another, in batches called *steps*.

Each step carries the number of messages moved so far, and is ignored if that number is out of date. So if two
leaders propose the same step, it runs only once.

A moved message keeps its id, its `dedup_id` and its own TTL. Its delivery count is reset, and the `message_ttl` of
the target queue starts from the move. Messages are moved in delivery order, so message groups stay in order.

A move waits for a message group that is blocked by a message in flight. It can take only the head of the queue, so
it also moves the messages that get ahead of that message group in the meantime.
"""

from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.queue.moves.commands import CancelMove, Move, MoveOn, Step
from mufakat_server.services.queue.moves.state import MOVES_MAX, FailureReason, MoveRecord
from mufakat_server.services.queue.replicated.capacity import Capacity, quota
from mufakat_server.services.queue.replicated.contents import REQUEUE_SINCE
from mufakat_server.services.queue.replicated.messages import NO_DETAILS, Details, Message
from mufakat_server.services.queue.replicated.state import Lane, Queue
from mufakat_server.services.queue.replicated.store import QueueStore

Answer = dict[str, Any]

#: From this log version on, a new move waits for blocked message groups. An older move ends when it reaches them.
WAITING_SINCE = 9


def move(store: QueueStore, capacity: Capacity, context: ApplyContext, command: Move) -> Answer:
    """Starts a move, unless a move from the same queue is running. Creates the target queue if necessary."""
    moves = store.moves
    newest = next(iter(moves.of(command.queue)), None)
    if newest is not None and newest.state == "running":
        return {"ok": False, "reason": "under_way", "move_id": str(newest.id)}
    if moves.is_full:
        return quota(f"the group carries out at most {MOVES_MAX} moves at one time; wait for one, or cancel it")
    if command.to:
        error = capacity.check({command.to: (0, 0)})
        if error is not None:
            return error
        store.queue(command.to)
    queue = store.queues.get(command.queue)
    count = 0 if queue is None else queue.ready
    begun = MoveRecord(command, moves.new_id(), count, state="running" if count else "completed")
    if context.version >= WAITING_SINCE:
        begun = replace(begun, before_position=store.next_id)
    moves.put(begun)
    return {"ok": True, "move_id": str(begun.id), "count": count}


def cancel_move(store: QueueStore, capacity: Capacity, context: ApplyContext, command: CancelMove) -> Answer:
    before = store.moves.get(command.move_id)
    if before is None:
        return {"ok": False, "reason": "not_found"}
    if before.state != "running":
        return {"ok": False, "reason": "ended"}
    store.moves.put(replace(before, state="cancelled"))
    return {"ok": True, "moved": before.moved}


def move_on(store: QueueStore, capacity: Capacity, context: ApplyContext, command: MoveOn) -> Answer:
    for row in command.steps:
        step = Step(*row)
        before = store.moves.get(step.move_id)
        if before is not None and before.state == "running" and before.moved == step.moved:
            store.moves.put(_run_step(store, context, before, step.count_max))
    return {"ok": True}


def _run_step(store: QueueStore, context: ApplyContext, before: MoveRecord, count_max: int) -> MoveRecord:
    """Runs one step and returns the updated move. Expired messages are dropped, as in a dequeue."""
    queue = store.queues.get(before.said.queue)
    if queue is None:
        return replace(before, state="completed")
    after = _recounted(queue, before) if _held_up(queue, before) else before
    for _ in range(min(count_max, after.count - after.moved)):
        if queue.ready == queue.held_up:
            # All ready messages are blocked by message group order. Unblock those that are now first in their group.
            after = _activate(store, context, queue, after)
        found = _next(store, queue)
        if found is None:
            return after if after.before_position and is_blocked(store, after) else replace(after, state="completed")
        context.spend(1)
        lane, message_id, message = found
        if store.is_expired(queue, message):
            lane.pop()
            store.drop(queue, message_id, message)
            queue.counters.expired += 1
            continue
        to = _target_of(store, before.said.to, message)
        if not isinstance(to, Queue):
            return replace(after, state="failed", trouble=to)
        lane.pop()
        fresh = replace(message, enqueued_ms=context.time_ms)
        ttl_ms = message.expires_ms - context.time_ms if message.expires_ms else 0
        store.transfer(context, queue, message_id, fresh, to, _kept(context, message, to), ttl_ms)
        after = replace(after, moved=after.moved + 1)
    if after.before_position:
        after = _activate(store, context, queue, after)
    return replace(after, state="completed") if after.moved == after.count else after


def is_blocked(store: QueueStore, move: MoveRecord) -> bool:
    """Returns True if a running move cannot continue until a message group of its queue is free."""
    queue = store.queues.get(move.said.queue)
    if move.state != "running" or queue is None or queue.ready > queue.held_up:
        return False
    return bool(_held_up(queue, move) if move.before_position else queue.held_up)


def _held_up(queue: Queue, move: MoveRecord) -> int:
    """Returns the number of messages from before the start of the move that wait for their message group."""
    return 0 if queue.groups is None else queue.groups.waiting.rank(move.before_position)


def _recounted(queue: Queue, move: MoveRecord) -> MoveRecord:
    """Raises `count` so that it covers the held-up messages of the move and all messages ahead of them."""
    return replace(move, count=max(move.count, move.moved + queue.ready - queue.held_up + _held_up(queue, move)))


def _activate(store: QueueStore, context: ApplyContext, queue: Queue, move: MoveRecord) -> MoveRecord:
    """Activates the next message of each free message group. Newer messages may get ahead, so this recounts."""
    may_be_overtaken = move.moved + queue.ready > move.count and _held_up(queue, move)
    store.activate_groups(context)
    return _recounted(queue, move) if may_be_overtaken else move


def _next(store: QueueStore, queue: Queue) -> tuple[Lane, int, Message] | None:
    """Returns `(lane, id, message)` of the next message to deliver. A lane lists the ready ids of one priority."""
    for lane in queue.lanes:
        for message_id in lane.heads(store.messages.__contains__):
            message = store.messages.get(message_id)
            assert message is not None, message_id
            return lane, message_id, message
    return None


def _target_of(store: QueueStore, to: str, message: Message) -> Queue | FailureReason:
    """Returns the target queue of a message, or the reason why the message cannot be moved."""
    details = message.details or NO_DETAILS
    name = to or details.source
    if not name:
        return "no_source"
    queue = store.queues.get(name)
    if queue is None:
        return "queue_gone"
    return "queue_full" if queue.exceeded_limit(1, len(message.payload) + details.counted_bytes) else queue


def _kept(context: ApplyContext, message: Message, to: Queue) -> Details:
    """Returns the details that a message keeps. Clears `source` (where it was dead-lettered) if that is `to`."""
    details = message.details or NO_DETAILS
    source = "" if details.source == to.name else details.source
    dedup_id = details.dedup_id if context.version >= REQUEUE_SINCE else ""
    return Details(details.group, dedup_id, headers=details.headers, source=source)


HANDLERS: dict[type, Callable[[QueueStore, Capacity, ApplyContext, Any], Answer]] = {
    Move: move,
    MoveOn: move_on,
    CancelMove: cancel_move,
}
