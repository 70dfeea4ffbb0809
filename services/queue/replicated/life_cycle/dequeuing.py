"""Applies the commands that deliver messages: `Dequeue`, `DequeueFromSet`, `Receive` and `Pop`.

`Receive` is a `Dequeue` with the rules of Amazon SQS. These are its differences:

- If a batch may have several messages per message group (the flag `several`), a `Receive` empties one group before it
  starts the next. A group with messages in flight is blocked for other consumers, so this blocks fewer groups. From
  a1, b1, a2, b2 in the groups a and b, a `Dequeue` of two messages returns a1 and b1, and a `Receive` a1 and a2.
- The default limit of messages in flight is higher. At that limit, a long poll waits instead of failing.
- A retry with the same idempotency key restarts the visibility timeout (`renew`).
- The result has `received_ms` and `due_ms`, the start and the end of the visibility timeout in cluster time.
"""

from collections import deque
from functools import partial

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import (
    BACKOFF_SINCE,
    DELIVERY_FACTS_SINCE,
    JOBS_SINCE,
    RUNNING_SINCE,
)

from ..admission.capacity import too_many_in_flight
from ..delivery.dispatcher import Batch
from ..indexes.queue import Queue
from ..model.commands import Dequeue, DequeueFromSet, Pop, Receive, Take
from ..model.events import DEQUEUED_TOPIC
from ..model.limits import DELIVERY_BYTES_MAX, RECEIVE_RETRY_MS
from ..model.messages import IN_FLIGHT, SUSPECT_UNANSWERED, Consumer, Message
from ..model.queue_sets import QueueSet
from ..model.results import DeliveryResult, DequeueResult
from ..storage.records import keep_ms_of
from ..storage.store import QueueStore
from . import transitions

#: The reason in the result of a `DequeueFromSet` that has only the id of a list that is not stored.
UNKNOWN_LIST = "unknown_list"

#: This many names of a list count as one unit of work. After enough units, the node lets other tasks run.
NAMES_PER_WORK = 8


