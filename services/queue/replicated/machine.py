"""The state machine of the queue service.

A handler validates before it changes anything, so a rejected command has no effect. The state depends only on the
log. The only clock is cluster time, which the leader writes into each entry. Before a command runs, the deadlines
that have passed by that time are processed, such as delays and visibility timeouts.

The state does not record which consumers are long polling. On an empty queue, their dequeue returns
`{"waiting": True}`. When messages become ready, an event with the name of their queue makes each node wake its own
consumers.
"""

from collections.abc import Iterable, Iterator
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.chunks import Record
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.base.replicated.limits import Limits
from mufakat_server.services.base.replicated.room import Footprint
from mufakat_server.services.base.replicated.versions import (
    BOUNDED_SINCE,
    CHOSEN_RETENTION_SINCE,
    DEAD_KEPT_SINCE,
    GROWTH_SINCE,
    PAYLOAD_FILES_SINCE,
    STORED_VERSION_SINCE,
    TIMER_TURNS_SINCE,
)

from .admission.capacity import Capacity
from .admission.old import unset_old_default
from .admission.totals import MEMORY_LIMIT, memory_usage, total_usage
from .batches import advancing
from .batches.commands import CloseBatch
from .features import Features
from .handlers import handlers_of
from .life_cycle import expiry, transitions
from .life_cycle.dequeuing import Dequeuer, repeated, without_content
from .life_cycle.ending import current_delivery
from .model import commands
from .model.events import ENDED_TOPIC
from .model.limits import (
    BATCH_STEPS_BEFORE_COMMAND_MAX,
    BATCH_STEPS_MAX,
    DUE_ALONE_MAX,
    DUE_BEFORE_COMMAND_MAX,
    DUE_PER_ENTRY_MAX,
    EXPIRED_PER_ENTRY_MAX,
    FORGOTTEN_PER_ENTRY_MAX,
    GARBAGE_PER_ENTRY,
    GROWTH_BYTES,
    LARGE_PAYLOAD_BYTES,
    LIMITS,
    MESSAGE_OVERHEAD_BYTES,
    SHARED_DELIVERIES_MAX,
)
from .model.messages import Message
from .model.queue_sets import Source, members_among
from .model.results import DequeueResult
from .moves.apply import needed_queues
from .persistence import snapshots
from .persistence.payloads import QueuePayloads
from .storage.store import QueueStore

SHORT = frozenset((
    commands.Enqueue, commands.Dequeue, commands.Pop, commands.Ack, commands.Nack, commands.Extend, commands.Reject,
    commands.ReportDisk, CloseBatch,
))  # fmt: skip


