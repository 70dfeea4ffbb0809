"""Wait lists of the consumers that wait at this node for a message.

The lists are not replicated: if the node dies, its clients notice and retry.

- A consumer joins the list before its first dequeue, so it cannot miss a message that becomes ready later.
- Each ready message wakes the first consumer that is still asleep.
- If a consumer is woken but leaves before it checks the queue, the next consumer is woken instead.
- A wake-up is only a hint. If another consumer takes the message first, the woken consumer keeps its position.
- While a queue has a ready message, at least one of its consumers is not blocked. So a consumer that fails after its
  wake-up strands no message.

Only events wake a consumer: ready messages, an installed snapshot, and a stored response for its idempotency key. A
disconnect cancels its task. So a waiting consumer costs no processor time.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager
from math import inf

from mufakat_server.common.loop_budget import WAKEUP_BUDGET, LoopBudget
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.idempotency import stored_topic
from mufakat_server.services.base.replicated.replica import Replica

from ..replica import store_of
from ..replicated.events import ready_topic
from ..replicated.machine import QueueMachine
from ..replicated.queries import deliverable

#: Maximum number of waiting consumers per node, over all queues.
WAITING_MAX = 20_000


class Waiter:
    __slots__ = ("_has_key_notice", "_wait_list", "number")

    def __init__(self, wait_list: "WaitList", number: int) -> None:
        self._wait_list = wait_list
        #: Sequence number. A lower number is woken first.
        self.number = number
        self._has_key_notice = False

    @property
    def awake(self) -> bool:
        """True if the consumer was woken and has not checked the queue yet."""
        return self.number not in self._wait_list.asleep

    @awake.setter
    def awake(self, awake: bool) -> None:
        if awake:
            self._wait_list.asleep.discard(self.number)
        elif self.awake:
            self._wait_list.asleep.add(self.number)

    def wake(self) -> None:
        self.awake = True
        self._unblock()

    def notify_key(self, _: object = None) -> None:
        """Tells the consumer that its idempotency key may have a response now. This uses up no message's wake-up."""
        self._has_key_notice = True
        self._unblock()

    def take_key_notice(self) -> bool:
        has_notice, self._has_key_notice = self._has_key_notice, False
        return has_notice

    def _unblock(self) -> None:
        if (future := self._wait_list.blocked.pop(self.number, None)) is not None:
            self._wait_list.waking.wake(future)

    async def wait_woken(self, timeout_s: float) -> bool:
        """Waits until this consumer is woken or a message is ready, then marks it as asleep again. Returns False on
        timeout, and after `notify_key`."""
        wait_list = self._wait_list
        if not (self.awake or self._has_key_notice or wait_list.ready()):
            future = wait_list.blocked[self.number] = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(None if timeout_s == inf else timeout_s):
                    await future
            except TimeoutError:
                pass
            finally:
                wait_list.blocked.pop(self.number, None)
        woken, self.awake = self.awake or wait_list.ready() > 0, False
        return woken


class WaitList:
    """The consumers that wait for one queue. They are woken in order of arrival."""

    def __init__(self, node: Replica[QueueMachine], queue: str, waking: LoopBudget) -> None:
        self._node, self._queue = node, queue
        self.waking = waking
        self.waiters: dict[int, Waiter] = {}
        #: Sequence numbers of the sleeping consumers.
        self.asleep: SortedSet[int] = SortedSet()
        #: The futures of the sleeping consumers that wait. The other sleeping consumers are busy with a dequeue.
        self.blocked: dict[int, asyncio.Future[None]] = {}
        self._last_number = 0
        self._unsubscribe = node.subscribe(ready_topic(queue), self.wake)

    def ready(self) -> int:
        """Returns the number of messages that a dequeue would find in this node's state."""
        return deliverable(store_of(self._node), self._queue) if self._node.machine.has_state else 0

    def wake(self, count: int) -> None:
        """Wakes one consumer for each of `count` ready messages."""
        for _ in range(count):
            number = self.asleep.first()
            if number is None:
                return
            self.waiters[number].wake()

    def join(self) -> Waiter:
        number = self._last_number = self._last_number + 1
        waiter = self.waiters[number] = Waiter(self, number)
        self.asleep.add(number)
        return waiter

    def leave(self, waiter: Waiter) -> None:
        was_awake = waiter.awake
        del self.waiters[waiter.number]
        self.asleep.discard(waiter.number)
        if was_awake or (0 < len(self.blocked) == len(self.waiters) and self.ready()):
            self.wake(1)

    def close(self) -> None:
        self._unsubscribe()
        # The function refers to this list. Without the cycle, the list is freed at once.
        del self._unsubscribe


class WaitLists:
    def __init__(self, node: Replica[QueueMachine]) -> None:
        self._node = node
        node.subscribe(CLOSED_TOPIC, self._wake_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._wake_all)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        #: Spreads wake-ups over event loop iterations, because one log entry can wake 1,000 consumers.
        self._waking = LoopBudget(WAKEUP_BUDGET)
        self._lists: dict[str, WaitList] = {}
        #: Number of consumers in all wait lists.
        self.waiting = 0

    @contextmanager
    def waiter_in(self, queue: str, key: str | None = None) -> Iterator[Waiter]:
        """Keeps a waiter in the wait list of `queue` during the block. `key` is the request's idempotency key.
        Raises ApiError 429 if too many wait."""
        if self.waiting >= WAITING_MAX:
            raise refused("quota", f"{WAITING_MAX} consumers are already waiting at this node; try another node.")
        wait_list = self._lists.get(queue)
        if wait_list is None:
            wait_list = self._lists[queue] = WaitList(self._node, queue, self._waking)
        waiter = wait_list.join()
        if self._node.closed is not None:
            # This consumer missed the wake-up when the node closed. Wake it now, so that it gets the error.
            waiter.wake()
        unsubscribe = None if key is None else self._node.subscribe(stored_topic(key), waiter.notify_key)
        self.waiting += 1
        try:
            yield waiter
        finally:
            if unsubscribe is not None:
                unsubscribe()
            self.waiting -= 1
            wait_list.leave(waiter)
            if not wait_list.waiters:
                wait_list.close()
                del self._lists[queue]

    def waiting_for(self, queue: str) -> int:
        wait_list = self._lists.get(queue)
        return 0 if wait_list is None else len(wait_list.waiters)

    def _on_restored(self, _: object) -> None:
        """A snapshot has no events, although it may bring ready messages and stored responses."""
        for wait_list in self._lists.values():
            wait_list.wake(wait_list.ready())
            for waiter in wait_list.waiters.values():
                waiter.notify_key()

    def _wake_all(self, _: object) -> None:
        """Wakes all consumers when the node closes or is unavailable, so that they retry and get the error."""
        for wait_list in self._lists.values():
            wait_list.wake(len(wait_list.waiters))
