"""Tests that the waiting requests of a stream have their own limit."""

from typing import Any

import pytest
from aiohttp import ClientWebSocketResponse

from mufakat_server.services.protocols.http.stream import stream, waiting
from tests.services.protocols.http.stream.toys import toy_node


async def exchange(socket: ClientWebSocketResponse, requests: list[Any], count: int) -> list[Any]:
    """Sends one frame, and reads at least `count` responses."""
    await socket.send_json(requests)
    answers: list[Any] = []
    while len(answers) < count:
        answers += await socket.receive_json(timeout=10)
    return answers


@pytest.fixture
async def socket():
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