class QueueMachine:
    """Applies commands to all queues. The module `results` describes what they return."""

    CAPACITY = Capacity

    def __init__(self) -> None:
        self.limits = Limits(LIMITS)
        self._use(store := QueueStore(), Features(store))

    def _use(self, store: QueueStore, features: Features) -> None:
        self.store, self.features, store.limits = store, features, self.limits
        self.payloads = QueuePayloads(store)
        self._capacity = self.CAPACITY(store, self.limits, lambda: needed_queues(store, features.moves))
        self._dequeuer = Dequeuer(store)
        store.dispatcher.in_flight_max = self.limits.in_force["in_flight_per_queue_max"]
        self._handlers = handlers_of(store, features, self._capacity, self._dequeuer)

    def command_types(self) -> Iterable[type[Command]]:
        return self._handlers

    def apply(self, context: ApplyContext, command: Command) -> CommandResult:
        """Processes the deadlines that are due, and then applies one committed command."""
        if not context.part:
            self.advance(context, command)
        if context.version < BOUNDED_SINCE:
            self.store.expiry_budget = DUE_PER_ENTRY_MAX
        expiry_budget = self.store.expiry_budget
        result = self._handlers[type(command)](context, command)
        if self.store.expiry_budget < expiry_budget:
            context.spend(expiry_budget - self.store.expiry_budget)
        dispatcher = self.store.dispatcher
        if self.store.batches.unjudged or self.store.batches.cancelling:
            is_large = isinstance(command, commands.AckBatch) and len(command.messages) > BATCH_STEPS_MAX
            advancing.advance(self.store, context, context.steps + 1 if is_large else BATCH_STEPS_MAX)
        if dispatcher.changed_groups or dispatcher.reopened or dispatcher.announced:
            dispatcher.finish(context)
        if self.store.changed_queues:
            expiry.update_due_times(self.store)
        if self.store.ended:
            self._announce_ended(context)
        return result

    def _announce_ended(self, context: ApplyContext) -> None:
        for each in self.store.ended:
            context.events.append((ENDED_TOPIC, each))
        self.store.ended.clear()

    def on_raised(self, before: int, version: int) -> None:
        if before < DEAD_KEPT_SINCE <= version:
            unset_old_default(self.limits)
        if version >= STORED_VERSION_SINCE:
            expiry.use_version(self.store, version)
        if before < CHOSEN_RETENTION_SINCE <= version:
            expiry.unset_sqs_retention(self.store)

    def has_ready(self, source: Source) -> bool:
        """Returns True if a dequeue would find a message."""
        return self.store.dispatcher.has_ready(source)

    def may_have_ready(self, source: Source, now_ms: int) -> bool:
        """Like `has_ready`, but also returns True if one of the source's queues has an overdue timer, such as the end
        of a delay. The next log entries handle overdue timers, which may make a message ready."""
        store = self.store
        if store.dispatcher.has_ready(source):
            return True
        due = [*store.calendar.due_queues(now_ms)] if now_ms >= store.calendar.quiet_until_ms else []
        if store.dispatcher.usage.has_limits:
            due += store.dispatcher.opening_queues(now_ms)
        found = map(store.queues.get, members_among(source, due)) if due else ()
        return any([queue is not None and not queue.settings.paused for queue in found])

    def can_batch(self, command: Command) -> bool:
        """Returns True if the command is cheap enough to share a log entry with other commands."""
        if isinstance(command, commands.Dequeue):
            return command.max <= SHARED_DELIVERIES_MAX
        if type(command) is commands.DequeueFromSet:
            return command.max <= SHARED_DELIVERIES_MAX and not command.names
        return type(command) in SHORT

    def to_store(self, result: DequeueResult) -> DequeueResult:
        """Returns the result to store under an idempotency key. It omits payloads, which a retry looks up again.
        Only a dequeue has `messages` and only a pop has `item`, so other results stay unchanged."""
        store = self.store
        if "item" in result and len(result["item"]) >= LARGE_PAYLOAD_BYTES and store.version >= PAYLOAD_FILES_SINCE:
            if (message_id := int(result["msg_id"])) not in store.messages:
                store.popped.keep(message_id, result["item"], store.time_ms, self.limits.in_force)
            return {**result, "item": b""}
        if "messages" not in result:
            return result
        return {**result, "messages": [without_content(delivery) for delivery in result["messages"]]}

    def repeat(self, context: ApplyContext, command: Command, kept: DequeueResult) -> DequeueResult | None:
        """Returns the result for a retried command: the stored result `kept`, without the messages that are cancelled
        or no longer in flight. Returns None if the command is an SQS `Receive` that must be executed again."""
        if "item" in kept and not kept["item"]:
            popped = self.store.popped.table.get(int(kept["msg_id"])) or self.store.messages.get(int(kept["msg_id"]))
            return {"ok": True, "answer": "not_kept"} if popped is None else {**kept, "item": popped.payload}
        if "messages" not in kept:
            return kept
        current = []
        for delivery in kept["messages"]:
            message = current_delivery(self.store, int(delivery["msg_id"]), delivery["receipt"])
            if isinstance(message, Message) and not message.is_cancelled:
                current.append((delivery, message))
        if type(command) is commands.Receive:
            if not self._dequeuer.renew(context, command, kept, current):
                return None
            self.store.dispatcher.finish(context)
            expiry.update_due_times(self.store)
        return {**kept, "messages": [repeated(self.store, *each, context.time_ms) for each in current]}

    def advance(self, context: ApplyContext, command: object = None) -> None:
        """Processes the deadlines up to `context.time_ms`. The work per log entry is limited, so that a million
        simultaneous deadlines do not block the node. If work remains, `next_due_ms` returns a time in the past.
        """
        store, dispatcher = self.store, self.store.dispatcher
        now_ms = store.time_ms = context.time_ms
        if store.version != context.version:
            expiry.use_version(store, context.version)
        if dispatcher.in_flight_max != self.limits.in_force["in_flight_per_queue_max"]:
            dispatcher.set_in_flight_max(context, self.limits.in_force["in_flight_per_queue_max"])
        left = due_max = DUE_PER_ENTRY_MAX
        if context.version >= BOUNDED_SINCE:
            left = due_max = min(due_max, DUE_ALONE_MAX if command is None else DUE_BEFORE_COMMAND_MAX)
            store.expiry_budget = min(DUE_PER_ENTRY_MAX, EXPIRED_PER_ENTRY_MAX)
        if now_ms >= store.calendar.quiet_until_ms:
            takes_turns = context.version >= TIMER_TURNS_SINCE
            while left and (message_id := store.calendar.pop_due(now_ms, takes_turns=takes_turns)) is not None:
                transitions.on_due(store, context, message_id)
                left -= 1
        if store.queues_due:
            left -= expiry.advance(store, context, left)
        if store.dead_bytes:
            left -= expiry.drop_dead_of_all(store, self._capacity.dead_bytes_max, left)
        if left < due_max:
            context.spend(due_max - left)
        if store.batches.bytes:
            advancing.advance(store, context, BATCH_STEPS_MAX if command is None else BATCH_STEPS_BEFORE_COMMAND_MAX)
        if left < due_max or context.steps or dispatcher.usage.has_limits:
            dispatcher.advance(context, due_max)
        if store.changed_queues:
            expiry.update_due_times(store)
        if store.ended:
            self._announce_ended(context)
        if store.popped.bytes:
            context.spend(store.popped.expire(now_ms))
        if store.garbage:
            del store.garbage[-GARBAGE_PER_ENTRY:]
        if now_ms >= store.forget_at_ms:
            expiry.forget_idle(store, FORGOTTEN_PER_ENTRY_MAX if context.version >= BOUNDED_SINCE else None)

    def next_due_ms(self) -> int | None:
        """Returns the cluster time at which `advance` next has work. The result can be up to one second early."""
        store = self.store
        if store.dead_bytes and store.dead_bytes > self._capacity.dead_bytes_max:
            return store.time_ms
        if store.dispatcher.in_flight_max != self.limits.in_force["in_flight_per_queue_max"]:
            return store.time_ms
        messages_ms = store.calendar.next_due_ms()
        queues_ms = first[0] if store.queues_due and (first := store.queue_calendar.first()) else None
        if store.popped.bytes and (popped_ms := store.popped.next_due_ms()) is not None:
            queues_ms = popped_ms if queues_ms is None else min(queues_ms, popped_ms)
        if store.dispatcher.usage.has_limits and (limits_ms := store.dispatcher.next_due_ms()):
            queues_ms = limits_ms if queues_ms is None else min(queues_ms, limits_ms)
        if store.batches.bytes and (batches_ms := advancing.next_due_ms(store.batches)):
            queues_ms = batches_ms if queues_ms is None else min(queues_ms, batches_ms)
        if messages_ms is None or queues_ms is None:
            return queues_ms if messages_ms is None else messages_ms
        return min(messages_ms, queues_ms)

    def footprint(self) -> Footprint:
        store = self.store
        limit = {name: self.limits.value(name, store.version) for name in total_usage(store)}
        stored_max = min(limit["bytes_max"], limit["disk_bytes_max"])
        if store.version >= GROWTH_SINCE:
            stored_max += stored_max // MESSAGE_OVERHEAD_BYTES * GROWTH_BYTES
        return Footprint(
            memory_usage(store) + self.features.schedules.bytes,
            min(limit[MEMORY_LIMIT], stored_max),
            payload_bytes=store.large_bytes + store.popped.bytes,
            reserved_bytes=store.reserved_bytes + max(0, store.bucket_reserve - store.dispatcher.usage.bucket_bytes),
            backlog_bytes=store.bytes,
        )

    def used(self) -> dict[str, int]:
        store = self.store
        return {
            "queues_max": len(store.queues),
            **total_usage(store),
            "dead_bytes_max": store.dead_bytes,
            "in_flight_per_queue_max": max([len(each.in_flight) for each in store.queues.values()], default=0),
            "batch_bytes_max": store.batches.bytes,
            "dedup_bytes_max": store.dedup_bytes,
            "dedup_bytes_per_queue_max": max([each.window_bytes for each in store.queues.values()], default=0),
        }

    def snapshot(self, version: int = 0) -> Iterator[Record]:
        """Takes a point-in-time copy and returns its records; see `snapshots` for the format."""
        return snapshots.records_of(self.store, self.features, version)

    def restore(self, records: Iterable[list[Any]]) -> None:
        store = QueueStore()
        features = Features(store)
        snapshots.read_into(store, features, records)
        self.take_over(store, features)

    def take_over(self, store: QueueStore, features: Features) -> None:
        """Adopts a state from a snapshot or from another state machine."""
        store.changed_queues.update(dict.fromkeys(store.queues.values()))
        expiry.update_due_times(store)
        store.dispatcher.on_restored()
        self._use(store, features)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Advances `next_id` and `next_receipt` by `count`, and at least to `floor`. After a restore from a backup,
        this avoids reusing numbers that clients saw after the backup was made."""
        store = self.store
        store.next_id, store.next_receipt = max(store.next_id + count, floor), max(store.next_receipt + count, floor)
