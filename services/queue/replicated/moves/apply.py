"""Applies the commands for *moves*. A move transfers messages from one queue to another, in batches called *steps*.

Each step carries the number of messages moved so far, and is ignored if that number is out of date. So if two
leaders propose the same step, it runs only once.

The module `steps` has the rules of a step, and `old` those of the moves that began in older log versions.
"""

from typing import Any

from msgspec.structs import replace

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import SCOPE_SINCE, WALK_SINCE

from ..admission.capacity import Capacity
from ..delivery import moving
from ..indexes.queue import Queue
from ..model.messages import READY
from ..model.results import quota
from ..storage import by_group
from ..storage.preconditions import Mark, is_past
from ..storage.store import QueueStore
from . import old, steps
from .commands import CancelMove, CancelMoveResult, Move, MoveOn, MoveResult, Step
from .scope import MoveScope, Walk, scope_of, set_scope
from .state import MOVES_MAX, MoveRecord, Moves

#: Maximum number of messages that the walks of one log entry visit.
WALKED_PER_ENTRY_MAX = 4_000


def move(store: QueueStore, capacity: Capacity, moves: Moves, context: ApplyContext, command: Move) -> MoveResult:
    """Starts a move, unless a move from the same queue is running. Creates the target queue if necessary."""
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
            return {**quota(error["detail"])}
        capacity.make_room((command.to,))
        store.queue(command.to)
    queue = store.queues.get(command.queue)
    count = 0 if queue is None else by_group.count(queue, command.group, READY)
    if command.source:
        count = min(count, store.by_source.get((command.source, command.queue), 0))
    begun = MoveRecord(command, moves.new_id(), count, state="running" if count else "completed")
    if queue is not None and count and context.version >= SCOPE_SINCE:
        new_scope = _new_scope if context.version >= WALK_SINCE else old.walkless_scope
        set_scope(queue, scope := new_scope(store, context, command, count))
        if scope.waiting_groups is not None:
            moving.find_waiting_groups(store.dispatcher, context, queue)
        begun = replace(begun, has_scope=True)
    moves.put(begun)
    return {"ok": True, "move_id": str(begun.id), "count": count}


def _new_scope(store: QueueStore, context: ApplyContext, command: Move, count: int) -> MoveScope:
    before_id, _, last_stamp = command.as_of or Mark(store.next_id, store.next_receipt, store.last_stamp)
    is_selective = bool(command.source or command.as_of)
    groups = None if command.group or is_selective else SortedSet[str]()
    return MoveScope(
        before_id, context.time_ms, count, command.group, groups, Walk(), is_selective, command.source, last_stamp
    )


def cancel_move(store: QueueStore, moves: Moves, command: CancelMove) -> CancelMoveResult:
    before = moves.get(command.move_id)
    if before is None:
        return {"ok": False, "reason": "not_found"}
    if before.state != "running":
        return {"ok": False, "reason": "ended"}
    _update(store, moves, replace(before, state="cancelled"))
    return {"ok": True, "moved": before.moved}


def move_on(store: QueueStore, moves: Moves, context: ApplyContext, command: MoveOn) -> CommandResult:
    for row in command.steps:
        step = Step(*row)
        before = moves.get(step.move_id)
        if before is not None and before.state == "running" and before.moved == step.moved:
            scanned_max = max(1, WALKED_PER_ENTRY_MAX // len(command.steps))
            _update(store, moves, _run_step(store, context, before, step.count_max, scanned_max))
    return {"ok": True}


def _update(store: QueueStore, moves: Moves, move: MoveRecord) -> None:
    moves.put(move)
    if move.state != "running" and (queue := store.queues.get(move.said.queue)) is not None:
        set_scope(queue, None)


def _run_step(
    store: QueueStore, context: ApplyContext, move: MoveRecord, count_max: int, scanned_max: int
) -> MoveRecord:
    """Runs one step and returns the updated move."""
    queue = store.queues.get(move.said.queue)
    if queue is not None and not move.has_scope:
        return old.run_counted_step(store, context, queue, move, count_max)
    if queue is None or (scope := scope_of(queue)) is None:
        # The queue was deleted.
        return replace(move, state="completed")
    if isinstance(scope, old.WalklessScope):
        return old.run_walkless_step(store, context, queue, scope, move, count_max)
    return steps.run_step(store, context, queue, scope, move, count_max, scanned_max)


def is_blocked(store: QueueStore, move: MoveRecord) -> bool:
    """Returns True if a running move cannot continue until a message group of its queue is free."""
    queue = store.queues.get(move.said.queue)
    if move.state != "running" or queue is None:
        return False
    if not move.has_scope:
        return old.is_blocked(store, queue)
    return (scope := scope_of(queue)) is not None and steps.is_blocked(store, queue, scope)


def needed_queues(store: QueueStore, moves: Moves) -> set[str]:
    """Returns the sources and the targets of the running moves."""
    names = {name for each in moves.running() for name in (each.said.queue, each.said.to)}
    if "" in names:
        # A move without a target returns its messages to the queues in which they have failed.
        names.update([source for source, name in store.by_source if name in names])
    return names


def restore_scope(
    queue: Queue,
    before_id: int,
    began_ms: int,
    ready: int,
    group: str = "",
    waiting: list[str] | None = None,
    walk: list[int] | None = None,
    *later: Any,
) -> None:
    """Restores one of the `MoveScope.rows`."""
    if (scope := scope_of(queue)) is None:
        fields = before_id, began_ms, ready, group, None if waiting is None else SortedSet[str]()
        scope = old.WalklessScope(*fields) if walk is None else MoveScope(*fields, Walk(*walk), *later)
        set_scope(queue, scope)
    if scope.waiting_groups is not None and waiting:
        scope.waiting_groups.add_all(waiting)
