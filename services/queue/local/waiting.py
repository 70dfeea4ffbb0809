"""Wait lists of the consumers that wait at this node for a message, from one queue or from a set of queues.

The lists are not replicated: if the node dies, its clients notice and retry.

- A consumer falls asleep only while none of its queues has a message for it.
- For each ready message of a queue, one consumer is woken: the one that has waited longest, in any wait list.
- A woken consumer has a *claim* on that queue until it leaves or falls asleep again. If the queue then has more
  messages than claims, the next consumer is woken. So no message is stranded if a consumer fails after its wake-up,
  or takes a message from another queue of its set.
- At a limited queue, a wake-up may first wait briefly for the consumers of other nodes (`sharing`).
- A claim reserves nothing. If another consumer takes the message first, the woken consumer keeps its position.

Only events wake a consumer: ready messages, an installed snapshot, and a stored response for its idempotency key. A
disconnect cancels its task. So a waiting consumer costs no processor time.
"""

import asyncio
from collections.abc import Collection, Iterator
from contextlib import contextmanager
from itertools import chain
from math import inf

from mufakat_server.common.loop_budget import WAKEUP_BUDGET, LoopBudget
from mufakat_server.common.structures.prefix_table import PrefixTable
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.idempotency import stored_topic

from ..replica import QueueReplica, store_of
from ..replicated.model.events import READY_TOPIC
from ..replicated.model.queue_sets import Source
from .sharing import Sharing
from .sleepers import ListsByQueue, Waiter, WaitList

#: Maximum number of waiting consumers per node, over all queues.
WAITING_MAX = 20_000
#: Maximum number of names in the different lists of queues that are in use at one node. Each takes up to 500 bytes.
LISTED_NAMES_MAX = 300_000


