"""Applies the commands that end or extend a delivery, and those that cancel messages."""

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import CANCELLED_EXTEND_SINCE, CANCELLED_THEN_SINCE

from ..admission.capacity import Capacity
from ..delivery.views import QUEUE
from ..indexes.queue import Queue
from ..model import commands
from ..model.messages import DEAD, IN_FLIGHT, Message
from ..model.results import (
    AckBatchResult,
    AckItemResult,
    CancelledState,
    CancelResult,
    EnqueueBatchResult,
    ErrorResult,
    ExtendResult,
    NackResult,
)
from ..storage.store import QueueStore
from . import delays, transitions
from .arrivals import NewMessages
from .results import ResultKeeper


def current_delivery(store: QueueStore, message_id: int, receipt: str | None) -> Message | ErrorResult:
    """Returns the message if it is in flight with this receipt (None matches any). Otherwise returns an error."""
    message = store.messages.get(message_id)
    if store.cutoffs and message is not None and store.is_leftover(message_id, message):
        message = None
    if message is not None and message.state == IN_FLIGHT:
        if receipt is None or receipt == str(message.receipt):
            return message
        return {"ok": False, "reason": "stale_receipt"}
    if message is not None and message.receipt and receipt is not None:
        return {"ok": False, "reason": "stale_receipt"}
    return {"ok": False, "reason": "not_in_flight"}


