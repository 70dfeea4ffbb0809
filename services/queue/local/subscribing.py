"""A consumer that stays: messages are told to it as they come, as far as it lets them (`queue.consume`).

    waits for credit ──> asks for messages ──> tells them ──> goes to the end of the line
                              └──nothing there──> sleeps in its place until there is something

The rule of the file: a message belongs to its consumer, and not to a connection. However the subscription ended, it
stays with the consumer until that one ends the delivery or goes itself. Whether it went or goes on through another
connection is seen a moment later: who lives has extended what it has. The rest goes back in one entry, counted as
delivered: what ends a consumer each time must come to the dead letters in the end.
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

#: Messages that one subscription is told at one time: those that consume beside it have theirs in between.
TOLD_MAX = 32
#: Messages that a client may have by the subscriptions of one connection.
HELD_MAX = 10_000
#: A consumer whose connection broke has so long to extend what it has through another one.
RETURN_SECONDS = 1.0

#: A message, its receipt, and the end of its visibility.
Delivery = tuple[int, str, int]


class AbandonedDeliveries(Cancellations[Delivery]):
    """What the consumers of a node had when they went."""

    def __init__(self, node: RaftNode, background: Background) -> None:
        super().__init__(node, self._give_back, lambda delivery: unseen(delivery[:2]), background)
        #: Of those whose connections broke a moment ago.
        self._awaited: dict[Held, None] = {}

    def __len__(self) -> int:
        """Deliveries that are not known to be back yet, nor to stay."""
        return super().__len__() + sum(map(len, self._awaited))

    def await_return(self, held: "Held") -> None:
        """The connection of who has these broke."""
        if held.left_behind():
            self._awaited[held] = None
            asyncio.get_running_loop().call_later(RETURN_SECONDS, self._look_again, held, len(held))

    def _look_again(self, held: "Held", count: int) -> None:
        del self._awaited[held]
        left_behind = held.left_behind()
        if len(left_behind) < count:
            # Its client lives, and may have more to extend than it can in this time.
            self.await_return(held)
        elif self._node.closed is None:
            # A node that goes gives nothing back.
            for delivery in left_behind:
                self.add(delivery[:2], delivery)

    def _give_back(self, deliveries: tuple[Delivery, ...]) -> GiveBack:
        version = machine_of(self._node).version
        # As long as not every node knows better, they do not count as delivered.
        seen = version >= GiveBack.FIELDS_SINCE["seen"]
        due_ms = tuple(due_ms for _, _, due_ms in deliveries)
        return GiveBack(
            tuple((message_id, receipt) for message_id, receipt, _ in deliveries),
            seen=seen,
            due_ms=due_ms if version >= GiveBack.FIELDS_SINCE["due_ms"] else (),
        )


class Held:
    """The deliveries that one client has by its subscriptions, as far as this node knows."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        #: Receipt and end of the visibility, by message.
        self._held: dict[int, tuple[str, int]] = {}
        self._has_ended = asyncio.Event()

    def __len__(self) -> int:
        return len(self._held)

    def add(self, messages: list[dict[str, Any]]) -> None:
        """These were delivered to the client."""
        ids = [int(each["msg_id"]) for each in messages]
        self._held.update(zip(ids, ((each["receipt"], 0) for each in messages), strict=True))
        self.look_at(ids)

    def look_at(self, message_ids: Iterable[int]) -> None:
        """The client has said something of these here: some have ended, others were extended."""
        for message_id in message_ids:
            if message_id in self._held:
                due_ms = self._due_ms(message_id)
                if due_ms:
                    self._held[message_id] = self._held[message_id][0], due_ms
                else:
                    del self._held[message_id]
                    self._has_ended.set()

    def left_behind(self) -> list[Delivery]:
        """Those that stand as they were when the client last spoke of them here. One that was extended since was so
        elsewhere: it belongs to this account no more."""
        self._held = {each: held for each, held in self._held.items() if self._due_ms(each) == held[1]}
        return [(each, *held) for each, held in self._held.items()]

    async def wait_room(self) -> int:
        """How many more it may have, once it may have one."""
        while len(self._held) >= HELD_MAX:
            self._has_ended.clear()
            with suppress(TimeoutError):
                async with asyncio.timeout(RECHECK_S):
                    await self._has_ended.wait()
                    continue
            # What it ended through another connection nobody has told here.
            self._held = {each: held for each, held in self._held.items() if self._due_ms(each)}
        return HELD_MAX - len(self._held)

    def _due_ms(self, message_id: int) -> int:
        """When the visibility of this delivery ends; 0: the delivery has ended."""
        message = store_of(self._node).messages.get(message_id)
        if message is None or message.state != IN_FLIGHT or str(message.receipt) != self._held[message_id][0]:
            return 0
        return message.due_ms


def heard_of(call: Call, command: Ack | AckBatch | AckThen | Nack | Extend | Reject) -> None:
    """The caller has ended deliveries, or extended one."""
    held = call.kept_for_caller.get(Held)
    if held is None:
        return
    if isinstance(command, AckBatch):
        held.look_at(each for each, _ in command.messages)
    else:
        held.look_at((command.msg_id,))


def goes_on_here(call: Call, command: Extend) -> None:
    """The caller has this by a subscription, perhaps of a connection that broke. Now it goes back with this one."""
    if call.stays_connected and command.receipt is not None:
        held = held_by(call)
        if len(held) < HELD_MAX:
            held.add([{"msg_id": command.msg_id, "receipt": command.receipt}])


def held_by(call: Call) -> Held:
    """The one account of the caller's, for all its subscriptions and for as long as it is connected."""
    held: Held | None = call.kept_for_caller.get(Held)
    if held is None:
        held = Held(call.node())
        call.when_gone(partial(call.context.parts[AbandonedDeliveries].await_return, held))
        call.kept_for_caller[Held] = held
    return held


async def subscribe(
    call: Call, queue: str, visibility_ms: int, consumer: str | None
) -> AsyncGenerator[list[Message], None]:
    """Tell messages until the caller goes or withdraws.

    Raises:
        RaftError: see `RaftNode.propose`.
        ApiError: 400, the caller cannot subscribe so; 429, too many wait at this node; the group refuses.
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
                # What this node has applied is enough to know: it hears of what comes after that.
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
    # From here on they are the caller's, whatever becomes of this call.
    call.undo = None
    return messages
