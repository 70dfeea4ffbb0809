"""Tests the WebSocket frames of the peer stream (raft/transport/stream.py), with aiohttp at the other end."""

import asyncio
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Any

import pytest
import uvloop
from aiohttp import ClientSession, WSMsgType, web

from mufakat_server.common.net.outgoing import OpenedWebSocket
from mufakat_server.common.wire import MESSAGE_BYTES_MAX
from mufakat_server.raft.admission.group_identity import ANY_GROUP_ID, given_group_id
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, RequestVote
from mufakat_server.raft.core.types import Entry, EntryKind
from mufakat_server.raft.messaging.peer_messages import Forward
from mufakat_server.raft.transport.client import BACKLOG_BYTES_MAX, HEARTBEATS_MAX, PeerLink
from mufakat_server.raft.transport.codec import decode_frame
from mufakat_server.raft.transport.partition import Partition
from mufakat_server.raft.transport.send_queue import FORWARDED_BYTES_MAX, LANE_BYTES_MAX
from mufakat_server.raft.transport.stream import BINARY, FINAL, PING, PONG, TEXT, Stream
from mufakat_server.raft.transport.timeouts import PeerTimeouts
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import Receiver
from tests.raft.node.stream_wire import Wire

#: Payload sizes at the boundaries between WebSocket's three length encodings.
SIZES = (0, 1, 125, 126, (1 << 16) - 1, 1 << 16, 300_000)


class ReceivedFrames(list[tuple[int, bytes]]):
    """Collects the messages that a stream receives."""

    def hear(self, kind: int, data: bytearray) -> bool:
        self.append((kind, bytes(data)))
        return True


@asynccontextmanager
async def echoing() -> AsyncIterator[Any]:
    """Yields a client of an echo server. `/ours` uses `Stream`, and `/theirs` uses aiohttp's WebSocket."""

    async def ours(request: web.Request) -> web.StreamResponse:
        opened = web.WebSocketResponse()
        await opened.prepare(request)

        def echo(kind: int, data: bytearray) -> bool:
            stream.write(kind, data)
            return True

        stream = Stream(request.transport, echo)
        await stream.ended
        return opened

    async def theirs(request: web.Request) -> web.StreamResponse:
        opened = web.WebSocketResponse(max_msg_size=MESSAGE_BYTES_MAX)
        await opened.prepare(request)
        async for message in opened:
            send = opened.send_str if message.type is WSMsgType.TEXT else opened.send_bytes
            await send(message.data)
        return opened

    app = web.Application()
    app.router.add_get("/ours", ours)
    app.router.add_get("/theirs", theirs)
    async with serving(app) as client:
        yield client


