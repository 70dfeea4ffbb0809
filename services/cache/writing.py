"""How the cache is written, and what this node may serve after it.

    a value, whatever was there   shares an entry of the log with the others of the same turn (`WriteBatcher`)
    all else                      is an entry of its own

An entry costs three nodes much the same for one value as for twenty: its record on each disk, its place in messages,
its turn in the machine.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.api.call import Call
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Commit, Put, PutItem, PutMany
from mufakat_server.services.cache.replicated.directory import M
from mufakat_server.services.cache.replicated.machine import keys_of
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.replicated.envelope import propose

#: Values that share an entry; a larger one has its own.
SHARED_BYTES_MAX = 32 << 10


async def write(call: Call, command: Any) -> dict[str, Any]:
    """The machine's answer to a command that changes lines. What it wrote, this node serves from now on.

    Raises: as `Call.replicate`.
    """
    # Where the data of the group is damaged here, this says so, and there is nothing of what follows.
    call.node()
    write_batcher: WriteBatcher = call.context.parts[WriteBatcher]
    is_plain = type(command) is Put and command.if_version is None and command.lease is None
    if is_plain and call.given_key is None and not call.is_behind_others():
        item = (command.key, command.value, command.ttl_ms, None)
        return await asyncio.shield(write_batcher.write((*item, command.tags) if command.tags else item))
    write_batcher.close()
    return _settled(call.context, command, await call.replicate(command))


class WriteBatcher:
    """Writes values that came in the same turn of the loop as one entry.

    An entry holds each key once, so each writer gets the version of its own value.
    """

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        #: What takes in further values until the loop has heard everybody whose request had come.
        self._open: _Entry | None = None

    def close(self) -> None:
        """Propose the values that wait. Who asked before, perhaps on the same stream, is first in the log, too."""
        if self._open is not None:
            self._propose(self._open)

    def write(self, item: PutItem) -> "asyncio.Future[dict[str, Any]]":
        """Write a value. The machine's answer is for others, too: await it behind `asyncio.shield`. Its error is one
        that `Call.replicate` raises."""
        entry = self._open
        if entry is None or not entry.has_room(item):
            self.close()
            entry = self._open = _Entry()
            asyncio.get_running_loop().call_soon(self._propose, entry)
        entry.bytes += len(item[1])
        entry.items[item[0]] = item
        return entry.answer

    def _propose(self, entry: "_Entry") -> None:
        if self._open is not entry:
            return
        self._open = None
        items, node_id = tuple(entry.items.values()), self._context.node_id
        command: Put | PutMany = PutMany(items, node_id)
        if len(items) == 1:
            key, value, ttl_ms, _, *rest = items[0]
            command = Put(key, value, node_id, ttl_ms, tags=rest[0] if rest else ())
        try:
            answer = propose(self._context.nodes[GROUP], command)
        except Exception as error:
            entry.answer.set_exception(error)
        else:
            self._context.background.start("write values", self._settle(entry, command, answer))

    async def _settle(
        self, entry: "_Entry", command: Put | PutMany, answer: Coroutine[Any, Any, dict[str, Any]]
    ) -> None:
        try:
            entry.answer.set_result(_settled(self._context, command, await answer))
        except asyncio.CancelledError:
            entry.answer.set_exception(OutcomeUnknown("this node stopped meanwhile"))
            raise
        except Exception as error:
            entry.answer.set_exception(error)


class _Entry:
    """What is written together, and what becomes of it."""

    __slots__ = ("answer", "bytes", "items")

    def __init__(self) -> None:
        self.items: dict[str, PutItem] = {}
        #: Bytes of all values.
        self.bytes = 0
        self.answer: asyncio.Future[dict[str, Any]] = asyncio.get_running_loop().create_future()

    def has_room(self, item: PutItem) -> bool:
        """Whether another value fits into the entry."""
        return (
            self.bytes + len(item[1]) <= SHARED_BYTES_MAX
            and len(self.items) < KEYS_MAX
            and item[0] not in self.items
        )


def _settled(context: NodeContext, command: Any, answer: dict[str, Any]) -> dict[str, Any]:
    """To be called with the machine's answer as soon as it is there; returns it."""
    if answer["ok"]:
        # A commit also names keys that it only compares.
        keys = [key for key, *_ in command.changes] if isinstance(command, Commit) else keys_of(command)
        context.metrics.served.cache_writes += len(keys)
        if answer.get("state") == M:
            coherence = context.parts[Coherence]
            for key in keys:
                coherence.grant(key, answer["version"])
    elif answer["reason"] == "lease_lost":
        context.metrics.cache_leases_lost_total.add()
    return answer
