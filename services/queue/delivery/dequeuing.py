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

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import BACKOFF_SINCE, RUNNING_SINCE

from ..admission.capacity import Capacity, too_many_in_flight
from ..replicated import life_cycle
from ..replicated.commands import Dequeue, DequeueFromSet, Pop, Receive, Take
from ..replicated.limits import DELIVERY_BYTES_MAX, RECEIVE_RETRY_MS
from ..replicated.messages import IN_FLIGHT, SUSPECT_UNANSWERED, Consumer, Message
from ..replicated.results import DeliveryResult, DequeueResult
from ..replicated.state import Queue
from ..replicated.store import QueueStore
from .limiter import QUEUE, allowance_of, limit_of, obstacle_of
from .queue_sets import QueueSet
from .turns import Turns

#: The reason in the result of a `DequeueFromSet` that has only the id of a list that is not stored.
UNKNOWN_LIST = "unknown_list"

#: This many names of a list count as one unit of work. After enough units, the node lets other tasks run.
NAMES_PER_WORK = 8
#: A delivery of a message group under limits uses this much of `expiry_budget`. So one entry has 500 of them.
LIMITED_GROUP_COST = 2

#: The message groups that are already in a batch and may add more messages to it (only with `several`).
Groups = deque[tuple[Queue, str]]


