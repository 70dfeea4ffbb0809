"""Applies changes of the token file to a running node, and disconnects the clients of revoked tokens.

The node compares the file's content, not its modification time. So it also notices a replaced file, and the switch
of a symbolic link by which Kubernetes updates a secret volume.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from typing import NamedTuple

from mufakat_server.common.net.http_connection import HttpConnection
from mufakat_server.common.settings.parsers import SettingsError
from mufakat_server.common.settings.token_file import TooLarge, read_lines, remaining_in, tokens_in
from mufakat_server.common.settings.tokens import Token
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.yielding import in_batches

from .context import NodeContext

#: A change applies when two reads in a row agree, because an editor may be writing the file during one read.
CHECK_SECONDS = 1.0

logger = get_logger("services.node.token_watch")


class _Reading(NamedTuple):
    #: None if the file is missing or unreadable.
    lines: list[str] | None
    problem: str = ""


class TokenWatch:
    """Loads the token file when it is created, which raises `SettingsError` if the file is unusable."""

    def __init__(self, context: NodeContext, disconnect_redis: Callable[[NodeContext], Awaitable[int]]) -> None:
        self._context = context
        self._disconnect_redis = disconnect_redis
        #: The lines of the last valid file that had a token.
        self._last_valid = read_lines(context.settings.auth_tokens_file)
        context.tokens.replace(tokens_in(self._last_valid, context.settings.auth_tokens))
        context.metrics.mufakat_token_file_valid.watch(lambda: [((), int(not context.token_file_problem))])

    async def run(self) -> None:
        """Follows the file until cancelled."""
        previous = handled = _Reading(self._last_valid)
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            current = await asyncio.to_thread(_read, self._context.settings.auth_tokens_file)
            if current == previous != handled:
                handled = current
                await self._apply(current)
            previous = current

    async def _apply(self, reading: _Reading) -> None:
        context, (lines, problem) = self._context, reading
        if lines is None:
            context.token_file_problem = f"{problem}; the previous tokens stay valid, also revoked ones"
            logger.error("the token file is unreadable; the previous tokens stay valid", problem=problem)
            return
        fixed = context.settings.auth_tokens
        if not problem:
            try:
                tokens = await asyncio.to_thread(tokens_in, lines, fixed, self._last_valid)
            except SettingsError as error:
                problem = str(error)
        if problem:
            tokens = await asyncio.to_thread(remaining_in, lines, fixed, list(context.tokens))
            context.token_file_problem = f"{problem}; only the tokens of unchanged entries stay valid"
            logger.error("the token file is invalid; it adds no token", problem=problem, **await self._use(tokens))
            return
        context.token_file_problem = ""
        if len(tokens) == len(fixed):
            # `command > file` empties the file first. A cut version can follow, which only the older lines reveal.
            logger.warning("the token file has no tokens, so all its tokens are revoked", **await self._use(tokens))
            return
        self._last_valid = lines
        logger.info("applied the token file", **await self._use(tokens))

    async def _use(self, tokens: Sequence[Token]) -> dict[str, object]:
        """Replaces the node's tokens, and closes the connections of revoked ones. Returns the fields to log."""
        valid = self._context.tokens
        before = [(token.name, token) for token in valid]
        added = [token.name for token in tokens if not valid.allows(token)]
        valid.replace(tokens)
        revoked = [name for name, token in before if not valid.allows(token)]
        # The audit log has only the names, so its reader needs to know when they change.
        renamed = [f"{name} -> {token.name}" for name, token in before if name != token.name]
        closed = await self._disconnect() if revoked else 0
        return {"added": added, "revoked": revoked, "renamed": renamed, "closed_connections": closed}

    async def _disconnect(self) -> int:
        """Closes the connections of revoked tokens, which ends their waiting requests. Returns their number."""
        context = self._context
        closed = await self._disconnect_redis(context)
        async for each in in_batches([each for of_port in context.connections for each in of_port()]):
            token = each.usage.token
            if isinstance(each, HttpConnection) and token is not None and not context.tokens.allows(token):
                each.abort()
                closed += 1
        return closed


def _read(path: str) -> _Reading:
    try:
        return _Reading(read_lines(path))
    except TooLarge as error:
        return _Reading(error.lines, str(error))
    except SettingsError as error:
        return _Reading(None, str(error))
