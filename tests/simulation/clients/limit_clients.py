"""Clients of queues with delivery limits. They also change the limits. `limit_checker` judges the deliveries."""

from __future__ import annotations

import asyncio
from typing import Any

from tests.simulation.clients.client import Client

PREFIX = "limited"
QUEUES, GROUPS = (f"{PREFIX}0", f"{PREFIX}1"), ("", "a", "b")
#: Number of clients in a run. While some wait for a message, others send and acknowledge.
LIMIT_CLIENTS = 3
PAUSE_S = 0.2
PRIORITIES = (0, 0, 0, 5)
LIMITS = {"concurrency": (0, 1, 2, 3), "per_second": (0, 2, 5, 20), "burst": (0, 0, 3)}


class LimitClient(Client):
    is_configured = False

    async def act(self) -> None:
        random = self.random
        await asyncio.sleep(random.random() * PAUSE_S)
        queue, chance = random.choice(QUEUES), random.random()
        if chance < 0.12 or not self.is_configured:
            await self.settle("/queue/config", {"queue": queue, **self._new_limits()}, key=self.new_key())
            self.is_configured = True
        elif chance < 0.35:
            messages = [self._new_message() for _ in range(random.randint(1, 6))]
            await self.settle("/queue/enq_batch", {"queue": queue, "messages": messages})
        elif chance < 0.42:
            await self.settle("/queue/pop", {"queue": queue, "wait": 0.3}, wait_s=0.3)
        else:
            await self._work(random.choice(({"queue": queue}, {"queue": queue}, {"prefix": PREFIX})))

    def _new_message(self) -> dict[str, Any]:
        return {"payload": 1, "group": self.random.choice(GROUPS) or None, "priority": self.random.choice(PRIORITIES)}

    def _new_limits(self) -> dict[str, Any]:
        random = self.random
        own, of_groups = ({name: random.choice(values) for name, values in LIMITS.items()} for _ in range(2))
        if self.is_configured and random.random() < 0.5:
            change = {"reset": True} if random.random() < 0.3 else {**own, "paused": random.random() < 0.2}
            return {"group": random.choice(GROUPS[1:]), **change}
        settings = own | {f"group_{name}": value for name, value in of_groups.items()}
        return dict(random.sample([*settings.items()], 2)) if self.is_configured else settings

    async def _work(self, source: dict[str, str]) -> None:
        """Receives some messages. Acknowledges most, returns some for a retry, and leaves some to their timeout."""
        random = self.random
        body = {**source, "max": random.choice((2, 5)), "wait": 0.6, "visibility": 1}
        told = await self.settle("/queue/deq", {**body, "several_per_group": random.random() < 0.3}, wait_s=0.6)
        for message in told["messages"]:
            delivery, chance = {name: message[name] for name in ("msg_id", "receipt")}, random.random()
            if chance < 0.1:
                scope = "group" if self.run.limits.group_of(message) and chance < 0.06 else "queue"
                await self.settle("/queue/nack", {**delivery, "delay": 0.4, "hold": scope})
            elif chance < 0.15:
                await self.settle("/queue/nack", {**delivery, "delay": random.choice((0, 0.4)), "snooze": True})
            elif chance < 0.25:
                await self.settle("/queue/nack", {**delivery, "delay": random.choice((0, 0.4, 1.5))})
            elif chance < 0.9:
                await self.settle("/queue/ack", delivery)
