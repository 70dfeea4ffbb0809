"""Read-only queries of the queue state.

`now_ms` is cluster time (the clock in the log entries), and `wall_ms` is the wall clock of this node.

`peek` lists a limited number of messages and bytes, and returns a cursor for the next page. A message can be missed
or listed twice only if its position changes between two pages. Ready messages are listed in delivery order. The
*held-up* ones come last: they wait for an earlier message of their message group (as in SQS FIFO). Messages in other
states are listed by id. In-flight ids are stored unsorted, so each page requires a scan of all in-flight ids.
"""

import json
import re
from collections.abc import Iterable, Iterator
from heapq import heapify, heappop, merge
from operator import attrgetter
from typing import NamedTuple

from msgspec import UNSET, Raw

from mufakat_server.raft.payload_refs import PayloadRef

from ..admission.dead_letters import fullest
from ..delivery import group_views, views
from ..delivery.views import HELD_UP, LimitName, Place
from ..indexes.queue import Queue
from ..model.details import NO_DETAILS, Failure
from ..model.jobs import NO_JOB
from ..model.limits import BYTES_DEFAULT, DELIVERY_BYTES_MAX
from ..model.messages import DATED_MS, ENDLESS_MS, IN_FLIGHT, RECORD_STATES, Message
from ..model.settings import QueueSettings
from ..storage import by_group
from ..storage.store import QueueStore
from .descriptions import Failed, FoundPage, Page, PeekedMessage, QueueState, Settings, StateName

#: Maximum number of message ids or schedules that one page scans. This includes the ids of removed messages.
SCANNED_MAX = 10_000
#: Maximum number of payloads that one search reads from disk.
UNCHECKED_MAX = 2_000
#: The state names in the API, indexed by `State`.
STATES: tuple[StateName, ...] = (
    "ready", "delayed", "in_flight", "dead", "waiting", "done", "cancelled", "expired", "purged", "skipped", "ended",
)  # fmt: skip

_CURSOR = re.compile(r"(?:([0-9])\.([012])\.)?([1-9][0-9]{0,18})")


def states_named(name: StateName) -> tuple[int, ...]:
    return RECORD_STATES if name == "ended" else (STATES.index(name),)


def describe(store: QueueStore, name: str, now_ms: int, max_bytes: int = BYTES_DEFAULT) -> QueueState:
    """Returns the counts, sizes, counters and settings of a queue. An unknown queue is reported as empty.

    `max_bytes` is shown for a queue that has no such setting of its own.
    """
    queue = store.queues[name] if name in store.queues else Queue(name)
    counters, dead_usage = queue.counters, fullest(store, queue, store.version)
    limits = views.limit_counts(queue, now_ms)
    snoozed = None if queue.snoozes is None else queue.snoozes.longest(now_ms)
    return QueueState(
        queue=queue.name,
        ready=queue.ready,
        held_up=queue.held_up,
        in_flight=len(queue.in_flight),
        delayed=len(queue.delayed),
        dead=len(queue.dead),
        waiting=queue.waiting,
        records=queue.records,
        dead_elsewhere=dead_elsewhere(store, queue),
        oldest_age_s=seconds_since(oldest_ready_ms(store, queue), now_ms),
        oldest_running_s=oldest_running_s(queue, now_ms),
        longest_snoozed_s=None if snoozed is None else snoozed[0] / 1000,
        longest_snoozed_id=None if snoozed is None else str(snoozed[1]),
        limited_by=limited_by(store, queue, now_ms),
        held_for_s=limits.held_for_s,
        exceptions=limits.exceptions,
        groups_waiting_for_rate=limits.waiting_for_rate,
        bytes=queue.shown_bytes,
        rate_bytes=queue.rate_bytes(store.version),
        dead_bytes=queue.dead_bytes,
        record_bytes=queue.record_bytes,
        dead_fullness=0.0 if dead_usage is None else dead_usage.ratio,
        enqueued_total=counters.enqueued,
        delivered_total=counters.delivered,
        redelivered_total=counters.redelivered,
        acknowledged_total=counters.acknowledged,
        expired_total=counters.expired,
        dead_lettered_total=counters.dead_lettered,
        dead_dropped_total=counters.dead_dropped,
        purged_total=counters.purged,
        moved_total=counters.moved,
        skipped_runs_total=counters.skipped_runs,
        results_missing_total=counters.results_missing,
        settings=_settings(queue.settings, max_bytes, store.version),
    )


