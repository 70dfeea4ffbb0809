"""Decides when a blocked Redis client tries its command again, so that clients are served in order of arrival.

A client that is blocked, for example in `BLPOP`, costs nothing while it sleeps. When its key is written, the node
wakes one client per element, oldest first. Waking removes no element: each client just runs its command again.

For each key, a node publishes the arrival time of its oldest client in a replicated table. If another node has an
older client, that client goes first. This node waits for at most `PATIENCE_SECONDS`, as the other node may be frozen.

A published time may be too early, and a row may outlast its clients. That matters only while the key has an element,
so the node corrects the row then. A client that blocks again on the same keys therefore writes nothing.
"""

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Iterable, Sequence
from math import inf
from typing import NamedTuple

from mufakat_server.common.system.runtime import settle
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.cache.replica import CacheReplica
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.commands import SUBSCRIPTIONS_TOPIC, SetSubscriptions
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.cache.replicated.subscriptions import BLOCKED, NAME_OVERHEAD_BYTES

from .subscription_table import SubscriptionTable

PATIENCE_SECONDS = 0.1
#: Maximum number of clients that are woken in one iteration of the event loop.
WOKEN_PER_TURN_MAX = 100
#: A node that did not take its turn in time is skipped for this long, or until it corrects a row of the table.
SILENT_SECONDS = 5.0
#: Consumer group names are truncated to this length in the table. A collision of two names only causes a short delay.
GROUP_BYTES_MAX = 256
#: A node keeps the rows that no client waits for up to this age and this total size, because workers return.
UNUSED_SECONDS_MAX, UNUSED_BYTES_MAX = 300, 4 << 20

#: `(kind, group, after)` of a `Demand`. A value can serve either all clients with the same terms, or none.
_Terms = tuple[str, bytes | None, int]


class Demand(NamedTuple):
    """What a client waits for at one key."""

    name: str
    kind: str
    #: Clients with the same `group` compete for elements. It is b"" for pops, and the consumer group for
    #: `XREADGROUP`. It is None for `XREAD`, which takes nothing away from other clients.
    group: bytes | None
    #: Returns how many clients a value can serve, or None if the command would fail. For a missing key, pass None.
    supply: Callable[[Collection | None], int | None]
    #: For `XREAD`, the id after which the client reads.
    after: int = 0

    @property
    def terms(self) -> _Terms:
        return self.kind, self.group, self.after

    @property
    def row(self) -> bytes:
        """The name under which the arrival time is published for this key, kind and group."""
        group = b"" if self.group is None else b":" + self.group[:GROUP_BYTES_MAX]
        return b"%b\0%b%b" % (self.name.encode(), self.kind.encode(), group)


class Wait(NamedTuple):
    """A blocking command: its arguments for each attempt, its timeout (0 means none) and its keys."""

    arguments: list[bytes]
    timeout_ms: int
    demands: list[Demand]
    #: True if the command has an effect even if it finds nothing to take.
    tries_first: bool = False


class Waiter:
    """One blocked client."""

    def __init__(self, demands: Sequence[Demand], arrived_ms: int) -> None:
        self.demands = demands
        self.arrived_ms = arrived_ms
        #: Pending while the client sleeps. Done once the client is woken to try its command.
        self.woken: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        #: The queue that has woken the client, until it sleeps again.
        self.offered: _Queue | None = None
        #: The reason why the client must stop waiting.
        self.error: Exception | None = None
        self._on_end: Callable[[], None] = lambda: None

    def when_ended(self, callback: Callable[[], None]) -> None:
        """Replaces the function that `end` calls. Calls it at once if the wait has ended."""
        self._on_end = callback
        if self.error is not None:
            callback()

    def end(self, error: Exception) -> None:
        self.error = error
        self._on_end()
        settle(self.woken, None)


class _Queue:
    """The clients that wait for one key on the same terms, oldest first."""

    def __init__(self, demand: Demand) -> None:
        self.demand = demand
        self.row = demand.row
        self.waiters: dict[Waiter, None] = {}
        #: Limits how long this node lets an older client of another node go first. Then `is_impatient` is set.
        self.timer: asyncio.TimerHandle | None = None
        self.is_impatient = False

    def reset_patience(self) -> None:
        if self.timer is not None:
            self.timer.cancel()
        self.timer, self.is_impatient = None, False


