"""Removes expired messages, excess dead letters, expired deduplication ids, and idle queues.

Items are kept in order of age, so only the oldest is checked. No search is needed, and a changed setting applies
immediately to any number of existing messages.

- A ready message without its own TTL is dropped when it is older than the queue's TTL and reaches the head of the
  queue, as in RabbitMQ. Until then it takes space, but is never delivered. A delayed message is checked when its
  delay ends, and a message in flight when it is requeued.
- Dead letters are sorted by the time of their failure. The oldest are dropped when they expire, or when they
  exceed the count or size limit of their queue, or the size limit for all queues together. From log version
  `DEAD_KEPT_SINCE` on, only the limits that a user has set apply.

Each queue has a *due time*, the time of its next cleanup. After each log entry, that time is recomputed for the
queues that the entry changed.
"""

from collections.abc import Iterator

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import DEAD_KEPT_SINCE, GROWTH_SINCE

from ..delivery.views import oldest_ids
from ..indexes.queue import Queue
from ..indexes.timers import AT_ONCE_MS
from ..model.limits import FORGET_EVERY_MS, IDLE_MS, SQS_RETENTION_MS
from ..model.messages import Message
from ..storage.store import QueueStore
from . import transitions


def advance(store: QueueStore, context: ApplyContext, count_max: int) -> int:
    """Cleans up the queues that are due. Drops at most twice `count_max` items and returns their number."""
    dropped = 0
    while dropped < count_max and (first := store.queue_calendar.first()) and first[0] <= store.time_ms:
        queue = store.queues[first[1]]
        store.set_due(queue, 0)
        store.changed_queues[queue] = None
        left = count_max - dropped
        dropped += _drop_dead(store, queue, left) + _drop_old(store, context, queue, left)
        dropped += _forget_ids(store, queue, count_max - dropped)
    return dropped


def drop_dead_of_all(store: QueueStore, bytes_max: float, count_max: int) -> int:
    """Drops dead letters while those of all queues together exceed `bytes_max`. Returns the number dropped.

    Drops at most `count_max`, oldest first, from the queue whose dead letters take the most bytes.
    """
    dropped = 0
    if store.dead_bytes > bytes_max and count_max > 0:
        queue = max(store.queues.values(), key=lambda each: each.dead_bytes)
        while queue.dead and store.dead_bytes > bytes_max and dropped < count_max:
            store.remove(queue, *_first_failed(store, queue), "dropped")
            dropped += 1
    return dropped


def forget_idle(store: QueueStore, count_max: int | None) -> None:
    """Deletes up to `count_max` queues that are not configured and were empty for `IDLE_MS`. Keeps a queue that
    is the `dead_letter_queue` of another queue. Also forgets the lists of queues that are no longer used."""
    store.dispatcher.lists.forget_idle(store.time_ms)
    before_ms = store.time_ms - IDLE_MS
    named = {queue.settings.dead_letter_queue for queue in store.queues.values()}
    idle = [
        queue
        for queue in store.queues.values()
        if not queue.bytes
        and queue.empty_since_ms <= before_ms
        and not queue.is_configured
        and queue.name not in named
    ]
    for queue in idle[:count_max]:
        store.forget(queue)
    store.has_more_idle = count_max is not None and len(idle) > count_max
    if not store.has_more_idle:
        store.forget_at_ms = (store.time_ms // FORGET_EVERY_MS + 1) * FORGET_EVERY_MS


def update_due_times(store: QueueStore) -> None:
    for queue in store.changed_queues:
        due_ms = min(_times_due(store, queue), default=0)
        if due_ms != queue.due_ms:
            store.set_due(queue, due_ms)
        store.idle.update(queue)
    store.changed_queues.clear()


def use_version(store: QueueStore, version: int) -> None:
    """Call this when the log version changes, which may include the first entry after a restore. The due times of
    dead letters depend on it, and replicas with different due times could clean up their queues in another order."""
    before, store.version = store.version, version
    store.dispatcher.on_raised(before, version)
    if before < GROWTH_SINCE <= version:
        store.reserving_id = store.next_id
    if before < DEAD_KEPT_SINCE <= version and store.dead_bytes:
        store.changed_queues.update(dict.fromkeys(queue for queue in store.queues.values() if queue.dead_bytes))
        update_due_times(store)


def unset_sqs_retention(store: QueueStore) -> None:
    """Removes the `message_ttl` that `CreateQueue` has set by default. A client's equal value looks the same."""
    for queue in store.queues.values():
        if queue.settings.message_ttl_ms == SQS_RETENTION_MS and queue.settings.is_sqs:
            store.set(queue, replace(queue.settings, message_ttl_ms=0))
    update_due_times(store)


def _times_due(store: QueueStore, queue: Queue) -> Iterator[int]:
    if queue.dead:
        limits = queue.settings.dead_limits(store.version)
        if limits.is_exceeded(len(queue.dead), queue.dead_bytes):
            yield AT_ONCE_MS
        if limits.ttl_ms:
            yield queue.expires_ms(_first_failed(store, queue)[1], store.version)
    for _, message in _heads(store, queue):
        if not message.expires_ms:
            yield queue.expires_ms(message, store.version)
    if queue.dedup is not None and (oldest_ms := queue.dedup.window.oldest_ms()) is not None:
        yield oldest_ms + queue.settings.dedup_window_ms


def _first_failed(store: QueueStore, queue: Queue) -> tuple[int, Message]:
    """Returns the id and record of the dead letter that expires first. The queue must have a dead letter."""
    message_id = queue.first_failed()
    return message_id, store.messages[message_id]


def _heads(store: QueueStore, queue: Queue) -> Iterator[tuple[int, Message]]:
    if queue.settings.message_ttl_ms and queue.ready:
        # A closed message group offers no message, perhaps for days.
        for message_id in oldest_ids(store.dispatcher, queue, with_held_up=store.dispatcher.is_limited(queue.name)):
            yield message_id, store.messages[message_id]


def _drop_dead(store: QueueStore, queue: Queue, count_max: int) -> int:
    dropped = 0
    while queue.dead and dropped < count_max:
        message_id, message = _first_failed(store, queue)
        if store.is_expired(queue, message):
            store.remove(queue, message_id, message, "expired")
        elif queue.settings.dead_limits(store.version).is_exceeded(len(queue.dead), queue.dead_bytes):
            store.remove(queue, message_id, message, "dropped")
        else:
            break
        dropped += 1
    return dropped


def _drop_old(store: QueueStore, context: ApplyContext, queue: Queue, count_max: int) -> int:
    dropped = 0
    while dropped < count_max and (old := next(_too_old(store, queue), None)) is not None:
        transitions.expire(store, context, queue, *old)
        dropped += 1
    return dropped


def _forget_ids(store: QueueStore, queue: Queue, count_max: int) -> int:
    if queue.dedup is None:
        return 0
    window = queue.dedup.window
    store.dedup_bytes -= window.bytes
    forgotten = window.remove_until(store.time_ms - queue.settings.dedup_window_ms, count_max)
    store.dedup_bytes += window.bytes
    return forgotten


def _too_old(store: QueueStore, queue: Queue) -> Iterator[tuple[int, Message]]:
    for message_id, message in _heads(store, queue):
        if store.is_expired(queue, message):
            yield message_id, message
