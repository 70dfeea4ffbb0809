"""Sends and consumes numbered messages at full speed, and records which of them have arrived."""

import asyncio

from bench.soak.clients import QueueClient

#: The senders wait at this number of unconsumed messages, so that a backlog does not look like a memory leak.
BACKLOG_MAX = 5_000


class Load:
    def __init__(self, client: QueueClient) -> None:
        self.client = client
        self.accepted = self.consumed = 0
        #: One byte for each message whose send has begun. It becomes 1 when the message is consumed.
        self._arrived = bytearray()
        self._has_consumed = asyncio.Event()
        self._is_sending = True

    @property
    def backlog(self) -> int:
        return len(self._arrived) - self.consumed

    async def run(self) -> None:
        """Returns after `stop`, when all messages have arrived."""
        async with asyncio.TaskGroup() as tasks:
            for work in [self._send] * self.client.senders + [self._consume] * self.client.consumers:
                tasks.create_task(work())

    def stop(self) -> None:
        self._is_sending = False

    async def _send(self) -> None:
        while self._is_sending:
            if self.backlog >= BACKLOG_MAX:
                self._has_consumed.clear()
                await self._has_consumed.wait()
                continue
            first, count = len(self._arrived), self.client.batch
            self._arrived += bytes(count)
            await self.client.send(range(first, first + count))
            self.accepted += count

    async def _consume(self) -> None:
        while self._is_sending or self.backlog:
            for number in await self.client.consume():
                self.consumed += not self._arrived[number]
                self._arrived[number] = 1
            self._has_consumed.set()
