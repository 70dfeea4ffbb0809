"""Fuzzes the stream of one node. Run it with `python -m tests.services.protocols.http.stream.frames`.

Several streams run concurrently and use the same locks, queues and keys. A seed fixes the frames that are sent, but
not the order in which they reach the node. The run checks these properties:
- Each request in a well-formed frame gets one final response, and errors match the table of error reasons.
- A malformed frame gets an error response and ends the stream.
- The node has no internal error.
- No state of a client remains after the client has disconnected.
"""

from __future__ import annotations

import argparse
import asyncio
import gc
import json
import logging
import sys
import time
from collections import Counter
from contextlib import suppress
from itertools import count
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import Any
from unittest import TestCase
from unittest.mock import patch

from aiohttp import ClientWebSocketResponse, WSMsgType
from aiohttp.test_utils import TestClient
from structlog.testing import capture_logs

from mufakat_server.services.base.api.errors import ALWAYS, REFUSALS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.routes import CONTEXT
from mufakat_server.services.protocols.http.stream import stream
from mufakat_server.services.protocols.http.stream.frames import EVENT_STATUS, ID_MAX, SOCKET_ID
from mufakat_server.services.queue.local.parts import local_queues
from tests.declared_errors import BY_STREAM
from tests.helpers import eventually, serving
from tests.services.node_in_process import node_app, ready
from tests.services.protocols.http.stream import generators

#: Number of concurrent streams.
CLIENTS = 8
#: Maximum number of frames per stream.
FRAMES_MAX = 20
#: Timeout for one stream. Only a hanging stream should reach it.
SECONDS_MAX = 30.0
#: Close codes that aiohttp uses for WebSocket protocol violations (RFC 6455, 7.4.1).
NO_WEBSOCKET = (1002, 1007, 1009)
#: Allowed growth in memory blocks per frame during the second half of a run. About 0.2 is normal, because the
#: cache's history is still filling up. One leaked stream costs hundreds of blocks.
BLOCKS_PER_FRAME_MAX = 1
#: Shorter runs skip the memory check.
FRAMES_FOR_MEMORY = 10_000


