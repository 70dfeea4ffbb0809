"""Pushes messages to a subscribed consumer (`queue.consume`). *Credit* is how many more messages it can accept.

    wait for credit ──> dequeue ──> send the messages ──> line up again behind the other waiting consumers
                           └──queue is empty──> sleep until a message is ready

A delivered message stays in flight after its subscription or connection ends. When a connection breaks, the consumer
has `GRACE_SECONDS` to reconnect and *extend* its deliveries (renew their visibility timeouts). Messages that it does
not extend are requeued. Such an interrupted delivery counts towards `max_deliveries`, so a message that always
crashes its consumer becomes a dead letter.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import suppress
from functools import partial
from math import inf

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.system.runtime import Background
from mufakat_server.services.base.api.answers import check
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.cancellations import Cancellations
from mufakat_server.services.base.replicated.replica import Replica

from ..answers import Message, messages_of
from ..replicated import queries
from ..replicated.commands import Ack, AckBatch, AckThen, Dequeue, Extend, GiveBack, Nack, Reject
from ..replicated.machine import QueueMachine
from ..replicated.messages import IN_FLIGHT
from ..replicated.results import DeliveryResult
from .consuming import RECHECK_S, ask, consumer_args, store_of, unseen, wait_ready
from .waiting import WaitLists

#: Maximum number of messages that a subscription gets at once, so that other consumers also get their turn.
PUSH_BATCH_MAX = 32
#: Maximum number of unacknowledged messages for all subscriptions of one connection.
UNACKED_MAX = 10_000
#: Grace period in which a disconnected consumer can extend its deliveries through another connection.
GRACE_SECONDS = 1.0
#: Stands for the end of a visibility timeout that this node could not read. Such a delivery is not requeued early.
UNKNOWN_DUE_MS = 1

#: Message id, receipt, and the end of the visibility timeout.
Delivery = tuple[int, str, int]
#: A command with which a consumer ends or extends deliveries.
DeliveryCommand = Ack | AckBatch | AckThen | Nack | Extend | Reject


class AbandonedDeliveries(Cancellations[Delivery]):
    """Requeues the unacknowledged messages of consumers that disconnected from this node."""

    def __init__(self, node: Replica[QueueMachine], background: Background) -> None:
        super().__init__(node, self._give_back, lambda delivery: unseen(delivery[:2]), background)
        #: The deliveries of broken connections that are still in their grace period.
        self._in_grace_period: dict[Unacked, None] = {}

    def __len__(self) -> int:
        """Returns the number of deliveries that are in their grace period or are being requeued."""
        return super().__len__() + sum(map(len, self._in_grace_period))

    def start_grace_period(self, unacked: "Unacked") -> None:
        if unacked.unchanged():
            self._in_grace_period[unacked] = None
            asyncio.get_running_loop().call_later(GRACE_SECONDS, self._end_grace_period, unacked, len(unacked))

    def _end_grace_period(self, unacked: "Unacked", count: int) -> None:
        del self._in_grace_period[unacked]
        unchanged = unacked.unchanged()
        if len(unchanged) < count:
            # The client is alive: it has acked, nacked or extended some deliveries. Give it more time for the rest.
            self.start_grace_period(unacked)
        elif self._node.closed is None:
            # Requeue the remaining messages, unless this node is shutting down.
            for delivery in unchanged:
                self.add(delivery[:2], delivery)

    def _give_back(self, deliveries: tuple[Delivery, ...]) -> GiveBack:
        version = self._node.machine.version
        # Make these deliveries count towards `max_deliveries`, but only if all nodes support the field for that.
        seen = version >= GiveBack.FIELDS_SINCE["seen"]
        due_ms = tuple(due_ms for _, _, due_ms in deliveries)
        return GiveBack(
            tuple((message_id, receipt) for message_id, receipt, _ in deliveries),
            seen=seen,
            due_ms=due_ms if version >= GiveBack.FIELDS_SINCE["due_ms"] else (),
        )


class Unacked:
    """The unacknowledged deliveries of all subscriptions of one connection, as far as this node knows."""

    def __init__(self, node: Replica[QueueMachine]) -> None:
        self._node = node
        #: Maps a message id to its receipt and the end of its visibility timeout.
        self._unacked: dict[int, tuple[str, int]] = {}
        self._has_ended = asyncio.Event()

    def __len__(self) -> int:
        return len(self._unacked)

    def add(self, receipts: Mapping[int, str]) -> None:
        """Adds deliveries. `receipts` maps the id of each message to its receipt."""
        for message_id, receipt in receipts.items():
            self._unacked[message_id] = receipt, 0
        self.refresh(receipts)

    def refresh(self, message_ids: Iterable[int]) -> None:
        """Rereads these deliveries from the state machine, after an ack, nack or extend on this connection."""
        for message_id in message_ids:
            if message_id in self._unacked:
                due_ms = self._due_ms(message_id)
                if due_ms:
                    self._unacked[message_id] = self._unacked[message_id][0], due_ms
                else:
                    del self._unacked[message_id]
                    self._has_ended.set()

    def unchanged(self) -> list[Delivery]:
        """Forgets the deliveries that have ended or were extended on another connection. Returns the others."""
        self._unacked = {each: unacked for each, unacked in self._unacked.items() if self._due_ms(each) == unacked[1]}
        return [(each, *unacked) for each, unacked in self._unacked.items()]

    async def wait_for_space(self) -> int:
        """Waits until the connection is below `UNACKED_MAX`, and returns how many more messages it may receive."""
        while len(self._unacked) >= UNACKED_MAX:
            self._has_ended.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_S):
                    await self._has_ended.wait()
                    continue
            # Poll the state machine, because the client may have acked messages through another connection.
            self._unacked = {each: unacked for each, unacked in self._unacked.items() if self._due_ms(each)}
        return UNACKED_MAX - len(self._unacked)

    def _due_ms(self, message_id: int) -> int:
        """Returns the end of the visibility timeout, or 0 if the delivery has ended."""
        if not self._node.machine.has_state:
            return self._unacked[message_id][1] or UNKNOWN_DUE_MS
        message = store_of(self._node).messages.get(message_id)
        if message is None or message.state != IN_FLIGHT or str(message.receipt) != self._unacked[message_id][0]:
            return 0
        return message.due_ms


def update_unacked(call: Call[QueueMachine], command: DeliveryCommand) -> None:
    """Updates the connection's `Unacked` after the client has acked, nacked, rejected or extended messages."""
    unacked = call.connection_state.get(Unacked)
    if unacked is None:
        return
    if isinstance(command, AckBatch):
        unacked.refresh(each for each, _ in command.messages)
    else:
        unacked.refresh((command.msg_id,))


