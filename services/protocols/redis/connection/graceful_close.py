"""Stops serving a Redis connection at a point where the client can safely continue on another node.

A client that loses its connection repeats its whole pipeline or transaction, so the node must not stop inside one.
The protocol does not mark the end of a pipeline, and a pipeline may arrive in parts. But a client starts its next
pipeline only after it has all replies. So the node withholds the last byte of the replies. If the client then stays
quiet for a moment, the pipeline is complete: the node sends that byte and runs no more commands.

    client sends   INCR a  INCR a          INCR a       (quiet)                    INCR a (never runs)
    node replies                   :1  :2          :3            last byte of :3
"""

import asyncio
from collections.abc import Callable
from contextlib import suppress

from mufakat_server.common.system.runtime import settle
from mufakat_server.services.base.api.errors import refused

from ..resp.errors import from_api
from ..resp.parser import CommandParser, ProtocolError
from ..resp.replies import RedisError, encode
from ..session import Session

#: A client is quiet if it sends nothing for two such intervals. One is not enough: after a stall of the event loop,
#: the timer may fire while data is still unread.
QUIET_SECONDS = 0.015
#: These libraries resend a command after a disconnect. They get no error reply, which could make the command fail.
RESENDING_LIBRARIES = (b"go-redis", b"ioredis", b"jedis", b"lettuce", b"node-redis", b"redis-py")
#: On a connection younger than this, the client may not have reported its library name yet.
HANDSHAKE_SECONDS = 0.5
#: The error for the client Redisson, which retries a lock request after `TRYAGAIN`, but not after a stopping node's
#: usual `READONLY`. Redisson reports no library name, so users must set the client name "redisson".
_TRY_AGAIN = RedisError("TRYAGAIN this node is stopping, so the command was not executed")


class Finisher:
    """Sets `session.is_ending` at the next safe point. `is_busy` returns True while a command runs."""

    def __init__(
        self,
        session: Session,
        transport: asyncio.Transport,
        parser: CommandParser,
        is_busy: Callable[[], bool],
        opened_s: float,
    ) -> None:
        self._session = session
        self._transport = transport
        self._parser = parser
        self._is_busy = is_busy
        self._loop = asyncio.get_running_loop()
        self._is_new = self._loop.time() - opened_s < HANDSHAKE_SECONDS
        #: Completes after the last reply.
        self.done: asyncio.Future[None] = self._loop.create_future()
        self._held = b""
        #: True if commands that arrive after the stop get an error reply. Stays False if an earlier command got no
        #: reply: the client would think that the error is for that command, although that command may have run.
        self._rejects = False

    def write(self, replies: bytes) -> None:
        replies = self._held + replies
        self._held = b"" if self._session.is_ending else replies[-1:]
        self._transport.write(replies[: len(replies) - len(self._held)])

    def flush(self) -> None:
        held, self._held = self._held, b""
        if not self._transport.is_closing():
            self._transport.write(held)

    def on_idle(self) -> None:
        """Must be called whenever the connection has run all commands that it has received."""
        if self._session.is_ending:
            self.flush()
            settle(self.done, None)
        else:
            self._loop.call_later(QUIET_SECONDS, self._check_quiet, self._parser.total_bytes, False)

    def on_late_input(self, data: bytes) -> None:
        """Replies with an error to each command that arrives after the stop, unless the client will resend it."""
        if not self._rejects:
            return
        self._parser.feed(data)
        count, self._rejects = 0, False
        with suppress(ProtocolError):
            while self._parser.next() is not None:
                count += 1
            # Stop replying to a client that does not read.
            self._rejects = not self._transport.get_write_buffer_size()
        error = _TRY_AGAIN if self._session.name.startswith(b"redisson") else from_api(refused("stopping"))
        self._transport.write(encode(error, 2) * count)

    def _check_quiet(self, total_bytes: int, was_quiet: bool) -> None:
        session = self._session
        if session.is_ending or self._is_busy() or self._parser.total_bytes != total_bytes:
            return
        if not was_quiet:
            self._loop.call_later(QUIET_SECONDS, self._check_quiet, total_bytes, True)
            return
        self.flush()
        if session.queue is None and not self._parser.has_input:
            session.is_ending = True
            self._rejects = not self._is_new and not session.uses(*RESENDING_LIBRARIES)
            settle(self.done, None)
