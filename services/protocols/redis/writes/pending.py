"""Holds a request of a local client until its reply may leave."""

import asyncio
from collections.abc import Callable, Mapping, Set
from typing import Any

from msgspec import Struct

from mufakat_server.common.system.runtime import settle
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.tables.kept_replies import Replied

from .late_replies import LATE_MS, catch_up, correct, is_lost
from .messages import CommandRequest, Reply, outcomes_of

#: Arguments: the version of each key read, the keys changed, and the write's log index.
OnDone = Callable[[Mapping[str, int], Set[str], int], None]


class Pending(Struct, eq=False):
    request: CommandRequest
    answered: asyncio.Future[list[Any]]
    on_done: OnDone | None
    #: The local time at which the request was submitted, and at which it was last queued.
    submitted_ms: int
    since_ms: int
    #: True if the request should not run any more.
    is_withdrawn: bool = False

    def fail(self, error: Exception) -> None:
        settle(self.answered, [error] * (1 if self.request.is_transaction else len(self.request.commands)))

    def answer(self, context: NodeContext, replied: Replied, reply: Reply) -> None:
        """Completes the request. Call this once `replied.index` is released."""
        if reply.expiring:
            waited_ms = context.nodes[GROUP].now_ms() - self.since_ms
            if waited_ms >= LATE_MS and any(each.ttl_ms <= waited_ms for each in reply.expiring):
                context.background.start("check a late reply", self._answer_late(context, replied, reply))
                return
        self._finish(context, replied, reply, True)

    async def _answer_late(self, context: NodeContext, replied: Replied, reply: Reply) -> None:
        is_current = False
        try:
            is_current = await catch_up(context.nodes[GROUP])
        finally:
            self._finish(context, replied, reply, is_current)

    def _finish(self, context: NodeContext, replied: Replied, reply: Reply, is_current: bool) -> None:
        outcomes = outcomes_of(reply, replied.pieces[1:], is_transaction=self.request.is_transaction)
        if reply.expiring:
            node = replica_of(context)
            is_current = is_current and node.machine.has_state
            waited_ms = node.now_ms() - self.since_ms
            lost = [each for each in reply.expiring if is_lost(node, replied, each, waited_ms, is_current)]
            if lost:
                correct(outcomes, lost, self.request.protocol, is_late=waited_ms >= LATE_MS)
        if self.on_done is not None and reply.tracked is not None:
            self.on_done(reply.tracked[0], set(reply.tracked[1]), replied.index)
        settle(self.answered, outcomes)
