"""Proposes cancellations for disconnected clients, and retries each cancellation until it is applied.

A cancellation undoes a request whose client has disconnected, such as a waiting lock request. Like any Raft command,
it can fail or have an unknown outcome. Retrying is safe, because cancellations are idempotent. One log entry holds
many cancellations, so thousands of disconnects during a leader change need only a few entries. A node that stops
proposes its pending cancellations before it exits.
"""

import asyncio
from collections.abc import Callable, Hashable

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.raft.errors import RaftError

from .command import Command
from .envelope import propose
from .replica import Replica

#: Maximum number of cancellations per entry. With the longest names, they fill half of the maximum command size.
CANCELLED_PER_ENTRY_MAX = 500
#: Maximum number of pending cancellations. Above it, the oldest is dropped. Its request then stays in the
#: replicated state until it times out or the leader cancels it.
PENDING_MAX = 100_000
RETRY_S = 0.2

logger = get_logger("services.replicated.withdrawals")


class Cancellations[Item]:
    """The pending cancellations of one kind at one node. Each *item* describes one request to cancel.

    Args:
        command_of: builds the command that cancels several items.
        background: runs the tasks that outlive a request.
        size_of: how much an item counts against `CANCELLED_PER_ENTRY_MAX`. An item is never split over two entries.
    """

    def __init__(
        self,
        node: Replica,
        command_of: Callable[[tuple[Item, ...]], Command],
        background: Background,
        size_of: Callable[[Item], int] = lambda item: 1,
    ) -> None:
        self._node = node
        self._command_of = command_of
        self._background = background
        self._size_of = size_of
        #: The pending items by name, in order of arrival.
        self._items: dict[Hashable, Item] = {}
        self._running: asyncio.Task[None] | None = None
        node.on_stop(self.flush)

    def __len__(self) -> int:
        return len(self._items)

    def add(self, name: Hashable, item: Item) -> None:
        """Schedules a cancellation. It replaces a pending cancellation with the same name."""
        self._items[name] = item
        if len(self._items) > PENDING_MAX:
            del self._items[next(iter(self._items))]
        if self._running is None:
            self._running = self._background.start("cancel", self._run())

    def forget(self, name: Hashable) -> None:
        """Drops a pending cancellation that is no longer needed."""
        self._items.pop(name, None)

    def clear(self) -> None:
        """Drops all pending cancellations. The caller must determine again what needs to be cancelled."""
        self._items.clear()

    async def flush(self) -> None:
        """Waits until all cancellations are confirmed, or the node accepts no more proposals."""
        while self._running is not None:
            await asyncio.wait({self._running})

    async def _run(self) -> None:
        try:
            await self._cancel_all()
        finally:
            # Do not use a done callback for this. It would run later, and an `add` in between would start no task.
            self._running = None

    def _oldest(self) -> list[tuple[Hashable, Item]]:
        """Returns `(name, item)` for the oldest items that fit into one entry, and at least one item."""
        batch: list[tuple[Hashable, Item]] = []
        size = 0
        for name, item in self._items.items():
            size += self._size_of(item)
            if batch and size > CANCELLED_PER_ENTRY_MAX:
                break
            batch.append((name, item))
        return batch

    async def _cancel_all(self) -> None:
        while self._items:
            batch = self._oldest()
            command = self._command_of(tuple(item for _, item in batch))
            try:
                await propose(self._node, command, is_cleanup=True)
            except RaftError as error:
                if error is self._node.closed:
                    logger.info("node left with pending cancellations", command=command.OP, count=len(self._items))
                    return
                await asyncio.sleep(RETRY_S)
                continue
            for name, item in batch:
                if self._items.get(name) == item:
                    del self._items[name]
