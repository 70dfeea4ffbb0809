"""Tests the WebSocket stream protocol: frames, cancellation, limits, authentication and shutdown.

The tests of each service cover its operations on the stream.
"""

import asyncio
import json
from base64 import urlsafe_b64encode
from shutil import which
from typing import Any

import pytest
from aiohttp import ClientWebSocketResponse, WSMsgType, WSServerHandshakeError

from mufakat_server.common.json import LEVELS_MAX
from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.services.protocols.http.guard import TOKEN_SUBPROTOCOL
from mufakat_server.services.protocols.http.stream import outbox, stream
from mufakat_server.services.protocols.http.stream.route import SUBPROTOCOL
from tests.helpers import code_blocks, eventually
from tests.services.protocols.http.stream.toys import Served, toy_node


async def told(socket: ClientWebSocketResponse, count: int) -> list[list[Any]]:
    """Reads `count` responses from one or more frames."""
    answers: list[list[Any]] = []
    while len(answers) < count:
        message = await socket.receive(timeout=10)
        assert message.type is WSMsgType.TEXT, message
        answers += json.loads(message.data)
    assert len(answers) == count, answers
    return answers


async def ask(socket: ClientWebSocketResponse, *requests: list[Any]) -> None:
    await socket.send_json(requests)


async def closed_with(socket: ClientWebSocketResponse) -> int | None:
    """Skips text frames and returns the node's close code."""
    while (message := await socket.receive(timeout=10)).type is WSMsgType.TEXT:
        pass
    assert message.type is WSMsgType.CLOSE, message
    return message.data


@pytest.fixture
async def served():
    async with toy_node() as served:
        yield served


async def test_ready_responses_share_a_frame_and_a_waiting_request_blocks_no_other(served):
    """Responses from one event loop iteration need only one write."""
    socket = await served.connect()
    at_once = [[number, "lock.echo", {"text": str(number)}] for number in range(2, 51)]
    await ask(socket, [1, "lock.wait", {"text": "late"}], *at_once)

    assert await socket.receive_json() == [[number, 200, {"ok": True, **body}] for number, _, body in at_once]
    served.toys.open.set()
    assert await told(socket, 1) == [[1, 200, {"ok": True, "text": "late"}]]


async def test_a_request_can_be_cancelled(served):
    """This also works for a request in the same frame, which has not started yet."""
    socket = await served.connect()
    await ask(socket, [1, "lock.wait"], [2, "$cancel", {"of": 1}], [3, "$cancel", {"of": 99}])

    answers = {number: (status, body) for number, status, body in await told(socket, 3)}

    assert answers[2] == (200, {"ok": True})
    assert answers[3] == (200, {"ok": False, "reason": "not_under_way"})
    assert (answers[1][0], answers[1][1]["reason"]) == (499, "cancelled")
    assert (served.toys.waiting, served.toys.withdrawn) == (0, 1)


async def test_a_cancellation_does_not_affect_a_later_request_in_its_frame(served):
    socket = await served.connect()

    await ask(socket, [1, "$cancel", {"of": 2}], [2, "lock.wait"])

    assert await told(socket, 1) == [[1, 200, {"ok": False, "reason": "not_under_way"}]]
    await eventually(lambda: served.toys.waiting == 1)


async def with_waiting_requests(served: Served, count: int) -> ClientWebSocketResponse:
    socket = await served.connect()
    await ask(socket, *([number, "lock.wait"] for number in range(1, count + 1)))
    await eventually(lambda: served.toys.waiting == count)
    return socket


async def test_a_disconnect_cancels_the_waiting_requests(served):
    socket = await with_waiting_requests(served, 100)

    socket._response.connection.transport.abort()

    await eventually(lambda: served.toys.withdrawn == 100)
    assert served.toys.waiting == 0


@pytest.mark.catches("end_of_a_stream_ends_with_its_connection")
async def test_a_close_cancels_the_waiting_requests_although_the_connection_ends_first(served):
    """The cleanup takes several iterations of the event loop, and the lost connection cancels the stream's task."""
    count = 5 * WAKEUP_BUDGET
    socket = await with_waiting_requests(served, count)

    await socket.close()
    await eventually(lambda: served.toys.withdrawn and not served.open_streams and not served.context.background)

    assert (served.toys.withdrawn, served.toys.waiting) == (count, 0)


