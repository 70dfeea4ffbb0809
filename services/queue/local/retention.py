"""Reports the messages that a change of settings removes, to the client and to the audit log.

The state machine removes them gradually, so it cannot report their number. The node that serves the request counts
them in a copy of the messages from just before the change.
"""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable
from heapq import heappop, heappush
from math import inf

from msgspec import Struct

from mufakat_server.common.shielding import shield
from mufakat_server.services.base.api.audit import AuditEntry, result_of
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.replicated.command import CommandResult

from ..replicated.indexes.queue import Queue
from ..replicated.machine import QueueMachine
from ..replicated.model.commands import Configure
from ..replicated.model.messages import DEAD, IN_FLIGHT, Message
from ..replicated.model.settings import QueueSettings
from ..replicated.storage.cutoffs import NO_CUTOFF
from ..replicated.storage.store import QueueStore
from .sweeping import wait_old_deletes

#: Number of messages that are checked before other tasks can run.
MESSAGES_PER_SLICE = 2_000

_SETTINGS = ("message_ttl_ms", "dead_ttl_ms", "max_dead", "max_dead_bytes")


class Removals(Struct):
    """The effect of new settings on the existing messages. `messages` and `dead` count the messages and the dead
    letters that are lost immediately. `expiring` counts the others that will expire earlier than before."""

    messages: int = 0
    dead: int = 0
    expiring: int = 0

    def __bool__(self) -> bool:
        return bool(self.messages or self.dead or self.expiring)


class Reduction:
    """A queue at one moment, together with settings that retain fewer messages."""

    def __init__(self, store: QueueStore, queue: Queue, settings: QueueSettings, now_ms: int, version: int) -> None:
        self._before, self._after = Queue(queue.name, queue.settings), Queue(queue.name, settings)
        self._messages = store.messages.copy()
        self._count = len(queue)
        #: Lower serials are leftovers of a deleted queue with the same name.
        self._serial_min = store.cutoffs.get(queue.name, NO_CUTOFF).deleted
        self._now_ms = now_ms
        self._version = version

    async def removals(self) -> Removals:
        found = Removals()
        #: A heap of the dead letters that have not expired, in the order in which the limits drop them.
        kept: list[tuple[int, int, int, bool]] = []
        kept_bytes = 0
        async for message_id, message in self._each():
            before_ms = self._before.expires_ms(message, self._version) or inf
            after_ms = self._after.expires_ms(message, self._version) or inf
            if before_ms <= self._now_ms:
                continue
            if after_ms > self._now_ms or message.state == IN_FLIGHT:
                found.expiring += after_ms < before_ms
                if message.state == DEAD:
                    heappush(kept, (message.since_ms, message_id, message.counted_bytes, after_ms < before_ms))
                    kept_bytes += message.counted_bytes
            elif message.state == DEAD:
                found.dead += 1
            else:
                found.messages += 1
        limits = self._after.settings.dead_limits(self._version)
        while limits.is_exceeded(len(kept), kept_bytes):
            _, _, size, is_expiring = heappop(kept)
            kept_bytes -= size
            found.dead += 1
            found.expiring -= is_expiring
            if not len(kept) % MESSAGES_PER_SLICE:
                await asyncio.sleep(0)
        return found

    async def _each(self) -> AsyncIterator[tuple[int, Message]]:
        left = self._count
        for scanned, (message_id, message) in enumerate(self._messages.items(), 1):
            if not left:
                return
            if message.queue == self._before.name and message.serial(message_id) >= self._serial_min:
                left -= 1
                yield message_id, message
            if not scanned % MESSAGES_PER_SLICE:
                await asyncio.sleep(0)


async def preview(call: Call[QueueMachine], command: Configure) -> Removals:
    """Returns what the command would remove now."""
    reduction = await _reduction_of(call, command)
    return Removals() if reduction is None else await reduction.removals()


async def configure_audited(
    call: Call[QueueMachine],
    command: Configure,
    replicate: Callable[[Configure], Awaitable[CommandResult]],
    operation: str,
    request: object,
) -> tuple[CommandResult, Removals]:
    """Replicates the command. If it lowers a TTL or a dead-letter limit, writes `operation` and `request` to the
    audit log. Returns the result, and the effect on the existing messages."""
    await wait_old_deletes(call, command.queue)
    reduction = await _reduction_of(call, command)
    if reduction is None:
        return await replicate(command), Removals()
    entry = AuditEntry(call.token, call.asked_from, call.protocol, operation, request)
    try:
        result = await replicate(command)
    except BaseException as error:
        entry.result = result_of(error)
        if entry.result == "outcome_unknown":
            call.context.background.start("audit settings", _audit(entry, reduction))
        raise
    if not result["ok"] or "replayed" in result:
        return result, Removals()
    # A client must not avoid the audit log by disconnecting during the count.
    return result, await shield(call.context.background.start("audit settings", _audit(entry, reduction)))


async def _audit(entry: AuditEntry, reduction: Reduction) -> Removals:
    try:
        removals = await reduction.removals()
        entry.response = {"removes": removals}
        return removals
    finally:
        entry.write()


async def _reduction_of(call: Call[QueueMachine], command: Configure) -> Reduction | None:
    """Returns None unless the command lowers a TTL or a dead-letter limit of an existing queue."""
    if all(getattr(command, name) is None for name in _SETTINGS):
        return None
    store = (await call.linearizable()).store
    queue = store.queues.get(command.queue)
    if queue is None:
        return None
    version = call.node().machine.version
    settings = queue.settings.changed_by(command, version)
    pairs = zip(_retained(settings, version), _retained(queue.settings, version), strict=True)
    if all(new >= old for new, old in pairs):
        return None
    return Reduction(store, queue, settings, call.node().cluster_time_ms(), version)


def _retained(settings: QueueSettings, version: int) -> list[float]:
    limits = settings.message_ttl_ms or None, *settings.dead_limits(version)
    return [inf if each is None else each for each in limits]