class Dequeuer:
    def __init__(self, store: QueueStore, capacity: Capacity, turns: Turns) -> None:
        self._store = store
        self._capacity = capacity
        self._turns = turns

    def dequeue(self, context: ApplyContext, command: Dequeue) -> DequeueResult:
        """Applies a `Dequeue` or a `Receive`."""
        store, is_sqs = self._store, type(command) is Receive
        queue = store.queues.get(command.queue)
        if queue is None or queue.ready == queue.held_up or queue.settings.paused:
            return nothing_for(command)
        count_max = command.max if queue.scopes is None else min(command.max, allowance_of(queue, store.time_ms))
        if not count_max:
            return nothing_for(command)
        free_slots = self._capacity.free_in_flight(queue, is_sqs)
        if free_slots <= 0:
            error = too_many_in_flight(queue)
            return {**error, "waiting": True} if is_sqs and command.waits else {**error}
        due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
        consumer = store.consumers.named(command.consumer, command.node) if command.consumer else None
        messages: list[DeliveryResult] = []
        groups: Groups = deque()
        size = 0
        for _ in range(min(count_max, free_slots)):
            if is_sqs:
                taken = self._next_in(groups) or life_cycle.take(store, queue)
            else:
                taken = life_cycle.take(store, queue) or self._next_in(groups)
            if taken is None:
                break
            message_id, message = taken
            if command.several and message.group:
                groups.append((queue, message.group))
            messages.append(self._deliver(queue, message_id, message, due_ms, consumer, command.wall_ms))
            if context.version >= RUNNING_SINCE:
                queue.running[message_id] = context.time_ms
            if queue.scopes is not None and not self._count_for_limits(context, queue, message.group, groups):
                break
            size += message.content_bytes
            if size >= DELIVERY_BYTES_MAX:
                break
        context.spend(len(messages))
        if not messages:
            return nothing_for(command)
        if is_sqs:
            return {"messages": messages, "received_ms": context.time_ms, "due_ms": due_ms}
        return {"messages": messages}

    def dequeue_from_set(self, context: ApplyContext, command: DequeueFromSet) -> DequeueResult:
        store = self._store
        given = command.members
        members = given if isinstance(given.key, str) else store.lists.use(given, context.time_ms)
        if members is None:
            return {"waiting": True, "reason": UNKNOWN_LIST}
        context.spend(len(command.names) // NAMES_PER_WORK)
        messages: list[DeliveryResult] = []
        groups: Groups = deque()
        size = 0
        while len(messages) < command.max and size < DELIVERY_BYTES_MAX:
            taken = self._take_turn(members) or self._next_with_slot(groups)
            if taken is None:
                break
            message_id, message = taken
            queue = store.queues[message.queue]
            if command.several and message.group:
                groups.append((queue, message.group))
            due_ms = context.time_ms + (command.visibility_ms or queue.settings.visibility_ms)
            consumer = store.consumers.named(command.consumer, command.node) if command.consumer else None
            messages.append(self._deliver(queue, message_id, message, due_ms, consumer, 0))
            queue.running[message_id] = context.time_ms
            if queue.scopes is not None and not self._count_for_limits(context, queue, message.group, groups):
                break
            size += message.content_bytes
        context.spend(len(messages))
        return {"messages": messages} if messages else nothing_for(command)

    def _take_turn(self, members: QueueSet) -> tuple[int, Message] | None:
        """Like `life_cycle.take`, for the next queue of the set. A queue also uses up its turn if it finds only
        expired messages, so that a million of them do not delay the other queues."""
        store = self._store
        while (queue := self._turns.next_queue(members)) is not None:
            queue.turn = store.last_turn = store.last_turn + 1
            if taken := life_cycle.take(store, queue):
                return taken
            if store.expiry_budget <= 0:
                break
        return None

    def _next_with_slot(self, groups: Groups) -> tuple[int, Message] | None:
        """Like `_next_in`, but skips the queues whose limits allow no further delivery."""
        store = self._store
        while (taken := self._next_in(groups)) is not None:
            queue = store.queues[taken[1].queue]
            if len(queue.in_flight) < store.in_flight_max and allowance_of(queue, store.time_ms):
                break
        return taken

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
                life_cycle.extend(self._store, queue, int(delivery["msg_id"]), message, due_ms)
        context.spend(len(current))
        return True

    def _next_in(self, groups: Groups) -> tuple[int, Message] | None:
        """Returns the next message of one of these message groups, in round-robin order, or None."""
        store = self._store
        while groups:
            queue, group = groups.popleft()
            if queue.scopes is not None and obstacle_of(queue, group, store.time_ms, in_batch=True):
                continue
            if taken := life_cycle.next_waiting(store, queue, group):
                return taken
        return None

    def _count_for_limits(self, context: ApplyContext, queue: Queue, group: str, groups: Groups) -> bool:
        """Call this after each delivery from a queue with `scopes`. Returns False if the entry has done enough."""
        store = self._store
        store.expiry_budget -= LIMITED_GROUP_COST if group else 1
        store.limiter.count_delivery(queue, QUEUE, store.time_ms)
        if queue.ready > queue.held_up:
            store.limiter.admits(queue, QUEUE, store.time_ms)
        if group:
            store.limiter.count_delivery(queue, group, store.time_ms)
            if limit_of(queue, group).concurrency != 1:
                # The next message of the group may join this batch, but only through its turn.
                if groups and groups[-1] == (queue, group):
                    groups.pop()
                store.activate_groups(context)
        return store.expiry_budget > 0

    def _deliver(
        self, queue: Queue, message_id: int, message: Message, due_ms: int, consumer: Consumer | None, wall_ms: int
    ) -> DeliveryResult:
        receipt = self._store.next_receipt
        self._store.next_receipt = receipt + 1
        delivered = message.moved(IN_FLIGHT, due_ms, receipt, message.deliveries + 1, consumer)
        if wall_ms:
            delivered = delivered.first_delivered(wall_ms)
        self._store.move(queue, message_id, message, delivered)
        queue.counters.delivered += 1
        if delivered.deliveries > 1:
            queue.counters.redelivered += 1
        result: DeliveryResult = {
            "msg_id": str(message_id),
            "payload": b"",
            "receipt": str(receipt),
            "delivery": delivered.deliveries,
            "queue": queue.name,
        }
        if self._store.version >= BACKOFF_SINCE:
            result["visibility"] = (due_ms - self._store.time_ms) / 1000
        return with_content(result, message)

    def pop(self, context: ApplyContext, command: Pop) -> DequeueResult:
        queue = self._store.queues.get(command.queue)
        taken = None
        if queue is not None and self._store.deliverable(queue):
            taken = life_cycle.take(self._store, queue)
        if queue is None or taken is None:
            return nothing_for(command)
        message_id, message = taken
        self._store.drop(queue, message_id, message)
        if queue.scopes is not None:
            self._count_for_limits(context, queue, message.group, deque())
        queue.counters.delivered += 1
        queue.counters.acknowledged += 1
        if message.deliveries:
            queue.counters.redelivered += 1
        return {
            "ok": True,
            "item": message.payload,
            "msg_id": str(message_id),
            "delivery": message.deliveries + 1,
            "queue": queue.name,
        }


def with_content(delivery: DeliveryResult, message: Message) -> DeliveryResult:
    """Adds the payload and headers to a delivery. Sets `suspect` if the message may have crashed its consumers."""
    result: DeliveryResult = {**delivery, "payload": message.payload}
    if message.details is not None and message.details.headers:
        result["headers"] = message.details.headers
    if message.details is not None and message.details.unanswered == SUSPECT_UNANSWERED:
        result["suspect"] = True
    return result


def without_content(result: DeliveryResult) -> DeliveryResult:
    """Returns the delivery without the fields that `with_content` adds."""
    kept: DeliveryResult = {**result, "payload": b""}
    kept.pop("headers", None)
    kept.pop("suspect", None)
    return kept


def nothing_for(command: Take) -> DequeueResult:
    if command.waits:
        return {"waiting": True}
    return {"ok": False, "reason": "empty"} if isinstance(command, Pop) else {"messages": []}
