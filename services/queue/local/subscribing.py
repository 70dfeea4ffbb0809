"""Pushes messages to a subscribed consumer (`queue.consume`). *Credit* is how many more messages it can accept.

    wait for credit ──> dequeue ──> send the messages ──> line up again behind the other waiting consumers
                           └──queue is empty──> sleep until a message is ready

A delivered message stays in flight after its subscription or connection ends. When a connection breaks, the consumer
has `GRACE_SECONDS` to reconnect and *extend* its deliveries (renew their visibility timeouts). Messages that it does
not extend are requeued. Such an interrupted delivery counts towards `max_deliveries`, so a message that always
crashes its consumer becomes a dead letter.

Messages that do not fit into the connection's send buffer are requeued at once. They use no attempt, but they
count towards a rate limit. The subscription continues when the buffer has drained. The same applies if a delivery
times out during a dequeue, which makes the connection silent (`connections`).
"""

from collections.abc import AsyncGenerator
from math import inf

from mufakat_server.common.api_error import bad_request
from mufakat_server.services.base.api.answers import check
from mufakat_server.services.base.api.call import Call

from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Ack, AckBatch, AckThen, Extend, Nack, Reject, Take
from ..replicated.model.queue_sets import Source
from ..replicated.model.results import DeliveryResult
from .connections import ConsumerConnection, connection_of
from .consuming import ask, can_send, dequeue_of, give_back, receipts_of, wait_ready
from .parts import local_queues

#: Maximum number of messages that a subscription gets at once, so that other consumers also get their turn.
PUSH_BATCH_MAX = 32

#: A command with which a consumer ends or extends deliveries.
DeliveryCommand = Ack | AckBatch | AckThen | Nack | Extend | Reject


def update_unacked(call: Call[QueueMachine], command: DeliveryCommand) -> None:
    """Updates the connection's `Unacked` after the client has acked, nacked, rejected or extended messages."""
    connection = call.connection_state.get(ConsumerConnection)
    if connection is not None:
        message_ids = [each for each, _ in command.messages] if isinstance(command, AckBatch) else [command.msg_id]
        connection.pushed.refresh(message_ids)
        connection.polled.refresh(message_ids)


def attach_delivery(call: Call[QueueMachine], command: Extend) -> None:
    """Attaches an existing delivery to this connection, so that the message is requeued if the connection breaks."""
    if call.stays_connected and command.receipt is not None:
        unacked = connection_of(call).pushed
        if unacked.has_space:
            unacked.add({command.msg_id: command.receipt})


async def subscribe(
    call: Call[QueueMachine], source: Source, visibility_ms: int, consumer: str | None
) -> AsyncGenerator[list[DeliveryResult]]:
    """Yields batches of messages until the caller disconnects or cancels the subscription. After each batch, the
    caller must wait until the send buffer has drained. A batch is empty if its messages were requeued.

    Raises RaftError (see `RaftReplica.propose`), or ApiError if too many consumers wait or the dequeue is rejected.
    """
    if call.given_key is not None:
        raise bad_request("A subscription does not accept an `idempotency_key`; each message has a receipt.")
    connection, wait_lists = connection_of(call), local_queues(call.context).wait_lists
    batch_max, call.waits_until_s = PUSH_BATCH_MAX, inf
    with wait_lists.keeping(source):
        while True:
            credit = await call.wait_credit()
            count = min(credit, await connection.pushed.wait_for_space(), batch_max)
            with wait_lists.waiter_in(source) as waiter:
                messages: list[DeliveryResult] = []
                while not messages:
                    # A stale local read is safe: if this node applies a new message later, it wakes the waiter.
                    may_take = wait_lists.has_ready(source) and not connection.is_silent()
                    if not may_take and not await wait_ready(call, waiter, inf, connection):
                        return
                    command = dequeue_of(call, source, count, visibility_ms, consumer, waits=True)
                    messages = await _take(call, command)
                if can_send(call, messages) and not connection.is_silent():
                    connection.pushed.add(receipts_of(messages))
                    batch_max = min(2 * batch_max, PUSH_BATCH_MAX)
                else:
                    await give_back(call, messages)
                    # A full batch would lose to the next batch of a busy subscription again.
                    messages, batch_max = [], 1
                # A disconnect now requeues the messages through `connection`, so remove the request's own callback.
                call.undo = None
            yield messages


async def _take(call: Call[QueueMachine], command: Take) -> list[DeliveryResult]:
    result = await ask(call, command)
    check(result)
    return result.get("messages", [])
