"""Tests that a write which its caller has given up is not delivered later by the client's own kernel."""

import asyncio
import socket
import ssl
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from itertools import product
from pathlib import Path
from typing import Any

import pytest
from aiohttp import web

import mufakat
import mufakat.sync
from mufakat._connection import websocket
from mufakat._runtime.tasks import start_task
from tests.helpers import eventually
from tests.library.blocking import warm_up
from tests.library.paths import HIT, InThreads
from tests.library.scripted import ScriptedNode, concurrently, scripted
from tests.packet_loss import bytes_on_the_way, drop_packets, needs_linux
from tests.tls import Authority

pytestmark = [pytest.mark.long, needs_linux]

#: More than the kernel's send buffer, so that a part stays in the buffer of the transport.
LARGE_BYTES = 8 << 20


class LossyNode(ScriptedNode):
    def __init__(self, *, is_plain_http: bool = False) -> None:
        self.is_plain_http = is_plain_http
        self.transports: set[Any] = set()
        super().__init__(cache_get=HIT, cache_put={"version": 1})
        self.greeting = {"crowded": False, "limits": {"frame_bytes": 2 * LARGE_BYTES}}

    def application(self) -> web.Application:
        @web.middleware
        async def remember(request: web.Request, handler: Any) -> Any:
            self.transports.add(request.transport)
            if self.is_plain_http and request.path != "/health":
                return web.json_response({"ok": True, **HIT}, status=400 if request.path == "/stream" else 200)
            return await handler(request)

        app = super().application()
        app.middlewares.append(remember)
        return app

    def lose_packets(self) -> None:
        for each in self.transports:
            if not each.is_closing():
                drop_packets(each.get_extra_info("socket"))

    def bytes_on_the_way(self, with_handshakes=False) -> int:
        return bytes_on_the_way(self.port, with_handshakes=False)


@asynccontextmanager
async def lossy_node(kind: str, authority: Authority | None = None) -> AsyncIterator[LossyNode]:
    node, context = LossyNode(is_plain_http=kind == "http"), None
    if authority is not None:
        files, context = authority.issue("127.0.0.1"), ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        context.load_cert_chain(files.cert, files.key)
    await node._server.start_server(ssl=context)
    try:
        yield node
    finally:
        for each in node.transports:
            each.abort()
        await node.close()


@asynccontextmanager
async def connected(kind: str, scheme: str, folder: Path, timeout: float) -> AsyncIterator[tuple[Any, LossyNode]]:
    authority = Authority(folder) if scheme == "tls" else None
    async with lossy_node(kind, authority) as node:
        connect = mufakat.sync.connect if kind == "blocking" else mufakat.connect
        client: Any = connect(node.address, ca=authority and authority.ca)
        inner = client._client if kind == "blocking" else client
        client = InThreads(client) if kind == "blocking" else client
        try:
            await client.cache().put("k", 0)
            if kind == "blocking":
                await asyncio.to_thread(warm_up, client.wrapped)
            inner.unbound_calls.seconds = timeout
            node.lose_packets()
            yield client, node
        finally:
            await client.close()


async def nothing_is_on_the_way(node: LossyNode) -> None:
    """Fails long before a silent node would be noticed."""
    await eventually(lambda: not node.bytes_on_the_way(), websocket.SILENT_SECONDS / 2)


@pytest.mark.parametrize("scheme", ["plain", "tls"])
@pytest.mark.parametrize(("kind", "size"), [*product(("stream", "http"), (1, LARGE_BYTES)), ("blocking", 1)])
async def test_write_that_times_out_is_discarded(kind, size, scheme, tmp_path):
    async with connected(kind, scheme, tmp_path, timeout=0.3) as (client, node):
        with pytest.raises(mufakat.OutcomeUnknown):
            await client.cache().put("k", "x" * size)

        await nothing_is_on_the_way(node)


@pytest.mark.parametrize("scheme", ["plain", "tls"])
@pytest.mark.parametrize("kind", ["stream", "http"])
@pytest.mark.parametrize("end", ["cancel", "close"])
async def test_write_is_discarded_if_its_call_is_cancelled_or_its_client_closed(end, kind, scheme, tmp_path):
    async with (
        connected(kind, scheme, tmp_path, timeout=60) as (client, node),
        concurrently(client.cache().put("k", "x" * LARGE_BYTES)) as putting,
    ):
        await eventually(node.bytes_on_the_way)

        if end == "cancel":
            putting.cancel()
        else:
            await client.close()

        await nothing_is_on_the_way(node)


