"""Holds the state of one Redis client, checks its permissions and dispatches its commands."""

from asyncio import Future
from collections.abc import Callable, Iterator, Mapping, Set
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from inspect import isawaitable
from operator import itemgetter
from typing import Any, NamedTuple, Protocol

from mufakat_server.common.net.connection_usage import Usage
from mufakat_server.common.settings.parsers import Address
from mufakat_server.common.settings.tokens import Token
from mufakat_server.services.base.node.slow_commands import SlowCommand, SlowCommands
from mufakat_server.services.cache.request_limits import RequestLimits, limits_of

from .client_state.output import Output
from .client_state.tracking import TrackedClient, Tracking
from .client_state.waiters import Waiter
from .client_state.watches import Watch, Watches
from .monitoring.monitors import Monitors
from .resp.key_names import name_of
from .resp.parser import ARGUMENT_OVERHEAD_BYTES
from .resp.redaction import shortened, unless_token
from .resp.replies import RedisError
from .runners import CommandRunners
from .scripts.permission import check_lua, uses_lua
from .staging.call import RedisCall
from .staging.changes import StagedChanges
from .staging.types import RowNotRead
from .table import Arguments, Command, find
from .writes.messages import CommandRequest

#: Commands that `MULTI` does not queue.
_NOT_QUEUED = frozenset({"exec", "discard", "multi", "watch", "reset", "quit"})
#: A read of more keys would block this node, so it runs at the leader like a long write.
READ_KEYS_MAX = 10_000
#: The commands that a subscribed RESP2 client may send.
_WHILE_SUBSCRIBED = frozenset(
    {"subscribe", "psubscribe", "ssubscribe", "unsubscribe", "punsubscribe", "sunsubscribe", "ping", "quit", "reset"}
)
#: The slow log truncates a command to these sizes, as in Redis.
SLOW_WORDS_MAX, SLOW_WORD_BYTES_MAX = 32, 128
#: Monitors get only the first commands of a transaction, up to this much output. More would block the node.
SHOWN_BYTES_MAX = 256 << 10
_WORDS = itemgetter(1)
#: The list and the tuple of a queued command take as much memory as the overhead of this many arguments.
COMMAND_WORDS = 3
#: The overhead of this many words per allowed key does not count towards the limit. `SET k v NX EX 1` needs them.
WORDS_PER_ITEM = COMMAND_WORDS + 6


class QueuedSize:
    """The size of the commands since `MULTI`. `client_state.memory_budget` limits the sum of all transactions."""

    def __init__(self) -> None:
        self._words = 0
        #: Includes the overhead.
        self.memory_bytes = 0

    def add(self, arguments: Arguments, limits: RequestLimits) -> None:
        """Raises `RedisError` if the command does not fit."""
        words = COMMAND_WORDS + len(arguments)
        memory_bytes = self.memory_bytes + ARGUMENT_OVERHEAD_BYTES * words + sum(map(len, arguments))
        free_words = min(self._words + words, WORDS_PER_ITEM * limits.items)
        if memory_bytes - ARGUMENT_OVERHEAD_BYTES * free_words > limits.command_bytes:
            raise RedisError(f"ERR {limits.exceeded('command_bytes', 'the commands in MULTI have too many bytes')}")
        self._words += words
        self.memory_bytes = memory_bytes


class ConnectionMemory(NamedTuple):
    input_bytes: int
    argument_bytes: int
    output_bytes: int
    waiting_replies: int


class ClientConnection(Protocol):
    """The part of `services.protocols.redis.connection.connection.RedisConnection` that commands use."""

    usage: Usage

    @property
    def descriptor(self) -> int: ...

    def memory(self) -> ConnectionMemory: ...

    def push_soon(self, build_message: Callable[[], Any]) -> None: ...

    def on_blocked(self) -> None: ...

    def abort(self) -> None: ...


