"""A client that sends many requests, to fill a cluster with locks and queues.

It uses one stream and runs its event loop in a separate thread, because Playwright occupies the main thread's loop.
"""

import asyncio
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from threading import Thread
from typing import Any

from aiohttp import ClientSession

LOCKS = 20_000
QUEUES = 5_000
#: Extra messages in the first queue, so that its messages need more than one page.
BACKLOG = 50
#: The length of the chain of owners that wait for each other.
CHAIN = 300
#: The number of requests per frame.
TOGETHER = 500


class Crowd:
    """A stream client. Its waiting requests stay pending until `stop`."""

    def __init__(self, port: int) -> None:
        self._url = f"http://127.0.0.1:{port}/stream"
        self._last_id = 0
        self._loop = asyncio.new_event_loop()
        self._thread = Thread(target=self._loop.run_forever, name="crowd", daemon=True)

    def ask(self, operation: str, bodies: Sequence[dict[str, Any]]) -> None:
        """Runs the operation once for each body and waits for all responses."""
        for begin in range(0, len(bodies), TOGETHER):
            self._run(self._converse(operation, bodies[begin : begin + TOGETHER]))

    def begin(self, operation: str, bodies: Sequence[dict[str, Any]]) -> None:
        """Sends the requests without waiting for responses."""
        self._run(self._send(operation, bodies))

    async def _converse(self, operation: str, bodies: Sequence[dict[str, Any]]) -> None:
        await self._send(operation, bodies)
        missing = len(bodies)
        while missing:
            answers = await self._socket.receive_json(timeout=20)
            assert all(status == 200 and body["ok"] for _, status, body in answers), answers
            missing -= len(answers)

    async def _send(self, operation: str, bodies: Sequence[dict[str, Any]]) -> None:
        first = self._last_id + 1
        self._last_id += len(bodies)
        await self._socket.send_json([[number, operation, body] for number, body in enumerate(bodies, first)])

    async def _open(self) -> None:
        self._session = ClientSession()
        self._socket = await self._session.ws_connect(self._url)
        await self._socket.receive_json(timeout=5)

    def _run(self, work: Any) -> None:
        asyncio.run_coroutine_threadsafe(work, self._loop).result(60)

    def start(self) -> None:
        self._thread.start()
        self._run(self._open())

    def stop(self) -> None:
        self._run(self._session.close())
        self._loop.call_soon_threadsafe(self._loop.stop)
        self._thread.join()
        self._loop.close()


@contextmanager
def crowd(port: int) -> Iterator[Crowd]:
    """Yields a `Crowd` that is connected to the node on `port`."""
    found = Crowd(port)
    found.start()
    try:
        yield found
    finally:
        found.stop()


def fill(many: Crowd) -> None:
    """Creates the locks and queues. Each owner in the chain holds one lock and waits for the next owner's lock."""
    many.ask("lock.acquire", [{"key": f"invoice-{at:05}", "client_id": f"billing-{at % 50}"} for at in range(LOCKS)])
    many.ask("queue.push", [{"queue": f"mail-{at:04}", "payload": {"to": at}} for at in range(QUEUES)])
    many.ask("queue.push", [{"queue": "mail-0000", "payload": {"to": QUEUES + at}} for at in range(BACKLOG)])
    owners = [f"worker-{at:03}" for at in range(CHAIN)]
    many.ask("lock.acquire", [{"key": f"step-{at:03}", "client_id": owner} for at, owner in enumerate(owners)])
    waits = [{"key": f"step-{at:03}", "client_id": owner, "wait": 3600} for at, owner in enumerate(owners, 1)]
    many.begin("lock.acquire", waits[:-1])
