"""Runs the steps of a move. Messages are moved in delivery order, so message groups stay in order.

A move takes the first message of each priority while that is in its scope. Otherwise a walk finds the rest (see
`walking`). If only blocked message groups are left, the move waits for them.
"""

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import SKIPPING_SINCE

from ..delivery import moving
from ..indexes.queue import Queue
from ..model.limits import SCANNED_PER_WORK
from ..model.messages import Found
from ..storage.store import QueueStore
from . import walking
from .scope import MoveScope, Walk
from .state import MoveRecord
from .transfer import transfer


def run_step(
    store: QueueStore,
    context: ApplyContext,
    queue: Queue,
    scope: MoveScope,
    move: MoveRecord,
    count_max: int,
    scanned_max: int,
) -> MoveRecord:
    """Runs one step and returns the updated move."""
    for left in range(count_max, 0, -1):
        head = next_head(store, context, queue, scope)
        if move.state != "running":
            break
        if head is None:
            if has_hidden(store, queue, scope):
                if scope.has_walked and not walking.is_blocked(store, queue, scope):
                    store.garbage += scope.skipped.take_parts()
                    scope.walk = Walk()
                stretch = walking.look_ahead(store, queue, scope, left, scanned_max)
                move = _walk(store, context, queue, scope, move, stretch, left)
            break
        move = transfer(store, context, queue, move, head)
    return with_progress(move, scope)


def with_progress(move: MoveRecord, scope: MoveScope) -> MoveRecord:
    """Returns the move with its count after a step. The move is completed if no message of its scope is ready."""
    move = replace(move, count=max(0 if scope.is_selective else move.count, move.moved + scope.ready))
    return move if scope.ready or move.trouble else replace(move, state="completed")


def next_head(store: QueueStore, context: ApplyContext, queue: Queue, scope: MoveScope) -> Found | None:
    """Returns a message of the scope that is first in its priority or its message group, or None."""
    if scope.group:
        return _first_of_group(store, queue, scope, scope.group)
    head = _offered_head(store, queue, scope)
    if head is None:
        store.dispatcher.activate_groups(context)
        head = _offered_head(store, queue, scope) or _first_of_waiting_groups(store, queue, scope)
    return head


def _offered_head(store: QueueStore, queue: Queue, scope: MoveScope) -> Found | None:
    return next((each for each in moving.heads(store.dispatcher, queue) if scope.includes(*each)), None)


def _first_of_group(store: QueueStore, queue: Queue, scope: MoveScope, name: str) -> Found | None:
    first = moving.first_of_group(store.dispatcher, queue, name)
    return first if first is not None and scope.includes(*first) else None


def _first_of_waiting_groups(store: QueueStore, queue: Queue, scope: MoveScope) -> Found | None:
    """Returns the next message of a waiting group. Forgets the groups that have none, within the entry's budget."""
    while scope.waiting_groups and (name := scope.waiting_groups.first()) is not None and store.expiry_budget > 0:
        if found := _first_of_group(store, queue, scope, name):
            return found
        scope.waiting_groups.pop_first()
        store.expiry_budget -= 1
    return None


def has_hidden(store: QueueStore, queue: Queue, scope: MoveScope) -> bool:
    """Returns True if other messages may be ahead of those in the scope. Call it if the scope has no head."""
    if not scope.ready or scope.is_selective:
        return scope.ready > 0
    # If `waiting_groups` remain, this entry has used up its budget, and the next one continues with them.
    return not scope.group and not scope.waiting_groups and not _is_held_up(store, queue, scope)


def _is_held_up(store: QueueStore, queue: Queue, scope: MoveScope) -> bool:
    """Returns True if all ready messages of a scope that is not selective wait for their message groups."""
    if scope.group:
        return scope.ready > 0 and _first_of_group(store, queue, scope, scope.group) is None
    return moving.are_held_up(store.dispatcher, queue, scope.ready, scope.before_id)


def is_blocked(store: QueueStore, queue: Queue, scope: MoveScope) -> bool:
    if scope.waiting_groups:
        return False
    if not scope.is_selective and _is_held_up(store, queue, scope):
        return True
    return walking.is_blocked(store, queue, scope) and _offered_head(store, queue, scope) is None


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
    context.spend(stretch.scanned // SCANNED_PER_WORK)
    for message_id, after in stretch.found:
        while visited := walking.included(store, queue, scope, message_id):
            if not count_max or move.state != "running":
                return move
            if (head := walking.next_to_move(store, queue, scope, visited)) is None:
                if not scope.skipped:
                    scope.walk = scope.walk._replace(blocked_id=message_id)
                if context.version < SKIPPING_SINCE:
                    return move
                if visited[1].group not in scope.skipped:
                    scope.skipped.add(visited[1].group)
                break
            move = transfer(store, context, queue, move, head, is_next=context.version >= SKIPPING_SINCE)
            count_max -= 1
        _advance(scope, after)
    # In a move that is not selective, a message can return from its consumer to a place that the walk has passed.
    _advance(scope, stretch.end or (Walk(scope.before_id, scope.before_id) if scope.skipped else Walk()))
    if stretch.end is None and scope.is_selective and not scope.skipped:
        scope.ready = 0
    return move


def _advance(scope: MoveScope, place: Walk) -> None:
    scope.walk = place._replace(blocked_id=scope.walk.blocked_id) if scope.skipped else place
