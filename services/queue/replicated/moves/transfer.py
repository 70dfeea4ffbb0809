"""Moves one message to another queue.

A moved message keeps its id, its `dedup_id` and its own TTL. Its delivery count is reset, and the `message_ttl` of
the target queue starts from the move.
"""

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.versions import REQUEUE_SINCE

from ..admission import dead_letters, shares
from ..delivery import moving
from ..indexes.queue import Queue
from ..life_cycle import transitions
from ..model.details import NO_DETAILS, Details
from ..model.messages import Found, Message
from ..storage.records import carried_bytes
from ..storage.store import QueueStore
from .state import FailureReason, MoveRecord


def transfer(
    store: QueueStore, context: ApplyContext, queue: Queue, move: MoveRecord, head: Found, *, is_next: bool = False
) -> MoveRecord:
    """Moves one message and returns the updated move. An expired message ends, as in a dequeue. `is_next` means
    that the caller has checked the order of its message group."""
    context.spend(1)
    message_id, message = head
    if not is_next and moving.maybe_withdraw(store.dispatcher, queue, message_id, message):
        return move
    if store.is_expired(queue, message):
        transitions.expire(store, context, queue, message_id, message)
        return move
    to = _target_of(store, move.said.to, message)
    if not isinstance(to, Queue):
        return replace(move, state="failed", trouble=to)
    ttl_ms = message.expires_ms - context.time_ms if message.expires_ms else 0
    details = _kept(context, message, to).changed(has_started=store.outlasts_ttl(message))
    store.transfer(context, queue, message_id, message, to, details, ttl_ms, context.time_ms)
    return replace(move, moved=move.moved + 1)


def _target_of(store: QueueStore, to: str, message: Message) -> Queue | FailureReason:
    """Returns the target queue of a message, or the reason why the message cannot be moved."""
    details = message.details or NO_DETAILS
    name = to or details.source
    if not name:
        return "no_source"
    queue = store.queues.get(name)
    if queue is None:
        return "queue_gone"
    # A dead letter that returns to its queue is redriven, which is the remedy for too many of them.
    if details.source != name and (dead_letters.exceeded(store, queue) or shares.exceeded(store, queue)):
        return "queue_full"
    size = len(message.payload) + details.counted_bytes + carried_bytes(store.queues[message.queue], message)
    return "queue_full" if queue.exceeded_limit(1, size, store.version) else queue


def _kept(context: ApplyContext, message: Message, to: Queue) -> Details:
    """Returns the details that a message keeps. Clears `source` (where it was dead-lettered) if that is `to`."""
    details = message.details or NO_DETAILS
    source = "" if details.source == to.name else details.source
    dedup_id = details.dedup_id if context.version >= REQUEUE_SINCE else ""
    return details.sent(dedup_id=dedup_id, source=source)
