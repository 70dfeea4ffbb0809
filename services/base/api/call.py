"""Defines `Call`, through which an API handler (an operation) accesses its request, independent of the protocol.

    result = await call.replicate(Release(...))
    machine = await call.linearizable()

Each protocol has a subclass (see `services.protocols.http`). If the client disconnects, the operation's coroutine is
cancelled. The effect depends on what the operation is doing:

    `replicate`               the command continues without the client
    `linearizable`            the read is abandoned
    waiting, e.g. for a lock  the service proposes a command that cancels the wait, and retries until it is applied
    serving a cached value    cannot be cancelled, because it never awaits
"""

import asyncio
import re
from abc import ABC, abstractmethod
from collections.abc import Callable, Coroutine
from math import inf
from typing import TYPE_CHECKING, Any, ClassVar, Generic

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.settings.tokens import ALL_NAMES, Prefixes, Token
from mufakat_server.services.base.node.parts import Parts
from mufakat_server.services.base.node.response_budget import LIMIT_NAME, SMALL_BYTES_MAX, Hold, Reader
from mufakat_server.services.base.replicated.command import Command, ResultT
from mufakat_server.services.base.replicated.envelope import fingerprint, propose
from mufakat_server.services.base.replicated.key_redirects import follow, reserve, resolve
from mufakat_server.services.base.replicated.key_scopes import OUTDATED, TOKEN_SEPARATOR
from mufakat_server.services.base.replicated.machine import MachineT

from .access import outdated_scopes_of, scope_of
from .errors import refused

if TYPE_CHECKING:
    from mufakat_server.services.base.node.context import NodeContext
    from mufakat_server.services.base.replicated.replica import Replica

#: Maximum credit (flow control): the number of further events that a streaming client allows the node to send.
CREDIT_MAX = 1_000_000
#: The largest timeout of a request has 15 digits, so it is exact in languages that have only floats.
TIMEOUT_DIGITS_MAX = 15

_KEY = re.compile(r"[\x20-\x7e]{1,128}")