def attach_delivery(call: Call[QueueMachine], command: Extend) -> None:
    """Attaches an existing delivery to this connection, so that the message is requeued if the connection breaks."""
    if call.stays_connected and command.receipt is not None:
        unacked = unacked_of(call)
        if len(unacked) < UNACKED_MAX:
            unacked.add({command.msg_id: command.receipt})


def unacked_of(call: Call[QueueMachine]) -> Unacked:
    """Returns the deliveries of the caller's connection. All subscriptions of a connection share this object."""
    unacked = call.connection_state.get(Unacked)
    if unacked is None:
        unacked = Unacked(call.node())
        call.on_disconnect(partial(call.context.parts[AbandonedDeliveries].start_grace_period, unacked))
        call.connection_state[Unacked] = unacked
    return unacked


async def subscribe(
    call: Call[QueueMachine], queue: str, visibility_ms: int, consumer: str | None
) -> AsyncGenerator[list[Message], None]:
    """Yields batches of messages until the caller disconnects or cancels the subscription.

    Raises RaftError (see `RaftReplica.propose`), or ApiError if too many consumers wait or the dequeue is rejected.
    """
    if call.given_key is not None:
        raise bad_request("A subscription does not accept an `idempotency_key`; each message has a receipt.")
    node = call.node()
    unacked = unacked_of(call)
    while True:
        credit = await call.wait_credit()
        count = min(credit, await unacked.wait_for_space(), PUSH_BATCH_MAX)
        with call.context.parts[WaitLists].waiter_in(queue) as waiter:
            messages: list[DeliveryResult] = []
            while not messages:
                # A stale local read is safe: if this node applies a new message later, it wakes the waiter.
                is_ready = node.machine.has_state and queries.has_ready(store_of(node), queue)
                if not is_ready and not await wait_ready(call, node, queue, waiter, inf):
                    return
                command = Dequeue(queue, count, visibility_ms, waits=True, **consumer_args(call, consumer))
                messages = await _take(call, command, unacked)
        yield messages_of(messages)


async def _take(call: Call[QueueMachine], command: Dequeue, unacked: Unacked) -> list[DeliveryResult]:
    result = await ask(call, command)
    check(result)
    messages = result.get("messages", [])
    unacked.add({int(each["msg_id"]): each["receipt"] for each in messages})
    # A disconnect now requeues the messages through `unacked`. Remove the request's own requeue callback.
    call.undo = None
    return messages