class Client:
    """Sends random frames on one stream and checks the responses. The greeting must have been read already.

    Args:
        frame_bytes: the node's maximum frame size.
        told: counts the responses by status, error reason or close code.
    """

    def __init__(self, socket: ClientWebSocketResponse, random: Random, frame_bytes: int, told: Counter[str]) -> None:
        self._socket = socket
        self._random = random
        self._frame_bytes = frame_bytes
        self._told = told
        self._ids = random.choice((count(1), count(ID_MAX, -1)))
        #: All request ids that were used.
        self._asked: list[int] = []
        #: Operation names of the requests without a final response, by request id.
        self._owed: dict[int, str] = {}
        #: True after sending a corrupted frame, which the node may have parsed as other requests.
        self._is_in_doubt = False
        #: Status and reason of the error response for a whole frame.
        self._refusal: tuple[int, str] | None = None
        #: The last data sent and received, for failure reports.
        self.sent = b""
        self.heard: Any = None

    async def ask(self) -> None:
        """Sends a well-formed frame."""
        if self._random.random() < 0.002:
            id = next(self._ids)
            self._owed[id] = "cache.put"
            await self._send(generators.large(id, self._random.choice((1_000_000, self._frame_bytes))))
            return
        frame = self._frame()
        self._owed.update((id, operation) for id, operation, *_ in frame)
        text = generators.text_of(frame)
        if self._random.random() < 0.1:
            await self._write(generators.in_pieces(self._random, text))
        else:
            await self._send(text)

    async def end(self) -> None:
        """Disconnects, or sends input that makes the node close the stream."""
        ways = (self._leave, self._vanish, self._break, self._spoil)
        await self._random.choices(ways, (3, 1, 1, 5))[0]()

    # Ways to end a stream

    async def _leave(self) -> None:
        """Cancels all requests, waits for their final responses and closes the stream."""
        frame = [[next(self._ids), "$cancel", {"of": id}] for id in self._owed]
        self._owed.update((id, operation) for id, operation, _ in frame)
        await self._send(generators.text_of(frame))
        while self._owed:
            assert await self._hear() is None, f"closed without responses to {self._owed}"
        await self._socket.close()

    async def _vanish(self) -> None:
        """Aborts the connection in the middle of a frame."""
        await self._write(
            generators.raw(WSMsgType.TEXT, b'[[1, "lock', length=self._random.choice((11, 200, 70_000)))
        )
        self._transport.abort()

    async def _break(self) -> None:
        await self._write(self._random.choice(generators.BROKEN))
        code = await self._hear_end()
        assert code in NO_WEBSOCKET, code

    async def _spoil(self) -> None:
        """Sends a malformed frame, sometimes after a corrupted frame that may still be valid."""
        if self._random.random() < 0.02:
            with suppress(ConnectionError):
                # A write of the cache may have a larger frame.
                await self._send(generators.large(1, self._frame_bytes + 1).replace(b"cache.put", b"queue.enq"))
            code = await self._hear_end()
            assert code == 1009, code
            return
        if self._random.random() < 0.3:
            self._is_in_doubt = True
            await self._send(generators.doubtful(self._random, self._frame()))
        if self._random.random() < 0.1:
            await self._send(generators.text_of(self._frame()), WSMsgType.BINARY)
        else:
            await self._send(self._random.choice(generators.MALFORMED)(self._random, self._frame()))
        code = await self._hear_end()
        assert (self._refusal, code) == ((400, "bad_request"), 1008), (self._refusal, code)

    # Socket I/O

    def _frame(self) -> list[Any]:
        size = self._random.choice((1, 1, 1, 2, 3, 5, 10)) if self._random.random() < 0.995 else 300
        frame = [generators.request(self._random, next(self._ids), self._asked[-20:]) for _ in range(size)]
        self._asked += [id for id, *_ in frame]
        return frame

    @property
    def _transport(self) -> asyncio.Transport:
        return self._socket._response.connection.transport

    async def _send(self, text: bytes, kind: WSMsgType = WSMsgType.TEXT) -> None:
        self.sent = text
        await self._socket.send_frame(text, kind)

    async def _write(self, wire: bytes) -> None:
        self.sent = wire
        self._transport.write(wire)

    async def _hear_end(self) -> int:
        while (code := await self._hear()) is None:
            pass
        return code

    async def _hear(self) -> int | None:
        """Reads one frame and checks its responses. Returns the close code if the stream has ended."""
        message = await self._socket.receive()
        if message.type is not WSMsgType.TEXT:
            # The socket's `close_code` can differ if the node did not wait for the closing handshake.
            code: int = message.data if message.type is WSMsgType.CLOSE else 1006
            self._told[f"closed with {code}"] += 1
            return code
        for self.heard in json.loads(message.data):
            self._check(*self.heard)
        # Yield to the node, which shares this event loop. Reading buffered frames would never yield.
        await asyncio.sleep(0)
        return None

    def _check(self, id: int, status: int, body: Any) -> None:
        if id == SOCKET_ID:
            assert self._refusal is None, "two error responses for the whole stream"
            self._refusal = status, body["reason"]
            return
        name = self._owed.get(id) if status == EVENT_STATUS else self._owed.pop(id, None)
        assert name is not None or self._is_in_doubt, "response with an unknown request id"
        if status == EVENT_STATUS:
            assert body.keys() == {"event", "position", "data"}
        elif status == 200:
            # `node.metrics` returns text instead of an object.
            assert name == "node.metrics" or type(body["ok"]) is bool
        else:
            assert (status, False) == (REFUSALS[body["reason"]].status, body["ok"])
            operation = OPERATIONS.by_name.get(name or "")
            declared = () if operation is None else operation.refuses
            assert body["reason"] in (*ALWAYS, *BY_STREAM, *declared) or self._is_in_doubt
            assert status != 500
        self._told[str(status) if status < 400 else body["reason"]] += 1


