"""Tells a move which messages it may take. A move is not a delivery, so it keeps the order but ignores the limits."""

from collections.abc import Iterator

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import SKIPPING_SINCE

from ..indexes.queue import Queue
from ..model.messages import READY, Found, Message
from .dispatcher import Dispatcher
from .group_turns import groups_of, is_parked


def heads(dispatcher: Dispatcher, queue: Queue) -> Iterator[Found]:
    """Yields the first messages of each priority, highest first, and then the next one of a closed group."""
    for message_id in queue.lanes.heads(dispatcher.store.messages, both=False):
        yield message_id, dispatcher.store.messages[message_id]
    if head := _head_of_closed_group(dispatcher, queue):
        yield head


def maybe_withdraw(dispatcher: Dispatcher, queue: Queue, message_id: int, head: Message) -> bool:
    """Checks one of the `heads`. If its group's order forbids its move now, withdraws it and returns True."""
    turns = dispatcher.group_turns
    group = None if queue.scopes is None or queue.groups is None else queue.groups.ready_of(head.group)
    if group is None:
        return False
    if is_parked(queue, message_id, head):
        must_wait = first_of_group(dispatcher, queue, head.group) != (message_id, head)
    else:
        # A group's concurrency can be lowered to 1 while one of its jobs runs. Its active message must then wait.
        is_busy = dispatcher.store.version >= SKIPPING_SINCE and first_of_group(dispatcher, queue, head.group) is None
        is_active = group.active == head.position(message_id)
        must_wait = is_active and (is_busy or turns.rival_of(queue, head.group) is not None)
    if must_wait:
        turns.withdraw(queue, message_id, head)
    return must_wait


def first_of_group(dispatcher: Dispatcher, queue: Queue, name: str) -> Found | None:
    """Returns the oldest waiting message of a group, if the group's order allows its move."""
    groups = queue.groups
    if groups is None or (groups.in_progress(name) and dispatcher.limiter.is_ordered(queue, name)):
        return None
    if (position := next(groups.positions(name), None)) is None:
        return None
    message_id = groups.id_at(position)
    return message_id, dispatcher.store.messages[message_id]


def find_waiting_groups(dispatcher: Dispatcher, context: ApplyContext, queue: Queue) -> None:
    """Starts a recheck, which reports each waiting group to the queue's `drain`. Without limits, the `heads` already
    reach all groups."""
    if queue.scopes is not None:
        dispatcher.group_turns.start_recheck(context, queue)


def waiting_after(queue: Queue, name: str, after: int) -> Iterator[tuple[int, int]]:
    """Yields the position and id of each held-up message after a position. For one group, also of its active one."""
    if (groups := queue.groups) is not None:
        for position in groups.positions(name, after) if name else groups.waiting.after(after):
            yield position, groups.id_at(position)


def first_unless_blocked(dispatcher: Dispatcher, queue: Queue, name: str) -> int | None:
    """Returns the first id of a group that has a ready message, or None if the group's order allows no move now."""
    groups = queue.groups
    assert groups is not None, name
    first_id = groups.id_at(next(groups.positions(name)))
    is_busy = groups.in_progress(name) or dispatcher.store.messages[first_id].state != READY
    return None if is_busy and dispatcher.limiter.is_ordered(queue, name) else first_id


def active_before(queue: Queue, message_id: int, message: Message) -> int:
    """Returns the id of the active message of this message's group if that has a lower position, or else 0."""
    groups = groups_of(queue)
    group = groups.ready_of(message.group)
    return groups.id_at(group.active) if group and 0 < group.active < message.position(message_id) else 0


def has_held_up(dispatcher: Dispatcher, queue: Queue) -> bool:
    """Returns True if the queue has held-up messages, and the `heads` include none of them."""
    return queue.held_up > 0 and _head_of_closed_group(dispatcher, queue) is None


def are_held_up(dispatcher: Dispatcher, queue: Queue, count: int, before_id: int) -> bool:
    """Returns True if the move's remaining messages all wait for blocked groups. There are `count` of them, and
    their positions are below `before_id`."""
    groups = queue.groups
    if groups is None or not has_held_up(dispatcher, queue):
        return False
    if not 0 < count <= queue.held_up or count > groups.waiting.rank(before_id):
        return False
    # All remaining messages are held up. If the group of the first has an active message, the move can take that.
    first = dispatcher.store.messages.get(groups.id_at(groups.waiting.first() or 0))
    group = None if first is None else groups.ready_of(first.group)
    return group is None or not group.active


def _head_of_closed_group(dispatcher: Dispatcher, queue: Queue) -> Found | None:
    """Returns the oldest held-up message if only a delivery limit holds it back."""
    groups = queue.groups
    if queue.scopes is None or groups is None or (position := groups.waiting.first()) is None:
        return None
    message_id = groups.id_at(position)
    message = dispatcher.store.messages[message_id]
    group = groups.ready_of(message.group)
    assert group is not None, message_id
    is_next = groups.is_free(message.group, group) and group.first_waiting() == position
    return (message_id, message) if is_next else None
