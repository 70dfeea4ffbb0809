"""Removes due hash fields that no command touches, while this node leads.

The check runs at each pulse (`raft.runtime.pulse`), so it needs no timer and follows a wall clock that jumps. Every
replica has the index of the deadlines, so a new leader simply continues.
"""

from itertools import islice

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.request_limits import limits_of

from .batch import EXPIRE_FIELDS
from .forwarder import Forwarder
from .messages import CommandRequest

#: Maximum number of hashes in one request. The writer runs as many of them as fit into one batch.
HASHES_MAX = 100


class FieldSweeper:
    def __init__(self, context: NodeContext, forwarder: Forwarder) -> None:
        self._forwarder = forwarder
        self._context = context
        self._node = replica_of(context)
        self._is_sweeping = False
        self._node.on_pulse(self._on_pulse)

    def _on_pulse(self) -> None:
        if self._node.machine.inner.store.field_deadlines.keys and not self._is_sweeping and self._next_request():
            self._is_sweeping = True
            self._context.background.start("remove due hash fields", self._sweep())

    def _next_request(self) -> CommandRequest | None:
        if (
            not self._node.leads
            or not self._node.machine.has_state
            or self._context.host_state.wall_clock.is_disputed()
        ):
            return None
        due = map(
            key_in, self._node.machine.inner.store.field_deadlines.due(self._context.host_state.wall_clock.now_ms())
        )
        # The limit may have been lowered. No command can use a longer key then, and it must not hold up the others.
        key_bytes = limits_of(self._context).key_bytes
        commands = ([EXPIRE_FIELDS, b"%d" % database, key] for database, key in due if len(key) <= key_bytes)
        request = CommandRequest([*islice(commands, HASHES_MAX)])
        return request if request.commands else None

    async def _sweep(self) -> None:
        try:
            while request := self._next_request():
                outcomes = await self._forwarder.submit(request).answered
                if any(isinstance(each, Exception) for each in outcomes):
                    # The next pulse tries again.
                    return
        finally:
            self._is_sweeping = False
