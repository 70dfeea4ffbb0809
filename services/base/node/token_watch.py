"""Applies changes of the token file to a running node, and disconnects the clients of revoked tokens.

The node compares the file's content, not its modification time. So it also notices a replaced file, and the switch
of a symbolic link by which Kubernetes updates a secret volume.
"""

import asyncio
from collections.abc import Awaitable, Callable

from mufakat_server.common.net.http_connection import HttpConnection
from mufakat_server.common.settings.parsers import SettingsError
from mufakat_server.common.settings.token_file import read_lines, tokens_in
from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.yielding import in_batches

from .context import NodeContext

#: A change applies when two reads in a row agree, because an editor may be writing the file during one read.
CHECK_SECONDS = 1.0

logger = get_logger("services.node.token_watch")


class TokenWatch:
    """Loads the token file when it is created, which raises `SettingsError` if the file is unusable."""

    def __init__(self, context: NodeContext, disconnect_redis: Callable[[NodeContext], Awaitable[int]]) -> None:
        self._context = context
        self._disconnect_redis = disconnect_redis
        #: The lines of the last valid file.
        self._applied = read_lines(context.settings.auth_tokens_file)
        context.tokens.replace(tokens_in(self._applied, context.settings.auth_tokens))
        context.metrics.mufakat_token_file_valid.watch(lambda: [((), int(not context.token_file_problem))])

    async def run(self) -> None:
        """Follows the file until cancelled."""
        previous: list[str] | str = self._applied
        handled = previous
        while True:
            await asyncio.sleep(CHECK_SECONDS)
            current = await asyncio.to_thread(self._read)
            if current == previous != handled:
                handled = current
                await self._apply(current)
            previous = current

    def _read(self) -> list[str] | str:
        """Returns the lines of the file, or the reason why it cannot be read."""
        try:
            return read_lines(self._context.settings.auth_tokens_file)
        except SettingsError as error:
            return str(error)

    async def _apply(self, lines: list[str] | str) -> None:
        context = self._context
        if isinstance(lines, str):
            return self._report(lines)
        try:
            tokens = await asyncio.to_thread(tokens_in, lines, context.settings.auth_tokens, self._applied)
        except SettingsError as error:
            return self._report(str(error))
        before = [(token.name, token) for token in context.tokens]
        added = [token.name for token in tokens if not context.tokens.allows(token)]
        context.tokens.replace(tokens)
        self._applied, context.token_file_problem = lines, ""
        revoked = [name for name, token in before if not context.tokens.allows(token)]
        # The audit log has only the names, so its reader needs to know when they change.
        renamed = [f"{name} -> {token.name}" for name, token in before if name != token.name]
        closed = await self._disconnect() if revoked else 0
        changes = {"added": added, "revoked": revoked, "renamed": renamed}
        logger.info("applied the token file", **changes, closed_connections=closed)

    def _report(self, problem: str) -> None:
        self._context.token_file_problem = problem
        logger.error("the token file is unusable; the previous tokens stay valid", problem=problem)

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
