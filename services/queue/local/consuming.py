"""How a request gets a message: at once, or by waiting at this node until there is one.

The rule: to take a message is a write, and to find that there is none is a read. An entry that is to take one drops a
bounded number of messages that are past their time, and may not come to the one behind them: then it is said again.

A consumer that waits sleeps in this node's waiting room until a message of its queue becomes ready, and asks; it ends
with its time or its client. Where a delivery was replicated for a client that is gone by then, it is given back,
uncounted and until that is known, unless the request carried an `Idempotency-Key`: then the client will ask for this
very answer again. A pop has no delivery to give back.
"""

import asyncio
from functools import partial
from typing import Any

from msgspec.structs import replace

from mufakat_server.common.runtime import Background
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import refused
from mufakat_server.services.queue.local.waiting import Ticket, WaitingRoom
from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import Dequeue, GiveBack, Nack, Pop
from mufakat_server.services.queue.replicated.delivery_results import nothing_for
from mufakat_server.services.queue.replicated.store import QueueStore
from mufakat_server.services.replicated.cancellations import Cancellations
from mufakat_server.services.replicated.machine import machine_of

#: A waiting consumer looks by itself this often: a snapshot that replaces the machine brings no events.
RECHECK_S = 1.0
#: Entries that one request says in a row to come to a message: a million that are past their time lie before it.
ASKED_MAX = 1_500


def store_of(node: RaftNode) -> QueueStore:
    """The queues that a node replicates; another object after a snapshot was installed."""
    store: QueueStore = node.machine.inner.store
    return store


def named_in(call: Call, consumer: str | None) -> dict[str, Any]:
    """The fields of a `Dequeue` that say who takes the messages, by the name that the caller gave or by its address.
    None of them as long as not every node of the group knows them."""
    name = consumer or call.asked_from
    if name is None or machine_of(call.node()).version < Dequeue.FIELDS_SINCE["consumer"]:
        return {}
    return {"consumer": name, "node": call.context.node_id}


async def consume(call: Call, command: Dequeue | Pop, wait_s: float) -> dict[str, Any]:
    """The machine's answer to `command`, asked until something is there or `wait_s` is over: it is then still
    `{"waiting": True}`, which only a command with `waits` is told.

    Raises:
        RaftError: see `RaftNode.propose`.
        ApiError: too many wait at this node, or there is too much to drop before a message.
    """
    if not wait_s:
        return await look(call, command)
    node = call.node()
    give_up = asyncio.get_running_loop().time() + wait_s
    with call.context.parts[WaitingRoom].place(command.queue) as ticket:
        result = await look(call, command)
        while "waiting" in result and await wait_ready(call, node, command.queue, ticket, give_up):
            result = await take(call, command)
        return result


async def look(call: Call, command: Dequeue | Pop) -> dict[str, Any]:
    """As `take`, and without a word to the log where there is nothing, whatever was acknowledged before this call.

    Raises: as `take`, and see `RaftNode.read_index`.
    """
    if not _may_find(call, command.queue):
        await call.linearizable()
        if not _may_find(call, command.queue):
            return await _find_nothing(call, command)
    return await take(call, command)


def _may_find(call: Call, queue: str) -> bool:
    """Whether a message is ready, or time may make one ready that has not reached the machine yet."""
    node = call.node()
    return queries.may_have_ready(store_of(node), queue, node.cluster_time_ms())


async def take(call: Call, command: Dequeue | Pop) -> dict[str, Any]:
    """The machine's answer to `command`, which holds no message only where none is ready.

    Raises:
        RaftError: see `RaftNode.propose`.
        ApiError: 429, there is too much to drop before a message.
    """
    for _ in range(ASKED_MAX):
        # To wait is no outcome, so nothing is kept under an idempotency key before it is certain.
        result = await ask(call, replace(command, waits=True), command)
        if "waiting" not in result:
            return result
        store = store_of(call.node())
        if not queries.may_have_ready(store, command.queue, store.time_ms):
            return await _find_nothing(call, command)
    raise refused("overloaded", "The queue is dropping messages that are past their time; try again in a moment.")


async def _find_nothing(call: Call, command: Dequeue | Pop) -> dict[str, Any]:
    """The answer where no message is ready. With an idempotency key it is the log's: one may be kept from before, and
    this one is kept, so that no earlier try of the request takes a message later, for nobody."""
    return nothing_for(command) if call.given_key is None else await ask(call, command)


async def wait_ready(call: Call, node: RaftNode, queue: str, ticket: Ticket, give_up: float) -> bool:
    """True once it is worth asking again, False once the wait is over or the client gone."""
    while (left_s := give_up - asyncio.get_running_loop().time()) > 0:
        if await ticket.wait_woken(min(left_s, RECHECK_S)):
            if not call.has_gone():
                return True
            # It does not look, so the next in line is to.
            ticket.wake()
            return False
        if call.has_gone():
            return False
        if queries.has_ready(store_of(node), queue):
            return True
    return False


async def ask(call: Call, command: Dequeue | Pop, asked: Dequeue | Pop | None = None) -> dict[str, Any]:
    """Like `replicate_at`, but a delivery whose client goes away meanwhile is given back (`Call.undo`)."""
    if isinstance(command, Pop) or call.given_key is not None:
        return await call.replicate_at(call.node(), command, asked)
    unheard = call.context.parts[UndeliveredMessages]
    call.on_undelivered = unheard.give_back
    result = await call.replicate(command)
    call.undo = partial(unheard.give_back, result)
    return result


def unseen(delivery: tuple[int, str]) -> Nack:
    """Gives back one delivery that does not count."""
    return Nack(*delivery, unseen=True)


class UndeliveredMessages(Cancellations[tuple[int, str]]):
    """The deliveries of a node that reached nobody."""

    def __init__(self, node: RaftNode, background: Background) -> None:
        super().__init__(node, GiveBack, unseen, background)

    def give_back(self, result: dict[str, Any]) -> None:
        """Give back what this answer delivers. Where nobody knows what was delivered, if anything, the visibility
        timeout brings it back."""
        for message in result.get("messages", ()):
            delivery = (int(message["msg_id"]), message["receipt"])
            self.add(delivery, delivery)
