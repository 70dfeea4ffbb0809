"""Pushes messages to a subscribed consumer (`queue.consume`), with credit-based flow control.

    wait for credit ──> dequeue ──> send the messages ──> go to the end of the wait list
                           └──queue is empty──> sleep in the wait list until a message is ready

A delivery belongs to the consumer, not to its subscription or connection. When a connection breaks, the consumer
has `RETURN_SECONDS` to extend its deliveries through another connection. The other messages are requeued in one
entry. These deliveries count, so that a message that always crashes its consumer finally becomes a dead letter.
"""

import asyncio
from collections.abc import AsyncGenerator, Iterable
from contextlib import suppress
from functools import partial
from math import inf
from typing import Any

import msgspec

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.runtime import Background
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.api.answers import check
from mufakat_server.services.api.call import Call
from mufakat_server.services.queue.answers import Message, with_raw_payloads
from mufakat_server.services.queue.local.consuming import RECHECK_S, ask, named_in, store_of, unseen, wait_ready
from mufakat_server.services.queue.local.waiting import WaitingRoom
from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import (
    Ack,
    AckBatch,
    AckThen,
    Dequeue,
    Extend,
    GiveBack,
    Nack,
    Reject,
)
from mufakat_server.services.queue.replicated.messages import IN_FLIGHT
from mufakat_server.services.replicated.cancellations import Cancellations
from mufakat_server.services.replicated.machine import machine_of

#: Maximum number of messages that a subscription gets at once, so that other consumers also get their turn.
TOLD_MAX = 32
#: Maximum number of unacknowledged messages for all subscriptions of one connection.
HELD_MAX = 10_000
#: Grace period in which a disconnected consumer can extend its deliveries through another connection.
RETURN_SECONDS = 1.0

#: Message id, receipt, and the end of the visibility timeout.
Delivery = tuple[int, str, int]


class AbandonedDeliveries(Cancellations[Delivery]):
    """Requeues the unacknowledged messages of consumers that disconnected from this node."""

    def __init__(self, node: RaftNode, background: Background) -> None:
        super().__init__(node, self._give_back, lambda delivery: unseen(delivery[:2]), background)
        #: The deliveries of broken connections that are still in their grace period.
        self._awaited: dict[Held, None] = {}

    def __len__(self) -> int:
        """Returns the number of deliveries that are in their grace period or are being requeued."""
        return super().__len__() + sum(map(len, self._awaited))

    def await_return(self, held: "Held") -> None:
        """Starts the grace period for the deliveries of a broken connection."""
        if held.left_behind():
            self._awaited[held] = None
            asyncio.get_running_loop().call_later(RETURN_SECONDS, self._look_again, held, len(held))

    def _look_again(self, held: "Held", count: int) -> None:
        del self._awaited[held]
        left_behind = held.left_behind()
        if len(left_behind) < count:
            # The client is alive, and may need more time to extend all its deliveries.
            self.await_return(held)
        elif self._node.closed is None:
            # A node that is shutting down requeues nothing.
            for delivery in left_behind:
                self.add(delivery[:2], delivery)

    def _give_back(self, deliveries: tuple[Delivery, ...]) -> GiveBack:
        version = machine_of(self._node).version
        # Until all nodes support `seen`, these deliveries do not count.
        seen = version >= GiveBack.FIELDS_SINCE["seen"]
        due_ms = tuple(due_ms for _, _, due_ms in deliveries)
        return GiveBack(
            tuple((message_id, receipt) for message_id, receipt, _ in deliveries),
            seen=seen,
            due_ms=due_ms if version >= GiveBack.FIELDS_SINCE["due_ms"] else (),
        )