async def live(client: TestClient, random: Random, frames: int, told: Counter[str]) -> None:
    """Opens a stream, sends `frames` frames and ends the stream."""
    socket = await client.session.ws_connect(client.make_url("/stream"), max_msg_size=0)
    ((_, _, greeting),) = await socket.receive_json()
    one = Client(socket, random, greeting["limits"]["frame_bytes"], told)
    try:
        async with asyncio.timeout(SECONDS_MAX):
            for _ in range(frames - 1):
                await one.ask()
            await one.end()
    except BaseException as error:
        error.add_note(f"Last sent: {one.sent[:1_000]!r}\nLast received: {str(one.heard)[:1_000]}")
        raise
    finally:
        await socket.close()


async def live_often(client: TestClient, random: Random, frames: int, told: Counter[str]) -> None:
    """Sends `frames` frames over a sequence of short streams."""
    while frames:
        some = min(frames, random.randint(1, FRAMES_MAX))
        await live(client, random, some, told)
        frames -= some


def left(context: NodeContext, tasks: int) -> dict[str, float]:
    """Returns the nonzero counts of resources that clients left behind. `tasks` is the initial number of tasks."""
    metrics = context.metrics
    gauges = (
        metrics.mufakat_streams,
        metrics.mufakat_withdrawals_waiting,
        metrics.lock_waiters,
        metrics.cache_fill_waiting,
        metrics.cache_watching,
    )
    found = {gauge.name: sum(gauge.rows().values()) for gauge in gauges}
    found["consumers"] = local_queues(context).wait_lists.waiting
    found["tasks"] = max(0, len(asyncio.all_tasks()) - tasks)
    return {name: number for name, number in found.items() if number}


async def run(seed: int, frames: int) -> Counter[str]:
    """Sends `frames` frames to a new node and returns the response counts.

    Raises:
        AssertionError: a response or a close code is wrong, or the node leaks resources.
    """
    told: Counter[str] = Counter()
    blocks: list[int] = []
    # Extend the close timeout, because a stalled test host can make a client slow.
    patient = patch.object(stream, "CLOSE_SECONDS_MAX", SECONDS_MAX)
    no_library_errors = TestCase().assertNoLogs(level=logging.ERROR)
    with TemporaryDirectory() as folder, capture_logs() as lines, no_library_errors, patient:
        app = node_app(Path(folder), snapshot_entries="500", log_retained_bytes_max="0")
        async with serving(app) as client:
            await ready(client)
            tasks = len(asyncio.all_tasks())
            for quarter in range(4):
                randoms = [Random(f"{seed} {quarter} {number}") for number in range(CLIENTS)]
                share = frames // 4 // CLIENTS
                await asyncio.gather(*(live_often(client, random, share, told) for random in randoms))
                with suppress(AssertionError):
                    await eventually(lambda: not left(app[CONTEXT], tasks))
                assert left(app[CONTEXT], tasks) == {}
                assert [line for line in lines if line["log_level"] in ("error", "critical")] == []
                lines.clear()
                gc.collect()
                blocks.append(sys.getallocatedblocks())
    if frames >= FRAMES_FOR_MEMORY:
        assert blocks[3] - blocks[1] < BLOCKS_PER_FRAME_MAX * frames // 2, blocks
    return told


def main() -> None:
    parser = argparse.ArgumentParser(prog=f"python -m {__spec__.name}", description=__doc__)
    parser.add_argument("--frames", type=int, default=20_000, help="number of frames to send")
    parser.add_argument("--seed", type=int, default=1, help="seed of the random number generator")
    arguments = parser.parse_args()
    began = time.monotonic()
    told = asyncio.run(run(arguments.seed, arguments.frames))
    for name, number in told.most_common():
        print(f"{number:>9}  {name}")
    print(f"{arguments.frames} frames of seed {arguments.seed} in {time.monotonic() - began:.0f} s: passed")


if __name__ == "__main__":
    main()
