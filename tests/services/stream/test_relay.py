"""The stream of another node, through the one that a client reaches."""

from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import WSMsgType, WSServerHandshakeError
from aiohttp.test_utils import make_mocked_request

from mufakat_server.services.http.guard import TOKEN_SUBPROTOCOL
from mufakat_server.services.http.stream import relay
from mufakat_server.services.http.stream.relay import VOUCHED_HEADER, vouched, vouched_for
from mufakat_server.services.http.stream.route import SUBPROTOCOL
from mufakat_server.services.web_app import STREAMS
from tests.helpers import eventually
from tests.services.stream.toys import Served, toy_node

TOKEN = "a-token-of-an-operator"
#: Nobody listens there.
DEAD = "127.0.0.1:9"


@pytest.fixture(autouse=True)
def patience(monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, a node that answers is not taken for one that does not."""
    monkeypatch.setattr(relay, "CONNECT_SECONDS_MAX", 30.0)


@pytest.fixture
async def far() -> AsyncIterator[Served]:
    async with toy_node(node_id="far", cluster="far=127.0.0.1:8000") as served:
        yield served


@pytest.fixture
async def near(far: Served) -> AsyncIterator[Served]:
    """Knows `far`, and one that is dead."""
    async with toy_node(site_nodes=f"far=127.0.0.1:{far.client.port},dead={DEAD}") as served:
        yield served


async def greeting_of(served: Served, path: str, **options: Any) -> Any:
    socket = await served.client.ws_connect(path, **options)
    ((_, _, greeting),) = await socket.receive_json()
    return socket, greeting


async def test_a_node_names_the_others_and_passes_streams_on_to_them(near):
    _, own = await greeting_of(near, "/stream")
    socket, greeting = await greeting_of(near, "/stream?node=far")
    await socket.send_json([[1, "lock.echo", {"text": "é"}]])

    assert own["nodes"] == ["node1", "far", "dead"]
    assert greeting["node"] == "far"
    assert await socket.receive_json() == [[1, 200, {"ok": True, "text": "é"}]]


async def test_when_a_client_goes_the_other_node_withdraws_what_it_asked(near, far):
    socket, _ = await greeting_of(near, "/stream?node=far")
    await socket.send_json([[1, "lock.wait", {"text": "a"}]])
    await eventually(lambda: far.toys.waiting == 1)

    await socket.close()

    await eventually(lambda: far.toys.withdrawn == 1)


@pytest.mark.parametrize("leaving", ["near", "far"])
async def test_when_either_node_stops_the_client_is_told(near, far, leaving):
    socket, _ = await greeting_of(near, "/stream?node=far")

    await {"near": near, "far": far}[leaving].leave()

    message = await socket.receive(timeout=10)
    assert (message.type, message.data) == (WSMsgType.CLOSE, 1001)


async def test_a_node_that_cannot_be_reached_is_told_so_that_a_page_hears_of_it(near):
    socket = await near.client.ws_connect("/stream?node=dead")

    ((number, status, refusal),) = await socket.receive_json()

    assert (number, status, refusal["reason"]) == (0, 503, "unreachable")
    assert (await socket.receive(timeout=10)).data == 1013


async def test_a_node_that_nobody_knows_has_no_stream(near):
    with pytest.raises(WSServerHandshakeError) as refused:
        await near.client.ws_connect("/stream?node=nobody")

    assert refused.value.status == 404


async def test_the_other_node_looks_at_the_token_itself():
    """Goal: what a token may do is said by the node that does it."""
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


def test_only_a_node_of_the_cluster_can_say_who_asks_through_it():
    """Goal: the record of who forced a release names the client, and no client can name another."""
    said = vouched("10.0.0.7", "a-secret-of-the-cluster")
    honest = make_mocked_request("GET", "/stream", headers={VOUCHED_HEADER: said})
    forged = make_mocked_request("GET", "/stream", headers={VOUCHED_HEADER: said.replace("10.0.0.7", "10.0.0.8")})

    assert vouched_for(honest, "a-secret-of-the-cluster") == "10.0.0.7"
    assert vouched_for(forged, "a-secret-of-the-cluster") is None
    assert vouched_for(make_mocked_request("GET", "/stream"), "a-secret-of-the-cluster") is None
    assert vouched_for(make_mocked_request("GET", "/", headers={VOUCHED_HEADER: vouched("10.0.0.7", "")}), "") is None


async def test_so_many_streams_pass_as_there_is_room_for(far, near):
    """Each takes two descriptors, and a node without any cannot go on."""
    near.client.server.app[STREAMS]._relays._count_max = 1
    socket, _ = await greeting_of(near, "/stream?node=far")

    with pytest.raises(WSServerHandshakeError) as refused:
        await near.client.ws_connect("/stream?node=far")

    assert refused.value.status == 429
    await socket.close()
    await eventually(lambda: near.client.server.app[STREAMS]._relays._count == 0)
