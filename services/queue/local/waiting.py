"""Wait lists of the consumers that wait at this node for a message.

The lists are not replicated: if the node dies, its clients notice and retry.

- A consumer joins the list before its first dequeue, so it cannot miss a message that becomes ready later.
- Each ready message wakes the first consumer that is still asleep.
- If a consumer is woken but leaves before it checks the queue, the next consumer is woken instead.
- A wake-up is only a hint. If another consumer takes the message first, the woken consumer keeps its position.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from mufakat_server.common.loop_budget import WAKEUP_BUDGET, LoopBudget
from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.raft.events import CLOSED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.events import ready_topic

#: Maximum number of waiting consumers per node, over all queues.
WAITING_MAX = 20_000


class Waiter:
    __slots__ = ("_future", "_wait_list", "number")

    def __init__(self, wait_list: "WaitList", number: int) -> None:
        self._wait_list = wait_list
        #: Sequence number. A lower number is woken first.
        self.number = number
        self._future: asyncio.Future[None] | None = None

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
        if self._future is not None:
            self._wait_list.waking.wake(self._future)

    async def wait_woken(self, timeout_s: float) -> bool:
        """Waits until this consumer is woken, then marks it as asleep again. Returns False on timeout."""
        if not self.awake:
            self._future = asyncio.get_running_loop().create_future()
            try:
                async with asyncio.timeout(timeout_s):
                    await self._future
            except TimeoutError:
                pass
            finally:
                self._future = None
        woken, self.awake = self.awake, False
        return woken


class WaitList:
    """The consumers that wait for one queue. They are woken in order of arrival."""

    def __init__(self, node: Replica, queue: str, waking: LoopBudget) -> None:
        self.waking = waking
        self.waiters: dict[int, Waiter] = {}
        #: Sequence numbers of the sleeping consumers.
        self.asleep: SortedSet[int] = SortedSet()
        self._last_number = 0
        self._unsubscribe = node.subscribe(ready_topic(queue), self.wake)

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
        if was_awake:
            self.wake(1)

    def close(self) -> None:
        self._unsubscribe()
        # The function refers to this list. Without the cycle, the list is freed at once.
        del self._unsubscribe


class WaitLists:
    def __init__(self, node: Replica) -> None:
        self._node = node
        node.subscribe(CLOSED_TOPIC, self._wake_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._wake_all)
        #: Spreads wake-ups over event loop iterations, because one log entry can wake 1,000 consumers.
        self._waking = LoopBudget(WAKEUP_BUDGET)
        self._lists: dict[str, WaitList] = {}
        #: Number of consumers in all wait lists.
        self.waiting = 0

    @contextmanager
    def waiter_in(self, queue: str) -> Iterator[Waiter]:
        """Keeps a waiter in the wait list of `queue` during the block. Raises ApiError 429 if too many wait."""
        if self.waiting >= WAITING_MAX:
            raise refused("quota", f"{WAITING_MAX} consumers are already waiting at this node; try another node.")
        wait_list = self._lists.get(queue)
        if wait_list is None:
            wait_list = self._lists[queue] = WaitList(self._node, queue, self._waking)
        waiter = wait_list.join()
        if self._node.closed is not None:
            # This consumer missed the wake-up when the node closed. Wake it now, so that it gets the error.
            waiter.wake()
        self.waiting += 1
        try:
            yield waiter
        finally:
            self.waiting -= 1
            wait_list.leave(waiter)
            if not wait_list.waiters:
                wait_list.close()
                del self._lists[queue]

    def waiting_for(self, queue: str) -> int:
        wait_list = self._lists.get(queue)
        return 0 if wait_list is None else len(wait_list.waiters)

    def _wake_all(self, _: object) -> None:
        """Wakes all consumers when the node closes or is unavailable, so that they retry and get the error."""
        for wait_list in self._lists.values():
            wait_list.wake(len(wait_list.waiters))