class Call(ABC, Generic[MachineT]):  # noqa: UP046  # the type variable is covariant
    """One request: its client, its idempotency key, and access to the Raft groups of this node. `MachineT` is the
    state machine of the operation's group."""

    __slots__ = (
        "_hold_until_s", "context", "deadline_ms", "group", "has_large_answer", "hold", "on_undelivered", "token",
        "undo", "waits_until_s",
    )  # fmt: skip

    #: The protocol's name in the audit log.
    protocol: ClassVar[str] = "http"
    #: True if the client stays connected after this call has ended.
    stays_connected: ClassVar[bool] = False

    def __init__(self, context: NodeContext, group: str, token: Token | None = None) -> None:
        self.context = context
        #: The client's access token. None if authentication is off, or if the request needs no token and has none.
        self.token = token
        #: The Raft group of the operation. Empty for an operation that every node serves.
        self.group = group
        #: The time until which the client waits, or 0 if the request does not say (`raft.requests.deadlines`).
        self.deadline_ms = 0
        #: A read sets this if its response should not copy its values. The read may then run again (`wait_hold`).
        self.has_large_answer = False
        #: The response's part of the node's budget, or None. The protocol releases it when the response is written.
        self.hold: Hold | None = None
        #: A long poll sets this to the loop's time at which its wait ends. It may wait for the budget until then.
        self.waits_until_s = self._hold_until_s = 0.0
        #: An operation sets this callback to undo its effect if the response cannot be delivered.
        self.undo: Callable[[], None] | None = None
        #: Called if a command's result arrives after the call was cancelled, unless the call has an idempotency key.
        self.on_undelivered: Callable[[Any], None] | None = None

    @property
    @abstractmethod
    def given_key(self) -> str | None:
        """The idempotency key as the client sent it, not validated."""

    @property
    def prefixes(self) -> Prefixes:
        """The client may see only names (of keys, locks and queues) that start with one of these prefixes."""
        return ALL_NAMES if self.token is None else self.token.prefixes

    @property
    @abstractmethod
    def asked_from(self) -> str | None:
        """The address of the client."""

    @property
    def authority(self) -> str:
        """The `host:port` that the client has used, as in a `Host` header. Empty if it is unknown."""
        return ""

    @property
    def accept(self) -> str:
        """The media types that the client prefers, as in an `Accept` header. Empty if it has no preference."""
        return ""

    @abstractmethod
    def is_disconnected(self) -> bool:
        """Returns True if the client has disconnected, even if the event loop has not noticed that yet."""

    def is_behind_others(self) -> bool:
        """Returns True if earlier commands of this client are still waiting to be proposed."""
        return False

    async def wait_credit(self) -> int:
        """Waits until the client accepts more events, and returns how many (at least 1). A streaming operation
        calls this so that it does not take more items than it can send."""
        return CREDIT_MAX

    def reader(self) -> Reader:
        """Returns the client's connection for the budget of responses."""
        return Reader(None)

    def small_bytes_max(self) -> int:
        """Returns the size up to which a response needs no part of the budget."""
        return SMALL_BYTES_MAX

    def open_hold(self) -> Hold:
        """Returns `hold`, which it creates if necessary."""
        if self.hold is None:
            self.hold = Hold(self.context.responses, self.reader(), self.group)
        return self.hold

    def try_hold(self, size: int) -> bool:
        """Sets the size of the response. Returns False if it is large, and the node's budget has no room now."""
        if size > self.small_bytes_max():
            return self.open_hold().try_resize(size)
        if self.hold is not None:
            self.hold.resize(0)
        return True

    def force_hold(self, size: int) -> None:
        """Like `try_hold`, for a response that must be sent even above the budget."""
        if not self.try_hold(size):
            self.open_hold().resize(size)

    async def wait_hold(self, size: int) -> None:
        """Waits until the node's budget has room for the response. The request must not have had an effect yet.

        Raises:
            ApiError: 429, the request's time is over. All waits of one request share that time.
        """
        self._hold_until_s = self._hold_until_s or self._end_of_waiting_s()
        try:
            async with asyncio.timeout_at(None if self._hold_until_s == inf else self._hold_until_s):
                # The response may be slightly longer at the next attempt, for example because it contains an age.
                await self.open_hold().wait(size + size // 32)
        except TimeoutError:
            limit = self.context.responses.bytes_max
            detail = f"This node's {limit} bytes for unread responses are in use (`{LIMIT_NAME}`); try again."
            raise refused("overloaded", detail, limit=LIMIT_NAME, limit_value=limit) from None

    def _end_of_waiting_s(self) -> float:
        """Leaves half of the time before the deadline for the operation and its response."""
        now_s = asyncio.get_running_loop().time()
        if not self.deadline_ms:
            return max(self.waits_until_s, now_s + self.context.settings.request_timeout_ms / 1000)
        left_s = (self.deadline_ms - self.context.environment.clock_ms()) / 1000
        return max(min(self.waits_until_s, now_s + left_s), now_s + left_s / 2)

    def has_room(self, size: int) -> bool:
        """Returns False if `size` more bytes could fill the connection's send buffer, which would delay all requests
        of the client. The result is valid until the next `await`."""
        return True

    async def reserve_room(self, size: int) -> None:
        """Waits until the connection can buffer a response of up to `size` bytes. A write calls this first if its
        response may be large and its effect cannot be undone. It calls `release_room` after its last `await`."""
        return None

    def release_room(self, size: int) -> None:
        return None

    async def wait_writable(self) -> None:
        """Waits until the connection's send buffer has room. A streaming operation calls this before it takes items,
        if thousands of such operations may get items at once."""
        return None

    async def wait_response(self) -> None:
        """Pings the client, and waits until it sends anything. Returns at once if the protocol has no pings.

        Raises:
            ApiError: the node is stopping.
        """
        return None

    @property
    def connection_state(self) -> Parts:
        """A table in which operations keep objects, by class, until the connection ends. Not kept over plain HTTP."""
        return Parts()

    def on_disconnect(self, do: Callable[[], None]) -> None:
        """Registers `do` to run when the client disconnects, even if this call has ended by then.

        Raises:
            ApiError: the protocol has no lasting connection.
        """
        raise bad_request("This operation is available only on the WebSocket stream. Connect to `/stream`.")

    def check_same_origin(self) -> None:
        """Raises `ApiError` (403) if a browser sent this GET on behalf of another site. Every GET that has side
        effects must call this, because any web page can make a visitor's browser send a GET."""
        return None

    @property
    def idempotency_key(self) -> str | None:
        """The idempotency key in its token's scope, if the request has one. Raises `ApiError` (400) if invalid."""
        key = self.given_key
        if key is not None and not _KEY.fullmatch(key):
            raise bad_request("Idempotency-Key must be 1 to 128 printable ASCII characters.")
        if key is not None and self.token is not None and self.token.is_limited:
            return f"{scope_of(self.token, self.context.settings.cluster_secret)}{TOKEN_SEPARATOR}{key}"
        return key

    def choose_key(self, node: Replica, is_stored: Callable[[str], bool]) -> str | None:
        """Returns the form of `idempotency_key` that an earlier attempt has used, according to `is_stored`.
        Otherwise returns the form for a first attempt."""
        key = self.idempotency_key
        if key is None or self.token is None or not self.token.is_limited:
            return key
        forms = [resolve(node, each) for each in self._current_keys(self.token)]
        return self._outdated_key(self.token, is_stored) or next(filter(is_stored, forms), forms[0])

    def _current_keys(self, token: Token) -> list[str]:
        """Returns `idempotency_key`, and its form under the second cluster secret if that differs."""
        settings = self.context.settings
        secrets = dict.fromkeys((settings.cluster_secret, *settings.cluster_secrets.values()))
        return list(dict.fromkeys(f"{scope_of(token, each)}{TOKEN_SEPARATOR}{self.given_key}" for each in secrets))

    def _outdated_key(self, token: Token, is_stored: Callable[[str], bool]) -> str | None:
        """Returns the key in an outdated scope (`services.base.replicated.key_scopes`) if `is_stored` finds that an
        earlier attempt has used it. Otherwise returns None."""
        outdated = [f"{scope}{TOKEN_SEPARATOR}{self.given_key}" for scope in outdated_scopes_of(token)]
        return next(filter(is_stored, outdated), None)

    def has_known_key(self) -> bool:
        """Returns True if this node has recently applied a command with the request's idempotency key."""
        node = self.node()
        table = node.machine.idempotency
        return self.choose_key(node, table.__contains__) in table

    def has_stored_response(self, asked: Command) -> bool:
        """Returns True if this node has the response to this request under its idempotency key."""
        if self.given_key is None:
            return False
        node, mark = self.node(), fingerprint(asked)

        def is_stored(key: str) -> bool:
            return node.machine.idempotency.has_request(key, mark, node.applied_time_ms())

        return is_stored(self.choose_key(node, is_stored) or "")

    def node(self) -> Replica[MachineT]:
        """Returns this node's replica of the operation's group. Raises `ApiError` (503) if its data is damaged."""
        # The table's type cannot depend on the group.
        return self.context.nodes[self.group]  # type: ignore[return-value]  # `cast` would add a call to each request

    def replicate(self, command: Command[ResultT], *, step: int = 0) -> Coroutine[Any, Any, ResultT]:
        """Proposes `command`. The coroutine returns its result after it is committed and this node has applied it.

        If one request needs several commands, number them with `step`. Each step gets its own idempotency key.

        Raises:
            NotKnownToAll: the command needs a newer log format than some members support.
            RaftError: see `RaftReplica.propose`.
            ApiError: 400, the idempotency key is invalid.
        """
        return self.replicate_at(self.node(), command, step=step)

    def replicate_at(
        self, node: Replica, command: Command[ResultT], asked: Command | None = None, *, step: int = 0
    ) -> Coroutine[Any, Any, ResultT]:
        """Like `replicate`, but uses the given replica. If `command` differs from the client's request (for example
        by a shorter wait time), pass the original as `asked`, so that a retry is recognized as the same request."""
        if self.given_key is None:
            return propose(node, command, on_undelivered=self.on_undelivered, deadline_ms=self.deadline_ms)
        key = self.idempotency_key
        # Append the step after a NUL. A client's key is printable, so it cannot collide with this key.
        suffix, mark = f"\0{step}" if step else "", fingerprint(asked or command)
        if self.token is not None and self.token.is_limited and outdated_scopes_of(self.token):
            return self._replicate_in_any_scope(self.token, node, command, suffix, mark)
        return propose(node, command, key=f"{key}{suffix}", fingerprint=mark, deadline_ms=self.deadline_ms)

    async def _replicate_in_any_scope(
        self, token: Token, node: Replica, command: Command[ResultT], suffix: str, mark: bytes
    ) -> ResultT:
        def is_stored(key: str) -> bool:
            # Another token may have had the same default name. Its responses belong to other requests.
            return node.machine.idempotency.has_request(key + suffix, mark, node.applied_time_ms())

        def attempt(key: str) -> Coroutine[Any, Any, ResultT]:
            return propose(node, command, key=key, fingerprint=mark, deadline_ms=self.deadline_ms)

        # This node has applied the entry that rejects a key, so it never chooses that key again.
        while outdated := self._outdated_key(token, is_stored):
            result = await attempt(outdated + suffix)
            if result.get("reason") != OUTDATED:
                return result
        key, *others = (each + suffix for each in self._current_keys(token))
        if others:
            key = await reserve(node, key, others[0], self.deadline_ms)
        return await follow(node, key, attempt)

    def replicate_without_key(self, command: Command[ResultT]) -> Coroutine[Any, Any, ResultT]:
        """Like `replicate`, but ignores the idempotency key. Use it for reads that go through the log: a retry
        should return the current value, and storing values would overfill the idempotency table."""
        return propose(self.node(), command, deadline_ms=self.deadline_ms)

    async def linearizable(self) -> MachineT:
        """Waits until this node has applied all writes that were acknowledged before this call, and returns the
        service's state machine. Read from it before the next `await`.

        Raises:
            RaftError: see `RaftReplica.read_index`.
        """
        node = self.node()
        await node.read_index(self.deadline_ms)
        return node.machine.inner
