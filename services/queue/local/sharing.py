"""Lets the consumers at all nodes take turns at a limited queue.

The leader applies each entry first. So its consumers would get every message that a limit allows, and the other nodes
would write a dequeue that finds nothing. Instead, a node does not wake its consumers while a consumer waits at a node
that was served less recently. It waits at most one heartbeat interval for each such node. Only wake-ups are delayed:
a consumer that is awake dequeues at once, and the state machine knows nothing of turns.

All nodes learn from the log where consumers wait. A node has a waiting consumer if its last dequeue found nothing.
That also holds if its last dequeue wanted more messages than it got, while a consumer waited at another node. So a
lone consumer never waits, even if it changes its node after each message.

Consumers take turns only if they have the same source: the same queue, list or prefix.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from ..replica import QueueReplica, store_of
from ..replicated.model.commands import Dequeue, DequeueFromSet
from ..replicated.model.events import DEQUEUED_TOPIC
from ..replicated.model.queue_sets import Source
from ..replicated.model.results import DeliveryResult

#: Maximum number of sources whose order of nodes is remembered. A forgotten order costs a few empty dequeues.
SHARED_SOURCES_MAX = 10_000
#: A node that has not used its turn gets none for this many heartbeat intervals. So a slow node delays each other
#: node for at most a twentieth of the time.
IGNORED_HEARTBEATS = 20

#: The name of a queue, or the key of a set in a tuple.
SourceKey = str | tuple[str | bytes]


@dataclass(slots=True)
class Sharer:
    """A node whose consumers dequeue from a source."""

    is_waiting: bool
    #: The event loop time until which this node does not wait for that one.
    ignored_until_s: float = 0.0


class Sharing:
    """Calls `wake(queue, heartbeats)` when the turn at a queue may have come. `heartbeats` is the time waited."""

    def __init__(self, node: QueueReplica, heartbeat_ms: int, wake: Callable[[str, int], None]) -> None:
        self._node = node
        self._heartbeat_s = heartbeat_ms / 1000
        self._wake = wake
        #: The nodes of each source by id. Both levels begin with the least recently served.
        self.orders: OrderedDict[SourceKey, OrderedDict[str, Sharer]] = OrderedDict()
        #: A queue has a timer only while it has a message for which a consumer of this node is not woken.
        self._timers: dict[str, asyncio.TimerHandle] = {}
        #: Number of turns for which this node has waited in vain.
        self.unused_turns = 0
        node.subscribe(DEQUEUED_TOPIC, self._on_dequeued)

    def has_turn(self, source: Source, queue: str, heartbeats: int) -> bool:
        """Returns True if a consumer of `source` may be woken for a message of `queue`. Otherwise `wake` follows."""
        order = self.orders.get(source if isinstance(source, str) else (source.key,))
        if order is None or not store_of(self._node).dispatcher.is_limited(queue):
            return True
        loop = asyncio.get_running_loop()
        now_s = loop.time()
        ahead = [each for each in _before(order, self._node.id) if each.is_waiting and each.ignored_until_s <= now_s]
        if len(ahead) <= heartbeats:
            for each in ahead:
                each.ignored_until_s = now_s + IGNORED_HEARTBEATS * self._heartbeat_s
                self.unused_turns += 1
            return True
        if queue not in self._timers:
            self._timers[queue] = loop.call_later(self._heartbeat_s, self._on_timer, queue, heartbeats + 1)
            if self._node.leads:
                # The followers would learn of the message only with the next heartbeat.
                self._node.leader_log.announce_commit()
                self._node.wake()
        return False

    def _on_timer(self, queue: str, heartbeats: int) -> None:
        del self._timers[queue]
        self._wake(queue, heartbeats)

    def _on_dequeued(self, event: tuple[Dequeue | DequeueFromSet, Sequence[DeliveryResult]]) -> None:
        command, messages = event
        if not command.node or not (messages or command.waits):
            return
        order = self._order_of(command.queue if isinstance(command, Dequeue) else (command.key,))
        if not messages:
            if command.node not in order:
                order[command.node] = Sharer(True)
                order.move_to_end(command.node, last=False)
            order[command.node].is_waiting = True
            return
        # These nodes have let their turn pass. If their consumers still wait, their next dequeue shows that.
        for each in _before(order, command.node):
            each.is_waiting = False
        served = order.pop(command.node, None) or Sharer(False)
        served.is_waiting = len(messages) < command.max and any(each.is_waiting for each in order.values())
        order[command.node] = served
        if self._timers:
            for queue in dict.fromkeys(each["queue"] for each in messages):
                if (timer := self._timers.pop(queue, None)) is not None:
                    timer.cancel()
                    self._wake(queue, 0)

    def _order_of(self, key: SourceKey) -> OrderedDict[str, Sharer]:
        order = self.orders.setdefault(key, OrderedDict())
        self.orders.move_to_end(key)
        if len(self.orders) > SHARED_SOURCES_MAX:
            self.orders.popitem(last=False)
        return order


def _before(order: dict[str, Sharer], node_id: str) -> list[Sharer]:
    """Returns the nodes that were served less recently. A new node goes first, so that the others learn of it."""
    return [*order.values()][: [*order].index(node_id)] if node_id in order else []
