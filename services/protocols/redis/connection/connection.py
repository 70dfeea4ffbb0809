"""Handles one Redis client connection: reads commands and writes their replies in order.

A command takes one of three paths:

    a read of a locally cached key  gets its reply at once, without an asyncio task
    commands that write keys        run in a batch that is replicated as one log entry, usually without a task; a
                                    `GET` of a missing key waits for its ReadIndex round in the same way
    all other commands              run in an asyncio task, which ends when no command is left

While the client does not read its replies, the connection runs no commands.

The connection decides what runs next. Its parts do the rest, and each uses only those below it:

    `LocalHits`, `Responder`  build the replies, and record them in the metrics
    `FlowControl`             pauses and resumes reading, and reports the memory to the node's budget
    `Output`                  buffers and writes replies and push messages
"""

import asyncio
from collections.abc import Callable
from functools import partial
from time import perf_counter
from typing import Any, cast

from mufakat_server.common.net.connection_usage import Usage
from mufakat_server.common.system.runtime import settle
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.cache.local.parts import local_cache

from ..client_state.memory_budget import FREE_BYTES
from ..client_state.output import HELD_BYTES_MAX, Output
from ..parts import local_redis
from ..resp.parser import SINGLE_BYTES_MAX, CommandParser, ProtocolError
from ..resp.replies import RedisError, encode
from ..scripts.permission import may_use_lua
from ..session import ConnectionMemory, Session
from ..table import COMMANDS, Arguments
from .answering import ClientCommand, Responder
from .flow_control import FlowControl, command_limits
from .graceful_close import Finisher
from .local_hits import LocalHits, Read, known_reads, read_of, remember
from .turn import BYTES_PER_TURN, COMMANDS_PER_TURN, Turn

#: Maximum number of reply bytes that are buffered before they are written.
WRITTEN_BYTES_MAX = 64 * 1024
#: A command with more words runs by itself.
WORDS_MAX = 1_000

TASK_NAME = "serve a client of Redis"

log = SparseLog(get_logger("services.redis"))