@pytest.mark.long
async def test_an_internal_error_hides_its_traceback_and_responses_are_counted(served):
    socket = await served.connect()
    await ask(socket, [1, "lock.fail"], [2, "lock.echo"], [3, "lock.echo", {"txt": 1}])

    (body,) = [body for _, status, body in await told(socket, 3) if status == 500]

    def counted(operation: str, status: str) -> float | None:
        labels = {"operation": operation, "status": status}
        return served.context.metrics.registry.get_sample_value("mufakat_stream_request_seconds_count", labels)

    assert body["reason"] == "internal" and "ZeroDivision" not in json.dumps(body)
    assert [counted("lock.fail", "500"), counted("lock.echo", "200"), counted("lock.echo", "400")] == [1, 1, 1]


# Subscriptions


async def test_events_are_limited_by_the_clients_credit(served):
    socket = await served.connect()
    await ask(socket, [1, "lock.numbers", {"count": 25}, {"credit": 3}])
    first = await told(socket, 3)
    await ask(socket, [2, "$credit", {"of": 1, "count": 20}])
    more = await told(socket, 21)
    await ask(socket, [3, "$credit", {"of": 1, "count": 20}])
    last = await told(socket, 4)

    assert first == [[1, 100, {"event": "number", "position": str(n), "data": {"number": n}}] for n in range(3)]
    assert [body["data"]["number"] for number, _, body in more if number == 1] == [*range(3, 23)]
    assert last[-1] == [1, 200, {"ok": True}]


# Malformed frames


async def test_a_malformed_frame_gets_an_error_and_ends_the_stream(served):
    """The node must not guess the meaning of a frame, and it runs no request of the frame."""
    for frame, says in (
        ("[[1", "ends too early"),
        ("{}", "must be a list"),
        ("[[1]]", "at least length 2"),
        ('[[0, "lock.echo"]]', "at least 1"),
        ('[["a", "lock.echo"]]', "whole number"),
        ('[[1, "lock.echo", {}, {"key": 1}]]', "no field"),
        ('[[1, "lock.echo", {}, {}, 5]]', "at most length 4"),
        ("[" * 100_000, "whole number"),
        ('[[1, "lock.echo", {"text": "\xff"}]]', "UTF-8"),
        (b"[]", "send text"),
        ('[[1, "lock.wait"], [2, "lock.wait"], [1, "lock.echo"]]', "already in use"),
        ('[[1, "lock.echo"], [2, "lock.wait"], [1, "lock.echo"]]', "The id 1 "),
        # The first request would fail immediately, before its duplicate is parsed.
        ('[[1, "lock.ecko"], [2, "lock.wait"], [1, "lock.echo"]]', "The id 1 "),
    ):
        socket = await served.connect()
        if isinstance(frame, bytes):
            await socket.send_bytes(frame)
        else:
            await socket.send_frame(frame.encode("latin-1"), WSMsgType.TEXT)

        ((number, status, body),) = await socket.receive_json()

        assert (number, status) == (0, 400) and says in body["detail"], (frame[:80], body)
        assert await closed_with(socket) == 1008
    assert served.toys.withdrawn == 0


async def test_an_invalid_request_does_not_affect_the_rest_of_its_frame(served):
    socket = await served.connect()
    for request, status, says in (
        ([1, "lock.ecko"], 404, "try lock.echo"),
        ([1, "queue.enq"], 404, "no operation"),
        ([1, "$credits"], 404, "`$cancel`, `$credit`"),
        ([1, "lock.echo", {"txt": ""}], 400, "did you mean `text`"),
        ([1, "lock.echo", []], 400, "an object"),
        ([1, "$cancel"], 400, "`of`"),
        ([1, "lock.numbers", {}], 400, "`count`"),
        ([1, "lock.echo", {"text": json.loads("[" * LEVELS_MAX + "]" * LEVELS_MAX)}], 400, "nested too deeply"),
    ):
        await ask(socket, request, [2, "lock.echo", {"text": "b"}])

        first, second = sorted(await told(socket, 2))

        assert first[:2] == [1, status] and says in first[2]["detail"], first
        assert second == [2, 200, {"ok": True, "text": "b"}]


