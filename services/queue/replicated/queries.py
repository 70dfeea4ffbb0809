"""What can be asked of the queues without changing them. Plain functions of the state; `now_ms` is cluster time,
and `wall_ms` is the wall clock of this node.

The rule: nothing here looks at more than it answers by a constant factor.

A look at messages (`peek`) passes a bounded number of them and of their bytes, however many there are, and who looks
is told where to go on: a page ends at a message, and the next one begins behind it. Only what changes its place
between two pages may be missed or seen twice. Messages that are ready lie in the order of delivery, and behind them
those that wait for others of their group; the rest by id.
"""

import json
import re
from collections.abc import Iterable, Iterator
from heapq import heapify
from typing import Any, NamedTuple

import msgspec

from mufakat_server.services.queue.replicated.limits import DELIVERY_BYTES_MAX
from mufakat_server.services.queue.replicated.messages import DATED_MS, ENDLESS_MS, IN_FLIGHT, Details, Message, State
from mufakat_server.services.queue.replicated.state import Queue, QueueCounters, QueueSettings, rising
from mufakat_server.services.queue.replicated.store import QueueStore

#: Ids that one look passes: also those of messages that are gone from the middle of an order.
LOOKED_AT_MAX = 10_000
#: The reason of a delivery that ended without a word.
TIMED_OUT = "it was not acknowledged in time"
#: The names of the states in the HTTP contract.
STATES = tuple(state.name.lower() for state in State)

#: In place of its priority, a ready message waits for another one of its group.
HELD_UP = -1

_PLACE = re.compile(r"(?:([0-9])\.([01])\.)?([1-9][0-9]{0,18})")


def describe(store: QueueStore, name: str, now_ms: int) -> dict[str, Any]:
    """How a queue stands: counts by state, bytes, counters, settings. A queue that nobody ever used is empty."""
    queue = store.queues.get(name)
    return {"exists": queue is not None, **_described(store, Queue(name) if queue is None else queue, now_ms)}


def rows(store: QueueStore, names: Iterable[str], now_ms: int) -> Iterator[dict[str, Any]]:
    """How each of these queues stands that is there."""
    return (_described(store, store.queues[name], now_ms) for name in names if name in store.queues)


def has_ready(store: QueueStore, name: str) -> bool:
    """Whether a consumer of this queue would be given something."""
    queue = store.queues.get(name)
    return queue is not None and queue.ready > queue.held_up and not queue.settings.paused


def may_have_ready(store: QueueStore, name: str, now_ms: int) -> bool:
    """Whether a consumer of this queue might be given something at `now_ms`: a message is ready, or time has made one
    ready that no entry has come to."""
    due_ms = store.calendar.next_due_ms()
    return has_ready(store, name) or (due_ms is not None and due_ms <= now_ms)


def counts(store: QueueStore, name: str) -> tuple[int, int, int]:
    """Messages of one queue that are ready, in flight and dead."""
    queue = store.queues.get(name)
    return (0, 0, 0) if queue is None else (queue.ready, len(queue.in_flight), len(queue.dead))


def totals(store: QueueStore) -> tuple[int, int, int]:
    """Messages of all queues that are ready, in flight and dead."""
    ready = in_flight = dead = 0
    for queue in store.queues.values():
        if queue.bytes:
            ready += queue.ready
            in_flight += len(queue.in_flight)
            dead += len(queue.dead) if queue.dead_bytes else 0
    return ready, in_flight, dead


def oldest_ready_s(store: QueueStore, name: str, now_ms: int) -> float:
    """How long ago the oldest ready message of one queue was put in; 0 where none is ready."""
    queue = store.queues.get(name)
    return 0 if queue is None else _oldest_age_s(store, queue, now_ms) or 0


def _oldest_age_s(store: QueueStore, queue: Queue, now_ms: int) -> float | None:
    """How long ago the oldest ready message was put in; None where none is ready."""
    oldest_ms = oldest_ready_ms(store, queue)
    return None if oldest_ms is None else max(0, now_ms - oldest_ms) / 1000


