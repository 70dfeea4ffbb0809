"""Tests the blocking socket against the requirements of RFC 6455, with a server that sends given bytes."""

import os
import socket
import time
from base64 import b64decode
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from types import SimpleNamespace

import pytest

from mufakat._connection.blocking_socket import BlockingSocket
from mufakat._connection.link import NodeLost, Reader

#: The example of section 1.3.
KEY, ACCEPT = "dGhlIHNhbXBsZSBub25jZQ==", "s3pPLMBiTxaQ9kYGzzhZRbK+xOo="
ACCEPTED = (
    f"HTTP/1.1 101 Switching Protocols\r\nUpgrade: websocket\r\nConnection: Upgrade\r\nSec-WebSocket-Accept: {ACCEPT}"
)
RESPONSE = b'[[1,200,{"ok":true}]]'
LONG_PING = b"\x89\x7e\x00\x7e" + bytes(126)


@pytest.fixture
def entropy(monkeypatch):
    """Makes the socket use `KEY`. Returns the other bytes that the operating system's generator has given."""
    given, urandom = bytearray(), os.urandom

    def record(size):
        if size == 16:
            return b64decode(KEY)
        given.extend(data := urandom(size))
        return data

    monkeypatch.setattr(os, "urandom", record)
    return given


def frame(first, payload):
    return bytes([first, len(payload)]) + payload


@contextmanager
def opened(head=ACCEPTED):
    """Yields an open socket, the server's end of it, and a file with the client's frames."""
    with socket.create_server(("127.0.0.1", 0)) as listener, ThreadPoolExecutor(1) as threads:
        link = SimpleNamespace(
            address="http://node:1", peer=listener.getsockname(), node="n", cluster=None, is_open=True
        )
        with closing(BlockingSocket(link, Reader(None))) as client:
            opening = threads.submit(client.open, {}, None)
            with listener.accept()[0] as server, server.makefile("rb") as received:
                assert f"Sec-WebSocket-Key: {KEY}\r\n".encode() in [*iter(received.readline, b"\r\n")]
                server.sendall(head.encode() + b"\r\n\r\n" + frame(0x81, b'[[0,100,{"node":"n"}]]'))
                assert opening.result() == {"node": "n"}
                yield client, server, received


def ask(client):
    return client.ask(b"[]", time.monotonic() + 20)


@pytest.mark.parametrize(
    ("old", "new"),
    [
        ("Connection: Upgrade", "connection: keep-alive, upgrade"),
        ("Upgrade: websocket", "UPGRADE:WebSocket"),
        (" Switching Protocols", ""),
    ],
)
def test_handshake_accepts_the_spellings_of_proxies(entropy, old, new):
    with opened(ACCEPTED.replace(old, new)) as (client, server, _):
        server.sendall(frame(0x81, RESPONSE))

        assert ask(client) == (200, {"ok": True})


@pytest.mark.parametrize(
    ("old", "new"),
    [
        (ACCEPT, ACCEPT.lower()),
        ("Sec-WebSocket-Accept", "Other"),
        (" 101 ", " 200 "),
        ("Upgrade: websocket", "Upgrade: h2c"),
        ("Connection: Upgrade", "Connection: close"),
        (ACCEPT, ACCEPT + "\r\nSec-WebSocket-Extensions: permessage-deflate"),
        (ACCEPT, ACCEPT + "\r\nSec-WebSocket-Protocol: chat"),
    ],
    ids=["wrong accept", "no accept", "status", "upgrade", "connection", "extension", "subprotocol"],
)
def test_invalid_handshake_is_rejected(entropy, old, new):
    with pytest.raises(NodeLost, match="was not accepted"), opened(ACCEPTED.replace(old, new)):
        pass


def test_each_frame_has_a_new_mask_from_the_operating_system(entropy):
    masks = []
    with opened() as (client, server, received):
        for _ in range(512):
            server.sendall(frame(0x81, RESPONSE))
            ask(client)
            head, mask, payload = received.read(2), received.read(4), received.read(2)
            assert (head, bytes(map(int.__xor__, payload, mask, strict=False))) == (b"\x81\x82", b"[]")
            masks.append(mask)

        assert sorted(masks) == sorted(entropy[start : start + 4] for start in range(0, len(entropy), 4))


def test_ping_between_the_fragments_of_a_response_is_answered(entropy):
    with opened() as (client, server, received):
        server.sendall(frame(0x01, RESPONSE[:5]) + frame(0x89, b"") + frame(0x80, RESPONSE[5:]))

        assert ask(client) == (200, {"ok": True})
        assert received.read(8 + 6)[8:10] == b"\x8a\x80"


@pytest.mark.parametrize(
    "data",
    [b"\x81\x82mask[]", frame(0xC1, RESPONSE), frame(0x82, RESPONSE), frame(0x09, b""), LONG_PING],
    ids=["masked", "reserved bit", "binary", "fragmented ping", "long ping"],
)
def test_invalid_frame_ends_the_connection(entropy, data):
    with opened() as (client, server, _):
        server.sendall(data + frame(0x81, RESPONSE))

        with pytest.raises(NodeLost, match="a frame is"):
            ask(client)
