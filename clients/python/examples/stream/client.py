"""A minimal client for the WebSocket API, as a template for other languages. In Python, use `mufakat` instead.

It follows the rules in docs/clients/http-clients.md, except that it does not retry after a 429.
"""

import asyncio
import contextlib
import itertools
import random
import uuid
from typing import Any

import aiohttp


class Mufakat:
    """Sends concurrent requests over one WebSocket. If a node fails, pending requests are resent to the next node."""

    def __init__(self, *nodes: str) -> None:
        self.nodes = nodes
        self.numbers = itertools.count(1)
        self.asked: dict[int, tuple[list[Any], asyncio.Future[Any]]] = {}
        self.socket: aiohttp.ClientWebSocketResponse | None = None

    async def ask(self, operation: str, **body: Any) -> Any:
        number, answer = next(self.numbers), asyncio.get_running_loop().create_future()
        request = [number, operation, body, {"idempotency_key": str(uuid.uuid4())}]
        self.asked[number] = request, answer
        try:
            async with asyncio.timeout(10 + body.get("wait", 0)):
                await self.send(request)
                return await answer
        finally:
            del self.asked[number]
            if answer.cancelled():
                await self.send([next(self.numbers), "$cancel", {"of": number}])

    async def send(self, *requests: list[Any]) -> None:
        with contextlib.suppress(ConnectionError):
            if self.socket and requests:
                await self.socket.send_json(requests)

    async def run(self) -> None:
        """Keeps a connection open until cancelled, and switches to the next node after each failure."""
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(sock_connect=1, sock_read=3)) as session:
            for node in itertools.cycle(self.nodes):
                with contextlib.suppress(OSError, aiohttp.ClientError):
                    async with session.ws_connect(f"{node}/stream", heartbeat=3) as socket:
                        self.socket = socket
                        await self.send(*(request for request, _ in self.asked.values()))
                        await self.listen(socket)
                await asyncio.sleep(random.uniform(0.05, 0.2))

    async def listen(self, socket: aiohttp.ClientWebSocketResponse) -> None:
        async for frame in socket:
            for number, status, body in frame.json() if frame.type is aiohttp.WSMsgType.TEXT else ():
                if status in (500, 503, 504):
                    return
                _, answer = self.asked.get(number, (None, None))
                if answer and not answer.done():
                    answer.set_result(body) if status == 200 else answer.set_exception(RuntimeError(body["detail"]))


async def main() -> None:
    mufakat = Mufakat("http://localhost:8000", "http://localhost:8001", "http://localhost:8002")
    running = asyncio.create_task(mufakat.run())
    print(await mufakat.ask("lock.acquire", key="A", client_id="me", ttl=30, wait=5))
    running.cancel()


if __name__ == "__main__":
    asyncio.run(main())
