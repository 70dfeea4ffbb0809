"""Answers the `GET`s of missing keys together, with one ReadIndex request and one task for all of them.

Programs that cache with Redis read many missing keys. A task for each would cost more than the ReadIndex round.
"""

import asyncio
from functools import partial
from typing import Any

from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.request_limits import limits_of

from .staging.call import RedisCall

#: The reply or the error of a command, as from `Forwarder.submit`. It is empty if the command must still run.
Outcomes = list[Any]
#: The name of each key, and the future of its read.
Reads = list[tuple[str, asyncio.Future[Outcomes]]]


class Misses:
    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = replica_of(context)
        self._coherence = local_cache(context).coherence
        self._call = RedisCall(context, "")
        #: The reads that have no ReadIndex request yet. A request proves nothing for a read that began after it.
        self._waiting: Reads = []

    def submit(self, call: RedisCall, key: bytes, name: str) -> asyncio.Future[Outcomes] | None:
        """Starts a `GET` of the key with this `name` in the cache. Returns None if the replica has the key, or if the
        command may have to wait or be rejected for another reason."""
        context = self._context
        if context.starting or not self._node.machine.has_state or self._coherence.store.has(name):
            return None
        if self._coherence.is_sharing and self._node.may_serve_locally():
            # A sharer needs no ReadIndex round.
            return None
        if len(key) > limits_of(context).key_bytes or (call.is_limited and not key.startswith(call.key_prefixes)):
            return None
        if not self._waiting:
            task = context.background.start("confirm that keys are missing", self._confirm())
            task.add_done_callback(partial(self._on_ended, self._waiting))
        answered: asyncio.Future[Outcomes] = asyncio.get_running_loop().create_future()
        self._waiting.append((name, answered))
        return answered

    async def _confirm(self) -> None:
        reads, self._waiting = self._waiting, []
        try:
            await self._call.linearizable()
            absent = [self._coherence.is_surely_absent(name) for name, _ in reads]
        except Exception as error:
            _fail(reads, error)
            return
        local_cache(self._context).sharing.count_remote_reads(sum(absent))
        self._context.metrics.served.cache_reads += sum(absent)
        self._context.metrics.cache_miss_total.add(sum(absent))
        for (_, answered), is_absent in zip(reads, absent, strict=True):
            answered.set_result([None] if is_absent else [])

    def _on_ended(self, reads: Reads, task: asyncio.Task[None]) -> None:
        """Fails the reads of a cancelled task. A stopping node can cancel the task before its first step."""
        if task.cancelled():
            if self._waiting is reads:
                self._waiting = []
            _fail(reads, refused("stopping"))


def _fail(reads: Reads, error: Exception) -> None:
    for _, answered in reads:
        answered.set_result([error])