@dataclass(eq=False, slots=True)
class Session:
    call: RedisCall
    #: The id of this connection, unique on this node.
    id: int
    #: True if clients must authenticate with an access token.
    has_tokens: bool
    connection: ClientConnection
    output: Output
    #: The address at which the client has reached this node.
    reached: Address
    #: All sessions of the node share these five parts.
    monitors: Monitors
    runners: CommandRunners
    tracking: Tracking
    watches: Watches
    slow_log: SlowCommands
    #: True if the client is in the container network of the nodes (setting `site_internal`).
    is_internal: bool = False
    #: RESP version: 2 or 3.
    protocol: int = 2
    database: int = 0
    name: bytes = b""
    #: Name and version of the client's library.
    library: dict[str, bytes] = field(default_factory=dict)
    #: Commands queued since `MULTI`, or None outside a transaction.
    queue: list[tuple[Command, Arguments]] | None = None
    #: True if a command was rejected after `MULTI`, so that `EXEC` must fail.
    is_aborted: bool = False
    queued_size: QueuedSize = field(default_factory=QueuedSize)
    watch: Watch | None = None
    #: The subscribed names by kind (channel, pattern or shard channel). A kind without subscriptions is absent.
    subscriptions: dict[int, dict[bytes, None]] = field(default_factory=dict)
    #: Set while the client is blocked.
    waiter: Waiter | None = None
    tracked: TrackedClient | None = None
    #: The name of the running or last command, for `CLIENT LIST`.
    last_command: str = "NULL"
    #: The number of coming replies that the client does not want (`CLIENT REPLY`).
    dropped_replies: float = 0.0
    #: True if the connection closes after the current reply.
    is_ending: bool = False

    @property
    def is_in_subscribed_mode(self) -> bool:
        """True in the subscribed mode of RESP2, which cannot distinguish push messages from replies."""
        return self.protocol == 2 and bool(self.subscriptions)

    @property
    def user(self) -> str:
        """The name of the token. Without one, Redis's name for its only user."""
        return "default" if self.call.token is None else self.call.token.name

    @property
    def is_authenticated(self) -> bool:
        return not self.has_tokens or self.call.token is not None

    @property
    def can_read_directly(self) -> bool:
        """True if reads may take a fast path: the client is authorized and uses no `MULTI`, tracking or Pub/Sub."""
        return (
            self.queue is None
            and self.tracked is None
            and not self.subscriptions
            and (not self.has_tokens or self.call.token is not None)
        )

    @property
    def can_write_directly(self) -> bool:
        """True if `can_read_directly` is true and the client's role also permits writes."""
        token = self.call.token
        return self.can_read_directly and (token is None or token.role != "reader")

    async def answer(self, arguments: Arguments) -> Any:
        """Runs one command and returns its reply.

        Raises:
            RedisError: the command was rejected.
            ApiError, RaftError: see `Call.replicate`.
        """
        if self.tracked is not None and self.queue is None:
            self.tracked.on_command(arguments[0])
        try:
            command = find(arguments)
            if self.has_tokens and command.right != "public":
                self._check_access(command, arguments)
            if command.family == "scripts" and uses_lua(command, arguments):
                check_lua(self.call)
            if self.is_in_subscribed_mode and command.name not in _WHILE_SUBSCRIBED:
                raise RedisError(
                    f"ERR Can't execute '{command.name}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / "
                    "RESET are allowed in this context"
                )
            if self.queue is not None and command.name not in _NOT_QUEUED:
                return self._enqueue(self.queue, command, arguments)
        except RedisError:
            self.is_aborted = self.queue is not None
            raise
        if self.monitors:
            if command.name == "exec" and self.queue and not self.is_aborted:
                self.show(self.queue)
            self.show([(command, arguments)])
        if command.on_session is not None:
            if command.is_audited:
                with self.call.audit_entry(arguments, database=self.database).recording():
                    return await command.on_session(self, arguments)
            reply = command.on_session(self, arguments)
            return await reply if isawaitable(reply) else reply
        return await self.run_data_command(command, arguments)

    async def run_data_command(self, command: Command, arguments: Arguments) -> Any:
        """Runs a command that works on keys, and returns its reply or raises its error."""
        keys = command.keys_of(arguments) if command.is_read else None
        if keys is not None and len(keys) <= READ_KEYS_MAX:
            try:
                return await self._read(command, arguments, keys)
            except RowNotRead:
                pass
        is_read = command.right == "reader"
        return (await self.run_request(self.request([arguments]), is_read=is_read, tries_locally=is_read))[0]

    def request(self, commands: list[Arguments]) -> CommandRequest:
        call, token = self.call, self.call.token
        named = None if token is None else (token.role, token.name, token.prefixes)
        is_tracked = self.tracked is not None
        return CommandRequest(commands, self.database, self.protocol, call.asked_from or "", named, is_tracked)

    async def run_request(
        self, request: CommandRequest, *, is_read: bool = False, tries_locally: bool = False
    ) -> list[Any]:
        """Runs one command or transaction, and returns its outcomes or raises its error. With `is_read`, the keys
        that it reads are tracked for client-side caching. Set `tries_locally` if it probably changes nothing."""
        on_done = self._on_read if is_read else self._on_written
        outcomes: list[Any] | None = await self.runners.reads.run(request, on_done) if tries_locally else None
        if outcomes is None:
            pending = self.runners.forwarder.submit(request, on_done)
            if self.waiter is not None:
                # Do not pop for a client that disconnects in the meantime, because the element would be lost.
                self.waiter.when_ended(partial(self.runners.forwarder.withdraw, pending))
            outcomes = await pending.answered
        if outcomes and isinstance(outcomes[0], Exception):
            raise outcomes[0]
        return outcomes

    def submit_batch(self, batch: list[tuple[Command, Arguments]]) -> Future[list[Any]]:
        """Runs the commands in order and returns a future with their outcomes. See `Forwarder.submit`."""
        forwarder = self.runners.forwarder
        return forwarder.submit(self.request([*map(_WORDS, batch)])).answered

    async def _read(self, command: Command, arguments: Arguments, keys: Arguments) -> Any:
        context = self.call.context
        key_bytes = limits_of(context).key_bytes
        names = [name_of(key, key_bytes, self.database) for key in keys]
        run = partial(_run_on_staged, self, command, arguments)
        reply, versions = await self.runners.reads.read(names, run)
        self._on_read(versions, frozenset(), 0)
        return reply

    def _on_written(self, versions: Mapping[str, int], changed: Set[str], index: int) -> None:
        if self.tracked is not None:
            self.tracked.on_written(changed, index)

    def _on_read(self, versions: Mapping[str, int], changed: Set[str], index: int) -> None:
        self._on_written(versions, changed, index)
        if self.tracked is not None and self.tracked.keeps:
            self.tracking.note(self.tracked, versions)

    def _check_access(self, command: Command, arguments: Arguments) -> None:
        """Raises `RedisError` if the client's token does not permit the command or the keys that it names."""
        if self.call.token is None:
            raise RedisError("NOAUTH Authentication required.")
        self.call.check_role(command.right, arguments, is_audited=command.is_audited)
        if self.call.is_limited:
            # Keys are checked again when they are accessed. Checking early rejects a whole `MULTI` or a long `DEL`.
            for key in command.keys_of(arguments):
                self.call.check_key(key)

    @contextmanager
    def administering(self, arguments: Arguments, whole: str = "") -> Iterator[None]:
        """Requires the role `admin` for the block, and records it in the audit log. If the command affects all
        clients, `whole` names its object, and a token with prefixes is rejected."""
        if self.has_tokens:
            self.call.check_role("admin", arguments, is_audited=True)
        with self.call.audit_entry(arguments, database=self.database).recording():
            if whole:
                self.call.check_unlimited(whole)
            yield

    def show(self, commands: list[tuple[Command, Arguments]]) -> None:
        """Sends commands of this client to the monitors. Of a large transaction, sends only the beginning."""
        address, size = self.connection.usage.address, 0
        for _, words in commands:
            size += self.monitors.show(self.call, address, self.database, words)
            if size > SHOWN_BYTES_MAX:
                return

    def log_slow(self, words: Arguments, seconds: float, token: Token | None) -> None:
        """Adds an entry to the slow log. `token` has run the command, and decides who may see the entry."""
        context = self.call.context
        slow = self.slow_log
        shown = tuple(shortened(words, context.tokens, words_max=SLOW_WORDS_MAX, word_bytes_max=SLOW_WORD_BYTES_MAX))
        time_s, address = context.host_state.wall_clock.now_ms() // 1000, self.connection.usage.address
        name = self.redacted(self.name)
        slow.add(SlowCommand(slow.next_id, time_s, round(seconds * 1e6), shown, address, name, token))

    def redacted(self, name: bytes) -> bytes:
        """Returns a name of this client as others may see it. A client may have sent its token as the name."""
        return unless_token(name, self.call.context.tokens)

    def use_token(self, token: Token | None) -> None:
        """Changes the client's token. Nothing that the old token began may reveal what the new one cannot read.

        Subscriptions and the targets of redirected tracking need no change, because each message is checked.
        """
        before = self.call.key_prefixes
        self.monitors.pop(self.output, None)
        self.call.use_token(token)
        self.connection.usage.token = token
        has_lost_keys = not all(prefix.startswith(self.call.key_prefixes) for prefix in before)
        if self.watch is not None and has_lost_keys:
            self.watch.is_dirty = True
        if self.tracked is not None:
            self.tracked.token_prefixes = self.call.key_prefixes
            if has_lost_keys:
                # The client gets no further invalidations for some keys, so it must not keep them in its cache.
                self.tracked.on_lost()

    def uses(self, *libraries: bytes) -> bool:
        """Returns True if the client's library name (`CLIENT SETINFO`) starts with one of these lower-case names."""
        return self.library.get("LIB-NAME", b"").lower().startswith(libraries)

    def reset(self) -> None:
        self.end_transaction()
        self.protocol, self.database, self.name = 2, 0, b""
        self.dropped_replies = 0
        self.use_token(None)

    def end_transaction(self) -> None:
        self.queue, self.is_aborted, self.queued_size = None, False, QueuedSize()
        self.unwatch()

    def unwatch(self) -> None:
        if self.watch is not None:
            self.watches.end(self.watch)
            self.watch = None

    def _enqueue(self, queue: list[tuple[Command, Arguments]], command: Command, arguments: Arguments) -> str:
        if not command.is_allowed_in_multi:
            raise RedisError(f"ERR {command.name.upper()} is not allowed in MULTI; send it separately")
        self.queued_size.add(arguments, limits_of(self.call.context))
        queue.append((command, arguments))
        return "QUEUED"


class Sessions(dict[Session, None]):
    """The open connections of this node, oldest first."""


def _run_on_staged(session: Session, command: Command, arguments: Arguments, staged: StagedChanges) -> Any:
    assert command.on_staged is not None, "the command runs on keys"
    staged.call, staged.database = session.call, session.database
    return command.on_staged(staged, arguments)
