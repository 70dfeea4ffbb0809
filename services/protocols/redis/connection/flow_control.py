"""Decides when a Redis connection reads, and reports its input and its replies to the node's budgets.

A connection stops reading while a command runs, or while it waits for memory. But it *reads ahead* while the client
does not read its replies, because many libraries send a whole pipeline before they read the first reply.
"""

import asyncio
from math import inf
from typing import Any

from mufakat_server.common.system.runtime import settle
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.node.response_budget import LIMIT_NAME, SMALL_BYTES_MAX, Hold
from mufakat_server.services.cache.request_limits import limits_of

from ..client_state.memory_budget import FREE_BYTES
from ..parts import local_redis
from ..resp.parser import ARGUMENTS_PER_ITEM, TOO_LARGE, CommandParser
from ..resp.replies import RedisError, estimated_bytes
from ..session import Session
from ..table import Arguments, find

#: Maximum bytes that a connection reads ahead.
READ_AHEAD_BYTES_MAX = 256 << 20
#: During a blocking command such as `BLPOP`, up to this many further bytes are read, to notice a disconnect.
BLOCKED_BYTES_MAX = 1 << 20
#: Maximum size of a command, and of the input that is read ahead, before the client has authenticated.
UNAUTHENTICATED_BYTES_MAX = 256 << 10
#: Memory overhead per watched key.
WATCHED_OVERHEAD_BYTES = 300
#: The reply to a write cannot wait. If it has over `FREE_BYTES`, and the others hold this multiple of the budget
#: for responses, its client is disconnected.
OVERDRAFT_FACTOR_MAX = 2

log = SparseLog(get_logger("services.redis"))


