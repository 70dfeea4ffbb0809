"""Tests that a stream gets no messages from the timeout of a delivery until its client sends a frame."""

import asyncio

import pytest
from aiohttp import WSMsgType

from mufakat_server.services.queue.local import requeuing
from mufakat_server.services.queue.replicated.model.commands import Enqueue
from mufakat_server.services.server.web_app import STREAMS
from tests.helpers import WITHIN_SECONDS, eventually
from tests.services.queue.consumer import Consumer
from tests.services.queue.server import queues

VISIBILITY_MS = 30_000


@pytest.fixture
async def served():
    async with queues() as served:
        yield served.upgrade()


async def read(socket):
    """Returns the type of the next frame if it is a control frame, and otherwise its last status and body."""
    frame = await socket.receive(timeout=WITHIN_SECONDS)
    return frame.json()[-1][1:] if frame.type is WSMsgType.TEXT else frame.type


async def stream_with_a_delivery(served):
    """Returns a subscribed socket that sends no pong by itself, and the delivery that it has received."""
    socket = await served.client.ws_connect("/stream", autoping=False)
    await socket.receive()
    await socket.send_json([[1, "queue.consume", {"queue": "q"}, {"credit": 10}]])
    served.node.log.apply(Enqueue("q", b"1"))
    message = (await read(socket))[1]["data"]
    await eventually(lambda: served.wait_lists.waiting)
    return socket, {"msg_id": message["msg_id"], "receipt": message["receipt"]}


@pytest.mark.parametrize(
    "respond",
    [lambda socket: socket.pong(), lambda socket: socket.send_str("[]")],
    ids=["pong", "text"],
)
async def test_subscription_is_pinged_after_a_timeout_and_continues_after_any_frame(served, respond):
    socket, _ = await stream_with_a_delivery(served)
    proposed = served.node.proposed

    served.node.log.advance(VISIBILITY_MS)

    assert WSMsgType.PING == await read(socket)
    assert (1, proposed) == (served.wait_lists.skipped, served.node.proposed)
    await respond(socket)
    assert 2 == (await read(socket))[1]["data"]["delivery"]
    assert 0 == served.wait_lists.skipped


async def test_message_goes_to_the_next_consumer_of_the_node(served):
    socket, _ = await stream_with_a_delivery(served)
    healthy = await Consumer.connect(served, credit=1)
    await eventually(lambda: served.wait_lists.waiting == 2)

    served.node.log.advance(VISIBILITY_MS)

    await eventually(lambda: healthy.payloads == [1])
    assert WSMsgType.PING == await read(socket)
    await healthy.close()


async def test_timeout_during_a_dequeue_returns_its_messages_without_using_an_attempt(served):
    socket, _ = await stream_with_a_delivery(served)
    proposed = served.node.proposed
    served.node.open.clear()
    served.node.log.apply(Enqueue("q", b"2"))
    await eventually(lambda: served.node.proposed > proposed)

    served.node.log.advance(VISIBILITY_MS)
    served.node.open.set()

    assert WSMsgType.PING == await read(socket)
    messages = (await served.ok("deq", {"queue": "q", "max": 2}))["messages"]
    assert {1: 2, 2: 1} == {each["payload"]: each["delivery"] for each in messages}


async def test_delivery_that_another_connection_has_extended_has_not_timed_out(served):
    socket, delivery = await stream_with_a_delivery(served)
    await served.ok("extend", delivery | {"visibility": 45})

    served.node.log.advance(VISIBILITY_MS)
    served.node.log.apply(Enqueue("q", b"2"))

    assert 2 == (await read(socket))[1]["data"]["payload"]
    served.node.log.advance(VISIBILITY_MS // 2)
    assert WSMsgType.PING == await read(socket)


async def test_long_poll_of_a_silent_stream_ends_in_time(served):
    socket, _ = await stream_with_a_delivery(served)
    await socket.send_json([[2, "queue.deq", {"queue": "q", "wait": 0.15, "max": 2}]])
    await eventually(lambda: served.wait_lists.waiting == 2)

    served.node.log.advance(VISIBILITY_MS)

    assert WSMsgType.PING == await read(socket)
    assert [] == (await read(socket))[1]["messages"]


async def test_stopping_node_ends_a_silent_subscription(served):
    socket, _ = await stream_with_a_delivery(served)
    served.node.log.advance(VISIBILITY_MS)
    assert WSMsgType.PING == await read(socket)

    leaving = asyncio.create_task(served.client.app[STREAMS].leave())

    assert "stopping" == (await read(socket))[1]["reason"]
    await socket.close()
    await leaving


@pytest.mark.parametrize("count", [200, 2_000])
async def test_search_for_timeouts_costs_the_same_for_any_number_of_deliveries(served, monkeypatch, count):
    """One delivery times out in each millisecond."""
    unacked, lookups = requeuing.Unacked(served.node), []
    begun_ms = served.node.applied_time_ms()
    monkeypatch.setattr(unacked, "_due_ms", lambda number: lookups.append(number) or begun_ms + number)
    unacked.add(dict.fromkeys(range(1, count + 1), "receipt"))
    lookups.clear()

    for _ in range(100):
        served.node.log.advance(1)
        unacked.forget_timed_out()

    assert 0 < len(lookups) <= 100 * 2 * requeuing.SEARCHED_PER_MS
