"""Read-only views of the delivery order and the limits of a queue. `now_ms` is cluster time.

A group name of "" means the queue itself. Do not change the queue while iterating over a result.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Literal, NamedTuple

from ..indexes.queue import Queue
from ..indexes.scopes import NO_EXCEPTION, GroupException
from .dispatcher import Dispatcher
from .limiter import QUEUE, Obstacle, bucket_of, exception_bytes, exception_of, limit_of

__all__ = ["NO_EXCEPTION", "QUEUE", "GroupException", "exception_bytes", "exception_of"]

#: What can hold back a ready message, apart from missing consumers.
LimitName = Literal[
    "paused", "hold", "concurrency", "per_second", "in_flight_per_queue_max",
    "group_paused", "group_hold", "group_concurrency", "group_per_second",
]  # fmt: skip
_OF_GROUP: dict[Obstacle, LimitName] = {
    "paused": "group_paused",
    "hold": "group_hold",
    "concurrency": "group_concurrency",
    "per_second": "group_per_second",
}

#: A rate still counts as the limit of a queue for this long after a token has returned.
JUST_EMPTY_MS = 50

#: The priority in the `Place` of a held-up message. It is below all real priorities, so these messages come last.
HELD_UP = -1


# The order


class Place(NamedTuple):
    """The place of a ready message in the listing of its queue."""

    msg_id: int
    priority: int = 0
    #: True if the message was requeued, and so goes ahead of those that wait for their turn.
    requeued: bool = False
    #: For a held-up message, its sort key among the queue's held-up messages. Otherwise 0.
    position: int = 0


def places(queue: Queue, after: tuple[int, int, bool, int] | None) -> Iterator[Place]:
    """Yields the offered messages after a `Place` in delivery order, and then the held-up ones. Some of the ids may
    belong to removed messages."""
    after_id, priority, was_requeued, _ = after or Place(0)
    for lane in queue.lanes.by_priority:
        returned, fresh = iter(lane.returned), iter(lane.fresh.copy())
        if after is not None and lane.priority >= priority:
            if lane.priority > priority:
                continue
            returned = lane.returned.after(after_id) if was_requeued else iter(())
            fresh = fresh if was_requeued else lane.fresh.copy().after(after_id)
        for message_id in returned:
            yield Place(message_id, lane.priority, True)
        for message_id in fresh:
            yield Place(message_id, lane.priority)
    if queue.groups is not None:
        for position in queue.groups.waiting.after(after_id if priority == HELD_UP else 0):
            yield Place(queue.groups.id_at(position), HELD_UP, position=position)


def upcoming(queue: Queue) -> Iterator[int]:
    """Yields the ids of all `places`, at a lower cost."""
    for lane in queue.lanes.by_priority:
        yield from chain(lane.returned, lane.fresh)
    if queue.groups is not None:
        yield from map(queue.groups.id_at, queue.groups.waiting.after(0))


def oldest_ids(dispatcher: Dispatcher, queue: Queue, *, with_held_up: bool) -> list[int]:
    """Returns the few ready messages among which the oldest usually is: the first ones of each priority, and the
    first held-up message. An older one may be further back if it was requeued or belongs to a message group."""
    ids = [*queue.lanes.heads(dispatcher.store.messages, both=True)]
    if with_held_up and queue.groups is not None and (position := queue.groups.waiting.first()) is not None:
        ids.append(queue.groups.id_at(position))
    return ids


def is_ordered(dispatcher: Dispatcher, queue: Queue, group: str) -> bool:
    return dispatcher.limiter.is_ordered(queue, group)


def rival_priorities(dispatcher: Dispatcher, queue: Queue, group: str, *, of_queue: bool) -> Iterator[int]:
    """Yields the priorities of the ready messages that a message of `group` could overtake within its group. With
    `of_queue`, those of the messages that the queue offers follow."""
    groups, messages = queue.groups, dispatcher.store.messages
    ready = None if groups is None else groups.ready_of(group)
    if groups is not None and ready is not None and not is_ordered(dispatcher, queue, group):
        yield from ready.priorities()
        if ready.active:
            yield messages[groups.id_at(ready.active)].priority
    if of_queue:
        yield from (messages[each].priority for each in queue.lanes.heads(messages, both=False))


# The limits


def has_chosen_limit(queue: Queue, group: str) -> bool:
    """Returns True if a client has limited or paused this message group. The default concurrency does not count."""
    settings = queue.settings
    has_concurrency = settings.group_concurrency > 0 and settings.is_set("group_concurrency")
    return has_concurrency or settings.group_per_second > 0 or exception_of(queue, group) != NO_EXCEPTION


def limit_on(dispatcher: Dispatcher, queue: Queue, group: str, now_ms: int) -> LimitName | None:
    """Returns the limit that holds back a ready message of this group, or None if only a consumer is missing."""
    if obstacle := _recent_obstacle(dispatcher, queue, QUEUE, now_ms):
        return obstacle
    if len(queue.in_flight) >= dispatcher.in_flight_max:
        return "in_flight_per_queue_max"
    return _OF_GROUP[obstacle] if group and (obstacle := _recent_obstacle(dispatcher, queue, group, now_ms)) else None


def _recent_obstacle(dispatcher: Dispatcher, queue: Queue, group: str, now_ms: int) -> Obstacle | None:
    """A high rate returns tokens faster than a consumer can ask, so a bucket that was just empty counts as empty."""
    was_empty = not bucket_of(queue, group).tokens(limit_of(queue, group), now_ms - JUST_EMPTY_MS)
    return dispatcher.limiter.obstacle_of(queue, group, now_ms) or ("per_second" if was_empty else None)


def may_be_closed(dispatcher: Dispatcher, queue: Queue) -> bool:
    """A fast check before `limit_on`. If it is False, at most the order within a group holds a message back."""
    scopes = queue.scopes
    if scopes is not None and (scopes.bucket_bytes or scopes.exceptions or queue.in_flight or queue.held_up):
        return True
    return queue.settings.paused or len(queue.in_flight) >= dispatcher.in_flight_max


def held_for_s(queue: Queue, group: str, now_ms: int) -> float | None:
    """Returns the rest of a hold, or None if there is no hold."""
    return max(0, bucket_of(queue, group).held_until_ms - now_ms) / 1000 or None


class LimitCounts(NamedTuple):
    held_for_s: float | None = None
    exceptions: int = 0
    #: Number of message groups with a message that waits only for the rate of its group.
    waiting_for_rate: int = 0


_UNLIMITED = LimitCounts()


def limit_counts(queue: Queue, now_ms: int) -> LimitCounts:
    scopes = queue.scopes
    if scopes is None:
        return _UNLIMITED
    return LimitCounts(held_for_s(queue, QUEUE, now_ms), len(scopes.exceptions), scopes.waiting_for_rate)


def has_exceptions(queue: Queue) -> bool:
    return queue.scopes is not None and bool(queue.scopes.exceptions)


def listed_groups(queue: Queue, after: str) -> Iterator[str]:
    """Yields the message groups that have an exception or a hold, by name."""
    return iter(()) if queue.scopes is None else queue.scopes.listed.after(after)


def is_listed(queue: Queue, group: str) -> bool:
    return queue.scopes is not None and group in queue.scopes.listed
