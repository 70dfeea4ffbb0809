"""Tests that the waiting requests of a stream have their own limits, by count and by bytes."""

from typing import Any

import pytest
from aiohttp import ClientWebSocketResponse, WSMsgType

from mufakat_server.services.protocols.http.stream import outbox, stream, waiting
from tests.services.protocols.http.stream.toys import toy_node

#: 100 subscriptions whose events are ready at the same time.
BURST = [[id, "lock.numbers", {"count": 20}, {"credit": 20}] for id in range(1, 101)]


async def exchange(socket: ClientWebSocketResponse, requests: list[Any], count: int) -> list[Any]:
    """Sends one frame, and reads at least `count` responses."""
    await socket.send_json(requests)
    answers: list[Any] = []
    while len(answers) < count:
        answers += await socket.receive_json(timeout=10)
    return answers


@pytest.fixture
async def socket(monkeypatch):
    monkeypatch.setattr(outbox, "FRAME_BYTES_MAX", 500)
    monkeypatch.setattr(outbox, "HIGH_WATER_BYTES", 200)
    monkeypatch.setattr(outbox, "UNREAD_BYTES_MAX", 2_000)
    async with toy_node() as served:
        yield await served.connect()


async def test_subscriptions_have_their_own_limit_and_a_cancelled_one_makes_room(socket, monkeypatch):
    monkeypatch.setattr(stream, "REQUESTS_MAX", 2)
    monkeypatch.setattr(waiting, "WAITING_MAX", 2)
    idle = [[id, "lock.numbers", {"count": 1}] for id in (1, 2, 3)]

    rejected, echoed = await exchange(socket, [*idle, [4, "lock.echo"]], 2)
    await exchange(socket, [[5, "$cancel", {"of": 1}]], 2)
    (accepted,) = await exchange(socket, [[6, "lock.numbers", {"count": 0}]], 1)

    assert [rejected[:2], echoed[:2], accepted[:2]] == [[3, 429], [4, 200], [6, 200]]
    assert (rejected[2]["limit"], rejected[2]["limit_value"]) == ("stream_waiting_max", 2)


async def test_a_burst_of_events_keeps_its_order_and_an_ordinary_response_overtakes_it(socket):
    answers = await exchange(socket, [*BURST, [101, "lock.echo"]], 100 * 21 + 1)

    ids = [id for id, *_ in answers]
    assert ids.index(101) < ids.index(100)
    for id, *_ in BURST:
        assert [body.get("position") for of, _, body in answers if of == id] == [*map(str, range(20)), None]


async def test_deferred_events_are_limited(socket, monkeypatch):
    monkeypatch.setattr(outbox, "DEFERRED_BYTES_MAX", 2_000)

    await socket.send_json(BURST)

    assert (await socket.receive(timeout=10)).type is not WSMsgType.TEXT
