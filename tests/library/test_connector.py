"""Tests how a client opens its connections, what it reports if that fails, and the asyncio WebSocket."""

import asyncio
import random
import re
import socket
import subprocess
import sys
from contextlib import AsyncExitStack
from datetime import UTC, datetime
from itertools import cycle
from unittest.mock import AsyncMock

import pytest
from aiohttp import web

import mufakat
from mufakat._connection import frames, sessions
from mufakat._connection.async_socket import HEAD_BYTES_MAX, AsyncSocket
from mufakat._connection.connector import Connector
from mufakat._connection.nodes import is_healthy
from mufakat_server.common.net.tls import Tls
from tests.helpers import eventually, serving
from tests.library.paths import HIT
from tests.library.scripted import ScriptedNode, concurrently
from tests.tls import Authority, serving_tls

REDIRECT = b"HTTP/1.1 307 Moved\r\nLocation: %b\r\nContent-Length: 0\r\n\r\n"
#: What a server sends in place of a handshake.
RESPONSES = {
    **{str(status): b"HTTP/1.1 %d No\r\nContent-Length: 0\r\n\r\n" % status for status in (401, 403, 503)},
    "old proxy": b"HTTP/1.0 502 Bad Gateway\r\n\r\n",
    "other protocol": b"-ERR unknown command\r\n",
    "endless head": b"HTTP/1.1 101 " + b"x" * HEAD_BYTES_MAX,
    "nothing": b"",
    "endless redirects": REDIRECT % b"/stream",
    "redirect to a file": REDIRECT % b"file:///stream",
}
#: Situation -> a part of the outcome.
SITUATIONS = {
    "node": "'hit': True",
    "name": "'hit': True",
    "tls": "'hit': True",
    "redirect": "'hit': True",
    "no websockets": "'ok': False",
    "refused": "Connection refused",
    "invalid name": "Unavailable.*label empty",
    "401": "requires a valid access token",
    "403": "denied access",
    "503": "responded with status 503",
    "old proxy": "responded with status 502",
    "other CA": "set MUFAKAT_TLS_CA",
    "no CA": "set MUFAKAT_TLS_CA",
    "other name": "use a name that is in the certificate",
    "expired": "has expired",
    "no tls": "it does not use TLS",
    "other protocol": "is not the client port",
    "endless head": "is not the client port",
    "nothing": "disconnected without a response",
    "endless redirects": "redirects more than 10 times",
    "redirect to a file": "is no HTTP address",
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
                return {"addresses": await _responding(stack, REDIRECT % b"http://127.0.0.1:%d/stream" % port)}
            hosts = {"name": "localhost", "invalid name": "a..b", "no tls": "https://127.0.0.1"}
            return {"addresses": f"{hosts.get(situation, '127.0.0.1')}:{port}"}

        yield start


async def _responding(stack, response, requests=None):
    async def respond(reader, writer):
        request = await reader.readuntil(b"\r\n\r\n")
        if requests is not None:
            requests.append(request)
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
async def test_outcome_of_connecting(set_up, situation):
    outcome = await outcome_of(mufakat.Client(**await set_up(situation)))

    assert re.search(SITUATIONS[situation], outcome), outcome


async def test_program_without_its_files_needs_them_only_for_plain_http(set_up, monkeypatch):
    monkeypatch.setitem(sys.modules, sessions.__name__, None)

    assert SITUATIONS["node"] in await outcome_of(mufakat.Client(**await set_up("node")))
    assert "restart this program" in await outcome_of(mufakat.Client(**await set_up("no websockets")))


#: Makes its first call after the main thread has returned, when imports and lookups are restricted.
PROGRAM = """
import asyncio, sys, threading

def on_event(event, arguments):
    if event == "import" and arguments[0] == "aiohttp.client":
        print("in the loop" if asyncio._get_running_loop() else "beside the loop")

def call():
    threading.main_thread().join()
    print(mufakat.sync.connect(sys.argv[1]).cache().get("absent"))

sys.addaudithook(on_event)
import mufakat.sync
threading.Thread(target=call).start()
"""


@pytest.mark.long
@pytest.mark.parametrize("is_blocked", [False, True])
async def test_program_imports_aiohttp_only_for_plain_http_and_not_in_its_event_loop(node, proxy, is_blocked):
    address = (proxy if is_blocked else node).replace("127.0.0.1", "localhost")
    program = await asyncio.create_subprocess_exec(sys.executable, "-c", PROGRAM, address, stdout=subprocess.PIPE)

    printed, _ = await asyncio.wait_for(program.communicate(), 60)

    assert ["beside the loop"] * is_blocked + ["None"] == printed.decode().splitlines()


async def test_next_ip_address_of_a_name_is_tried(set_up, nowhere, monkeypatch):
    ports = [int(each.rpartition(":")[2]) for each in (nowhere, (await set_up("node"))["addresses"])]
    found = [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port)) for port in ports]
    monkeypatch.setattr(asyncio.get_running_loop(), "getaddrinfo", AsyncMock(return_value=found))

    assert SITUATIONS["node"] in await outcome_of(mufakat.Client("localhost:1"))


