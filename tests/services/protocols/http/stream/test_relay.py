"""Tests the relay, with which a client opens the stream of another node through the node that it can reach."""

import socket as sockets
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import WSMsgType, WSServerHandshakeError

from mufakat_server.services.protocols.http.client_addresses import CLIENT_HEADER, signed
from mufakat_server.services.protocols.http.guard import TOKEN_SUBPROTOCOL
from mufakat_server.services.protocols.http.stream import relay
from mufakat_server.services.protocols.http.stream.route import SUBPROTOCOL
from mufakat_server.services.server.web_app import STREAMS
from tests.helpers import eventually
from tests.services.protocols.http.stream.toys import Served, toy_node

TOKEN = "a-token-of-an-operator"
SECRET = "a-secret-of-the-cluster-that-is-long-enough"


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """Extends the connect timeout, so that a node on a busy host is not reported as unreachable."""
    monkeypatch.setattr(relay, "CONNECT_SECONDS_MAX", 30.0)


@pytest.fixture
async def far() -> AsyncIterator[Served]:
    async with toy_node(node_id="far", cluster="far=127.0.0.1:8000") as served:
        yield served


@pytest.fixture
async def near(far: Served) -> AsyncIterator[Served]:
    """Yields a node that knows the node `far` and an unreachable node."""
    # A bound socket that does not listen refuses connections, and no other program can take its port.
    with sockets.socket() as dead:
        dead.bind(("127.0.0.1", 0))
        site = f"far=127.0.0.1:{far.client.port},dead=127.0.0.1:{dead.getsockname()[1]}"
        async with toy_node(site_nodes=site) as served:
            yield served


async def greeting_of(served: Served, path: str, **options: Any) -> Any:
    socket = await served.client.ws_connect(path, **options)
    ((_, _, greeting),) = await socket.receive_json()
    return socket, greeting


async def test_a_node_lists_the_nodes_that_it_knows_and_relays_streams_to_them_or_via_them(near):
    assert (await greeting_of(near, "/stream"))[1]["nodes"] == ["node1", "far", "dead"]
    site = f"node1=127.0.0.1:{near.client.port}"
    async with toy_node(node_id="first", cluster="first=127.0.0.1:8000", site_nodes=site) as first:
        socket, greeting = await greeting_of(first, "/stream?node=far&via=node1")
        await socket.send_json([[1, "lock.echo", {"text": "é"}]])

        assert greeting["node"] == "far"
        assert await socket.receive_json() == [[1, 200, {"ok": True, "text": "é"}]]
        assert (await greeting_of(first, "/stream?node=dead&via=node1"))[1]["reason"] == "unreachable"
        assert (await greeting_of(first, "/stream?node=nobody&via=node1"))[1]["reason"] == "no_such_route"
        assert (await greeting_of(first, "/stream?node=node1&via=first"))[1]["node"] == "node1"
        for query in ("node=nobody", "node=node1&via=nobody"):
            with pytest.raises(WSServerHandshakeError, match=r"^404"):
                await first.client.ws_connect(f"/stream?{query}")


@pytest.mark.parametrize(
    ("secret", "header", "recorded"),
    [
        (SECRET, signed("10.0.0.7", SECRET), "10.0.0.7"),
        (SECRET, signed("10.0.0.7", "another-secret"), "127.0.0.1"),
        (SECRET, signed("10.0.0.7", SECRET).replace("10.0.0.7", "10.0.0.8"), "127.0.0.1"),
        ("", signed("10.0.0.7", ""), "127.0.0.1"),
    ],
    ids=["signed", "another secret", "another address", "no secret"],
)
async def test_a_relay_passes_on_a_client_address_only_if_it_is_signed(secret, header, recorded):
    """The record of a forced release contains the client's address, so a client must not be able to forge it."""
    async with (
        toy_node(node_id="far", cluster="far=127.0.0.1:8000", cluster_secret=secret) as far,
        toy_node(site_nodes=f"far=127.0.0.1:{far.client.port}", cluster_secret=secret) as near,
    ):
        socket, _ = await greeting_of(near, "/stream?node=far", headers={CLIENT_HEADER: header})

        assert [each.asked_from for each in far.client.server.app[STREAMS]._streams] == [recorded]
        await socket.close()


async def test_a_client_address_may_be_signed_with_the_second_secret():
    secrets = {"cluster_secret": "the-next-secret-of-the-cluster", "cluster_secret_accepted": SECRET}
    async with (
        toy_node(node_id="far", cluster="far=127.0.0.1:8000", **secrets) as far,
        toy_node(site_nodes=f"far=127.0.0.1:{far.client.port}", cluster_secret=SECRET) as near,
    ):
        socket, _ = await greeting_of(near, "/stream?node=far", headers={CLIENT_HEADER: signed("10.0.0.7", SECRET)})

        assert [each.asked_from for each in far.client.server.app[STREAMS]._streams] == ["10.0.0.7"]
        await socket.close()


async def test_a_disconnect_cancels_the_requests_on_the_other_node(near, far):
    socket, _ = await greeting_of(near, "/stream?node=far")
    await socket.send_json([[1, "lock.wait", {"text": "a"}]])
    await eventually(lambda: far.toys.waiting == 1)

    await socket.close()

    await eventually(lambda: far.toys.withdrawn == 1)


@pytest.mark.parametrize("leaving", ["near", "far"])
async def test_the_client_gets_close_code_1001_when_either_node_stops(near, far, leaving):
    socket, _ = await greeting_of(near, "/stream?node=far")

    await {"near": near, "far": far}[leaving].leave()

    message = await socket.receive(timeout=10)
    assert (message.type, message.data) == (WSMsgType.CLOSE, 1001)


async def test_an_unreachable_node_is_reported_on_the_stream(near):
    socket = await near.client.ws_connect("/stream?node=dead")

    ((number, status, refusal),) = await socket.receive_json()

    assert (number, status, refusal["reason"]) == (0, 503, "unreachable")
    assert (await socket.receive(timeout=10)).data == 1013


async def test_the_target_node_checks_the_token():
    async with (
        toy_node(node_id="far", cluster="far=127.0.0.1:8000", auth_tokens=f"reader:{TOKEN}") as far,
        toy_node(site_nodes=f"far=127.0.0.1:{far.client.port}") as near,
    ):
        offered = TOKEN_SUBPROTOCOL + "YS10b2tlbi1vZi1hbi1vcGVyYXRvcg"
        socket, greeting = await greeting_of(near, "/stream?node=far", protocols=[SUBPROTOCOL, offered])
        await socket.send_json([[1, "lock.fail"]])

        assert greeting["role"] == "reader"
        assert (await socket.receive_json())[0][1] == 403
        _, refusal = await greeting_of(near, "/stream?node=far")
        assert refusal["reason"] == "unauthenticated"


async def test_the_number_of_relayed_streams_is_limited(far, near):
    """Each relayed stream uses two file descriptors, and a node must not run out of them."""
    near.client.server.app[STREAMS]._relaying._count_max = 1
    socket, _ = await greeting_of(near, "/stream?node=far")

    with pytest.raises(WSServerHandshakeError, match=r"^429"):
        await near.client.ws_connect("/stream?node=far")

    await socket.close()
    await eventually(lambda: near.client.server.app[STREAMS]._relaying._count == 0)