class FlowControl:
    """The flow control of one connection, and its account in the budget. Nothing else pauses or resumes reading.

    The argument `is_serving` of the methods is True while a command runs.
    """

    __slots__ = (
        "_budget", "_output", "_parser", "_queued_bytes", "_reads_until", "_reservation", "_responses",
        "_session", "_transport", "expected_bytes", "hold",
    )  # fmt: skip

    def __init__(self, session: Session, transport: asyncio.Transport, parser: CommandParser) -> None:
        self._session = session
        self._transport = transport
        self._parser = parser
        self._output = session.output
        self._budget = local_redis(session.call.context).budget
        self._responses = session.call.context.responses
        #: Counts the replies in the backlog, or the reply to a read that has waited for the budget.
        self.hold = session.call.hold = Hold(self._responses, self._output.reader, session.call.group)
        # A Redis command has no deadline.
        session.call.waits_until_s = inf
        #: While a command runs, reading pauses once the total of bytes received on this connection exceeds this.
        self._reads_until = 0
        #: The memory of the open transaction when the running command began. It is still in use during `EXEC`.
        self._queued_bytes = 0
        #: The wait for memory for more input.
        self._reservation: asyncio.Future[None] | None = None
        #: The size of the reply to the next command, if it is known in advance.
        self.expected_bytes = 0

    @property
    def delays_others(self) -> bool:
        """True if this connection holds memory that other connections wait for."""
        return bool(self._budget.waiting) and self in self._budget.held

    @property
    def uses_budget(self) -> bool:
        """True if this connection holds memory or waits for it. Other connections can then change its `progress`."""
        return self in self._budget.held or self in self._budget.waiting

    def progress(self, *, is_serving: bool) -> tuple[object, int] | None:
        """Returns the kind of the current transfer and its byte count, by which the listener detects slow clients.
        Returns None if the server is not waiting for the client."""
        if self in self._budget.waiting:
            return None
        is_paused, written = self._output.is_paused, self._output.reader.written_bytes
        position = self._parser.total_bytes + written - self._transport.get_write_buffer_size()
        if self.delays_others and (is_paused or not is_serving or self._session.waiter is not None):
            return "memory", position
        if is_paused or self._transport.is_closing():
            return "replies", position
        return ("command", position) if not is_serving and self._parser.has_input else None

    def continue_reading(self, *, is_serving: bool) -> None:
        """Reads more input as soon as the limits allow it."""
        transport, needs_budget = self._transport, self.record_memory()
        if transport.is_closing():
            return
        if is_serving and (self._reservation or self._parser.unparsed_bytes >= _read_ahead_max(self._session)):
            transport.pause_reading()
        elif not needs_budget:
            transport.resume_reading()
        else:
            transport.pause_reading()
            self._budget.request(self, lambda: None if transport.is_closing() else transport.resume_reading())

    def on_input_while_serving(self) -> None:
        if self._output.is_paused:
            self.continue_reading(is_serving=True)
        elif self._parser.total_bytes > self._reads_until:
            self._transport.pause_reading()

    def read_while_blocked(self) -> None:
        if self._parser.unparsed_bytes < BLOCKED_BYTES_MAX:
            self._reads_until = self._parser.total_bytes + BLOCKED_BYTES_MAX - self._parser.unparsed_bytes
            self._transport.resume_reading()

    async def wait_drained(self) -> None:
        """Waits between two commands until the client has read the output, and reads ahead in the meantime."""
        if self._output.is_paused:
            self.continue_reading(is_serving=True)
        if self._output.drained is not None:
            await self._output.drained
        self.count_replies()
        self.record_memory()

    def record_memory(self) -> bool:
        """Updates the budget. Returns True if the connection needs the budget's permission to read more."""
        input_bytes = self._parser.held_bytes + self._queued_bytes
        if input_bytes > FREE_BYTES or self in self._budget.held:
            if input_bytes <= FREE_BYTES and self._reservation is None and self in self._budget.waiting:
                self._budget.waiting.pop(self)()
            self._budget.record(self, input_bytes)
        return input_bytes > FREE_BYTES

    def release_commands(self, *, keeps_last: bool = False) -> None:
        """Stops counting the commands that the parser has returned, because they have their replies."""
        session = self._session
        self._parser.returned_bytes = self._parser.last_bytes if keeps_last else 0
        self._queued_bytes = session.queued_size.memory_bytes
        if session.watch is not None:
            self._queued_bytes += session.watch.size + WATCHED_OVERHEAD_BYTES * len(session.watch.versions)

    def release_all(self) -> None:
        # The connection is part of a reference cycle, so its input would stay until a garbage collection.
        self._parser.clear()
        self._budget.waiting.pop(self, None)
        self._budget.record(self, 0)
        self.hold.resize(0)

    async def run_within_budget(self, arguments: Arguments) -> Any:
        """Runs one command. If there is no memory for the reply to a read, waits and then reads again."""
        session = self._session
        if arguments is TOO_LARGE:
            session.is_aborted = session.queue is not None
            raise _too_large(session)
        size, self.expected_bytes = self.expected_bytes, 0
        if not size:
            reply = await session.answer(arguments)
            if not self._responses.used:
                return reply
            command = find(arguments)
            if not command.is_read or command.on_session or session.call.try_hold(size := estimated_bytes(reply)):
                return reply
            del reply
        if not session.call.try_hold(size):
            await session.call.wait_hold(size)
        return await session.answer(arguments)

    def count_replies(self, *, has_effect: bool = False) -> None:
        """Reports the replies in the backlog to the node's budget. `has_effect` tells that the last one belongs to a
        write, which may have removed its data. The client is disconnected if that reply is far above the budget."""
        size, budget, reader = self._output.backlog_bytes["reply"], self._responses, self._output.reader
        size = size if size > SMALL_BYTES_MAX else 0
        reader.is_pinned = bool(size) and (has_effect or reader.is_pinned)
        if size > FREE_BYTES and not self.hold.size and budget.used > OVERDRAFT_FACTOR_MAX * budget.bytes_max:
            address = self._session.call.asked_from
            log.warning("no memory for the reply to a Redis client", address=address, limit=LIMIT_NAME)
            self._session.is_ending = True
            self._output.abort()
            size = 0
        self.hold.resize(size)

    async def reserve(self) -> None:
        """Waits until the connection may take more memory for its input."""

        def proceed() -> None:
            self.record_memory()
            settle(reservation, None)

        reservation = self._reservation = asyncio.get_running_loop().create_future()
        self._budget.request(self, proceed)
        await reservation
        self._reservation = None


def command_limits(session: Session) -> tuple[int, int]:
    """Returns the limits of the client's next command, in the form that `CommandParser` needs."""
    if _must_authenticate(session):
        return UNAUTHENTICATED_BYTES_MAX, 0
    limits = limits_of(session.call.context)
    return limits.command_bytes, ARGUMENTS_PER_ITEM * limits.items


def _too_large(session: Session) -> RedisError:
    """Returns the error for a command that exceeds `command_limits`."""
    if _must_authenticate(session):
        return RedisError("NOAUTH Authentication required.")
    return RedisError(f"ERR {limits_of(session.call.context).exceeded('command_bytes', 'the command is too large')}")


def _read_ahead_max(session: Session) -> int:
    return UNAUTHENTICATED_BYTES_MAX if _must_authenticate(session) else READ_AHEAD_BYTES_MAX


def _must_authenticate(session: Session) -> bool:
    return session.has_tokens and session.call.token is None