async def test_a_plain_http_request_gets_a_hint_to_use_a_websocket(served):
    async with served.client.get("/stream") as response:
        assert response.status == 400
        assert "connect to ws://" in (await response.json())["detail"]


# Limits


async def test_the_maximum_frame_size_matches_the_greeting(served):
    socket = await served.client.ws_connect("/stream")
    ((_, _, greeting),) = await socket.receive_json()
    largest = '[[1, "lock.echo"]]'.ljust(greeting["limits"]["frame_bytes"])

    await socket.send_str(largest)
    assert (await told(socket, 1))[0][:2] == [1, 200]
    await socket.send_str(largest + " ")
    assert await closed_with(socket) == 1009


async def test_pending_requests_per_stream_are_limited(served, monkeypatch):
    monkeypatch.setattr(stream, "REQUESTS_MAX", 5)
    socket = await served.connect()
    await ask(socket, *([number, "lock.wait"] for number in range(1, 8)))

    refused = await told(socket, 2)

    assert [(number, status, body["reason"]) for number, status, body in refused] == [
        (6, 429, "overloaded"),
        (7, 429, "overloaded"),
    ]
    assert refused[0][2]["retry_after_s"] == 1


async def test_a_client_that_does_not_read_is_disconnected(monkeypatch):
    monkeypatch.setattr(outbox, "UNREAD_BYTES_MAX", 1_000_000)
    async with toy_node(body_timeout_ms="200") as served:
        socket = await served.connect()
        socket._response.connection.transport.pause_reading()
        text = "a" * 100_000

        with pytest.raises(ConnectionError):
            for number in range(1, 1_000):
                await ask(socket, [number, "lock.echo", {"text": text}])

        await eventually(lambda: not served.context.metrics.mufakat_streams.rows()[()])
        # The undo hooks of the undelivered responses have run. The node has started no further requests.
        assert 0 < len(served.toys.taken_back) < 50


# Authentication. `tests/access` checks every operation with every kind of token.


@pytest.mark.parametrize("origin", ["http://elsewhere.example", "http://127.0.0.1:3000"])
async def test_an_untrusted_origin_cannot_open_a_stream(served, origin):
    """Browsers let any page open a WebSocket to any host, so the node must check the origin."""
    with pytest.raises(WSServerHandshakeError, match="403"):
        await served.connect(headers={"Origin": origin})


def offering(token: str) -> dict[str, str]:
    """Returns the header with which a browser sends a token: a subprotocol in base64url without padding."""
    text = urlsafe_b64encode(token.encode()).decode().rstrip("=")
    return {"Sec-WebSocket-Protocol": f"{SUBPROTOCOL}, {TOKEN_SUBPROTOCOL}{text}"}


async def test_a_token_can_be_sent_as_a_subprotocol():
    """The WebSocket API of browsers cannot set an `Authorization` header."""
    async with toy_node(auth_tokens="client:token-of-client") as served:
        for headers in (offering("wrong"), {"Sec-WebSocket-Protocol": f"{SUBPROTOCOL}, {TOKEN_SUBPROTOCOL}%%"}):
            with pytest.raises(WSServerHandshakeError, match="401"):
                await served.connect(headers=headers)
        socket = await served.connect(headers=offering("token-of-client"))
        await ask(socket, [1, "lock.echo"], [2, "lock.fail"])

        allowed, refused = sorted(await told(socket, 2))

        # Basic credentials for a proxy must not be mistaken for an access token.
        await served.connect(headers={**offering("token-of-client"), "Authorization": "Basic dXNlcjpwYXNz"})

    assert (allowed[1], refused[1], refused[2]["reason"]) == (200, 403, "forbidden")
    assert "role `admin`" in refused[2]["detail"]
    assert socket._response.headers["Sec-WebSocket-Protocol"] == SUBPROTOCOL


