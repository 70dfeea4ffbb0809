"""Limits the number of a service's watches at one node, and the memory of their unread changes.

A change is stored once, however many watches have yet to send it. If all unread changes exceed `watch_bytes_max`,
the watch that has sent nothing for the longest time loses its changes. So a stalled client does not harm the others.
"""

import asyncio
from abc import ABC, abstractmethod
from collections import OrderedDict, deque
from sys import getsizeof
from typing import Any

from mufakat_server.common.loop_budget import WAKEUP_BUDGET, LoopBudget
from mufakat_server.common.settings.config import Settings
from mufakat_server.raft.errors import RaftError

from .call import Call
from .errors import refused

#: Idle time after which a watch sends a heartbeat over plain HTTP. Clients and proxies rely on it.
HEARTBEAT_SECONDS = 10.0
#: Maximum number of events that are encoded for clients before yielding to the event loop. This takes 1 to 2 ms.
EVENTS_PER_SLICE_MAX = 200
#: Memory of one place in a watch's buffer, rounded up.
PLACE_BYTES = 9


class Watches:
    """The limits and budgets that all watches of one service share."""

    def __init__(self, settings: Settings) -> None:
        self.settings = settings
        self.count = 0
        #: The usage of `watchers_max`: the sum of the watches' weights.
        self.weight = 0
        #: The usage of `watch_bytes_max`.
        self.unread_bytes = 0
        #: The watches with unread changes. The first has sent nothing for the longest time.
        self.behind: OrderedDict[Watch[Any], None] = OrderedDict()
        #: One change may wake thousands of watches. These budgets spread their work over several loop iterations.
        self.waking = LoopBudget(WAKEUP_BUDGET)
        self.sending = LoopBudget(EVENTS_PER_SLICE_MAX)

    def admit(self, *texts: str | None) -> int:
        """Counts a new watch that keeps `texts` in memory, and returns its weight.

        Raises:
            ApiError: 429 if this node has too many watchers.
        """
        weight, limit = 1 + sum(map(getsizeof, texts)) // 1024, self.settings.watchers_max
        if self.weight + weight > limit:
            detail = (
                f"This node has reached its limit of {limit} watchers (MUFAKAT_WATCHERS_MAX); try another node, or "
                "raise the setting."
            )
            raise refused("quota", detail, limit="node_watchers_max", limit_value=limit)
        self.count += 1
        self.weight += weight
        return weight


class Unread[Item]:
    """A change in the buffers of one or more watches. It counts against the limit until the last one drops it.

    Python's reference count finds that moment. A count of our own would need a step for each change of a dropped
    buffer, and many stalled watches can drop millions of changes at once.
    """

    __slots__ = ("__weakref__", "_bytes", "_watches", "item")

    def __init__(self, watches: Watches, item: Item, size: int) -> None:
        self.item = item
        self._watches = watches
        self._bytes = size
        watches.unread_bytes += size

    def __del__(self) -> None:
        self._watches.unread_bytes -= self._bytes


class Watch[Item](ABC):
    """One client's watch and its unread changes. The owner must call `close`.

    Args:
        texts: the parts of the request that the watch keeps in memory, such as its key.

    Raises:
        ApiError: 429 if this node has too many watchers.
    """

    __slots__ = ("_news", "_unread", "_watches", "_weight", "ended")

    def __init__(self, watches: Watches, *texts: str | None) -> None:
        self._weight = watches.admit(*texts)
        self._watches = watches
        #: The reason why this node can no longer report changes.
        self.ended: RaftError | None = None
        #: None instead of an empty deque, which would keep up to 9 KiB.
        self._unread: deque[Unread[Item]] | None = None
        self._news: asyncio.Future[None] | None = None

    @abstractmethod
    def on_overflow(self) -> None:
        """Called when the node needs the memory of the unread changes. It must call `clear`."""

    @property
    def size(self) -> int:
        return len(self._unread or ())

    @property
    def oldest(self) -> Item | None:
        return self._unread[0].item if self._unread else None

    def add(self, change: Unread[Item]) -> None:
        watches = self._watches
        if self._unread is None:
            self._unread = deque()
            watches.behind[self] = None
        self._unread.append(change)
        watches.unread_bytes += PLACE_BYTES
        self.wake()
        while watches.unread_bytes > watches.settings.watch_bytes_max and watches.behind:
            next(iter(watches.behind)).on_overflow()

    def pop(self) -> Item:
        assert self._unread, "the caller has checked that a change is unread"
        item = self._unread.popleft().item
        self._watches.unread_bytes -= PLACE_BYTES
        if self._unread:
            self._watches.behind.move_to_end(self)
        else:
            self.clear()
        return item

    def clear(self) -> None:
        if self._unread is not None:
            self._watches.unread_bytes -= PLACE_BYTES * len(self._unread)
            self._unread = None
            del self._watches.behind[self]

    def close(self) -> None:
        self.clear()
        self._watches.count -= 1
        self._watches.weight -= self._weight

    def end(self, error: RaftError) -> None:
        self.ended = error
        self.wake()

    def wake(self) -> None:
        news, self._news = self._news, None
        if news is not None:
            self._watches.waking.wake(news)

    async def wait(self, call: Call[Any]) -> None:
        """Waits for `wake`, or until a heartbeat is due. A stream has its own pings, so its watches need no timer."""
        loop = asyncio.get_running_loop()
        self._news = loop.create_future()
        timer = None if call.stays_connected else loop.call_later(HEARTBEAT_SECONDS, self.wake)
        try:
            await self._news
        finally:
            self._news = None
            if timer is not None:
                timer.cancel()