class Finisher:
    def __init__(self, store: QueueStore, capacity: Capacity) -> None:
        self._store = store
        self._capacity = capacity

    def ack(self, context: ApplyContext, command: commands.Ack) -> CommandResult:
        error = self._acknowledge(command.msg_id, command.receipt)
        if command.returned and error is None:
            ResultKeeper(self._store).keep(command.msg_id, *command.returned)
        return {"ok": True} if error is None else {**error}

    def _acknowledge(self, message_id: int, receipt: str | None) -> ErrorResult | None:
        message = current_delivery(self._store, message_id, receipt)
        if not isinstance(message, Message):
            return message
        self._store.remove(self._store.queues[message.queue], message_id, message, "acknowledged")
        return None

    def ack_then(self, context: ApplyContext, command: commands.AckThen) -> EnqueueBatchResult:
        message = current_delivery(self._store, command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        if message.is_cancelled and context.version >= CANCELLED_THEN_SINCE:
            self._store.remove(self._store.queues[message.queue], command.msg_id, message, "cancelled")
            detail = "The message was cancelled. It is now removed, and the messages in `then` were not sent."
            return {"ok": False, "reason": "message_cancelled", "detail": detail}
        messages = commands.messages_of(command)
        if command.dates_ms:
            messages = delays.with_dates(context, messages)
        new = NewMessages(context, messages)
        error = new.admit(self._store, self._capacity, done_id=command.msg_id)
        if error is not None:
            return {**error}
        self._acknowledge(command.msg_id, command.receipt)
        result = new.enqueue(self._store, context)
        if command.returned:
            ResultKeeper(self._store).keep(command.msg_id, *command.returned)
        return result

    def ack_batch(self, context: ApplyContext, command: commands.AckBatch) -> AckBatchResult:
        items: list[AckItemResult] = []
        reason, results = None, ResultKeeper(self._store) if command.returned else None
        context.spend(len(command.messages))
        for message_id, receipt in command.messages:
            if (error := self._acknowledge(message_id, receipt)) is None:
                if results is not None and (returned := command.returned[len(items)]):
                    results.keep(message_id, *returned)
                items.append({"msg_id": str(message_id), "ok": True})
            else:
                reason = reason or error["reason"]
                items.append({"msg_id": str(message_id), "ok": False, "reason": error["reason"]})
        if reason is None:
            return {"ok": True, "results": items}
        return {"ok": False, "reason": reason, "results": items}

    def nack(self, context: ApplyContext, command: commands.Nack, *, is_abandoned: bool = False) -> NackResult:
        message = current_delivery(self._store, command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self._store.queues[message.queue]
        if command.hold and (error := self._hold(queue, message, command)):
            return {**error}
        if command.snooze:
            return {"ok": True, "state": transitions.snooze(self._store, context, queue, message, command)}
        state = transitions.requeue(
            self._store,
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
        self._store.dispatcher.hold(queue, message.group if command.hold == "group" else QUEUE, command.delay_ms)
        return None

    def give_back(self, context: ApplyContext, command: commands.GiveBack) -> CommandResult:
        context.spend(len(command.deliveries))
        for index, (message_id, receipt) in enumerate(command.deliveries):
            message = self._store.messages.get(message_id)
            if command.due_ms and (message is None or message.due_ms != command.due_ms[index]):
                continue
            if command.seen and message is not None and message.is_last_attempt:
                # No redelivery will follow, so the consumer may reconnect until the visibility timeout ends.
                continue
            if message is not None and message.is_interrupted:
                # The job may still run, so it keeps its place until the visibility timeout ends.
                continue
            self.nack(context, commands.Nack(message_id, receipt, unseen=not command.seen), is_abandoned=True)
        return {"ok": True}

    def extend(self, context: ApplyContext, command: commands.Extend) -> ExtendResult:
        message = current_delivery(self._store, command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self._store.queues[message.queue]
        visibility_ms = command.visibility_ms or queue.settings.visibility_ms
        due_ms, is_interrupted = context.time_ms + visibility_ms, command.interrupted
        if message.is_cancelled:
            if context.version >= CANCELLED_EXTEND_SINCE:
                # A job that cannot be stopped still runs, so it must keep its place under the limits.
                transitions.extend(self._store, queue, command.msg_id, message, due_ms, is_interrupted=is_interrupted)
            return {"ok": False, "reason": "message_cancelled"}
        if self._store.is_purged(command.msg_id, message):
            return {"ok": False, "reason": "not_in_flight"}
        last_attempt, progress = command.last_attempt, command.progress
        transitions.extend(
            self._store, queue, command.msg_id, message, due_ms, last_attempt, progress, is_interrupted=is_interrupted
        )
        return {"ok": True, "expires_in_s": visibility_ms / 1000}

    def reject(self, context: ApplyContext, command: commands.Reject) -> CommandResult:
        message = current_delivery(self._store, command.msg_id, command.receipt)
        if not isinstance(message, Message):
            return {**message}
        queue = self._store.queues[message.queue]
        if command.hold and (error := self._hold(queue, message, command)):
            return {**error}
        if message.is_cancelled:
            # A cancelled message must not become a dead letter, because a redrive could deliver it again.
            self._store.remove(queue, command.msg_id, message, "cancelled")
        else:
            transitions.dead_letter(self._store, context, queue, command.msg_id, message, reason=command.reason)
        return {"ok": True}

    def cancel(self, context: ApplyContext, command: commands.Cancel) -> CancelResult:
        context.spend(len(command.msg_ids))
        states = [(each, self._cancel_one(each, command)) for each in command.msg_ids]
        return {"ok": True, "results": [{"msg_id": str(each), "state": state} for each, state in states]}

    def _cancel_one(self, message_id: int, command: commands.Cancel) -> CancelledState:
        """Cancels one message and returns the `state` for the response."""
        message, name = self._store.messages.get(message_id), command.queue
        if message is None or name not in ("", message.queue) or self._store.is_leftover(message_id, message):
            return "not_found"
        queue = self._store.queues[message.queue]
        if message.is_record or (message.state != IN_FLIGHT and self._store.is_expired(queue, message)):
            # The message has ended and only waits for its deadline.
            return "not_found"
        if message.state == DEAD:
            return "dead" if name else "not_found"
        if command.is_done and message.state != IN_FLIGHT:
            self._store.remove(queue, message_id, message, "acknowledged")
        else:
            transitions.cancel(self._store, queue, message_id, message)
        return "in_flight" if message.state == IN_FLIGHT else "cancelled"