async def test_server_end_interoperates_with_an_aiohttp_client():
    async with echoing() as client, client.ws_connect("/ours") as socket:
        for size in SIZES:
            data = bytes(range(256)) * (size // 256) + bytes(size % 256)
            await socket.send_bytes(data)
            assert data == await socket.receive_bytes(timeout=5)
        await socket.send_str("é")
        await socket.ping()
        assert "é" == await socket.receive_str(timeout=5)


async def test_client_end_interoperates_with_an_aiohttp_server():
    heard = ReceivedFrames()
    sent = [(BINARY, bytes(range(256)) * (size // 256) + bytes(size % 256)) for size in SIZES] + [(TEXT, b"lock=")]
    async with echoing() as client, ClientSession(ws_response_class=OpenedWebSocket) as session:
        opened = await session.ws_connect(client.make_url("/theirs"))
        stream = Stream(opened.transport, heard.hear, is_initiator=True)
        for message in sent:
            stream.write(*message)
        await eventually(lambda: len(heard) == len(sent))
        stream.close()
        await asyncio.wait_for(stream.ended, 5)
        await opened.close()

    assert heard == sent


async def test_frames_are_parsed_however_the_bytes_are_split():
    written, heard = Wire(), ReceivedFrames()
    writer = Stream(written, heard.hear, is_initiator=True)
    sent = [(BINARY, b"a"), (BINARY, b"b" * 200), (TEXT, b""), (BINARY, b"c" * 70_000)]
    for message in sent:
        writer.write(*message)

    for size in (1, 3, 1 << 20):
        reader = Stream(Wire(), heard.hear)
        for start in range(0, len(written.written), size):
            reader.data_received(written.written[start : start + size])

    assert heard == 3 * sent
    writer.connection_lost(None)


@pytest.mark.parametrize(
    "data",
    [
        bytes((BINARY, 1, 0)),
        bytes((FINAL | 3, 0)),
        bytes((FINAL | 0x40 | BINARY, 1, 0)),
        bytes((FINAL | BINARY, 127)) + MESSAGE_BYTES_MAX.to_bytes(8),
    ],
    ids=["fragmented", "an unknown opcode", "compressed", "too large"],
)
async def test_unsupported_frame_closes_the_stream_and_later_frames_are_ignored(data):
    wire, heard = Wire(), ReceivedFrames()
    stream = Stream(wire, heard.hear)

    stream.data_received(data + bytes((FINAL | BINARY, 0)))

    assert wire.closed
    assert heard == []


# PeerLink on a stream


@pytest.fixture
def wire() -> Wire:
    return Wire()


@pytest.fixture
async def link(wire: Wire) -> PeerLink:
    groups = {"lock": Receiver(), "queue": Receiver()}
    link = PeerLink(peer="b", url="", headers={}, receivers=groups, is_trusted=lambda *_: True)
    link.version.on_outgoing_stream({})
    link._stream = Stream(wire, ReceivedFrames().hear, on_writable=link.flush)
    return link


def frames_in(written: bytes) -> list[list[Any]]:
    """Returns the decoded messages of each frame."""
    heard = ReceivedFrames()
    Stream(Wire(), heard.hear).data_received(written)
    return [decode_frame(data) for kind, data in heard if kind == BINARY]


async def test_all_messages_of_a_turn_are_sent_in_one_frame_on_flush(wire, link):
    messages = [AppendEntriesReply("a", "b", 1, number, True) for number in range(3)]

    for message in messages:
        assert link.send("lock", message)
    before = wire.written
    link.flush()

    assert before == b""
    assert frames_in(wire.written) == [[("lock", message) for message in messages]]


@pytest.mark.catches("probe_overtakes_entries")
async def test_heartbeats_bypass_a_congested_stream_by_post(wire, link, monkeypatch):
    """A probe about entries in flight must not overtake them. The peer would reject the probe, and the leader would
    resend all those entries."""
    heartbeat, probe = (AppendEntries("a", "b", 1, 1, index, 1, 0) for index in (7, 8))
    posted = []
    monkeypatch.setattr(link, "_start_post", lambda group, op, message: (posted.append(message), True)[1])

    found = []
    for wire.unsent in (0, BACKLOG_BYTES_MAX + 1):
        found.append((link.send("lock", heartbeat), link.send("lock", probe)))

    assert found == [(True, True), (True, False)]
    assert posted == [heartbeat]
    assert len(link.waiting) == 2


async def test_concurrent_heartbeat_posts_are_limited_per_group_and_do_not_block_votes(link, monkeypatch):
    link._session = object()
    link._stream = None
    answered = asyncio.Event()
    monkeypatch.setattr(link, "_post", lambda *_: answered.wait())
    heartbeat, vote = AppendEntries("a", "b", 1, 1, 7, 1, 0), RequestVote("a", "b", 2, 2, 7, 1)

    sent = [link.send("lock", heartbeat) for _ in range(HEARTBEATS_MAX + 1)]
    others = link.send("queue", heartbeat), link.send("lock", vote)
    answered.set()
    await eventually(lambda: not link._posts)

    assert sent == [True] * HEARTBEATS_MAX + [False]
    assert others == (True, True)


async def test_send_queue_of_a_stream_is_limited_in_bytes(wire, link):
    size = LANE_BYTES_MAX // 8
    entry = Entry(1, 1, 0, EntryKind.COMMAND, bytes(size))
    wire.protocol.pause_writing()

    sent = [link.send("lock", AppendEntries("a", "b", 1, n, 0, 0, 0, (entry,))) for n in range(10)]
    link.flush()
    assert sent == [True] * 8 + [False] * 2

    wire.protocol.resume_writing()
    link.flush()
    assert link.send("lock", AppendEntries("a", "b", 1, 11, 0, 0, 0, (entry,)))


async def test_message_of_one_group_does_not_wait_behind_the_backlog_of_another(wire, link):
    large = Entry(1, 1, 0, EntryKind.COMMAND, bytes(300_000))
    entries = [AppendEntries("a", "b", 1, number, 0, 0, 0, (large,)) for number in range(3)]
    reply = AppendEntriesReply("a", "b", 1, 1, True)
    wire.protocol.pause_writing()

    for message in entries:
        link.send("queue", message)
    link.send("lock", reply)
    wire.protocol.resume_writing()

    first, *rest = ([("queue", message)] for message in entries)
    assert frames_in(wire.written) == [first, [("lock", reply)], *rest]


async def test_forwarded_commands_in_the_send_queue_are_limited_so_that_replies_get_through(wire, link):
    """A leader that gets no replies assumes that the follower is dead. Also, a command that was not sent can still
    be rejected, while a command in the send queue has an unknown outcome."""
    link.on_peer_streams(1)
    forwards = [Forward("a", "b", number, (bytes(FORWARDED_BYTES_MAX),)) for number in range(2)]
    reply = AppendEntriesReply("a", "b", 1, 1, True)
    wire.protocol.pause_writing()

    sent = [link.send("lock", message) for message in (*forwards, reply)]
    wire.protocol.resume_writing()

    assert sent == [True, False, True]
    assert frames_in(wire.written) == [[("lock", forwards[0])], [("lock", reply)]]
    assert link.send("lock", forwards[1])


async def test_link_sends_its_group_identity_first_and_whenever_it_changes(wire, link):
    """A node may learn its group identity while the stream is open."""
    heard, group_id = ReceivedFrames(), given_group_id()
    reply = AppendEntriesReply("a", "b", 1, 1, True)

    for said in (ANY_GROUP_ID, ANY_GROUP_ID, group_id, group_id):
        link._group_ids = lambda said=said: {"lock": said}
        link.send("lock", reply)
        link.flush()

    Stream(Wire(), heard.hear).data_received(wire.written)
    assert [data.decode() if kind == TEXT else "" for kind, data in heard] == [
        f"lock={ANY_GROUP_ID}",
        "",
        "",
        f"lock={group_id}",
        "",
        "",
    ]


async def test_pongs_are_not_buffered_for_a_peer_that_does_not_read(wire):
    stream = Stream(wire, ReceivedFrames().hear)
    ping, pong = bytes((FINAL | PING, 1)) + b"?", bytes((FINAL | PONG, 1)) + b"?"

    wire.protocol.pause_writing()
    stream.data_received(1_000 * ping)
    while_full = wire.written
    wire.protocol.resume_writing()
    stream.data_received(ping)

    assert (while_full, wire.written) == (b"", pong)


def test_a_partition_below_a_millisecond_works_on_uvloop():
    async def start():
        partition = Partition(PeerTimeouts())
        partition.start(0.0001)
        assert partition.seconds_left <= 0.001
        await eventually(lambda: not partition.is_active)

    uvloop.run(start())