class RedisConnection(asyncio.Protocol):
    """The asyncio protocol of one Redis client connection.

    Args:
        on_open: creates the session. Raises `RedisError` if there are too many connections.
        on_active: called while `usage.is_quiet`, whenever a transfer may begin or a request may be counted.
        on_close: called when the connection has ended.
    """

    __slots__ = (
        "_abandoned_commands", "_broken", "_channels", "_finisher", "_flow", "_hits", "_is_eof", "_is_fast_path_open",
        "_is_lost", "_is_serving", "_next_push", "_on_active", "_on_close", "_on_open", "_parser", "_responder",
        "_turn", "output", "session", "task", "transport", "usage",
    )  # fmt: skip

    def __init__(
        self,
        on_open: Callable[[RedisConnection, asyncio.Transport], Session],
        on_active: Callable[[RedisConnection], None],
        on_close: Callable[[RedisConnection], None],
    ) -> None:
        self._on_open = on_open
        self._on_active = on_active
        self._on_close = on_close
        self.transport: asyncio.Transport | None = None
        #: Stays None if `on_open` rejects the client. The connection then has no parts except `output`.
        self.session: Session | None = None
        #: True while a command runs.
        self._is_serving = False
        #: True if `data_received` may handle a single short command without buffering it (the fast path), provided
        #: that the output is drained.
        self._is_fast_path_open = False
        #: Set while commands run in a task.
        self.task: asyncio.Task[None] | None = None
        #: `_is_eof`: the client has stopped sending. `_is_lost`: the connection was lost while a command ran.
        self._is_eof = self._is_lost = False
        self._turn = Turn()
        #: The protocol error after which no more input is parsed.
        self._broken: RedisError | None = None
        #: A callback that builds the next push message. None if no push message is scheduled.
        self._next_push: Callable[[], Any] | None = None
        #: Sends the last replies before a graceful close. None until `finish` is called.
        self._finisher: Finisher | None = None
        self.usage = Usage("redis", asyncio.get_running_loop().time())

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self.transport = cast(asyncio.Transport, transport)
        self.output = Output(self.transport, self._on_drained)
        try:
            session = self._on_open(self, self.transport)
        except RedisError as error:
            self.transport.write(encode(error, 2))
            self.transport.close()
            return
        self.session = session
        context = session.call.context
        self._parser = CommandParser(partial(command_limits, session))
        self._flow = FlowControl(session, self.transport, self._parser)
        self._hits = LocalHits(session, self.usage, self._flow, self._turn)
        self._responder = Responder(session, self.usage, self._flow, self._turn)
        self._channels = local_redis(context).channels
        self._abandoned_commands = local_redis(context).abandoned_commands
        self._update_fast_path(session)

    def connection_lost(self, exc: Exception | None) -> None:
        self._is_fast_path_open = False
        if self.session is not None:
            self.session.call.is_gone = True
        self.output.on_connection_lost()
        if self._is_serving:
            # As in Redis, the commands that were already received still run. `on_close` is called after them.
            self._is_lost = True
            self._end_wait()
        else:
            self._close()

    def eof_received(self) -> bool:
        """Returns True to keep the connection open for pending replies. A TLS connection cannot stay half open."""
        assert self.transport is not None
        if self.usage.is_quiet:
            self._on_active(self)
        self._is_eof = self._is_serving and self.transport.get_extra_info("ssl_object") is None
        self._end_wait()
        if self._finisher is not None:
            self._finisher.flush()
        return self._is_eof

    def pause_writing(self) -> None:
        if self.usage.is_quiet:
            self._on_active(self)
        self.output.pause()
        if self._is_serving:
            self._flow.continue_reading(is_serving=True)

    def resume_writing(self) -> None:
        self.output.resume()

    def _on_drained(self) -> None:
        self._push_if_idle()
        if self.session is not None:
            self._update_fast_path(self.session)

    def data_received(self, data: bytes) -> None:
        session, transport = self.session, self.transport
        if session is None or transport is None:
            return
        if self.usage.is_quiet:
            self._on_active(self)
        if session.is_ending:
            if self._finisher is not None:
                self._finisher.on_late_input(data)
            return
        words: Arguments | None = None
        read: Read | None = None
        if self._is_fast_path_open and self.output.drained is None and len(data) <= SINGLE_BYTES_MAX:
            read = known_reads.get(data)
            if read is None or read.database != session.database:
                words = self._parser.parse_single(data)
                if read := None if words is None else read_of(words, session.database):
                    remember(data, read)
            if read is not None and (reply := self._hits.reply_to(read)):
                self.output.transmit(reply)
                return
            words = words if read is None else read.words
        self._is_fast_path_open = False
        if self._abandoned_commands.is_abandoned(transport):
            transport.abort()
            return
        if words is not None:
            if read is None or not self._start_miss(session, transport, read):
                self._start(session, transport, words)
            return
        self._parser.feed(data)
        if not self._is_serving:
            self._begin(session, transport)
            return
        self.output.held.wake()
        self._flow.on_input_while_serving()

    def on_blocked(self) -> None:
        """Keeps reading during a blocking command, so that `BLPOP` pops nothing for a client that has left."""
        assert self.session is not None
        if self.usage.is_quiet:
            self._on_active(self)
        self._responder.blocked_s, self.usage.active_s = perf_counter(), asyncio.get_running_loop().time()
        if self._is_eof or self._is_lost or self.session.is_ending or self._finisher is not None:
            self._end_wait()
        else:
            self._flow.read_while_blocked()

    def _end_wait(self) -> None:
        """Ends a blocking command. The connection then closes without a reply."""
        if self.session is not None and self.session.waiter is not None:
            self.session.waiter.end(refused("cancelled" if self._finisher is None else "outcome_unknown"))

    def push_soon(self, build_message: Callable[[], Any]) -> None:
        """Schedules a push message. The callback builds it, or returns None to send nothing.

        The message is written after the reply to the current command, and only while writing is not paused.
        """
        self._next_push = build_message
        asyncio.get_running_loop().call_soon(self._push_if_idle)

    def _push_if_idle(self) -> None:
        if self._next_push is not None and not self._is_serving:
            self._push_now()

    def _push_now(self) -> None:
        if self.output.drained is None:
            build_message, self._next_push = self._next_push, None
            message = None if build_message is None else build_message()
            if message is not None and self.session is not None:
                self.output.send(encode(message, self.session.protocol))

    def finish(self, *, may_continue: bool) -> asyncio.Future[None]:
        """Stops running commands, but keeps the connection open. The future completes after the last reply.

        The remaining commands never run, so the client can safely send them to another node. With `may_continue`, a
        pipeline or transaction that has begun runs to its end first.
        """
        session, transport = self.session, self.transport
        assert session is not None and transport is not None
        if self.usage.is_quiet:
            self._on_active(self)
        if self._finisher is None:
            self._finisher = Finisher(session, transport, self._parser, self._is_busy, self.usage.opened_s)
            self.output.transmit, self._is_fast_path_open = self._finisher.write, False
        self._end_wait()
        session.is_ending |= not may_continue
        # Do not wait for a client that is not reading its replies.
        if not self._is_serving or (session.is_ending and self.output.is_paused):
            self._finisher.on_idle()
        return self._finisher.done

    def leave(self, *, may_continue: bool = False) -> None:
        """Closes the connection after its last reply. See `finish`."""
        if self.session is not None:
            self.finish(may_continue=may_continue).add_done_callback(lambda _: self.output.close_when_written())

    def abort(self) -> None:
        self.output.abort()

    def client_name(self) -> str:
        session = self.session
        if session is None:
            return ""
        return session.redacted(session.name or session.library.get("LIB-NAME", b"")).decode()

    @property
    def descriptor(self) -> int:
        socket = None if self.transport is None else self.transport.get_extra_info("socket")
        return -1 if socket is None else int(socket.fileno())

    def memory(self) -> ConnectionMemory:
        parser, output = self._parser, self.output
        output_bytes = output.unsent_bytes() + output.backlog_bytes["reply"] + output.backlog_bytes["shared"]
        return ConnectionMemory(parser.unparsed_bytes, parser.returned_bytes, output_bytes, len(output.backlog))

    @property
    def delays_others(self) -> bool:
        """See `FlowControl.delays_others`."""
        return self.session is not None and self._flow.delays_others

    @property
    def uses_budget(self) -> bool:
        """See `FlowControl.uses_budget`."""
        return self.session is not None and self._flow.uses_budget

    def progress(self) -> tuple[object, int] | None:
        """See `FlowControl.progress`."""
        return None if self.session is None else self._flow.progress(is_serving=self._is_serving)

    def _is_busy(self) -> bool:
        return self._is_serving or bool(self.output.backlog)

    def _next(self) -> Arguments | None:
        """Returns the next complete command. Returns None if no command is buffered, or after a protocol error."""
        if self._broken is None:
            try:
                return self._parser.next()
            except ProtocolError as error:
                self._broken = RedisError(f"ERR Protocol error: {error}")
                self._parser.clear()
        return None

    def _update_fast_path(self, session: Session) -> None:
        """Decides whether the next command may take the fast path. Called when no command is left."""
        self._is_fast_path_open = (
            not self._is_serving
            and self.output.drained is None
            and self._finisher is None
            and not self._parser.has_input
            and not session.is_ending
            and session.can_read_directly
        )

    def _reply_local_hits(self, session: Session, arguments: Arguments | None) -> Arguments | None:
        """Replies to consecutive local hits. Stops if writing is paused or `COMMANDS_PER_TURN` is reached.
        Returns the first command that has no reply yet, or None."""
        output, turn = self.output, self._turn
        may_hit = session.can_read_directly and not output.held.parts
        while arguments is not None and not session.is_ending:
            if not may_hit or output.drained is not None or turn.commands >= COMMANDS_PER_TURN:
                return arguments
            read = read_of(arguments, session.database)
            if read is None or (reply := self._hits.reply_to(read)) is None:
                if read is not None and self._parser.parsed:
                    local_cache(session.call.context).sharing.count_delayed_commands(len(self._parser.parsed))
                return arguments
            output.replies.append(reply)
            output.reply_bytes += len(reply)
            turn.commands += 1
            if output.reply_bytes > WRITTEN_BYTES_MAX:
                output.flush()
            arguments = parsed.pop() if (parsed := self._parser.parsed) else self._next()
        if self._broken is not None and not session.is_ending:
            session.is_ending = True
            self._responder.reply(self._broken)
        return None

    def _begin(self, session: Session, transport: asyncio.Transport) -> None:
        """Starts to run the received commands. Replies at once where possible."""
        self._turn.commands = self._turn.reply_bytes = 0
        arguments = self._reply_local_hits(session, self._next())
        self.output.flush()
        # A task parses the remaining chunks of a long command, with a pause after each.
        if arguments is None and not self._parser.chunks:
            self._end(session, transport)
        else:
            self._start(session, transport, arguments)

    def _start(self, session: Session, transport: asyncio.Transport, arguments: Arguments | None) -> None:
        """Starts a command that cannot get its reply at once, and the buffered commands after it."""
        self._is_serving = True
        batch, following = self._collect_batch(session, arguments)
        if batch and following is None and not (self.output.drained or self._broken or self._channels.counted):
            began = perf_counter()
            self._await_batch(session, transport, batch, session.submit_batch(batch), began)
        else:
            self.task = asyncio.create_task(self._serve(session, transport, batch, following), name=TASK_NAME)

    def _start_miss(self, session: Session, transport: asyncio.Transport, read: Read) -> bool:
        """Starts the only buffered command if it is a `GET` of a key that seems to be missing."""
        if read.command.name != "get" or self._channels.counted:
            return False
        answered = session.runners.misses.submit(session.call, read.words[1], read.name)
        if answered is not None:
            self._is_serving = True
            self._await_batch(session, transport, [(read.command, read.words)], answered, perf_counter())
        return answered is not None

    def _end(self, session: Session, transport: asyncio.Transport) -> None:
        """Resumes reading or closes the connection, after all commands have their replies."""
        self._is_serving = False
        self._turn.commands = self._turn.reply_bytes = 0
        if self._is_lost:
            self._close()
            return
        if self.usage.is_quiet:
            self._on_active(self)
        if self._next_push is not None:
            self._push_now()
        if self._finisher is not None:
            session.is_ending |= self._is_eof
            self._finisher.on_idle()
        if self._is_eof or (session.is_ending and self._finisher is None):
            self.output.close_when_written()
        else:
            self._update_fast_path(session)
            self._flow.release_commands()
            self._flow.continue_reading(is_serving=False)

    def _close(self) -> None:
        if self._finisher is not None:
            settle(self._finisher.done, None)
        if self.session is not None:
            self._flow.release_all()
        self._on_close(self)

    def _collect_batch(
        self, session: Session, first: Arguments | None
    ) -> tuple[list[ClientCommand], Arguments | None]:
        """Collects a batch that starts with `first`. Returns `(batch, the command after the batch or None)`.
        The batch is empty if `first` must run by itself, for example because it only reads."""
        batch: list[ClientCommand] = []
        if not session.can_write_directly:
            return batch, first
        size = 0
        following: Arguments | None = first
        while following and len(batch) < COMMANDS_PER_TURN:
            command, count = COMMANDS.get(following[0].upper()), len(following)
            if command is None or command.on_session is not None or count not in command.counts or count > WORDS_MAX:
                break
            if command.subcommands is not None or (command.runs_script and not may_use_lua(session.call)):
                # A batch checks neither subcommands nor the right to use scripts, so this command must run by itself.
                break
            size += sum(map(len, following))
            if size > BYTES_PER_TURN if batch else command.right == "reader":
                break
            batch.append((command, following))
            following = self._next()
        return batch, following

    def _await_batch(
        self,
        session: Session,
        transport: asyncio.Transport,
        batch: list[ClientCommand],
        outcomes: asyncio.Future[list[Any]],
        began: float,
    ) -> None:
        """Replies to a submitted batch when it has run, without a task. Used when no other command is buffered."""

        def on_answered(answered: asyncio.Future[list[Any]]) -> None:
            rest = self._responder.reply_all(batch, answered.result(), began)
            if rest or self.output.backlog or self._parser.returned_bytes > FREE_BYTES:
                self.task = asyncio.create_task(self._serve(session, transport, rest, None), name=TASK_NAME)
            elif self._parser.has_input:
                self._begin(session, transport)
            else:
                self.output.flush()
                self._end(session, transport)

        outcomes.add_done_callback(on_answered)

    async def _serve(
        self, session: Session, transport: asyncio.Transport, batch: list[ClientCommand], following: Arguments | None
    ) -> None:
        """Runs `batch`, then `following`, and then all other buffered commands."""
        output, flow, responder, turn = self.output, self._flow, self._responder, self._turn
        try:
            while not session.is_ending:
                if output.replies:
                    # Send the finished replies as soon as the next command has to wait.
                    asyncio.get_running_loop().call_soon(output.flush)
                if self._channels.counted is not None:
                    await self._channels.wait_counted([words for _, words in batch] or [following or []])
                if batch and batch[0][0].right == "reader":
                    # The leader has stopped at this read. There, it might have to wait behind a long script.
                    await responder.answer(batch.pop(0)[1])
                elif batch:
                    began = perf_counter()
                    batch = responder.reply_all(batch, await session.submit_batch(batch), began)
                elif following is not None:
                    await responder.answer(following)
                    following = None
                if self._next_push is not None:
                    self._push_now()
                if output.reply_bytes > WRITTEN_BYTES_MAX:
                    output.flush()
                if output.held.parts:
                    await output.held.drain(HELD_BYTES_MAX)
                if output.drained is not None:
                    await flow.wait_drained()
                if turn.commands >= COMMANDS_PER_TURN or turn.reply_bytes >= BYTES_PER_TURN:
                    turn.commands = turn.reply_bytes = 0
                    await asyncio.sleep(0)
                if batch:
                    continue
                flow.release_commands(keeps_last=following is not None)
                if flow.record_memory() and session.queue is not None:
                    await flow.reserve()
                following = self._reply_local_hits(session, self._next() if following is None else following)
                if following is not None:
                    batch, following = self._collect_batch(session, following)
                elif self._parser.chunks:
                    await asyncio.sleep(0)
                    if flow.record_memory():
                        await flow.reserve()
                elif output.held.parts and not (self._is_eof or transport.is_closing()):
                    # Keep reading, so that a further `SUBSCRIBE` does not wait for the confirmation of this one.
                    flow.continue_reading(is_serving=True)
                    await output.held.wait()
                else:
                    break
            output.flush()
            await output.held.drain()
        except Exception as error:
            # Abort the connection, because later replies might no longer match their commands.
            log.error("a connection failed", repr(type(error)), exc_info=error)
            transport.abort()
        finally:
            self.task = None
        self._end(session, transport)