def rows(store: QueueStore, names: Iterable[str], now_ms: int, max_bytes: int) -> Iterator[QueueState]:
    return (describe(store, name, now_ms, max_bytes) for name in names if name in store.queues)


def deliverable(store: QueueStore, name: str) -> int:
    """Returns the number of messages that a dequeue from this queue would find."""
    return store.dispatcher.deliverable(name)


class Counts(NamedTuple):
    ready: int
    in_flight: int
    dead: int
    #: `dead` and the dead letters that are in a `dead_letter_queue`.
    dead_letters: int
    #: Messages that have ever become dead letters.
    dead_lettered: int
    skipped_runs: int
    delivered: int


def counts(store: QueueStore, name: str) -> Counts:
    queue = store.queues.get(name)
    if queue is None:
        return Counts(0, 0, 0, 0, 0, 0, 0)
    stored = queue.ready, len(queue.in_flight), len(queue.dead), dead_letters(store, queue)
    counters = queue.counters
    return Counts(*stored, counters.dead_lettered, counters.skipped_runs, counters.delivered)


def totals(store: QueueStore) -> Counts:
    ready = in_flight = dead = elsewhere = dead_lettered = skipped_runs = delivered = 0
    for queue in store.queues.values():
        dead_lettered += queue.counters.dead_lettered
        skipped_runs += queue.counters.skipped_runs
        delivered += queue.counters.delivered
        if queue.settings.dead_letter_queue:
            elsewhere += dead_elsewhere(store, queue)
        if queue.bytes:
            ready += queue.ready
            in_flight += len(queue.in_flight)
            dead += len(queue.dead) if queue.dead_bytes else 0
    return Counts(ready, in_flight, dead, dead + elsewhere, dead_lettered, skipped_runs, delivered)


def dead_elsewhere(store: QueueStore, queue: Queue) -> int:
    """Returns the number of the queue's dead letters that are in its `dead_letter_queue`."""
    return store.by_source.get((queue.name, queue.settings.dead_letter_queue), 0)


def dead_letters(store: QueueStore, queue: Queue) -> int:
    """Returns the number of the queue's dead letters, including those in a `dead_letter_queue`."""
    return len(queue.dead) + dead_elsewhere(store, queue)


def oldest_ready_s(store: QueueStore, name: str, now_ms: int) -> float:
    """Returns the age of the oldest ready message of a queue, or 0 if no message is ready."""
    queue = store.queues.get(name)
    return 0 if queue is None else seconds_since(oldest_ready_ms(store, queue), now_ms) or 0


def oldest_running_s(queue: Queue, now_ms: int) -> float | None:
    """Returns the age of the oldest delivery that has not ended, or None. An extension does not reset the age."""
    return seconds_since(next(iter(queue.running.values()), None), now_ms)


def seconds_since(time_ms: int | None, now_ms: int) -> float | None:
    return None if time_ms is None else max(0, now_ms - time_ms) / 1000


def limited_by(store: QueueStore, queue: Queue, now_ms: int) -> LimitName | None:
    """Returns the limit that holds back the oldest ready message. Returns None if only consumers are missing."""
    oldest = _oldest_ready(store, queue)
    return None if oldest is None else views.limit_on(store.dispatcher, queue, oldest.group, now_ms)


def oldest_ready_ms(store: QueueStore, queue: Queue) -> int | None:
    """Returns the time since which the oldest ready message has waited, or None if no message is ready."""
    oldest = _oldest_ready(store, queue)
    return None if oldest is None else oldest.ready_ms


def _oldest_ready(store: QueueStore, queue: Queue) -> Message | None:
    """Returns the message that has been ready longest, or None. The result is an estimate; see `oldest_ids`."""
    if not queue.ready:
        return None
    heads = views.oldest_ids(store.dispatcher, queue, with_held_up=True)
    return min((store.messages[head] for head in sorted(heads)), key=attrgetter("ready_ms"))