def oldest_ready_ms(store: QueueStore, queue: Queue) -> int | None:
    """When the oldest ready message was put in; None where none is ready. Only the heads of the orders are looked at,
    and what waits for its group: behind them only a message that was delayed, or came from another queue, can be
    older."""
    if not queue.ready:
        return None
    heads = [head for lane in queue.lanes for head in lane.heads(store.messages.__contains__)]
    if queue.groups is not None and (waiting := queue.groups.waiting.first()) is not None:
        heads.append(queue.groups.id_at(waiting))
    oldest = store.messages.get(min(heads))
    assert oldest is not None, "what is at the head is there"
    return oldest.enqueued_ms


def _described(store: QueueStore, queue: Queue, now_ms: int) -> dict[str, Any]:
    counters: QueueCounters = queue.counters
    return {
        "queue": queue.name,
        "ready": queue.ready,
        "held_up": queue.held_up,
        "in_flight": len(queue.in_flight),
        "delayed": len(queue.delayed),
        "dead": len(queue.dead),
        "oldest_age_s": _oldest_age_s(store, queue, now_ms),
        "bytes": queue.shown_bytes,
        "dead_bytes": queue.dead_bytes,
        **{f"{name}_total": value for name, value in msgspec.structs.asdict(counters).items()},
        "settings": _settings(queue.settings),
    }


def _settings(settings: QueueSettings) -> dict[str, Any]:
    """In the words and units of `/queue/config`."""
    return {
        "visibility": settings.visibility_ms / 1000,
        "max_deliveries": settings.max_deliveries,
        "max_messages": settings.max_messages,
        "max_bytes": settings.max_bytes,
        "message_ttl": settings.message_ttl_ms / 1000 or None,
        "paused": settings.paused,
        "max_dead": settings.max_dead,
        "max_dead_bytes": settings.max_dead_bytes,
        "dead_ttl": settings.dead_ttl_ms / 1000 or None,
        "retry_delay": settings.retry_ms / 1000,
        "retry_factor": settings.retry_factor,
        "retry_delay_max": settings.retry_ms_max / 1000,
        "dedup_window": settings.dedup_window_ms / 1000,
        "dead_letter_queue": settings.dead_letter_queue or None,
        "labels": dict(settings.labels),
    }


# Messages


class Place(NamedTuple):
    """Where a message lies; all but the id count only for those that are ready."""

    msg_id: int
    priority: int = 0
    #: Whether it came back from a delivery: these lie before those that were never delivered.
    came_back: bool = False
    #: Its position in its group, if it waits for that group.
    position: int = 0

    def written(self, state: str) -> str:
        """As `place_of` reads it."""
        if state != "ready" or self.priority == HELD_UP:
            return str(self.position or self.msg_id)
        return f"{self.priority}.{int(self.came_back)}.{self.msg_id}"


def place_of(text: str, state: str) -> Place | None:
    """The place in that state that a text names; None where it names none."""
    found = _PLACE.fullmatch(text)
    if found is None or (found[1] is not None and state != "ready"):
        return None
    priority = HELD_UP if found[1] is None else int(found[1])
    return Place(int(found[3]), priority, found[2] == "1")


def peek(
    store: QueueStore,
    name: str,
    state: str,
    limit: int,
    now_ms: int,
    after: Place | None = None,
    contains: str = "",
    *,
    wall_ms: int,
) -> dict[str, Any]:
    """The first `messages` of a queue in one state behind a place, only those with a text in their payload; `next` is
    the place to go on behind, None at the end. A search may end before it has found anything."""
    queue = store.queues.get(name)
    needles = _needles(contains)
    messages: list[dict[str, Any]] = []
    last, size = after, 0
    for looked_at, place in enumerate(() if queue is None else _places(queue, state, after)):
        if len(messages) >= limit or looked_at >= LOOKED_AT_MAX or size >= DELIVERY_BYTES_MAX:
            assert last is not None, "the first is always looked at"
            return {"messages": messages, "next": last.written(state)}
        last = place
        message = store.messages.get(place.msg_id)
        if message is not None and not _is_over(store, message, now_ms):
            size += message.told_bytes
            if any(map(message.payload.__contains__, needles)):
                messages.append(_peeked(store, place.msg_id, message, now_ms, wall_ms))
    return {"messages": messages, "next": None}


