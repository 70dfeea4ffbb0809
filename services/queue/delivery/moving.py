"""Tells a move which messages it may take. A move is not a delivery, so it keeps the order but ignores the limits."""

from collections.abc import Iterator

from mufakat_server.raft.state_machine import ApplyContext

from ..moves.scope import MoveScope
from ..replicated.messages import READY, Message
from ..replicated.state import Queue
from ..replicated.store import QueueStore
from .lanes import Found


def heads(store: QueueStore, queue: Queue) -> Iterator[Found]:
    """Yields the next message to deliver of each priority, highest first, and then that of a closed group."""
    for message_id in queue.lanes.heads(store.messages, both=False):
        yield message_id, store.messages[message_id]
    if head := _head_of_closed_group(store, queue):
        yield head


def maybe_withdraw(store: QueueStore, queue: Queue, message_id: int, head: Message) -> bool:
    """Returns True if another message of its group must go before one of the `heads`, which then stops being one."""
    turns = store.dispatcher.group_turns
    group = None if queue.scopes is None or queue.groups is None else queue.groups.ready_of(head.group)
    if group is None or group.active != head.position(message_id) or turns.rival_of(queue, head.group) is None:
        return False
    turns.withdraw(queue, message_id, head)
    return True


def first_of_group(store: QueueStore, queue: Queue, scope: MoveScope, name: str) -> Found | None:
    """Returns the oldest ready message of a group if it is in the scope, and if the group's order allows its move."""
    groups = queue.groups
    if groups is None or (groups.in_progress(name) and store.dispatcher.limiter.is_ordered(queue, name)):
        return None
    if (position := next(groups.positions(name), None)) is None:
        return None
    message_id = groups.id_at(position)
    message = store.messages[message_id]
    return (message_id, message) if scope.includes(message_id, message) else None


def find_waiting_groups(store: QueueStore, context: ApplyContext, queue: Queue) -> None:
    """Starts to fill `MoveScope.waiting_groups` in bounded steps. Only limits hide a group from the `heads`."""
    if queue.scopes is not None:
        store.dispatcher.group_turns.start_recheck(context, queue)


def first_of_waiting_groups(store: QueueStore, queue: Queue, scope: MoveScope) -> Found | None:
    """Returns the next message of a group in `MoveScope.waiting_groups`. Forgets the groups that have none, as far
    as the entry's budget allows."""
    while scope.waiting_groups and (name := scope.waiting_groups.first()) is not None and store.expiry_budget > 0:
        if found := first_of_group(store, queue, scope, name):
            return found
        scope.waiting_groups.pop_first()
        store.expiry_budget -= 1
    return None


def waiting_after(queue: Queue, name: str, after: int) -> Iterator[tuple[int, int]]:
    """Yields the position and id of each held-up message after a position. For one group, also of its active one."""
    if (groups := queue.groups) is not None:
        for position in groups.positions(name, after) if name else groups.waiting.after(after):
            yield position, groups.id_at(position)


def first_unless_blocked(store: QueueStore, queue: Queue, name: str) -> int | None:
    """Returns the first id of a group that has a ready message, or None if the group's order allows no move now."""
    groups = queue.groups
    assert groups is not None, name
    first_id = groups.id_at(next(groups.positions(name)))
    is_busy = groups.in_progress(name) or store.messages[first_id].state != READY
    return None if is_busy and store.dispatcher.limiter.is_ordered(queue, name) else first_id


def is_blocked(store: QueueStore, queue: Queue) -> bool:
    """Returns True if the rest of the queue's move cannot continue until a message group is free."""
    scope = queue.move_scope
    if scope is not None and scope.group:
        return scope.ready > 0 and first_of_group(store, queue, scope, scope.group) is None
    return not (scope is not None and scope.waiting_groups) and has_only_held_up(store, queue)


def has_only_held_up(store: QueueStore, queue: Queue) -> bool:
    """Returns True if taking the `heads` would not get the move to its remaining messages."""
    groups, scope = queue.groups, queue.move_scope
    if groups is None or not queue.held_up or _head_of_closed_group(store, queue) is not None:
        return False
    if scope is None:
        return queue.ready == queue.held_up
    if not 0 < scope.ready <= queue.held_up or scope.ready > groups.waiting.rank(scope.before_id):
        return False
    # All remaining messages are held up. If the group of the first has an active message, the move can take that.
    first = store.messages.get(groups.id_at(groups.waiting.first() or 0))
    group = None if first is None else groups.ready_of(first.group)
    return group is None or not group.active


def _head_of_closed_group(store: QueueStore, queue: Queue) -> Found | None:
    """Returns the oldest held-up message if only a delivery limit holds it back."""
    groups = queue.groups
    if queue.scopes is None or groups is None or (position := groups.waiting.first()) is None:
        return None
    message_id = groups.id_at(position)
    message = store.messages[message_id]
    group = groups.ready_of(message.group)
    assert group is not None, message_id
    is_next = groups.is_free(message.group, group) and group.first_waiting() == position
    return (message_id, message) if is_next else None
