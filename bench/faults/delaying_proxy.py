"""A TCP proxy on loopback that makes the links of one node slow. It needs no root, and no support from the nodes."""

import asyncio
from collections.abc import Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import AsyncExitStack, closing, contextmanager, suppress
from functools import partial
from typing import NamedTuple

HOST = "127.0.0.1"
#: The limits for the data in transit, per direction of a connection.
CHUNK_BYTES_MAX, CHUNKS_MAX = 1 << 16, 1_000


class Route(NamedTuple):
    """The peers of a node connect to `advertised_port`, while the node listens on `real_port`."""

    advertised_port: int
    real_port: int
    #: The HTTP header line that identifies the node's own requests. All nodes have the same IP address.
    header: str


class DelayingProxy:
    """Carries all connections between the nodes."""

    def __init__(self, routes: Sequence[Route]) -> None:
        self._routes = routes
        self._one_way_s = dict.fromkeys(routes, 0.0)

    def set_round_trip(self, number: int, milliseconds: float) -> None:
        """Adds this time to each round trip between node `number` and its peers, half in each direction."""
        self._one_way_s[self._routes[number]] = milliseconds / 2000

    @contextmanager
    def running(self) -> Iterator[DelayingProxy]:
        """Runs the proxy in a thread."""
        stop: Future[None] = Future()
        with ThreadPoolExecutor(1) as pool:
            serving = pool.submit(asyncio.run, self._serve(stop))
            try:
                yield self
            finally:
                stop.set_result(None)
                serving.result()

    async def _serve(self, stop: Future[None]) -> None:
        async with AsyncExitStack() as stack:
            for route in self._routes:
                server = await asyncio.start_server(partial(self._connect, route), HOST, route.advertised_port)
                stack.callback(server.close)
            await asyncio.wrap_future(stop)

    async def _connect(self, to: Route, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            head = await reader.readuntil(b"\r\n\r\n")
            lines = head.decode("latin-1").lower().splitlines()
            ends = [each for each in self._routes if each == to or each.header.lower() in lines]
            far_reader, far_writer = await asyncio.open_connection(HOST, to.real_port)
            await asyncio.gather(self._carry(ends, reader, far_writer, head), self._carry(ends, far_reader, writer))

    async def _carry(
        self, ends: Sequence[Route], reader: asyncio.StreamReader, writer: asyncio.StreamWriter, head: bytes = b""
    ) -> None:
        loop = asyncio.get_running_loop()
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(CHUNKS_MAX)

        async def read() -> None:
            with suppress(OSError):
                data = head or await reader.read(CHUNK_BYTES_MAX)
                while data:
                    await chunks.put((loop.time() + sum(self._one_way_s[each] for each in ends), data))
                    data = await reader.read(CHUNK_BYTES_MAX)
            await chunks.put((0, b""))

        reading = asyncio.create_task(read())
        try:
            while True:
                due, data = await chunks.get()
                if not data:
                    return
                await asyncio.sleep(due - loop.time())
                writer.write(data)
                await writer.drain()
        finally:
            reading.cancel()
            writer.close()