def _settings(settings: QueueSettings, max_bytes: int, version: int) -> Settings:
    """Returns the settings with the names and units of `/queue/config`."""
    backs_off = not settings.is_set("retry_ms")
    dead = settings.dead_limits(version)
    return Settings(
        visibility=settings.visibility_ms / 1000,
        max_deliveries=settings.max_deliveries,
        max_messages=settings.max_messages,
        max_bytes=settings.max_bytes if settings.has_max_bytes else max_bytes,
        message_ttl=settings.message_ttl_ms / 1000 or None,
        paused=settings.paused,
        max_dead=dead.count_max,
        max_dead_bytes=dead.bytes_max,
        dead_ttl=dead.ttl_ms and dead.ttl_ms / 1000,
        retry_delay=None if backs_off else settings.retry_ms / 1000,
        retry_factor=settings.retry_factor,
        retry_delay_max=(settings.backoff_ms_max if backs_off else settings.retry_ms_max) / 1000,
        dedup_window=settings.dedup_window_ms / 1000,
        dead_letter_queue=settings.dead_letter_queue or None,
        labels=dict(settings.labels),
        concurrency=settings.concurrency,
        per_second=settings.per_second,
        burst=settings.burst,
        group_concurrency=settings.group_concurrency,
        group_per_second=settings.group_per_second,
        group_burst=settings.group_burst,
        keep=settings.keep_ms / 1000 or None,
    )


def cursor_text(place: Place, state: StateName) -> str:
    """Returns `17`, or `5.1.17` for priority 5, part 1, id 17. Only a ready message needs more than its id."""
    if state != "ready" or place.priority == HELD_UP:
        return str(place.position or place.msg_id)
    return f"{place.priority}.{place.part}.{place.msg_id}"


def parse_cursor(text: str, state: StateName) -> Place | None:
    """The inverse of `cursor_text`. Returns None if the text is not a valid cursor for this state."""
    found = _CURSOR.fullmatch(text)
    if found is None or (found[1] is not None and state != "ready"):
        return None
    return Place(int(found[3]), HELD_UP) if found[1] is None else Place(int(found[3]), int(found[1]), int(found[2]))


def peek(
    store: QueueStore,
    name: str,
    state: StateName,
    limit: int,
    now_ms: int,
    after: Place | None = None,
    contains: str = "",
    *,
    wall_ms: int,
    group: str = "",
    source: str = "",
    in_reasons: bool = False,
) -> Page:
    """Returns one page of the messages in `state` that have the text `contains` in their payload. With `in_reasons`,
    the text may also be in the reason of their last failure.

    `next` is the cursor for the next page, or None on the last page. With a filter, any page may be empty.
    A search lists all messages whose payload is on disk. Load these payloads, and then call `matching`.
    """
    queue = store.queues.get(name)
    needles = _needles(contains)
    page = Page()
    cursors: list[Place] = []
    last, size, unchecked = after, 0, 0
    for scanned, cursor in enumerate(() if queue is None else _cursors(store, queue, state, after, group)):
        is_full = len(page.messages) - unchecked >= limit or unchecked >= UNCHECKED_MAX
        if is_full or scanned >= SCANNED_MAX or size >= DELIVERY_BYTES_MAX:
            assert last is not None, "at least one message was scanned"
            page.next = cursor_text(last, state)
            break
        last = cursor
        message = store.messages.get(cursor.msg_id)
        if group and message is not None and (message.group != group or message.state not in states_named(state)):
            continue
        if message is not None and not _is_expired(store, message, now_ms):
            details = message.details or NO_DETAILS
            if source not in ("", details.source):
                continue
            size += message.content_bytes
            if isinstance(message.payload, PayloadRef):
                unchecked += bool(contains)
            elif not any(map(message.payload.__contains__, needles)) and not (
                in_reasons and details.failure is not None and contains in details.failure.text
            ):
                continue
            _add_to(page, store, cursor.msg_id, message, now_ms, wall_ms)
            cursors.append(cursor)
    if unchecked:
        page.cursors = [cursor_text(each, state) for each in cursors]
    return page


def matching(page: Page, limit: int, contains: str, *, in_reasons: bool = False) -> Page:
    """Finishes a search whose payloads were loaded after `peek`."""
    if not page.cursors:
        return page
    needles = _needles(contains)
    found = [
        (message, cursor)
        for message, cursor in zip(page.messages, page.cursors, strict=True)
        if any(map(bytes(message.payload).__contains__, needles))
        or (in_reasons and message.failed is not UNSET and contains in (message.failed.reason or ""))
    ]
    cursor = found[limit - 1][1] if len(found) > limit else page.next
    return Page(messages=[message for message, _ in found[:limit]], next=cursor)


