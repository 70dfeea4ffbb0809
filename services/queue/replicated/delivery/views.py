"""Read-only views of the delivery order and the limits of a queue. `now_ms` is cluster time.

A group name of "" means the queue itself. Do not change the queue while iterating over a result.
"""

from collections.abc import Iterator
from itertools import chain, islice
from operator import itemgetter
from typing import Literal, NamedTuple

from ..indexes.lanes import Lane
from ..indexes.queue import Queue
from ..indexes.scopes import NO_EXCEPTION, GroupException
from .dispatcher import Dispatcher
from .group_turns import is_parked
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


#: The parts of a lane's listing, in their order. The *round* has the groups and the first plain message.
RETURNED, ROUND, PLAIN = 1, 2, 0


class Place(NamedTuple):
    """The place of a ready message in the listing of its queue."""

    msg_id: int
    priority: int = 0
    part: int = PLAIN
    #: For a held-up message, its sort key among the queue's held-up messages. Otherwise 0.
    position: int = 0


def places(dispatcher: Dispatcher, queue: Queue, after: Place | None) -> Iterator[Place]:
    """Yields the offered messages after a `Place` in delivery order, and then the held-up ones. Some of the ids may
    belong to removed messages."""
    for lane in queue.lanes.by_priority:
        if after is None or lane.priority < after.priority:
            yield from _places_in(dispatcher, lane, 0, RETURNED)
        elif lane.priority == after.priority:
            yield from _places_in(dispatcher, lane, after.msg_id, after.part)
    for position, message_id in _held_up(
        dispatcher, queue, after.msg_id if after and after.priority == HELD_UP else 0
    ):
        yield Place(message_id, HELD_UP, position=position)


def _held_up(dispatcher: Dispatcher, queue: Queue, after: int) -> Iterator[tuple[int, int]]:
    """Yields the position and id of each held-up message after a position."""
    if (groups := queue.groups) is not None:
        for position in groups.waiting.after(after):
            message_id = groups.id_at(position)
            if not (groups.parked and is_parked(queue, message_id, dispatcher.store.messages[message_id])):
                yield position, message_id


def _places_in(dispatcher: Dispatcher, lane: Lane, after_id: int, part: int) -> Iterator[Place]:
    first = lane.fresh.head(dispatcher.store.messages.__contains__) if lane.turn_count else None
    fresh, turns = lane.fresh.copy(), lane.turns.copy()
    if part == PLAIN:
        return (Place(each, lane.priority) for each in fresh.without_first(fresh.count_through(after_id)))
    returned = lane.returned.after(after_id) if part == RETURNED else ()
    passed = turns.count_through(after_id) if part == ROUND else 0
    in_round = turns.without_first(passed)
    if part == ROUND and after_id == first:
        in_round = turns.without_first(lane.turns_ahead)
    elif first is not None and passed <= lane.turns_ahead:
        in_round = chain(islice(in_round, lane.turns_ahead - passed), (first,), in_round)
    parts = (RETURNED, returned), (ROUND, in_round), (PLAIN, fresh.without_first(first is not None))
    return (Place(each, lane.priority, its_part) for its_part, ids in parts for each in ids)


def upcoming(dispatcher: Dispatcher, queue: Queue) -> Iterator[int]:
    """Yields the ids of all `places` in about their order, at a lower cost."""
    for lane in queue.lanes.by_priority:
        yield from chain(lane.returned, lane.turns, lane.fresh)
    yield from map(itemgetter(1), _held_up(dispatcher, queue, 0))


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
