"""The state machine of the queue service.

A handler validates before it changes anything, so a rejected command has no effect. The state depends only on the
log. The only clock is cluster time, which the leader writes into each entry. Before a command runs, the deadlines
that have passed by that time are processed, such as delays and visibility timeouts.

The state does not record which consumers are long polling. On an empty queue, their dequeue returns
`{"waiting": True}`. When messages become ready, an event with the name of their queue makes each node wake its own
consumers.
"""

from collections.abc import Iterable, Iterator
from itertools import groupby
from operator import attrgetter
from typing import Any

import msgspec

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.chunks import Record
from mufakat_server.services.base.replicated.command import Command, CommandResult
from mufakat_server.services.base.replicated.limits import Limits
from mufakat_server.services.base.replicated.room import Footprint
from mufakat_server.services.base.replicated.versions import (
    BOUNDED_SINCE,
    CANCELLED_EXTEND_SINCE,
    CANCELLED_THEN_SINCE,
    CHOSEN_RETENTION_SINCE,
    DEAD_KEPT_SINCE,
    PAYLOAD_FILES_SINCE,
    STORED_VERSION_SINCE,
)

from ..admission import dead_letters
from ..admission.arrivals import NewMessages
from ..admission.capacity import Capacity, report_disk, total_usage
from ..delivery.dequeuing import Dequeuer, repeated, without_content
from ..delivery.queue_sets import Source
from ..delivery.views import QUEUE
from ..moves.apply import cancel_move, move, move_on
from ..moves.commands import CancelMove, Move, MoveOn
from ..schedules.apply import fire, schedule, unschedule
from ..schedules.commands import Fire, Schedule, Unschedule
from ..storage import snapshots
from ..storage.payloads import QueuePayloads
from ..sweeps import steps
from ..sweeps.apply import continue_sweep, start_sweep
from ..sweeps.commands import ContinueSweep, StartSweep
from . import commands, configuring, delays, expiry, life_cycle
from .limits import (
    DUE_ALONE_MAX,
    DUE_BEFORE_COMMAND_MAX,
    DUE_PER_ENTRY_MAX,
    EXPIRED_PER_ENTRY_MAX,
    FORGOTTEN_PER_ENTRY_MAX,
    GARBAGE_PER_ENTRY,
    LARGE_PAYLOAD_BYTES,
    LIMITS,
    SHARED_DELIVERIES_MAX,
)
from .messages import CANCELLED_MS, DEAD, IN_FLIGHT, Message, new_message
from .results import (
    AckBatchResult,
    AckItemResult,
    CancelledState,
    CancelResult,
    DequeueResult,
    EnqueueBatchResult,
    EnqueueResult,
    ErrorResult,
    ExtendResult,
    NackResult,
)
from .state import Queue
from .store import QueueStore

SHORT = frozenset((
    commands.Enqueue, commands.Dequeue, commands.Pop, commands.Ack, commands.Nack, commands.Extend, commands.Reject,
    commands.ReportDisk,
))  # fmt: skip


