"""Wait lists of the consumers that wait at this node for a message.

The lists are not replicated: if the node dies, its clients notice and retry.

- A consumer joins the list before its first dequeue, so it cannot miss a message that becomes ready later.
- Each ready message wakes the first consumer that is still asleep.
- A consumer that leaves with an unused wake-up passes it to the next consumer.
- A wake-up is only a hint. If another consumer takes the message first, the woken consumer keeps its position.
"""

import asyncio
from collections.abc import Iterator
from contextlib import contextmanager

from mufakat_server.common.loop_budget import WOKEN_PER_TURN_MAX, Turns
from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.raft.node import CLOSED_TOPIC, RaftNode
from mufakat_server.services.api.errors import refused
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC

#: Maximum number of waiting consumers per node, over all queues.
WAITING_MAX = 20_000


class Ticket:
    """One consumer in a wait list."""

    __slots__ = ("_future", "_line", "number")

    def __init__(self, line: "ConsumerLine", number: int) -> None:
        self._line = line
        #: Sequence number. A lower number is woken first.
        self.number = number
        self._future: asyncio.Future[None] | None = None

    @property
    def awake(self) -> bool:
        """True if the consumer was woken and has not checked the queue yet."""
        return self.number not in self._line.asleep

    @awake.setter
    def awake(self, awake: bool) -> None:
        if awake:
            self._line.asleep.discard(self.number)
        elif self.awake:
            self._line.asleep.add(self.number)

    def wake(self) -> None:
        self.awake = True
        if self._future is not None:
            self._line.waking.wake(self._future)

    async def wait_woken(self, timeout_s: float) -> bool:
        """Waits for a wake-up and consumes it. Returns False on timeout."""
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


class ConsumerLine:
    """The consumers that wait for one queue. They are woken in order of arrival."""

    def __init__(self, node: RaftNode, queue: str, waking: Turns) -> None:
        self.waking = waking
        self.tickets: dict[int, Ticket] = {}
        #: Sequence numbers of the sleeping consumers.
        self.asleep: SortedSet[int] = SortedSet()
        self._last_number = 0
        self._unsubscribe = node.subscribe("queue:" + queue, self.wake)

    def wake(self, count: int) -> None:
        """Wakes one consumer for each of `count` ready messages."""
        for _ in range(count):
            number = self.asleep.first()
            if number is None:
                return
            self.tickets[number].wake()

    def join(self) -> Ticket:
        """Adds a waiter at the end of the list."""
        number = self._last_number = self._last_number + 1
        ticket = self.tickets[number] = Ticket(self, number)
        self.asleep.add(number)
        return ticket

    def leave(self, ticket: Ticket) -> None:
        was_awake = ticket.awake
        del self.tickets[ticket.number]
        self.asleep.discard(ticket.number)
        if was_awake:
            self.wake(1)

    def close(self) -> None:
        self._unsubscribe()


class WaitingRoom:
    """The wait lists of all queues on one node."""

    def __init__(self, node: RaftNode) -> None:
        self._node = node
        node.subscribe(CLOSED_TOPIC, self._wake_all)
        node.subscribe(LEADERLESS_TOPIC, self._wake_all)
        #: Limits the wake-ups per event loop iteration. One entry can add 1,000 messages, and each woken consumer
        #: proposes a dequeue.
        self._waking = Turns(WOKEN_PER_TURN_MAX)
        self._lines: dict[str, ConsumerLine] = {}
        #: Number of consumers in all wait lists.
        self.waiting = 0

    @contextmanager
    def place(self, queue: str) -> Iterator[Ticket]:
        """Keeps a waiter in the wait list of `queue` during the `with` block.

        Raises ApiError 429 if too many consumers wait at this node.
        """
        if self.waiting >= WAITING_MAX:
            raise refused("quota", f"{WAITING_MAX} consumers wait at this node already; ask another node.")
        line = self._lines.get(queue)
        if line is None:
            line = self._lines[queue] = ConsumerLine(self._node, queue, self._waking)
        ticket = line.join()
        if self._node.closed is not None:
            # This consumer missed `_wake_all`. Wake it, so that it also retries and gets the error.
            ticket.wake()
        self.waiting += 1
        try:
            yield ticket
        finally:
            self.waiting -= 1
            line.leave(ticket)
            if not line.tickets:
                line.close()
                del self._lines[queue]

    def waiting_for(self, queue: str) -> int:
        """Returns the number of consumers that wait for `queue`."""
        line = self._lines.get(queue)
        return 0 if line is None else len(line.tickets)

    def _wake_all(self, _: object) -> None:
        """Wakes all consumers when the node closes or has no leader, so that they retry and get the error."""
        for line in self._lines.values():
            line.wake(len(line.tickets))