@pytest.mark.parametrize("scheme", ["plain", "tls"])
async def test_silent_connection_is_reset_before_the_write_is_repeated(scheme, tmp_path, monkeypatch):
    monkeypatch.setattr(websocket, "SILENT_SECONDS", 0.5)
    async with connected("stream", scheme, tmp_path, timeout=60) as (client, node):
        await client.cache().put("k", 1)

        assert (node.streams, node.bytes_on_the_way()) == (2, 0)


async def test_slow_node_keeps_the_connection_of_an_abandoned_write():
    async with scripted(timeout=0.3, cache_put=None, **{"$cancel": None}) as (client, node):
        with pytest.raises(mufakat.OutcomeUnknown):
            await client.cache().put("k", 1)
        await node.wait_asked("$cancel")

        await client.queue("q").send(1)

        assert node.streams == 1


async def test_cancelled_write_that_is_still_unsent_is_never_sent():
    async with scripted(cache_put={"version": 1}) as (client, node):
        await client.cache().put("k", 1)
        putting = start_task(client.cache().put("k", 2))
        link = client.calls.nodes.chosen("cache")
        # The writing task of a link is busy while the transport's buffer is full.
        link._writing = putting
        await eventually(lambda: link._outgoing)

        putting.cancel()
        await asyncio.wait({putting})
        link._writing = None
        await client.cache().put("k", 3)

        assert node.values_of("cache.put", "val") == [1, 3]


FORKS = """
import asyncio, gc, os, sys, warnings
import mufakat, uvloop

async def main():
    cache = mufakat.connect(sys.argv[1]).cache()
    await cache.put("k", 1)
    warnings.simplefilter("ignore")
    if not (first := os.fork()):
        del cache
        gc.collect()
        os.closerange(3, 1000)
        os._exit(0)
    os.waitpid(first, 0)
    await cache.put("k", 2)
    if not os.fork():
        os.read(int(sys.argv[3]), 1)
        os._exit(0)
    print(flush=True)
    sys.stdin.readline()
    await cache.put("k", 3)

{"asyncio": asyncio, "uvloop": uvloop}[sys.argv[2]].run(main())
"""


@pytest.mark.parametrize(("kind", "loop"), [("stream", "asyncio"), ("stream", "uvloop"), ("http", "asyncio")])
async def test_forked_child_neither_resets_a_connection_nor_keeps_it_after_its_parent_is_killed(kind, loop):
    """The first child ends at once. The second one lives until `ours` is closed."""
    ours, theirs = socket.socketpair()
    async with lossy_node(kind) as node:
        with ours, theirs:
            command = sys.executable, "-c", FORKS, node.address, loop, str(theirs.fileno())
            pipe = asyncio.subprocess.PIPE
            parent = await asyncio.create_subprocess_exec(
                *command, stdin=pipe, stdout=pipe, pass_fds=[theirs.fileno()]
            )
            try:
                assert await asyncio.wait_for(parent.stdout.readline(), 30) == b"\n"
                # Plain HTTP has further connections for the rejected handshake and for health checks.
                assert len(node.transports) == (3 if kind == "http" else 1)
                node.lose_packets()
                parent.stdin.write(b"\n")
                await eventually(node.bytes_on_the_way)

                parent.kill()

                await nothing_is_on_the_way(node)
            finally:
                with suppress(ProcessLookupError):
                    parent.kill()
                ours.close()
                parent.stdin.close()
                await parent.stdout.read()
                await parent.wait()


DAEMON = """
import os, sys, warnings
import mufakat.sync

warnings.simplefilter("ignore")
client = mufakat.sync.connect(sys.argv[1])
client.cache().put("k", 1)
if not os.fork():
    # A daemon closes all inherited descriptors, so its own files get their numbers.
    os.closerange(3, 100)
    files = [os.dup(1) for _ in range(30)]
    if not os.fork():
        for each in files:
            os.write(each, b"x")
    os._exit(0)
os.wait()
"""


async def test_second_fork_keeps_the_files_that_have_the_numbers_of_inherited_connections():
    async with lossy_node("stream") as node:
        command = sys.executable, "-c", DAEMON, node.address
        program = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)

        written, _ = await asyncio.wait_for(program.communicate(), 30)

    assert written == b"x" * 30