def find(store: QueueStore, message_id: int, now_ms: int, *, wall_ms: int) -> dict[str, Any] | None:
    """One message, whatever its queue and state; None where there is none."""
    message = store.messages.get(message_id)
    if message is None or _is_over(store, message, now_ms):
        return None
    shown = [_peeked(store, message_id, message, now_ms, wall_ms)]
    return {"queue": message.queue, "state": STATES[message.state], "messages": shown, "next": None}


def _is_over(store: QueueStore, message: Message, now_ms: int) -> bool:
    """Whether nobody can get the message any more, and only its room is still taken."""
    expires_ms = store.queues[message.queue].expires_ms(message)
    return message.state != IN_FLIGHT and 0 < expires_ms <= now_ms


def _needles(text: str) -> set[bytes]:
    """What to look for in JSON: the text as it stands there, or within a string, whichever way that was escaped."""
    escaped = json.dumps(text)[1:-1]
    in_capitals = re.sub(r"\\u[0-9a-f]{4}", lambda found: "\\u" + found[0][2:].upper(), escaped)
    in_string = json.dumps(text, ensure_ascii=False)[1:-1]
    return {each.encode() for each in (text, in_string, escaped, in_capitals)}


def _places(queue: Queue, state: str, after: Place | None) -> Iterator[Place]:
    """What lies in a state behind a place. Nothing may be changed meanwhile."""
    if state == "ready":
        yield from _ready(queue, after)
        return
    after_id = after.msg_id if after else 0
    if state == "in_flight":
        yield from map(Place, _above(after_id, queue.in_flight))
    else:
        yield from map(Place, (queue.dead if state == "dead" else queue.delayed).after(after_id))


def _ready(queue: Queue, after: Place | None) -> Iterator[Place]:
    for lane in queue.lanes:
        returned, fresh = iter(lane.returned), iter(lane.fresh.copy())
        if after is not None and lane.priority >= after.priority:
            if lane.priority > after.priority:
                continue
            returned = lane.returned.after(after.msg_id) if after.came_back else iter(())
            fresh = fresh if after.came_back else lane.fresh.copy().after(after.msg_id)
        for message_id in returned:
            yield Place(message_id, lane.priority, True)
        for message_id in fresh:
            yield Place(message_id, lane.priority)
    if queue.groups is not None:
        after_id = after.msg_id if after is not None and after.priority == HELD_UP else 0
        for position in queue.groups.waiting.after(after_id):
            yield Place(queue.groups.id_at(position), HELD_UP, position=position)


def _above(after_id: int, ids: Iterable[int]) -> Iterator[int]:
    """The ids above `after_id` in order; those that nobody asks for are not sorted."""
    above = [message_id for message_id in ids if message_id > after_id]
    heapify(above)
    return rising(above)


def _peeked(store: QueueStore, message_id: int, message: Message, now_ms: int, wall_ms: int) -> dict[str, Any]:
    due_in_ms = message.due_ms - (DATED_MS + wall_ms if message.due_ms > DATED_MS else now_ms)
    expires_ms = store.queues[message.queue].expires_ms(message)
    consumer = message.consumer
    return {
        "msg_id": str(message_id),
        "payload": message.payload,
        "priority": message.priority,
        "deliveries": message.deliveries,
        "age_s": max(0, now_ms - message.enqueued_ms) / 1000,
        "due_in_s": max(0, due_in_ms) / 1000 if message.due_ms else None,
        "expires_in_s": max(0, expires_ms - now_ms) / 1000 if 0 < expires_ms < ENDLESS_MS else None,
        "consumer": consumer.name if consumer else None,
        "node": consumer.node if consumer else None,
        **({} if message.details is None else _with_details(message.details, now_ms)),
    }


def _with_details(details: Details, now_ms: int) -> dict[str, Any]:
    """What few messages have."""
    named = {
        "group": details.group, "dedup_id": details.dedup_id, "headers": details.headers, "source": details.source,
    }  # fmt: skip
    shown: dict[str, Any] = {name: value for name, value in named.items() if value}
    failure = details.failure
    if failure is not None:
        shown["failed"] = {
            "ago_s": max(0, now_ms - failure.at_ms) / 1000,
            "consumer": failure.consumer or None,
            "node": failure.node or None,
            "reason": failure.reason or (TIMED_OUT if failure.is_late else None),
        }
    return shown