@pytest.mark.long
@pytest.mark.skipif(not which("node"), reason="Node.js is not here")
async def test_the_documented_javascript_encodes_a_token_correctly():
    """The standard base64 encoding of this token contains characters that are invalid in a subprotocol name."""
    token = "?>~token"
    page = f"""
        const token = "{token}", address = "";
        globalThis.WebSocket = class {{ constructor(_, offered) {{ console.log(offered.join(",")); }} }};
        {code_blocks("clients/http-clients.md", "js")[2]}"""
    node = await asyncio.create_subprocess_exec("node", "--eval", page, stdout=asyncio.subprocess.PIPE)
    offered = (await node.communicate())[0].decode().strip()

    async with toy_node(auth_tokens=f"client:{token}") as served:
        await served.connect(headers={"Sec-WebSocket-Protocol": offered})


async def test_a_token_in_a_subprotocol_is_never_logged(served, caplog):
    """aiohttp logs the offered subprotocols if it cannot select any of them."""
    with pytest.raises(WSServerHandshakeError, match="400"):
        await served.connect(headers={"Sec-WebSocket-Protocol": f"{TOKEN_SUBPROTOCOL}secret"})

    assert "secret" not in caplog.text


# Idle clients


async def test_the_node_sends_pings_and_tolerates_late_pongs(served, monkeypatch):
    """Proxies close a connection that is idle for a minute, so the node sends pings. A client that is processing a
    message sends no pong, because WebSocket libraries respond only while they read."""
    monkeypatch.setattr(stream, "PING_SECONDS", 0.02)
    busy = await served.connect(autoping=False)
    await ask(busy, [1, "lock.wait", {"text": "still here"}])

    for _ in range(5):
        assert (await busy.receive(timeout=10)).type is WSMsgType.PING
    monkeypatch.setattr(stream, "PING_SECONDS", 60.0)
    served.toys.open.set()
    while (message := await busy.receive(timeout=10)).type is WSMsgType.PING:
        pass

    assert "still here" in message.data


# Shutdown


async def test_a_stopping_node_finishes_pending_requests_and_closes_with_1001(served):
    socket = await served.connect()
    await ask(socket, [1, "lock.wait", {"text": "a"}], [2, "lock.numbers", {"count": 5}])
    await eventually(lambda: served.toys.waiting == 2)

    leaving = asyncio.create_task(served.leave())
    (going_on,) = await told(socket, 1)
    served.toys.open.set()

    assert (going_on[0], going_on[1], going_on[2]["reason"]) == (2, 503, "stopping")
    assert await told(socket, 1) == [[1, 200, {"ok": True, "text": "a"}]]
    assert await closed_with(socket) == 1001
    await leaving


async def test_a_client_that_keeps_sending_gets_the_last_responses_of_a_stopping_node(served):
    """The node closes its socket after the client does. Data sent to a closed socket causes a TCP reset, which
    would discard the responses that the client has not read."""
    socket = await served.connect()
    transport = socket._response.connection.transport
    transport.pause_reading()
    await ask(socket, [1, "lock.wait", {"text": "last"}])
    await eventually(lambda: served.toys.waiting)
    served.toys.open.set()

    await served.leave()
    for number in range(2, 20):
        await ask(socket, [number, "lock.echo"])
        await asyncio.sleep(0)
    transport.resume_reading()

    assert await told(socket, 1) == [[1, 200, {"ok": True, "text": "last"}]]
    assert await closed_with(socket) == 1001


async def test_a_client_that_does_not_read_does_not_keep_a_node_from_stopping(served, monkeypatch):
    monkeypatch.setattr(stream, "CLOSE_SECONDS_MAX", 0.1)
    socket = await served.connect()
    transport = socket._response.connection.transport
    transport.pause_reading()
    await ask(socket, [1, "lock.echo", {"text": "a" * 1_000_000}])
    await ask(socket, [2, "lock.echo", {"text": "a" * 1_000_000}])

    await served.leave()

    await eventually(lambda: not served.context.metrics.mufakat_streams.rows()[()], within_s=10)
    transport.abort()


async def test_credit_in_the_frame_of_its_subscription_counts():
    async with toy_node() as served:
        socket, responses = await served.connect(), []

        await socket.send_json([[1, "lock.numbers", {"count": 1}], [2, "$credit", {"of": 1, "count": 1}]])
        while len(responses) < 3:
            responses += await socket.receive_json()
            assert responses[0] == [2, 200, {"ok": True}]

        assert [each[:2] for each in responses[1:]] == [[1, 100], [1, 200]]