class WaitLists:
    def __init__(self, node: QueueReplica, heartbeat_ms: int) -> None:
        self._node = node
        node.subscribe(READY_TOPIC, self._wake_for)
        node.subscribe(CLOSED_TOPIC, self._wake_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._wake_all)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        self.sharing = Sharing(node, heartbeat_ms, self._wake_for)
        #: Spreads wake-ups over event loop iterations, because one log entry can wake 1,000 consumers.
        self._waking = LoopBudget(WAKEUP_BUDGET)
        #: The wait lists of single queues by name, and those of sets by `QueueSet.key`.
        self._of_queues: dict[str | bytes, WaitList] = {}
        self._of_sets: dict[str | bytes, WaitList] = {}
        #: These two find the sets that include a queue.
        self._of_prefixes: PrefixTable[WaitList] = PrefixTable()
        self._of_lists = ListsByQueue()
        #: Queue -> the number of claims on it.
        self._claims: dict[str, int] = {}
        self._last_number = 0
        #: Number of consumers in all wait lists.
        self.waiting = 0
        #: Number of those consumers that are inside `skipping`.
        self.skipped = 0
        self.listed_names = 0

    @contextmanager
    def keeping(self, source: Source) -> Iterator[None]:
        """Keeps the wait list of `source` during the block, because creating it takes time for a long list."""
        wait_list = self._open(source)
        try:
            yield
        finally:
            self._close(wait_list)

    @contextmanager
    def waiter_in(self, source: Source, key: str | None = None) -> Iterator[Waiter]:
        """Keeps a waiter in the wait list of `source` during the block. `key` is the request's idempotency key.
        Raises ApiError 429 if too many wait."""
        if self.waiting >= WAITING_MAX:
            detail = f"{WAITING_MAX} consumers are already waiting at this node; try another node."
            raise refused("quota", detail, limit="node_waiting_max", limit_value=WAITING_MAX)
        wait_list = self._open(source)
        self._last_number += 1
        waiter = wait_list.waiters[self._last_number] = Waiter(wait_list, self._last_number)
        # If the node has closed, this consumer has missed that wake-up.
        waiter.must_dequeue = self._node.closed is not None
        unsubscribe = None
        if key is not None:
            unsubscribe = self._node.subscribe(stored_topic(key), lambda _: self._notify_key(waiter))
        self.waiting += 1
        try:
            yield waiter
        finally:
            if unsubscribe is not None:
                unsubscribe()
            self.waiting -= 1
            del wait_list.waiters[waiter.number]
            self._close(wait_list)
            if waiter.claim:
                self._end_claim(waiter)

    @contextmanager
    def skipping(self, waiter: Waiter) -> Iterator[None]:
        """Leaves the messages to other consumers during the block. The waiter keeps its position."""
        if waiter.claim:
            self._end_claim(waiter)
        self.skipped += 1
        try:
            yield
        finally:
            self.skipped -= 1

    async def wait(self, waiter: Waiter, timeout_s: float) -> bool:
        """Sleeps until a wake-up or the timeout, unless there is work already. Returns True if the consumer should
        dequeue: a message is ready, or the dequeue will report that this node has failed."""
        if not (waiter.must_dequeue or waiter.has_key_notice):
            if self.has_ready(waiter.wait_list.source):
                return True
            await self._sleep(waiter, timeout_s)
        must_dequeue, waiter.must_dequeue = waiter.must_dequeue, False
        return must_dequeue or self.has_ready(waiter.wait_list.source)

    def has_ready(self, source: Source) -> bool:
        """Returns True if a dequeue would find a message in this node's state."""
        return self._node.machine.has_state and self._node.machine.inner.has_ready(source)

    def names(self) -> list[str]:
        """Returns the queues that the consumers name, some of them repeatedly. A prefix names no queue."""
        return [*map(str, self._of_queues), *chain.from_iterable(each.places for each in self._of_sets.values())]

    def waiting_for(self, queues: Collection[str]) -> tuple[dict[str, int], int]:
        """Returns the number of waiting consumers that each of these queues could serve, and the number that any
        other queue could serve."""
        counts = {name: sum(len(each.waiters) for each in self._prefixes_of(name)) for name in queues}
        others = self.waiting
        for name in counts.keys() & self._of_queues.keys():
            counts[name] += len(self._of_queues[name].waiters)
            others -= len(self._of_queues[name].waiters)
        for wait_list in self._of_sets.values():
            common = counts.keys() & wait_list.places.keys()
            for name in common:
                counts[name] += len(wait_list.waiters)
            if common and len(common) == len(wait_list.places):
                others -= len(wait_list.waiters)
        return counts, others

    def _open(self, source: Source) -> WaitList:
        table, key = (self._of_queues, source) if isinstance(source, str) else (self._of_sets, source.key)
        wait_list = table.get(key)
        if wait_list is None:
            wait_list = table[key] = self._create(source)
        wait_list.users += 1
        return wait_list

    def _create(self, source: Source) -> WaitList:
        if isinstance(source, str):
            return WaitList(source)
        if self.listed_names + len(source.names) > LISTED_NAMES_MAX:
            raise refused(
                "quota",
                f"The consumers at this node would list more than {LISTED_NAMES_MAX} queues "
                "(`node_listed_queues_max`); use a `prefix`, or try another node.",
                limit="node_listed_queues_max",
                limit_value=LISTED_NAMES_MAX,
            )
        self.listed_names += len(source.names)
        wait_list = WaitList(source, source.names)
        if isinstance(source.key, str):
            self._of_prefixes.put(source.key, wait_list)
        return wait_list

    def _close(self, wait_list: WaitList) -> None:
        wait_list.users -= 1
        if wait_list.users:
            return
        source = wait_list.source
        if isinstance(source, str):
            del self._of_queues[source]
            return
        del self._of_sets[source.key]
        self.listed_names -= len(source.names)
        self._of_lists.remove(wait_list)
        if isinstance(source.key, str):
            self._of_prefixes.remove(source.key)

    async def _sleep(self, waiter: Waiter, timeout_s: float) -> None:
        wait_list = waiter.wait_list
        waiter.future = asyncio.get_running_loop().create_future()
        wait_list.asleep.add(waiter.number)
        try:
            if wait_list.unplaced:
                self._of_lists.place(wait_list, waiter.number)
            future = waiter.future
            if waiter.claim:
                self._end_claim(waiter)
            async with asyncio.timeout(None if timeout_s == inf else timeout_s):
                await future
        except TimeoutError:
            pass
        finally:
            if waiter.future is not None:
                waiter.future = None
                wait_list.asleep.remove(waiter.number)

    def _wake(self, waiter: Waiter) -> None:
        if waiter.future is not None:
            waiter.wait_list.asleep.remove(waiter.number)
            self._waking.wake(waiter.future)
            waiter.future = None

    def _wake_for(self, name: str, heartbeats: int = 0) -> None:
        """Wakes consumers until each deliverable message of the queue has a claim, or none of them is asleep.
        `heartbeats` is the time for which this node has already waited for its turn."""
        if not (self._of_sets or name in self._of_queues) or not self._node.machine.has_state:
            return
        store = store_of(self._node)
        for claims in range(self._claims.get(name, 0), store.dispatcher.deliverable(name)):
            candidates = [self._of_queues.get(name)]
            # A queue with too many messages in flight is skipped by a set. Its own consumers get an error.
            if self._of_sets and claims < store.dispatcher.available(store.queues[name]):
                candidates.append(self._of_lists.first(name))
                if claims < store.dispatcher.available(store.queues[name], for_prefix=True):
                    candidates += self._of_prefixes.matching(name)
            sleepers = [(number, each) for each in candidates if each and (number := each.asleep.first())]
            if self.sharing.orders:
                sleepers = [each for each in sleepers if self.sharing.has_turn(each[1].source, name, heartbeats)]
            if not sleepers:
                return
            number, wait_list = min(sleepers)
            waiter = wait_list.waiters[number]
            waiter.claim, self._claims[name] = name, claims + 1
            self._wake(waiter)

    def _prefixes_of(self, name: str) -> list[WaitList]:
        return [] if store_of(self._node).dispatcher.is_dead_letter_queue(name) else self._of_prefixes.matching(name)

    def _end_claim(self, waiter: Waiter) -> None:
        name, waiter.claim = waiter.claim, ""
        if claims := self._claims.pop(name) - 1:
            self._claims[name] = claims
        self._wake_for(name)

    def _notify_key(self, waiter: Waiter) -> None:
        waiter.has_key_notice = True
        self._wake(waiter)

    def _waiters(self) -> Iterator[Waiter]:
        for wait_list in (*self._of_queues.values(), *self._of_sets.values()):
            yield from wait_list.waiters.values()

    def _on_restored(self, _: object) -> None:
        """A snapshot has no events, although it may bring ready messages and stored responses."""
        for waiter in self._waiters():
            self._notify_key(waiter)

    def _wake_all(self, _: object) -> None:
        """Wakes all consumers when the node closes or is unavailable, so that they retry and get the error."""
        for waiter in self._waiters():
            waiter.must_dequeue = True
            self._wake(waiter)