class Held:
    """The unacknowledged deliveries of all subscriptions of one connection, as far as this node knows."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        #: Maps a message id to its receipt and the end of its visibility timeout.
        self._held: dict[int, tuple[str, int]] = {}
        self._has_ended = asyncio.Event()

    def __len__(self) -> int:
        return len(self._held)

    def add(self, messages: list[dict[str, Any]]) -> None:
        """Records messages that were delivered to the client."""
        ids = [int(each["msg_id"]) for each in messages]
        self._held.update(zip(ids, ((each["receipt"], 0) for each in messages), strict=True))
        self.look_at(ids)

    def look_at(self, message_ids: Iterable[int]) -> None:
        """Updates these deliveries from the store, after the client ended or extended them on this connection."""
        for message_id in message_ids:
            if message_id in self._held:
                due_ms = self._due_ms(message_id)
                if due_ms:
                    self._held[message_id] = self._held[message_id][0], due_ms
                else:
                    del self._held[message_id]
                    self._has_ended.set()

    def left_behind(self) -> list[Delivery]:
        """Returns the deliveries that have not changed since the client last used them on this connection.

        Forgets the others: they have ended, or were extended through another connection.
        """
        self._held = {each: held for each, held in self._held.items() if self._due_ms(each) == held[1]}
        return [(each, *held) for each, held in self._held.items()]

    async def wait_room(self) -> int:
        """Waits until the connection is below `HELD_MAX`, and returns how many more messages it may receive."""
        while len(self._held) >= HELD_MAX:
            self._has_ended.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_S):
                    await self._has_ended.wait()
                    continue
            # The client may have ended deliveries through another connection, which is not reported here.
            self._held = {each: held for each, held in self._held.items() if self._due_ms(each)}
        return HELD_MAX - len(self._held)

    def _due_ms(self, message_id: int) -> int:
        """Returns the end of the visibility timeout, or 0 if the delivery has ended."""
        message = store_of(self._node).messages.get(message_id)
        if message is None or message.state != IN_FLIGHT or str(message.receipt) != self._held[message_id][0]:
            return 0
        return message.due_ms


def heard_of(call: Call, command: Ack | AckBatch | AckThen | Nack | Extend | Reject) -> None:
    """Updates the connection's deliveries after the caller has ended or extended some of them."""
    held = call.kept_for_caller.get(Held)
    if held is None:
        return
    if isinstance(command, AckBatch):
        held.look_at(each for each, _ in command.messages)
    else:
        held.look_at((command.msg_id,))


def goes_on_here(call: Call, command: Extend) -> None:
    """Attaches a delivery to this connection, so that the message is requeued if this connection breaks.

    The caller received the message through a subscription, possibly on an earlier connection.
    """
    if call.stays_connected and command.receipt is not None:
        held = held_by(call)
        if len(held) < HELD_MAX:
            held.add([{"msg_id": command.msg_id, "receipt": command.receipt}])


def held_by(call: Call) -> Held:
    """Returns the deliveries of the caller's connection. All subscriptions of a connection share this object."""
    held: Held | None = call.kept_for_caller.get(Held)
    if held is None:
        held = Held(call.node())
        call.when_gone(partial(call.context.parts[AbandonedDeliveries].await_return, held))
        call.kept_for_caller[Held] = held
    return held


async def subscribe(
    call: Call, queue: str, visibility_ms: int, consumer: str | None
) -> AsyncGenerator[list[Message], None]:
    """Yields batches of messages until the caller disconnects or cancels the subscription.

    Raises:
        RaftError: see `RaftNode.propose`.
        ApiError: the request is invalid (400), too many consumers wait (429), or the dequeue was rejected.
    """
    if call.given_key is not None:
        raise bad_request("A subscription takes no `idempotency_key`: each message comes with a receipt.")
    node = call.node()
    held = held_by(call)
    while True:
        credit = await call.wait_credit()
        count = min(credit, await held.wait_room(), TOLD_MAX)
        with call.context.parts[WaitingRoom].place(queue) as ticket:
            messages: list[dict[str, Any]] = []
            while not messages:
                # A local read is enough: this node gets an event for every message that becomes ready later.
                is_ready = queries.has_ready(store_of(node), queue)
                if not is_ready and not await wait_ready(call, node, queue, ticket, inf):
                    return
                command = Dequeue(queue, count, visibility_ms, waits=True, **named_in(call, consumer))
                messages = await _take(call, command, held)
        yield msgspec.convert(with_raw_payloads(messages), list[Message])


async def _take(call: Call, command: Dequeue, held: Held) -> list[dict[str, Any]]:
    result = await ask(call, command)
    check(result)
    messages: list[dict[str, Any]] = result.get("messages", [])
    held.add(messages)
    # `held` now tracks the messages, so they are not requeued when this call ends.
    call.undo = None
    return messages
