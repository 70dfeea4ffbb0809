"""Clients take and extend Redis locks with short expiries. A late reply must not report an expired lock as held.

No node can prevent a delay after it has chosen its reply. So a reply counts as late only if the lock had expired
`LATE_US` before the node could respond.
"""

from __future__ import annotations

import asyncio
import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any, ClassVar
from unittest.mock import patch

from mufakat_server.services.protocols.redis.writes.pending import Pending
from tests.simulation.clients.redis_clients import RELEASE
from tests.simulation.mixed.client import Command, MixedClient, transaction
from tests.simulation.mixed.replicas import LOCK

if TYPE_CHECKING:
    from tests.simulation.mixed.workload import Workload

#: The product's `LATE_MS`, with a margin for clock drift.
LATE_US = 270_000
TOKEN = "token-"
TTLS_MS = (60, 150, 300)
EXTEND = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('pexpire', KEYS[1], ARGV[2]) end return 0"
TAKE = "return redis.call('set', KEYS[1], ARGV[1], 'NX', 'PX', ARGV[2])"


@contextmanager
def answers_timed(workload: Workload) -> Iterator[None]:
    answer = Pending.answer

    def timed_answer(pending: Pending, *arguments: Any) -> None:
        tokens = [word for words in pending.request.commands for word in words if word.startswith(TOKEN.encode())]
        workload.answered_us.update(dict.fromkeys(tokens, workload.run.world.loop.now_us))
        answer(pending, *arguments)

    with patch.object(Pending, "answer", timed_answer):
        yield


class LockUser(MixedClient):
    ACTS: ClassVar = {"hold": 1}
    DATABASE = 1

    def has(self, manner: str) -> bool:
        """The checks are about connected clients."""
        return manner != "vanishes" and super().has(manner)

    async def take_beside(self, node: str, ttl_ms: int, command: Command) -> Any:
        """Runs the command and takes a lock in one transaction. Returns the reply to `EXEC`."""
        key, token = self._any_lock(), TOKEN + self.new_value()
        reply = await self._call(node, *transaction(command, ("SET", key, token, "NX", "PX", ttl_ms)))
        self._judge(node, token, "granted in a transaction", isinstance(reply, list) and reply[1] == "OK")
        return reply

    def _any_lock(self) -> str:
        return f"{LOCK}{self.random.randrange(3)}"

    async def _hold(self) -> None:
        node, key, token = self.any_node(), self._any_lock(), TOKEN + self.new_value()
        ttl_ms, by_script = self.random.choice(TTLS_MS), self.random.random() < 0.3
        take = ("EVAL", TAKE, 1, key, token, ttl_ms) if by_script else ("SET", key, token, "NX", "PX", ttl_ms)
        if not self._judge(node, token, "granted", await self._call(node, take) == "OK"):
            return
        for _ in range(self.random.randrange(4)):
            await asyncio.sleep(self.random.random() * ttl_ms / 2000)
            reply = await self._call(node, ("EVAL", EXTEND, 1, key, token, ttl_ms))
            if not self._judge(node, token, "extended", reply == 1):
                return
        if self.random.random() < 0.5:
            await self._call(node, ("EVAL", RELEASE, 1, key, token))

    def _judge(self, node: str, token: str, what: str, is_success: bool) -> bool:
        """Checks the reply that has just arrived from the node, and returns `is_success`."""
        expired_us = self.workload.replicas.expired_us.get(json.dumps(token).encode())
        if expired_us is not None:
            late_us = self.workload.answered_us[token.encode()] - expired_us
            if late_us >= LATE_US and is_success:
                self.run.fail(f"an expired lock was reported as {what}: {token} at {node}, {late_us // 1000} ms late")
            elif late_us >= LATE_US:
                self.world.count(f"mixed: expired lock not {what}")
        return is_success
