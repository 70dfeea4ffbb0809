"""Adapts a Redis connection to `Call`, the request object that the cache's read and write functions expect."""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from typing import TYPE_CHECKING, Any, ClassVar

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.tokens import Token
from mufakat_server.raft.errors import Overloaded
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.api.access import check_role, name_refused, out_of_bounds
from mufakat_server.services.base.api.audit import AuditEntry
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.operation import Right
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.command import Command, ResultT
from mufakat_server.services.cache import GROUP

from ..resp.errors import from_api, text_of
from ..resp.redaction import without_tokens

if TYPE_CHECKING:
    from mufakat_server.services.cache.replicated.machine import CacheMachine

#: The audit log records this many words of a command. A valid administrative command has no more.
AUDITED_WORDS_MAX = 16
#: While the node has too many pending requests, a command tries again at this interval.
OVERLOADED_POLL_S = 0.02


class RedisCall(Call["CacheMachine"]):
    """The `Call` that all commands of a connection share. Its access token changes when the client authenticates."""

    __slots__ = ("_asked_from", "is_gone", "is_limited", "key_prefixes")

    protocol: ClassVar[str] = "redis"
    stays_connected: ClassVar[bool] = True

    def __init__(self, context: NodeContext, asked_from: str) -> None:
        super().__init__(context, GROUP)
        self._asked_from = asked_from
        # A Redis server has no timeout for commands, and most clients do not retry after an error.
        self.deadline_ms = ENDLESS
        self.is_gone = False
        self.use_token(None)

    def use_token(self, token: Token | None) -> None:
        self.token = token
        self.is_limited = token is not None and token.is_limited
        #: The client may use only keys and channels with one of these prefixes, in every Redis database.
        self.key_prefixes = tuple(map(str.encode, self.prefixes))

    def check_role(self, needed: Right, arguments: list[bytes], *, is_audited: bool) -> None:
        """Raises `RedisError` if the token's role does not permit the command."""
        try:
            check_role(self.token, "admin" if is_audited and self.is_limited else needed)
        except ApiError as error:
            if is_audited:
                self.audit_entry(arguments, error.reason).write()
            raise from_api(error) from None

    def check_key(self, key: bytes) -> None:
        """Raises `RedisError` if a key or channel has none of the token's prefixes."""
        if self.token is not None and not key.startswith(self.key_prefixes):
            raise from_api(name_refused(self.token, text_of(key)))

    def check_unlimited(self, what: str) -> None:
        """Raises `RedisError` if the token is restricted to certain key prefixes."""
        if self.token is not None and self.is_limited:
            raise from_api(out_of_bounds(self.token, what))

    def audit_entry(self, arguments: list[bytes], result: str = "ok", database: int | None = None) -> AuditEntry:
        name, *words = map(text_of, without_tokens(arguments[:AUDITED_WORDS_MAX], self.context.tokens))
        request = None if database is None else {"database": database, "arguments": words}
        return AuditEntry(self.token, self.asked_from, self.protocol, name.upper(), request, result)

    @property
    def given_key(self) -> str | None:
        return None

    @property
    def asked_from(self) -> str | None:
        return self._asked_from

    def is_disconnected(self) -> bool:
        return self.is_gone

    def replicate(self, command: Command[ResultT], *, step: int = 0) -> Coroutine[Any, Any, ResultT]:
        return self._once_admitted(partial(super().replicate, command, step=step))

    def replicate_without_key(self, command: Command[ResultT]) -> Coroutine[Any, Any, ResultT]:
        return self._once_admitted(partial(super().replicate_without_key, command))

    async def linearizable(self) -> CacheMachine:
        return await self._once_admitted(super().linearizable)

    async def _once_admitted[Result](self, attempt: Callable[[], Awaitable[Result]]) -> Result:
        """Waits while the node starts, or while other clients overload it and the log advances. Redis clients do not
        retry by themselves. The limit of connections also limits the number of waiting commands."""
        if self.context.starting:
            await self.context.wait_started(GROUP, ENDLESS)
        node = self.node()
        since_ms = node.now_ms()
        while True:
            with suppress(Overloaded):
                return await attempt()
            if node.deadlines.is_stuck(since_ms, node.config.leader_wait_ms, node.now_ms()):
                raise node.why_no_leader()
            await asyncio.sleep(OVERLOADED_POLL_S)