def find(store: QueueStore, message_id: int, now_ms: int, *, wall_ms: int) -> FoundPage | None:
    """Looks up a message in all queues and states. Returns it as a page like that of `peek`, or None if not found."""
    message = store.messages.get(message_id)
    if message is None or store.is_leftover(message_id, message) or _is_expired(store, message, now_ms):
        return None
    page = FoundPage(queue=message.queue, state=STATES[message.state])
    _add_to(page, store, message_id, message, now_ms, wall_ms)
    return page


def _is_expired(store: QueueStore, message: Message, now_ms: int) -> bool:
    """Returns True if the message has expired, although it has not been removed yet."""
    expires_ms = store.queues[message.queue].expires_ms(message, store.version)
    return message.state != IN_FLIGHT and 0 < expires_ms <= now_ms


def _needles(text: str) -> set[bytes]:
    """Returns the byte patterns to search for in JSON: the text itself, and its escaped forms inside a string."""
    escaped = json.dumps(text)[1:-1]
    in_capitals = re.sub(r"\\u[0-9a-f]{4}", lambda found: "\\u" + found[0][2:].upper(), escaped)
    in_string = json.dumps(text, ensure_ascii=False)[1:-1]
    return {each.encode() for each in (text, in_string, escaped, in_capitals)}


def _cursors(store: QueueStore, queue: Queue, state: StateName, after: Place | None, group: str) -> Iterator[Place]:
    """Yields a cursor for each message in `state` that follows `after`. With `group`, it yields at least those of
    that message group. Do not change the queue while iterating."""
    after_id = after.msg_id if after else 0
    if state == "in_flight":
        if by_group.count(queue, group, IN_FLIGHT):
            yield from map(Place, _above(after_id, queue.in_flight))
    elif state == "ready" and group:
        for position, message_id in group_views.in_line(queue, group, after_id):
            yield Place(message_id, HELD_UP, position=position)
    elif state == "ready":
        yield from views.places(store.dispatcher, queue, after)
    elif group or state not in ("dead", "delayed"):
        yield from map(Place, merge(*[by_group.ids(queue, group, each, after_id) for each in states_named(state)]))
    else:
        yield from map(Place, (queue.dead if state == "dead" else queue.delayed).after(after_id))


def _above(after_id: int, ids: Iterable[int]) -> Iterator[int]:
    """Yields the ids above `after_id` in order. A heap avoids sorting ids that the caller never reads."""
    above = [message_id for message_id in ids if message_id > after_id]
    heapify(above)
    while above:
        yield heappop(above)


def _add_to(page: Page, store: QueueStore, message_id: int, message: Message, now_ms: int, wall_ms: int) -> None:
    due_in_ms = message.due_ms - (DATED_MS + wall_ms if message.due_ms > DATED_MS else now_ms)
    queue, consumer, details = store.queues[message.queue], message.consumer, message.details or NO_DETAILS
    expires_ms = queue.expires_ms(message, store.version)
    running_s = seconds_since(queue.running.get(message_id), now_ms)
    if isinstance(payload := message.payload, PayloadRef):
        page.on_disk.append((message_id, int(payload)))
        payload = b""
    page.messages.append(
        PeekedMessage(
            msg_id=str(message_id),
            payload=Raw(payload),
            priority=message.priority,
            deliveries=message.deliveries,
            age_s=max(0, now_ms - message.enqueued_ms) / 1000,
            due_in_s=max(0, due_in_ms) / 1000 if message.due_ms else None,
            expires_in_s=max(0, expires_ms - now_ms) / 1000 if 0 < expires_ms < ENDLESS_MS else None,
            consumer=consumer.name if consumer else None,
            node=consumer.node if consumer else None,
            receipt=str(message.receipt) if message.state == IN_FLIGHT else UNSET,
            running_s=UNSET if running_s is None else running_s,
            snoozed_s=max(0, message.snoozed_for_ms(now_ms)) / 1000 if details.snoozed_ms else UNSET,
            group=details.group or UNSET,
            dedup_id=details.dedup_id or (details.job or NO_JOB).dedup_id or UNSET,
            headers=Raw(details.headers) if details.headers else UNSET,
            source=details.source or UNSET,
            failed=UNSET if details.failure is None else failed_of(details.failure, now_ms),
        )
    )


def failed_of(failure: Failure, now_ms: int) -> Failed:
    ago_s = max(0, now_ms - failure.at_ms) / 1000
    return Failed(ago_s, failure.consumer or None, failure.node or None, failure.text or None)
