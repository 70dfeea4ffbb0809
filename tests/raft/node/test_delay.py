"""Tests a peer stream and peer requests with a requested delay (raft/transport/delay.py)."""

import asyncio
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest

from mufakat_server.raft.transport import delay
from mufakat_server.raft.transport.partition import Partition
from mufakat_server.raft.transport.stream import BINARY, FINAL, Stream
from mufakat_server.raft.transport.timeouts import PeerTimeouts
from tests.helpers import eventually
from tests.raft.node.stream_wire import Wire


class DelayedStream(Wire):
    """A stream whose messages are single bytes, with its transport and its partition."""

    def __init__(self) -> None:
        super().__init__()
        self.is_paused = False
        self.heard: list[int] = []
        self.stream = Stream(self, self._hear)
        self.partition = Partition(PeerTimeouts())

    def _hear(self, _: int, data: bytearray) -> bool:
        self.heard += data
        return True

    def receive(self, *numbers: int) -> None:
        for number in numbers:
            self.stream.data_received(bytes([FINAL | BINARY, 1, number]))

    def pause_reading(self) -> None:
        self.is_paused = True

    def resume_reading(self) -> None:
        self.is_paused = False


@pytest.fixture
async def delayed(monkeypatch):
    monkeypatch.setattr(delay, "HELD_BYTES_MAX", 1_000)
    made = DelayedStream()
    made.partition.start(60, delay_ms=20)
    with made.partition.watching(made.stream):
        yield made
    made.partition.heal()


async def test_frames_keep_their_order_when_the_delay_shrinks_and_ends(delayed):
    delayed.receive(1)
    delayed.partition.start(60, delay_ms=1)
    delayed.receive(2)
    delayed.partition.heal()
    delayed.receive(3)
    assert [] == delayed.heard

    await eventually(lambda: len(delayed.heard) == 3)
    delayed.receive(4)

    assert ([1, 2, 3, 4], False) == (delayed.heard, delayed.closed)


async def test_a_full_delay_line_stops_reading_and_is_no_write_backlog(delayed):
    delayed.receive(*range(10))
    delayed.stream.write(BINARY, b"x")
    assert (True, 0) == (delayed.is_paused, delayed.stream.unsent_bytes)

    await eventually(lambda: delayed.heard == [*range(10)])

    assert not delayed.is_paused


async def test_a_partition_drops_the_held_frames_and_all_later_ones(delayed):
    delayed.receive(*range(10))
    delayed.partition.start(60)
    await eventually(lambda: not delayed.is_paused or delayed.closed)

    delayed.partition.start(60, delay_ms=1)
    delayed.receive(10)
    delayed.stream.eof_received()

    assert ([], True) == (delayed.heard, delayed.closed)


async def test_the_last_frames_of_a_peer_that_stops_are_delivered(delayed):
    delayed.receive(1, 2)

    delayed.stream.eof_received()

    assert [1, 2] == delayed.heard


async def test_a_delayed_request_is_dropped_if_a_partition_begins(delayed):
    send, loop = AsyncMock(), asyncio.get_running_loop()
    delayed.partition.wait_given_up = AsyncMock()
    await delayed.partition.filter_request(Mock(), send)

    loop.call_soon(delayed.partition.start, 60)
    with pytest.raises(aiohttp.ClientConnectionError):
        await delayed.partition.filter_request(Mock(), send)

    assert 1 == send.await_count
