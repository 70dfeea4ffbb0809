"""Tests that the connections of the `mufakat` command behave like those of aiohttp, with the same error texts."""

import asyncio
import random
import re
import sys
from contextlib import AsyncExitStack
from datetime import UTC, datetime

import pytest
from aiohttp import web

import mufakat
from mufakat._connection import frames, light, sessions
from mufakat._connection.nodes import is_healthy
from mufakat._connection.sessions import HttpConnector
from mufakat_cli.client import CommandClient
from mufakat_server.common.net.tls import Tls
from tests.helpers import eventually, serving
from tests.library.paths import HIT
from tests.library.scripted import ScriptedNode
from tests.tls import Authority, serving_tls

#: What a server sends in place of a handshake.
RESPONSES = {
    **{str(status): b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status for status in (401, 403, 503)},
    "other protocol": b"-ERR unknown command\r\n\r\n",
    "nothing": b"",
}
#: Situation -> a part of the outcome, and True if the command needs aiohttp.
SITUATIONS = {
    "node": ("hit", False),
    "name": ("hit", False),
    "tls": ("hit", False),
    "refused": ("Connection refused", False),
    "401": ("requires a valid access token", False),
    "403": ("denied access", False),
    "503": ("responded with status 503", False),
    "other CA": ("set MUFAKAT_TLS_CA", False),
    "no CA": ("set MUFAKAT_TLS_CA", False),
    "other name": ("use a name that is in the certificate", False),
    "expired": ("has expired", False),
    "no tls": ("it does not use TLS", False),
    "redirect": ("hit", True),
    "password": ("hit", True),
    "no websockets": ("'ok': False", True),
    "other protocol": ("is not the client port|Bad status line|Expected HTTP", True),
    "nothing": ("disconnected", True),
}


@pytest.fixture
async def set_up(tmp_path, nowhere, proxy):
    """Yields a function that starts the server of a situation, and returns the arguments of a client."""
    async with AsyncExitStack() as stack:

        async def start(situation):
            if situation in ("refused", "no websockets"):
                return {"addresses": nowhere if situation == "refused" else proxy}
            if situation in RESPONSES:
                return {"addresses": await _responding(stack, RESPONSES[situation])}
            app, authority = ScriptedNode(cache_get=HIT).application(), Authority(tmp_path)
            if situation in ("tls", "other CA", "no CA", "other name", "expired"):
                issuer = Authority(tmp_path / "other") if situation == "other CA" else authority
                more = {"not_after": datetime(2020, 5, 17, tzinfo=UTC)} if situation == "expired" else {}
                files = issuer.issue("elsewhere" if situation == "other name" else "127.0.0.1", **more)
                port = await stack.enter_async_context(serving_tls(app, Tls(files)))
                return {
                    "addresses": f"https://127.0.0.1:{port}",
                    "ca": None if situation == "no CA" else authority.ca,
                }
            port = (await stack.enter_async_context(serving(app))).port
            if situation == "redirect":
                moved = b"HTTP/1.1 307 Moved\r\nLocation: http://127.0.0.1:%d/stream\r\nContent-Length: 0\r\n\r\n"
                return {"addresses": await _responding(stack, moved % port)}
            hosts = {"name": "localhost", "password": "me:secret@127.0.0.1", "no tls": "https://127.0.0.1"}
            return {"addresses": f"{hosts.get(situation, '127.0.0.1')}:{port}"}

        yield start


async def _responding(stack, response):
    async def respond(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response)
        writer.close()

    server = await stack.enter_async_context(await asyncio.start_server(respond, "127.0.0.1", 0))
    return f"http://127.0.0.1:{server.sockets[0].getsockname()[1]}"


async def outcome_of(client):
    async with client:
        try:
            # A failed connection is final, so that the test need not wait for the timeout.
            return str(await client.calls.ask("cache.get", {"key": "absent"}, changes=False, final=("",)))
        except mufakat.MufakatError as error:
            return repr((type(error), error.reason, error.detail))


@pytest.mark.long
@pytest.mark.parametrize("situation", SITUATIONS)
async def test_outcome_is_that_of_the_library(set_up, situation, monkeypatch):
    arguments, (text, needs_aiohttp) = await set_up(situation), SITUATIONS[situation]
    expected = await outcome_of(mufakat.Client(**arguments))
    created, create = [], HttpConnector.__init__
    monkeypatch.setattr(HttpConnector, "__init__", lambda *given: created.append(create(*given)))

    assert expected == await outcome_of(CommandClient(**arguments))
    assert re.search(text, expected), expected
    assert needs_aiohttp == bool(created)


@pytest.mark.parametrize("situation", ["nothing", "other protocol", "redirect"])
async def test_command_without_its_files_counts_an_unusual_node_as_unreachable(set_up, situation, monkeypatch):
    monkeypatch.setitem(sys.modules, sessions.__name__, None)

    outcome = await outcome_of(CommandClient(**await set_up(situation), timeout=0.3))

    assert re.search("Unavailable.*restart this command", outcome), outcome


async def test_long_command_loads_the_rest_of_its_code_before_it_needs_it(set_up, monkeypatch):
    monkeypatch.setattr(light, "LOAD_AFTER_SECONDS", 0)
    monkeypatch.delitem(sys.modules, sessions.__name__)
    monkeypatch.delattr(mufakat._connection, "sessions")

    async with CommandClient(**await set_up("node")) as client:
        await client.ask("cache.get", {"key": "k"}, changes=False)

        await eventually(lambda: hasattr(mufakat._connection, "sessions"))


@pytest.mark.parametrize("kind", [mufakat.Client, CommandClient])
@pytest.mark.parametrize(
    ("status", "headers", "expected"),
    [(200, {}, True), (404, {}, True), (503, {}, False), (200, {"Mufakat-Sick": "1"}, False)],
)
async def test_health_check(kind, status, headers, expected):
    async def respond(request):
        assert request.headers["Authorization"] == "Bearer t"
        return web.Response(status=status, headers=headers)

    (app := web.Application()).router.add_get("/readyz", respond)
    connector = kind._connector(None)
    async with serving(app) as server:
        found = await is_healthy(connector, f"http://127.0.0.1:{server.port}", {"Authorization": "Bearer t"})
        await connector.close()

    assert expected == found


async def test_values_of_each_frame_size_arrive_unchanged(node):
    chance = random.Random(1)
    # The request and the response have about 100 further bytes, so these sizes cross both limits of the length field.
    sizes = [*range(0, 130, 13), *range((1 << 16) - 200, (1 << 16) + 1, 20), 900_000]

    async with CommandClient(node) as client:
        for size in sizes:
            value = chance.randbytes(size // 2).hex()
            await client.ask("cache.put", {"key": "light", "val": value})

            assert value == (await client.ask("cache.get", {"key": "light"}, changes=False))["val"]


@pytest.mark.parametrize(("size", "head"), [(125, "81fd"), (126, "81fe007e"), (65536, "81ff0000000000010000")])
def test_frame_has_the_shortest_length_field(size, head):
    """RFC 6455, section 5.2."""
    assert bytes.fromhex(head) + b"mask" + (b"mask" * size)[:size] == frames.frame_of(1, bytes(size), b"mask")