async def test_redirect_to_another_server_drops_the_token():
    async with AsyncExitStack() as stack:
        second = await _responding(stack, RESPONSES["401"], requests := [])
        first = await _responding(stack, REDIRECT % f"{second}/stream?a=1,2".encode(), requests)

        await outcome_of(mufakat.Client(first, token="secret"))

    assert [True, False] == [b"secret" in each for each in requests]
    assert requests[1].startswith(b"GET /stream?a=1,2 ")


async def test_redirect_to_the_same_server_keeps_the_password():
    async def respond(reader, writer):
        requests.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(REDIRECT % f"http://127.0.0.1:{port}/next".encode() if len(requests) == 1 else RESPONSES["401"])
        writer.close()

    async with await asyncio.start_server(respond, "127.0.0.1", 0) as server:
        requests, port = [], server.sockets[0].getsockname()[1]
        await outcome_of(mufakat.Client(f"http://me:secret@127.0.0.1:{port}"))

    assert [True, True] == [b"Authorization: Basic" in each for each in requests]


@pytest.mark.parametrize(
    ("address", "line"),
    [
        # The example of RFC 7617.
        ("http://Aladdin:open%20sesame@a:1", b"Authorization: Basic QWxhZGRpbjpvcGVuIHNlc2FtZQ=="),
        ("http://me:secret@[::1]:1", b"Host: [::1]:1"),
        ("http://a.bücher:1", b"Host: a.xn--bcher-kva:1"),
    ],
)
def test_request_has_the_parts_of_its_address(address, line):
    assert line in frames.request_of(address, "/", {}).split(b"\r\n")


async def test_password_and_token_exclude_each_other(nowhere):
    client = mufakat.Client(nowhere.replace("//", "//me:secret@"), token="t")
    outcome = await outcome_of(client)

    assert "both a password and a token" in outcome and "secret" not in outcome


@pytest.fixture
async def ends():
    """An `AsyncSocket`, and the server's end of its connection."""
    ours, theirs = socket.socketpair()
    theirs.setblocking(False)
    _, client = await asyncio.get_running_loop().create_connection(AsyncSocket, sock=ours)
    with theirs:
        yield client, theirs
        client.reset()
        await client.close()


async def test_messages_before_the_end_of_a_connection_are_received(ends):
    client, server = ends
    server.sendall(b"\x81\x01a" + b"\x01\x01b" + b"\x89\x00" + b"\x80\x01c" + b"\x81\x05")
    server.close()
    await eventually(client._ended.is_set)

    expected = [(frames.TEXT, b"a"), (frames.PING, b""), (frames.TEXT, b"bc"), (frames.CLOSE, b"")]
    assert expected == [await client.receive() for _ in expected]
    with pytest.raises(ConnectionResetError):
        await client.send_frame(b"", frames.PING)


@pytest.mark.parametrize("end", ["read", "close"])
async def test_sender_waits_while_the_server_does_not_read(ends, end):
    client, server = ends
    async with concurrently(client.send_frame(bytes(left := 2 << 20), frames.TEXT)) as sending:
        await eventually(client._transport.get_write_buffer_size)
        assert not sending.done()

        if end == "close":
            server.close()
        while end == "read" and left > 0:
            left -= len(await asyncio.get_running_loop().sock_recv(server, left))

        await asyncio.wait_for(sending, 20)


@pytest.mark.parametrize(
    ("status", "headers", "expected"),
    [(200, {}, True), (404, {}, True), (503, {}, False), (200, {"Mufakat-Sick": "1"}, False)],
)
async def test_health_check(status, headers, expected):
    async def respond(request):
        assert request.headers["Authorization"] == "Bearer t"
        return web.Response(status=status, headers=headers)

    (app := web.Application()).router.add_get("/readyz", respond)
    async with serving(app) as server:
        found = await is_healthy(Connector(None), f"http://127.0.0.1:{server.port}", {"Authorization": "Bearer t"})

    assert expected == found


async def test_values_of_each_frame_size_arrive_unchanged(node):
    chance = random.Random(1)
    # The request and the response have about 100 further bytes, so these sizes cross both limits of the length field.
    sizes = [*range(0, 130, 13), *range((1 << 16) - 200, (1 << 16) + 1, 20), 900_000]

    async with mufakat.connect(node) as client:
        for size in sizes:
            value = chance.randbytes(size // 2).hex()
            await client.ask("cache.put", {"key": "sizes", "val": value})

            assert value == (await client.ask("cache.get", {"key": "sizes"}, changes=False))["val"]


@pytest.mark.parametrize(("size", "head"), [(125, "81fd"), (126, "81fe007e"), (65536, "81ff0000000000010000")])
def test_frame_has_the_shortest_length_field(size, head):
    """RFC 6455, section 5.2."""
    assert bytes.fromhex(head) + b"mask" + (b"mask" * size)[:size] == frames.frame_of(1, bytes(size), b"mask")


def test_each_byte_is_masked_with_its_byte_of_the_mask():
    """RFC 6455, section 5.3."""
    chance = random.Random(1)
    for size in (*range(9), *range(395, 405), 5_001):
        payload, mask = chance.randbytes(size), chance.randbytes(4)

        expected = bytes(byte ^ key for byte, key in zip(payload, cycle(mask)))
        assert frames.frame_of(frames.TEXT, payload, mask).endswith(mask + expected)
