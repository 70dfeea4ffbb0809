"""Adapts a Redis connection to `Call`, the request object that the cache's read and write functions expect."""

import asyncio
from collections.abc import Coroutine
from contextlib import suppress
from typing import Any, ClassVar

from mufakat_server.services.api.call import Call
from mufakat_server.services.cache import GROUP
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.replicated.envelope import Command
from mufakat_server.services.replicated.machine import RAISED_TOPIC
from mufakat_server.services.replicated.versions import newest, since


class RedisCall(Call):
    """One `Call` for all commands of a connection. Its role changes when the client authenticates."""

    __slots__ = ("_asked_from", "is_gone", "token_role")

    stays_connected: ClassVar[bool] = True

    def __init__(self, context: NodeContext, asked_from: str) -> None:
        super().__init__(context, GROUP)
        self._asked_from = asked_from
        self.token_role: str | None = None
        self.is_gone = False

    @property
    def given_key(self) -> str | None:
        return None

    @property
    def role(self) -> str | None:
        return self.token_role

    @property
    def asked_from(self) -> str | None:
        return self._asked_from

    def is_disconnected(self) -> bool:
        return self.is_gone

    def replicate(
        self, command: Command, *, step: int = 0, group: str = ""
    ) -> Coroutine[Any, Any, dict[str, Any]]:
        version = self.node().machine.version
        if newest[type(command)] > version and since(command) > version:
            return self._replicate_once_known(command)
        return super().replicate(command, step=step, group=group)

    async def _replicate_once_known(self, command: Command) -> dict[str, Any]:
        await self.wait_for_version(since(command))
        return await super().replicate(command)

    async def wait_for_version(self, version: int) -> None:
        """Waits for a limited time until the log version (the features that all nodes support) reaches `version`.

        A new cluster agrees on its log version shortly after it starts. Waiting is better than an early error,
        which Redis clients would not retry.
        """
        node = self.node()
        is_raised = asyncio.Event()
        unsubscribe = node.subscribe(RAISED_TOPIC, lambda _: is_raised.set())
        try:
            with suppress(TimeoutError):
                async with asyncio.timeout(self.context.settings.leader_wait_ms / 1000):
                    while version > node.machine.version:
                        is_raised.clear()
                        await is_raised.wait()
        finally:
            unsubscribe()
