"""Combines the unconditional writes of one event loop iteration into one log entry.

Batching helps because most of the cost is per entry, not per value: a disk record, replication, and an `apply` call.
"""

import asyncio
from collections.abc import Coroutine
from typing import Any

from mufakat_server.raft.errors import OutcomeUnknown
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose

from .. import GROUP
from ..replicated.commands import KEYS_MAX, ConditionalWrite, Delete, EditLine, Incr, Put, PutItem, PutMany
from ..replicated.directory import M
from ..replicated.results import WriteResult
from .coherence import Coherence

#: Maximum total size of the keys and values in a batched entry. A larger value gets its own entry.
BATCH_BYTES_MAX = 32 << 10
#: A batch has the deadline of its first write. The deadlines of its other writes differ by at most this much.
DEADLINES_APART_MS_MAX = 100
#: The quota of protected lines is nearly used up if less than its `1 / NEARLY_FULL_DIVISOR` is free.
NEARLY_FULL_DIVISOR = 16
#: At a sharer, a batch waits at most this long for the results of earlier batches.
BATCH_WAIT_S_MAX = 0.01

WriteCommand = Put | PutMany | ConditionalWrite | Delete | Incr | EditLine


class WriteBatcher:
    """All values of an entry get the same version number, so a second write of a key must start a new entry.

    At a node that shares every line, writes arrive singly between the reads. Their entries would take the CPU time
    that the reads need. So a batch there stays open until the earlier batches have their results.

    A batch is rejected as a whole. So a protected value gets its own entry while its quota is nearly used up.
    """

    def __init__(self, context: NodeContext, coherence: Coherence) -> None:
        self._context = context
        self._coherence = coherence
        #: The batch that is collecting writes.
        self._open: _Batch | None = None
        self._unanswered = 0

    def close(self) -> None:
        """Proposes the open batch now. Call this before proposing another write, to keep the order of requests."""
        if self._open is not None:
            self._propose(self._open)

    def write(self, item: PutItem, deadline_ms: int = 0, *, is_copy: bool = False) -> asyncio.Future[WriteResult]:
        """Adds a write to the open batch, and returns a future with the result or an error of `Call.replicate`.
        Cancelling the future does not cancel the write."""
        entry, loop = self._open, asyncio.get_running_loop()
        if entry is None or not entry.fits(item, deadline_ms) or self._must_part(entry, is_copy):
            self.close()
            entry = self._open = _Batch(deadline_ms)
            if self._unanswered and self._coherence.is_sharing:
                loop.call_later(BATCH_WAIT_S_MAX, self._propose, entry)
            else:
                loop.call_soon(self._propose, entry)
        entry.bytes += len(item[0]) + len(item[1])
        if is_copy:
            entry.copies.append(len(entry.items))
        entry.items[item[0]] = item
        result: asyncio.Future[WriteResult] = loop.create_future()
        entry.results.append(result)
        return result

    def _must_part(self, entry: _Batch, is_copy: bool) -> bool:
        """Returns True if the rejection of one value could make the others of the batch fail."""
        if entry.has_room or (is_copy and len(entry.copies) == len(entry.items)):
            return False
        machine = self._context.nodes[GROUP].machine
        if machine.has_state:
            store = self._coherence.store
            quotas = store.protected_quota("lines_max"), store.policy.quota(store.bytes_max())
            usage = zip(store.protected_usage(), quotas, strict=True)
            entry.has_room = all([used < quota - quota // NEARLY_FULL_DIVISOR for used, quota in usage])
        return not entry.has_room

    def on_result(self, command: WriteCommand, result: WriteResult) -> WriteResult:
        """Updates the metrics and lets this node serve the written values locally. Call this when the result
        arrives."""
        if result["ok"]:
            if isinstance(command, ConditionalWrite | PutMany):
                keys = [
                    each[0] for each in (command.changes if isinstance(command, ConditionalWrite) else command.items)
                ]
            else:
                keys = [command.key]
            self._context.metrics.served.cache_writes += len(keys)
            if result.get("state") == M:
                self._coherence.grant_all(keys, result["version"])
        elif result["reason"] == "lease_lost":
            self._context.metrics.cache_leases_lost_total.add()
        return result

    def _propose(self, entry: _Batch) -> None:
        if self._open is not entry:
            return
        self._open = None
        items, node_id = tuple(entry.items.values()), self._context.node_id
        command: Put | PutMany = PutMany(items, node_id, tuple(entry.copies))
        if len(items) == 1:
            key, value, ttl_ms, _, *rest = items[0]
            command = Put(key, value, node_id, ttl_ms, tags=rest[0] if rest else (), is_copy=bool(entry.copies))
        try:
            result = propose(self._context.nodes[GROUP], command, deadline_ms=entry.deadline_ms)
        except Exception as error:
            entry.fail(error)
        else:
            self._unanswered += 1
            self._context.background.start("write values", self._settle(entry, command, result))

    async def _settle(self, entry: _Batch, command: Put | PutMany, result: Coroutine[Any, Any, WriteResult]) -> None:
        try:
            entry.complete(self.on_result(command, await result))
        except asyncio.CancelledError:
            entry.fail(OutcomeUnknown("this node stopped before the outcome was known"))
            raise
        except Exception as error:
            entry.fail(error)
        finally:
            self._unanswered -= 1
            if not self._unanswered:
                self.close()


class _Batch:
    __slots__ = ("bytes", "copies", "deadline_ms", "has_room", "items", "results")

    def __init__(self, deadline_ms: int) -> None:
        self.deadline_ms = deadline_ms
        self.items: dict[str, PutItem] = {}
        #: The positions of the items that are copies.
        self.copies: list[int] = []
        self.bytes = 0
        #: True once the quota of protected lines was found to have room.
        self.has_room = False
        #: Each writer has its own future, so that a cancelled writer does not affect the others.
        self.results: list[asyncio.Future[WriteResult]] = []

    def complete(self, result: WriteResult) -> None:
        for future in self.results:
            if not future.done():
                future.set_result(result)

    def fail(self, error: Exception) -> None:
        for future in self.results:
            if not future.done():
                future.set_exception(error)
        # The error's traceback refers to this batch. The cycle would keep the values until a full garbage collection.
        self.results.clear()

    def fits(self, item: PutItem, deadline_ms: int) -> bool:
        return (
            self.bytes + len(item[0]) + len(item[1]) <= BATCH_BYTES_MAX
            and len(self.items) < KEYS_MAX
            and item[0] not in self.items
            and abs(deadline_ms - self.deadline_ms) <= DEADLINES_APART_MS_MAX
        )
