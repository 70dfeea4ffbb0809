"""Finds the messages of a move that are not at the front of their queue. Only reads the state.

The *walk* visits the waiting messages of all message groups by position, and then all messages by id. Both orders
are the same on every replica, which is not true for the lanes. The walk does not visit a group's active message
in turn. So that message, or the group's first one, goes before the visited one. If an active message begins to wait
again, the walk goes back to it.

The walk skips the rest of a blocked group. It then waits at its end, and begins again when such a group may be free.
"""

from collections.abc import Iterable, Iterator
from typing import NamedTuple

from mufakat_server.services.base.replicated.versions import OWN_SCANS_SINCE, SKIPPING_SINCE

from ..delivery import moving
from ..indexes.queue import Queue
from ..model.messages import READY, Found
from ..storage import by_group
from ..storage.store import QueueStore
from .scope import MoveScope, Walk


class Stretch(NamedTuple):
    """The part of a walk that one step covers."""

    #: The id of each message in the scope, and the place of the walk once that message has left.
    found: list[tuple[int, Walk]]
    #: The place after the stretch. None if the walk ends there.
    end: Walk | None
    scanned: int


def look_ahead(store: QueueStore, queue: Queue, scope: MoveScope, count: int, scanned_max: int) -> Stretch:
    """Returns the next stretch, which ends after `count` messages to move or `scanned_max` messages in all."""
    found, scanned = [], 0
    for scanned, (message_id, position, after_id) in enumerate(_places(store, queue, scope, scanned_max), 1):
        if store.messages[message_id].queue == queue.name and (visited := included(store, queue, scope, message_id)):
            found.append((message_id, Walk(position, after_id)))
            count -= store.version < SKIPPING_SINCE or next_to_move(store, queue, scope, visited) is not None
        if count <= 0 or scanned >= scanned_max:
            return Stretch(found, Walk(position, after_id), scanned)
    return Stretch(found, None, scanned)


def _places(store: QueueStore, queue: Queue, scope: MoveScope, scanned_max: int) -> Iterator[tuple[int, int, int]]:
    """Yields the id of each message to visit, followed by the fields of the walk after it."""
    walk, position = scope.walk, scope.walk.position
    for following, message_id in moving.waiting_after(queue, scope.group, walk.position):
        if following >= scope.before_id:
            break
        position = following
        yield message_id, position, walk.after_id
    if not scope.group:
        messages: Iterable[Found] = store.messages.following(walk.after_id)
        if store.version >= OWN_SCANS_SINCE and queue.ready <= scanned_max:
            messages = sorted(
                each for each in by_group.messages(store, queue, "", [READY]) if each[0] > walk.after_id
            )
        for message_id, _ in messages:
            if message_id >= scope.before_id:
                return
            yield message_id, position, message_id


def included(store: QueueStore, queue: Queue, scope: MoveScope, message_id: int) -> Found | None:
    """Returns the message if it is still in the queue and in the scope."""
    message = store.messages.get(message_id)
    if message is None or message.queue != queue.name or store.is_leftover(message_id, message):
        return None
    return (message_id, message) if scope.includes(message_id, message) else None


def next_to_move(store: QueueStore, queue: Queue, scope: MoveScope, visited: Found) -> Found | None:
    """Like `_next_in_order`. A skipped group stays blocked for this walk, which has passed its earlier messages."""
    return None if visited[1].group in scope.skipped else _next_in_order(store, queue, scope, visited)


def _next_in_order(store: QueueStore, queue: Queue, scope: MoveScope, visited: Found) -> Found | None:
    """Returns the visited message, or the one that must leave before it. Returns None if its group is blocked."""
    if not (group := visited[1].group):
        return visited
    if (first_id := moving.first_unless_blocked(store.dispatcher, queue, group)) is None:
        return None
    if first := included(store, queue, scope, first_id):
        return first
    active_id = moving.active_before(queue, *visited) if store.version >= SKIPPING_SINCE else 0
    return included(store, queue, scope, active_id) or visited


def is_blocked(store: QueueStore, queue: Queue, scope: MoveScope) -> bool:
    """Returns True if the walk cannot continue, because the group of its `blocked_id` is still blocked."""
    if store.version >= SKIPPING_SINCE and not scope.has_walked:
        return False
    visited = included(store, queue, scope, scope.walk.blocked_id)
    return visited is not None and _next_in_order(store, queue, scope, visited) is None