class QueueMachine:
    """Applies commands to all queues. The module `results` describes what they return."""

    CAPACITY = Capacity

    def __init__(self) -> None:
        self.limits = Limits(LIMITS)
        self._use(QueueStore())

    def _use(self, store: QueueStore) -> None:
        self.store, store.limits = store, self.limits
        self.payloads = QueuePayloads(store)
        self._capacity = capacity = self.CAPACITY(store, self.limits)
        self._dequeuer = Dequeuer(store)
        store.dispatcher.in_flight_max = self.limits.in_force["in_flight_per_queue_max"]
        self._handlers = dict(
            (
                commands.Enqueue.handled_by(self._enqueue),
                commands.EnqueueBatch.handled_by(self._enqueue_batch),
                commands.Dequeue.handled_by(self._dequeuer.dequeue),
                commands.Receive.handled_by(self._dequeuer.dequeue),
                commands.DequeueFromSet.handled_by(self._dequeuer.dequeue_from_set),
                commands.Pop.handled_by(self._dequeuer.pop),
                commands.Ack.handled_by(self._ack),
                commands.AckBatch.handled_by(self._ack_batch),
                commands.AckThen.handled_by(self._ack_then),
                commands.Nack.handled_by(self._nack),
                commands.GiveBack.handled_by(self._give_back),
                commands.Extend.handled_by(self._extend),
                commands.Reject.handled_by(self._reject),
                commands.Cancel.handled_by(self._cancel),
                commands.Configure.handled_by(
                    lambda context, command: configuring.configure(store, capacity, context, command)
                ),
                commands.ConfigureGroup.handled_by(
                    lambda context, command: configuring.configure_group(store, capacity, command)
                ),
                commands.Redrive.handled_by(lambda context, command: steps.redrive(store, context, command)),
                commands.Purge.handled_by(lambda context, command: steps.purge(store, context, command)),
                commands.Delete.handled_by(lambda context, command: steps.delete(store, context, command)),
                commands.ChangeDelay.handled_by(
                    lambda context, command: delays.change_delay(store, context, command)
                ),
                commands.ReachDate.handled_by(lambda context, command: delays.reach_date(store, context, command)),
                commands.ReportDisk.handled_by(report_disk),
                Schedule.handled_by(lambda context, command: schedule(store, command)),
                Unschedule.handled_by(lambda context, command: unschedule(store, command)),
                Fire.handled_by(lambda context, command: fire(store, capacity, context, command)),
                Move.handled_by(lambda context, command: move(store, capacity, context, command)),
                MoveOn.handled_by(lambda context, command: move_on(store, context, command)),
                CancelMove.handled_by(lambda context, command: cancel_move(store, command)),
                StartSweep.handled_by(lambda context, command: start_sweep(store, context, command)),
                ContinueSweep.handled_by(lambda context, command: continue_sweep(store, context, command)),
            )
        )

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
        if dispatcher.changed_groups or dispatcher.reopened or dispatcher.announced:
            dispatcher.finish(context)
        if self.store.changed_queues:
            expiry.update_due_times(self.store)
        return result

    def on_raised(self, before: int, version: int) -> None:
        if before < DEAD_KEPT_SINCE <= version:
            dead_letters.unset_old_default(self.limits)
        if version >= STORED_VERSION_SINCE:
            expiry.use_version(self.store, version)
        if before < CHOSEN_RETENTION_SINCE <= version:
            expiry.unset_sqs_retention(self.store)

    def has_ready(self, source: Source) -> bool:
        """Returns True if a dequeue would find a message."""
        return self.store.dispatcher.has_ready(source)

    def may_have_ready(self, source: Source, now_ms: int) -> bool:
        """Like `has_ready`, but also returns True if any queue has an overdue timer, such as the end of a delay. The
        next log entry handles overdue timers, which may make a message ready."""
        if self.store.dispatcher.has_ready(source):
            return True
        due_ms, opening_ms = self.store.calendar.next_due_ms(), self.store.dispatcher.next_opening_ms()
        return (due_ms is not None and due_ms <= now_ms) or (opening_ms is not None and opening_ms <= now_ms)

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
            store.popped.keep(int(result["msg_id"]), result["item"], store.time_ms, self.limits.in_force)
            return {**result, "item": b""}
        if "messages" not in result:
            return result
        return {**result, "messages": [without_content(delivery) for delivery in result["messages"]]}

    def repeat(self, context: ApplyContext, command: Command, kept: DequeueResult) -> DequeueResult | None:
        """Returns the result for a retried command: the stored result `kept`, without the messages that are cancelled
        or no longer in flight. Returns None if the command is an SQS `Receive` that must be executed again."""
        if "item" in kept and not kept["item"]:
            popped = self.store.popped.table.get(int(kept["msg_id"]))
            return {"ok": True, "answer": "not_kept"} if popped is None else {**kept, "item": popped.payload}
        if "messages" not in kept:
            return kept
        current = []
        for delivery in kept["messages"]:
            message = self._current(int(delivery["msg_id"]), delivery["receipt"])
            if isinstance(message, Message) and not message.is_cancelled:
                current.append((delivery, message))
        if type(command) is commands.Receive:
            if not self._dequeuer.renew(context, command, kept, current):
                return None
            self.store.dispatcher.finish(context)
            expiry.update_due_times(self.store)
        return {**kept, "messages": [repeated(*each, context.time_ms) for each in current]}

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
            while left and (message_id := store.calendar.pop_due(now_ms)) is not None:
                life_cycle.on_due(store, context, message_id)
                left -= 1
        if store.queues_due:
            left -= expiry.advance(store, context, left)
        if store.dead_bytes:
            left -= expiry.drop_dead_of_all(store, self._capacity.dead_bytes_max, left)
        if left < due_max:
            context.spend(due_max - left)
        if left < due_max or dispatcher.usage.has_limits:
            dispatcher.advance(context, due_max)
        if store.changed_queues:
            expiry.update_due_times(store)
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
        queues_ms = store.queue_calendar.next_due_ms() if store.queues_due else None
        if store.popped.bytes and (popped_ms := store.popped.next_due_ms()) is not None:
            queues_ms = popped_ms if queues_ms is None else min(queues_ms, popped_ms)
        if store.dispatcher.usage.has_limits and (limits_ms := store.dispatcher.next_due_ms()):
            queues_ms = limits_ms if queues_ms is None else min(queues_ms, limits_ms)
        if messages_ms is None or queues_ms is None:
            return queues_ms if messages_ms is None else messages_ms
        return min(messages_ms, queues_ms)

    def footprint(self) -> Footprint:
        store = self.store
        tables_bytes = store.dedup_bytes + store.declared_bytes + store.schedules.bytes + store.dispatcher.lists.bytes
        return Footprint(
            total_usage(store)["memory_bytes_max"] + tables_bytes,
            min([self.limits.value(name, store.version) for name in total_usage(store)]),
            payload_bytes=store.large_bytes + store.popped.bytes,
        )

    def used(self) -> dict[str, int]:
        store = self.store
        return {
            "queues_max": len(store.queues),
            **total_usage(store),
            "dead_bytes_max": store.dead_bytes,
            "in_flight_per_queue_max": max([len(each.in_flight) for each in store.queues.values()], default=0),
            "dedup_bytes_max": store.dedup_bytes,
            "dedup_bytes_per_queue_max": max([each.window_bytes for each in store.queues.values()], default=0),
        }

    def snapshot(self, version: int = 0) -> Iterator[Record]:
        """Takes a point-in-time copy and returns its records; see `snapshots` for the format."""
        return snapshots.records_of(self.store, version)

    def restore(self, records: Iterable[list[Any]]) -> None:
        store = QueueStore()
        snapshots.read_into(store, records)
        self.take_over(store)

    def take_over(self, store: QueueStore) -> None:
        """Adopts a store from a snapshot or from another state machine."""
        for each in store.schedules.named("", ""):
            store.count_source(each.said.queue, 1)
        store.changed_queues.update(dict.fromkeys(store.queues.values()))
        expiry.update_due_times(store)
        store.dispatcher.on_restored()
        self._use(store)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Advances `next_id` and `next_receipt` by `count`, and at least to `floor`. After a restore from a backup,
        this avoids reusing numbers that clients saw after the backup was made."""
        store = self.store
        store.next_id, store.next_receipt = max(store.next_id + count, floor), max(store.next_receipt + count, floor)

    # Enqueuing

    def _enqueue(self, context: ApplyContext, command: commands.Enqueue) -> EnqueueResult:
        if command.group or command.dedup_id or command.headers or command.date_ms:
            return self._enqueue_with_more(context, command)
        error = self._capacity.check_one(command.queue, len(command.payload))
        if error is not None:
            return {**error}
        queue = self.store.queues.get(command.queue)
        if queue is None:
            self._capacity.make_room((command.queue,))
            queue = self.store.queue(command.queue)
        message = new_message(
            queue.name, context.time_ms, command.payload, command.priority, command.delay_ms, command.ttl_ms
        )
        return {"ok": True, "msg_id": str(self.store.add_one(context, queue, message))}

    def _enqueue_with_more(self, context: ApplyContext, command: commands.Enqueue) -> EnqueueResult:
        arrival = NewMessages(context, delays.with_dates(context, [command]) if command.date_ms else [command])
        error = arrival.admit(self.store, self._capacity)
        if error is not None:
            return {**error}
        batch = arrival.enqueue(self.store, context)
        result: EnqueueResult = {"ok": True, "msg_id": batch["msg_ids"][0]}
        return {**result, "duplicate": True} if "duplicates" in batch else result

    def _enqueue_batch(self, context: ApplyContext, command: commands.EnqueueBatch) -> EnqueueBatchResult:
        messages = commands.messages_of(command)
        if not command.begins and any(each.queue not in self.store.queues for each in messages):
            return {"ok": False, "reason": "queue_gone"}
        if command.dates_ms:
            messages = delays.with_dates(context, messages)
        if command.more:
            new = NewMessages(context, messages)
            error = new.admit(self.store, self._capacity)
            return new.enqueue(self.store, context) if error is None else {**error}
        # Consecutive messages of one queue are added together.
        runs = [(name, list(run)) for name, run in groupby(messages, attrgetter("queue"))]
        wanted: dict[str, tuple[int, int]] = {}
        large_bytes = 0
        for name, run in runs:
            count, size = wanted.get(name, (0, 0))
            lengths = [len(each.payload) for each in run]
            wanted[name] = (count + len(run), size + sum(lengths))
            large_bytes += sum([each for each in lengths if each >= LARGE_PAYLOAD_BYTES])
        error = self._capacity.check(wanted, large_bytes)
        if error is not None:
            return {**error}
        self._capacity.make_room(wanted)
        ids = [str(each) for name, run in runs for each in self.store.add(context, self.store.queue(name), run)]
        context.spend(len(ids))
        return {"ok": True, "msg_ids": ids}

    # Ending a delivery

    def _current(self, message_id: int, receipt: str | None) -> Message | ErrorResult:
        """Returns the message if it is in flight with this receipt (None matches any). Otherwise returns an error."""
        message = self.store.messages.get(message_id)
        if self.store.sweeps.scopes and message is not None and self.store.is_leftover(message_id, message):
            message = None
        if message is not None and message.state == IN_FLIGHT:
            if receipt is None or receipt == str(message.receipt):
                return message
            return {"ok": False, "reason": "stale_receipt"}
        if message is not None and message.receipt and receipt is not None:
            return {"ok": False, "reason": "stale_receipt"}
        return {"ok": False, "reason": "not_in_flight"}

    def _ack(self, context: ApplyContext, command: commands.Ack) -> CommandResult:
        error = self._acknowledge(command.msg_id, command.receipt)
        return {"ok": True} if error is None else {**error}

    def _acknowledge(self, message_id: int, receipt: str | None) -> ErrorResult | None:
        message = self._current(message_id, receipt)
        if not isinstance(message, Message):
            return message
        queue = self.store.queues[message.queue]
        self.store.drop(queue, message_id, message)
        queue.counters.acknowledged += 1
        return None

    def _ack_then(self, context: ApplyContext, command: commands.AckThen) -> EnqueueBatchResult:
        message = self._current(command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        if message.is_cancelled and context.version >= CANCELLED_THEN_SINCE:
            life_cycle.cancel(self.store, self.store.queues[message.queue], command.msg_id, message)
            detail = "The message was cancelled. It is now removed, and the messages in `then` were not sent."
            return {"ok": False, "reason": "message_cancelled", "detail": detail}
        messages = commands.messages_of(command)
        if command.dates_ms:
            messages = delays.with_dates(context, messages)
        new = NewMessages(context, messages)
        error = new.admit(self.store, self._capacity, done_id=command.msg_id)
        if error is not None:
            return {**error}
        self._acknowledge(command.msg_id, command.receipt)
        return new.enqueue(self.store, context)

    def _ack_batch(self, context: ApplyContext, command: commands.AckBatch) -> AckBatchResult:
        results: list[AckItemResult] = []
        reason = None
        context.spend(len(command.messages))
        for message_id, receipt in command.messages:
            if (error := self._acknowledge(message_id, receipt)) is None:
                results.append({"msg_id": str(message_id), "ok": True})
            else:
                reason = reason or error["reason"]
                results.append({"msg_id": str(message_id), "ok": False, "reason": error["reason"]})
        if reason is None:
            return {"ok": True, "results": results}
        return {"ok": False, "reason": reason, "results": results}

    def _nack(self, context: ApplyContext, command: commands.Nack, *, is_abandoned: bool = False) -> NackResult:
        message = self._current(command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self.store.queues[message.queue]
        if command.hold and (error := self._hold(queue, message, command)):
            return {**error}
        if command.snooze:
            return {"ok": True, "state": life_cycle.snooze(self.store, context, queue, message, command)}
        state = life_cycle.requeue(
            self.store,
            context,
            queue,
            command.msg_id,
            message,
            command.delay_ms,
            unseen=command.unseen,
            is_interrupted=command.interrupted,
            backs_off=command.backs_off,
            is_abandoned=is_abandoned,
            reason=command.reason,
        )
        return {"ok": True, "state": state}

    def _hold(self, queue: Queue, message: Message, command: commands.Nack | commands.Reject) -> ErrorResult | None:
        """Closes the group or the queue of the message for the command's delay."""
        if command.hold == "group" and not message.group:
            detail = "The message has no message group; set `hold` to `queue`, or omit it."
            return {"ok": False, "reason": "bad_request", "detail": detail}
        self.store.dispatcher.hold(queue, message.group if command.hold == "group" else QUEUE, command.delay_ms)
        return None

    def _give_back(self, context: ApplyContext, command: commands.GiveBack) -> CommandResult:
        context.spend(len(command.deliveries))
        for index, (message_id, receipt) in enumerate(command.deliveries):
            message = self.store.messages.get(message_id)
            if command.due_ms and (message is None or message.due_ms != command.due_ms[index]):
                continue
            if command.seen and message is not None and message.is_last_attempt:
                # No redelivery will follow, so the consumer may reconnect until the visibility timeout ends.
                continue
            self._nack(context, commands.Nack(message_id, receipt, unseen=not command.seen), is_abandoned=True)
        return {"ok": True}

    def _extend(self, context: ApplyContext, command: commands.Extend) -> ExtendResult:
        message = self._current(command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self.store.queues[message.queue]
        visibility_ms = command.visibility_ms or queue.settings.visibility_ms
        due_ms = context.time_ms + visibility_ms
        if message.is_cancelled:
            if context.version >= CANCELLED_EXTEND_SINCE:
                # A job that cannot be stopped still runs, so it must keep its place under the limits.
                life_cycle.extend(self.store, queue, command.msg_id, message, due_ms)
            return {"ok": False, "reason": "message_cancelled"}
        if self.store.is_purged(command.msg_id, message):
            return {"ok": False, "reason": "not_in_flight"}
        life_cycle.extend(self.store, queue, command.msg_id, message, due_ms, command.last_attempt)
        return {"ok": True, "expires_in_s": visibility_ms / 1000}

    def _reject(self, context: ApplyContext, command: commands.Reject) -> CommandResult:
        message = self._current(command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self.store.queues[message.queue]
        if command.hold and (error := self._hold(queue, message, command)):
            return {**error}
        if message.is_cancelled:
            # A cancelled message must not become a dead letter, because a redrive could deliver it again.
            life_cycle.cancel(self.store, queue, command.msg_id, message)
        else:
            life_cycle.dead_letter(self.store, context, queue, command.msg_id, message, reason=command.reason)
        return {"ok": True}

    def _cancel(self, context: ApplyContext, command: commands.Cancel) -> CancelResult:
        context.spend(len(command.msg_ids))
        states = [(each, self._cancel_one(each, command.queue)) for each in command.msg_ids]
        return {"ok": True, "results": [{"msg_id": str(each), "state": state} for each, state in states]}

    def _cancel_one(self, message_id: int, name: str) -> CancelledState:
        """Cancels one message and returns the `state` for the response. For `name`, see `Cancel.queue`."""
        message = self.store.messages.get(message_id)
        if message is None or name not in ("", message.queue) or self.store.is_leftover(message_id, message):
            return "not_found"
        queue = self.store.queues[message.queue]
        if message.state == IN_FLIGHT:
            self.store.move(queue, message_id, message, msgspec.structs.replace(message, expires_ms=CANCELLED_MS))
            return "in_flight"
        if self.store.is_expired(queue, message):
            # The message has expired and only waits for its deadline.
            return "not_found"
        if message.state == DEAD:
            return "dead" if name else "not_found"
        life_cycle.cancel(self.store, queue, message_id, message)
        return "cancelled"