class Dequeuer:
    def __init__(self, store: QueueStore) -> None:
        self._store = store

    def dequeue(self, context: ApplyContext, command: Dequeue) -> DequeueResult:
        """Applies a `Dequeue` or a `Receive`."""
        store, is_sqs = self._store, type(command) is Receive
        queue = store.queues.get(command.queue)
        if queue is None:
            return nothing_for(command)
        messages: list[DeliveryResult] = []
        allowance, free_slots = store.dispatcher.room(queue, is_sqs)
        if count_max := min(command.max, allowance):
            if free_slots <= 0:
                error = too_many_in_flight(queue)
                return {**error, "waiting": True} if is_sqs and command.waits else {**error}
            messages = self._deliver_batch(context, command, queue, min(count_max, free_slots), command.wall_ms)
        if store.dispatcher.usage.has_limits and store.dispatcher.is_limited(queue.name):
            context.events.append((DEQUEUED_TOPIC, (command, messages)))
        if not messages:
            return nothing_for(command)
        if is_sqs:
            due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
            return {"messages": messages, "received_ms": context.time_ms, "due_ms": due_ms}
        return {"messages": messages}

    def dequeue_from_set(self, context: ApplyContext, command: DequeueFromSet) -> DequeueResult:
        dispatcher, given = self._store.dispatcher, command.members
        members = given if isinstance(given.key, str) else dispatcher.lists.use(given, context.time_ms)
        if members is None:
            return {"waiting": True, "reason": UNKNOWN_LIST}
        context.spend(len(command.names) // NAMES_PER_WORK)
        messages = self._deliver_batch(context, command, members, command.max, 0)
        if not messages or (dispatcher.usage.has_limits and any(dispatcher.is_limited(m["queue"]) for m in messages)):
            context.events.append((DEQUEUED_TOPIC, (command, messages)))
        return {"messages": messages} if messages else nothing_for(command)

    def _deliver_batch(
        self,
        context: ApplyContext,
        command: Dequeue | DequeueFromSet,
        source: Queue | QueueSet,
        count_max: int,
        wall_ms: int,
    ) -> list[DeliveryResult]:
        store, dispatcher = self._store, self._store.dispatcher
        expire = partial(transitions.expire, store, context)
        batch = Batch(source, expire, deque() if command.several else None, finishes_groups=type(command) is Receive)
        consumer = store.consumers.named(command.consumer, command.node) if command.consumer else None
        messages: list[DeliveryResult] = []
        size = 0
        if count_max > 1 and not wall_ms and isinstance(source, Queue) and source.name not in store.cutoffs:
            size = self._deliver_plain(context, command, source, count_max, consumer, messages)
        while len(messages) < count_max and size < DELIVERY_BYTES_MAX and (found := dispatcher.next_message(batch)):
            message_id, message = found
            queue = store.queues[message.queue]
            due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
            delivered = message.moved(IN_FLIGHT, due_ms, store.next_receipt, message.deliveries + 1, consumer)
            store.next_receipt += 1
            if wall_ms:
                delivered = delivered.first_delivered(wall_ms)
            store.move(queue, message_id, message, delivered)
            result = self._on_delivered(context, queue, message_id, delivered)
            messages.append(result if message.details is None else with_content(store, result, message))
            is_counted = command.several or (dispatcher.usage.has_limits and dispatcher.is_limited(queue.name))
            if is_counted and not dispatcher.on_delivered(context, batch, queue, message):
                break
            size += message.content_bytes if count_max > 1 else 0
        context.spend(len(messages))
        return messages

    def _deliver_plain(
        self,
        context: ApplyContext,
        command: Dequeue | DequeueFromSet,
        queue: Queue,
        count_max: int,
        consumer: Consumer | None,
        messages: list[DeliveryResult],
    ) -> int:
        """Adds the first messages to `messages` while they need no special rule, and returns their size. This has
        the same effect as the loop of `_deliver_batch`, at half the cost."""
        store, size = self._store, 0
        due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
        while len(messages) < count_max and size < DELIVERY_BYTES_MAX:
            taken = store.dispatcher.take_plain(queue, count_max - len(messages), DELIVERY_BYTES_MAX - size)
            if not taken:
                break
            for message_id, delivered in store.deliver_plain(queue, taken, due_ms, consumer).items():
                messages.append(self._on_delivered(context, queue, message_id, delivered))
                size += len(delivered.payload)
        return size

    def renew(
        self,
        context: ApplyContext,
        command: Receive,
        kept: DequeueResult,
        current: list[tuple[DeliveryResult, Message]],
    ) -> bool:
        """Restarts the visibility timeouts for a retried `Receive`. `kept` is the result of the first attempt.
        `current` has `(delivery, message)` for each of its messages that is still in flight.

        Returns False if the retry must run as a new `Receive`: `kept` is empty, too old or longer than `command.max`,
        or one of its deliveries has ended. Repeating only a part of the batch could make the consumer skip a message.
        """
        is_whole_batch = 0 < len(current) == len(kept["messages"]) <= command.max
        if not is_whole_batch or context.time_ms - kept["received_ms"] >= RECEIVE_RETRY_MS:
            return False
        queue = self._store.queues[command.queue]
        due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
        for delivery, message in current:
            # Never shorten a timeout. The consumer may have extended it and relies on the later deadline.
            if due_ms > message.due_ms:
                transitions.extend(self._store, queue, int(delivery["msg_id"]), message, due_ms)
        context.spend(len(current))
        return True

    def _on_delivered(
        self, context: ApplyContext, queue: Queue, message_id: int, delivered: Message
    ) -> DeliveryResult:
        """Counts a delivery, and returns its result without the details of the message."""
        store = self._store
        queue.counters.delivered += 1
        if delivered.deliveries > 1:
            queue.counters.redelivered += 1
        if context.version >= RUNNING_SINCE:
            queue.running[message_id] = context.time_ms
        result: DeliveryResult = {
            "msg_id": str(message_id),
            "payload": delivered.payload,
            "receipt": str(delivered.receipt),
            "delivery": delivered.deliveries,
            "queue": queue.name,
        }
        if store.version >= BACKOFF_SINCE:
            result["visibility"] = (delivered.due_ms - store.time_ms) / 1000
        if store.version >= DELIVERY_FACTS_SINCE:
            result["age_s"] = (store.time_ms - delivered.enqueued_ms) / 1000
            if 0 < queue.settings.max_deliveries <= delivered.deliveries:
                result["last_attempt"] = True
        if store.tracked and (keep_ms := keep_ms_of(queue, delivered)):
            result["keep"] = keep_ms / 1000
        return result

    def pop(self, context: ApplyContext, command: Pop) -> DequeueResult:
        store, dispatcher = self._store, self._store.dispatcher
        queue = store.queues.get(command.queue)
        if queue is None or not dispatcher.deliverable(queue.name):
            return nothing_for(command)
        batch = Batch(queue, partial(transitions.expire, store, context))
        if not (found := dispatcher.next_message(batch)):
            return nothing_for(command)
        message_id, message = found
        store.remove(queue, message_id, message, "popped")
        if dispatcher.usage.has_limits and dispatcher.is_limited(queue.name):
            dispatcher.on_delivered(context, batch, queue, message)
        queue.counters.delivered += 1
        if message.deliveries:
            queue.counters.redelivered += 1
        return {
            "ok": True,
            "item": message.payload,
            "msg_id": str(message_id),
            "delivery": message.deliveries + 1,
            "queue": queue.name,
        }


def with_content(store: QueueStore, delivery: DeliveryResult, message: Message) -> DeliveryResult:
    """Adds the payload and the texts of the details. Sets `suspect` if the message may have crashed its consumers."""
    result: DeliveryResult = {**delivery, "payload": message.payload}
    if (details := message.details) is None:
        return result
    # The group and the age have the same log version.
    if details.group and "age_s" in delivery:
        result["group"] = details.group
    if details.headers:
        result["headers"] = details.headers
    if details.unanswered == SUSPECT_UNANSWERED:
        result["suspect"] = True
    if details.job is not None and details.job.batch:
        batch = store.batches[details.job.batch]
        result["batch"] = batch.name
        if details.job.place >= batch.final_count:
            result["member"] = batch.keys[details.job.place]
    if details.source and store.version >= JOBS_SINCE and message.is_forwarded:
        result["source"] = details.source
        if message.cause:
            result["failure"] = message.cause
    return result


def repeated(store: QueueStore, stored: DeliveryResult, message: Message, now_ms: int) -> DeliveryResult:
    """Returns a stored delivery for a retried request."""
    result = with_content(store, stored, message)
    if "age_s" in result:
        result["age_s"] = (now_ms - message.enqueued_ms) / 1000
    return result


def without_content(result: DeliveryResult) -> DeliveryResult:
    """Returns the delivery without the fields that `with_content` adds."""
    kept: DeliveryResult = {**result, "payload": b""}
    kept.pop("group", None)
    kept.pop("headers", None)
    kept.pop("suspect", None)
    if "batch" in kept or "source" in kept:
        kept.pop("batch", None)
        kept.pop("member", None)
        kept.pop("source", None)
        kept.pop("failure", None)
    return kept


def nothing_for(command: Take) -> DequeueResult:
    if command.waits:
        return {"waiting": True}
    return {"ok": False, "reason": "empty"} if isinstance(command, Pop) else {"messages": []}
