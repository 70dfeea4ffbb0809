"""The moves that began in older log versions. The module `apply` chooses between these and `steps`.

| began before | its messages | newer messages that are ahead |
|---|---|---|
| `SCOPE_SINCE` | a number, because it has no scope | are moved instead |
| `WALK_SINCE` | a scope without stamps | are moved too |

Such a move can still be running, in stored data or in a backup.
"""

from typing import Any

from msgspec.structs import replace

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import WAITING_GROUPS_SINCE

from ..delivery import moving
from ..indexes.queue import Queue
from ..storage.store import QueueStore
from . import steps
from .commands import Move, Step
from .scope import MoveScope
from .state import MoveRecord, Moves
from .transfer import transfer


def run_counted_step(
    store: QueueStore, context: ApplyContext, queue: Queue, move: MoveRecord, count_max: int
) -> MoveRecord:
    """Runs one step of a move that has no scope."""
    for _ in range(min(count_max, move.count - move.moved)):
        if queue.ready == queue.held_up:
            # All ready messages are blocked by message group order. Unblock those that are now first in their group.
            store.dispatcher.activate_groups(context)
        head = next(moving.heads(store.dispatcher, queue), None)
        move = replace(move, state="completed") if head is None else transfer(store, context, queue, move, head)
        if move.state != "running":
            return move
    return replace(move, state="completed") if move.moved == move.count else move


def is_blocked(store: QueueStore, queue: Queue) -> bool:
    """Returns True if a move without a scope finds no message until a message group is free."""
    return queue.ready == queue.held_up and moving.has_held_up(store.dispatcher, queue)


def shortened(store: QueueStore, moves: Moves, step: Step) -> Step:
    """Keeps a step from reaching a blocked message group. A move without a scope would end there too early."""
    move = moves.get(step.move_id)
    queue = None if move is None or move.has_scope else store.queues.get(move.said.queue)
    if queue is None or not queue.held_up or not (queue.in_flight or queue.delayed):
        return step
    return step._replace(count_max=min(step.count_max, queue.ready - queue.held_up))


class WalklessScope(MoveScope):
    """The scope of a move that began before `WALK_SINCE`. `walk` and the later fields keep their defaults."""

    def rows(self, groups_max: int) -> list[list[Any]]:
        """Omits the fields that the releases of its log version cannot read."""
        length = 5 if self.waiting_groups is not None else 4 if self.group else 3
        return [row[:length] for row in super().rows(groups_max)]


def walkless_scope(store: QueueStore, context: ApplyContext, command: Move, count: int) -> WalklessScope:
    scope = WalklessScope(store.next_id, context.time_ms, count, command.group)
    if not command.group and context.version >= WAITING_GROUPS_SINCE:
        scope.waiting_groups = SortedSet()
    return scope


def run_walkless_step(
    store: QueueStore, context: ApplyContext, queue: Queue, scope: WalklessScope, move: MoveRecord, count_max: int
) -> MoveRecord:
    for _ in range(count_max):
        head = steps.next_head(store, context, queue, scope)
        if head is None and steps.has_hidden(store, queue, scope):
            # Newer messages are ahead. Take the oldest, so that arrivals with a high priority cannot starve the move.
            head = min(moving.heads(store.dispatcher, queue), key=lambda each: each[1].ready_ms, default=None)
        if head is None or move.state != "running":
            break
        move = transfer(store, context, queue, move, head)
    return steps.with_progress(move, scope)