class Waiters:
    def __init__(self, node: CacheReplica, subscription_table: SubscriptionTable) -> None:
        self._node = node
        self._subscription_table = subscription_table
        #: Key -> terms -> queue.
        self._queues: dict[str, dict[_Terms, _Queue]] = {}
        #: The queues that have a row but no client, each with the time at which its last client left, oldest first.
        self._unused: OrderedDict[_Queue, float] = OrderedDict()
        self._unused_bytes = 0
        self._all: dict[Waiter, None] = {}
        #: Node id -> the time until which its rows are ignored.
        self._silent_until_s: dict[str, float] = {}
        #: The keys that must be checked for clients to wake.
        self._changed: dict[str, None] = {}
        #: Functions that cancel the event subscriptions, which exist only while there is a queue.
        self._unsubscribe: list[Callable[[], None]] = []

    def __len__(self) -> int:
        return len(self._all)

    def has_spare(self, demands: Iterable[Demand]) -> bool:
        """Returns True if one of the keys has more elements than blocked clients, so a new client need not queue."""
        for demand in demands:
            supply, older = self._supply(demand, is_new=True), 0
            if supply and demand.group is not None:
                queue = self._queues.get(demand.name, {}).get(demand.terms)
                older = len(queue.waiters if queue else ()) + len(self._arrivals_elsewhere(demand.row))
            if supply > older:
                return True
        return False

    def would_fail(self, demands: Iterable[Demand]) -> bool:
        """Returns True if a new client gets an error because of one of its keys."""
        return any(self._supply(demand, is_new=True) == inf for demand in demands)

    def has_supply(self, demands: Iterable[Demand]) -> bool:
        """Returns True if one of the keys gives a blocked client a reason to stop waiting."""
        return any(map(self._supply, demands))

    def join(self, demands: Iterable[Demand]) -> Waiter:
        """Adds a client, which must call `leave` later. Raises `RedisError` if there is no memory for it."""
        distinct = [*{demand.name: demand for demand in demands}.values()]
        self._subscription_table.reserve(demand.row for demand in distinct)
        waiter = Waiter(distinct, max(1, self._node.cluster_time_ms()))
        self._all[waiter] = None
        for demand in distinct:
            queues = self._queues.setdefault(demand.name, {})
            if (queue := queues.get(terms := demand.terms)) is not None:
                self._mark_used(queue)
                queue.waiters[waiter] = None
            else:
                queue = queues[terms] = _Queue(demand)
                queue.waiters[waiter] = None
                self._publish(queue)
        if not self._unsubscribe:
            self._unsubscribe = [
                self._node.subscribe(TRANSITION_TOPIC, self._on_transitions),
                self._node.subscribe(SUBSCRIPTIONS_TOPIC, self._on_subscriptions),
                self._node.subscribe(RESTORED_TOPIC, lambda _: self._examine(self._queues)),
                self._node.subscribe(UNAVAILABLE_TOPIC, self._end_all),
                self._node.subscribe(CLOSED_TOPIC, self._end_all),
            ]
        return waiter

    async def sleep(self, waiter: Waiter, deadline: float | None) -> bool:
        """Waits until the client should try its command. Returns False at the deadline. Raises `Waiter.error`."""
        if waiter.error is None:
            waiter.woken, waiter.offered = asyncio.get_running_loop().create_future(), None
            self._examine(demand.name for demand in waiter.demands)
            try:
                async with asyncio.timeout_at(deadline):
                    await waiter.woken
            except TimeoutError:
                return False
        if waiter.error is not None:
            raise waiter.error
        return True

    def leave(self, waiter: Waiter) -> None:
        del self._all[waiter]
        self._subscription_table.release(demand.row for demand in waiter.demands)
        now_s = asyncio.get_running_loop().time()
        for demand in waiter.demands:
            queue = self._queues[demand.name][demand.terms]
            del queue.waiters[waiter]
            if demand.group is None or queue is waiter.offered:
                # A busy key soon gets its next element. Other nodes should not have to wait for the correction then.
                self._publish(queue)
            elif not queue.waiters:
                queue.reset_patience()
                self._unused[queue] = now_s
                self._unused_bytes += NAME_OVERHEAD_BYTES + len(queue.row)
        self.remove_unused(now_s)
        # The client may leave without taking the element that it was woken for. Offer it to the next client.
        self._examine(demand.name for demand in waiter.demands if demand.group is not None)

    def remove_unused(self, now_s: float) -> None:
        """Removes the unused rows that exceed a limit. Call this periodically, with the time of the event loop."""
        while self._unused:
            queue, since_s = next(iter(self._unused.items()))
            if self._unused_bytes <= UNUSED_BYTES_MAX and now_s - since_s < UNUSED_SECONDS_MAX:
                return
            self._publish(queue)

    def _mark_used(self, queue: _Queue) -> None:
        if self._unused.pop(queue, None) is not None:
            self._unused_bytes -= NAME_OVERHEAD_BYTES + len(queue.row)

    def _publish(self, queue: _Queue) -> None:
        """Corrects the row of a queue. Removes a queue that has no client."""
        demand, table = queue.demand, self._subscription_table
        arrived_ms = next(iter(queue.waiters)).arrived_ms if queue.waiters else 0
        if demand.group is not None and table.own(BLOCKED).get(queue.row, 0) != arrived_ms:
            table.set(BLOCKED, queue.row, arrived_ms)
        if queue.waiters:
            return
        queue.reset_patience()
        self._mark_used(queue)
        queues = self._queues[demand.name]
        del queues[demand.terms]
        if not queues:
            del self._queues[demand.name]
        while self._unsubscribe and not self._queues:
            self._unsubscribe.pop()()

    def _supply(self, demand: Demand, *, is_new: bool = False) -> float:
        """Returns how many clients the key can serve. Returns infinity if the command would fail for them all. A key
        of another type fails a new client. For a blocked client, it is like a missing key."""
        store = self._node.machine.inner.store
        line = store.line(demand.name)
        value = line.value if line is not None and store.is_live(line, self._node.cluster_time_ms()) else None
        if value is not None and (isinstance(value, bytes) or value.kind != demand.kind):
            if is_new:
                return inf
            value = None
        supply = demand.supply(value)
        return inf if supply is None else supply

    def _arrivals_elsewhere(self, row: bytes) -> list[tuple[int, str]]:
        """Returns `(arrival time of its oldest client, node id)` for each other node that has this row."""
        own, tables = self._node.id, self._subscription_table.rows(BLOCKED)
        now_s, silent = asyncio.get_running_loop().time(), self._silent_until_s
        return [
            (rows[row], node) for node, rows in tables if node != own and row in rows and silent.get(node, 0) <= now_s
        ]

    def _examine(self, names: Iterable[str]) -> None:
        was_idle = not self._changed
        self._changed.update((name, None) for name in names if name in self._queues)
        if was_idle and self._changed:
            asyncio.get_running_loop().call_soon(self._wake)

    def _wake(self) -> None:
        changed, self._changed, left = self._changed, {}, WOKEN_PER_TURN_MAX
        if not self._node.machine.has_state:
            return  # All keys are examined after the restore.
        for name in changed:
            for queue in [*self._queues.get(name, {}).values()]:
                left = self._wake_queue(queue, left)
            if not left:
                self._examine([name])

    def _wake_queue(self, queue: _Queue, left: int) -> int:
        """Wakes the clients that the key can serve, but at most `left`. Returns how many more may be woken."""
        demand, supply = queue.demand, self._supply(queue.demand)
        if not supply:
            queue.reset_patience()
            return left
        if not queue.waiters:
            self._publish(queue)
            return left
        competes = demand.group is not None
        elsewhere = self._arrivals_elsewhere(queue.row) if competes and not queue.is_impatient else []
        for waiter in queue.waiters:
            if not supply or not left:
                break
            supply -= competes
            if waiter.woken.done():
                continue
            if elsewhere and min(elsewhere) < (waiter.arrived_ms, self._node.id):
                # The other node may in turn wait because of an outdated row of this node.
                self._publish(queue)
                if queue.timer is None:
                    queue.timer = asyncio.get_running_loop().call_later(PATIENCE_SECONDS, self._lose_patience, queue)
                break
            waiter.offered = queue
            waiter.woken.set_result(None)
            left -= 1
        return left

    def _lose_patience(self, queue: _Queue) -> None:
        queue.is_impatient = True
        if self._node.machine.has_state and (elsewhere := self._arrivals_elsewhere(queue.row)):
            self._silent_until_s[min(elsewhere)[1]] = asyncio.get_running_loop().time() + SILENT_SECONDS
        self._examine([queue.demand.name])

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        for each in transitions:
            if each.key in self._queues and each.version_after != each.version_before:
                self._examine((each.key,))

    def _on_subscriptions(self, command: SetSubscriptions) -> None:
        self._silent_until_s.pop(command.node, None)
        self._examine(name.partition(b"\0")[0].decode() for kind, name, _ in command.items if kind == BLOCKED)

    def _end_all(self, error: RaftError) -> None:
        """Fails all blocked commands, so that their clients can use another node."""
        for waiter in self._all:
            waiter.end(error)
