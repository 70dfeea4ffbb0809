"""The way to one peer: a persistent stream for most messages, POSTs for those that must not queue behind it.

    stream    one WebSocket that this node opens to the peer's listener; carries this node's messages to it, of
              all groups, many to a frame: what a turn sends leaves at its end (`flush`), unless the stream is full.
              The answers come on the stream that the peer opens.
    POST      votes always; heartbeats while the stream is down or backed up. The reply is the response. What asks
              about entries that are on their way must not overtake them: the peer would refuse it, and be sent all
              of them again.

What needs an answer is sent only while the peer's own stream to this node stands: an answer that could not come would
leave a request's outcome unknown.

A message that cannot leave now is dropped, as the protocol allows, and the sender is told. When the stream breaks
or falls silent (`raft.transport.stream`), or a connection is refused, the groups hear `peer_lost` at once: it is how
a dead leader is noticed.
"""

import asyncio
import socket
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Any, TypeVar

import aiohttp
from msgspec.structs import replace

from mufakat_server.common.keepalive import break_on_silence, probe_when_quiet, set_tcp_options
from mufakat_server.common.logs import SparseLog, get_logger
from mufakat_server.common.wire import WireError
from mufakat_server.raft.cluster_id import ClusterId
from mufakat_server.raft.core.messages import AppendEntries, AppendEntriesReply, ReadIndex, RequestVote
from mufakat_server.raft.core.types import NodeId
from mufakat_server.raft.group_identity import is_life
from mufakat_server.raft.membership import CHANGE_SECONDS_MAX
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.observers import UNOBSERVED, Observers
from mufakat_server.raft.peer_messages import (
    Forward,
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
)
from mufakat_server.raft.transport.codec import (
    FRAME_HEAD_BYTES,
    decode,
    decode_change_reply,
    decode_chunk_reply,
    encode,
    encode_change,
    encode_chunk,
    encode_for,
    take_frame,
)
from mufakat_server.raft.transport.endpoint import PeerTls, Way
from mufakat_server.raft.transport.identity import CLUSTER_HEADER, said_frame, said_now
from mufakat_server.raft.transport.send_queue import LANE_MAX, Waiting
from mufakat_server.raft.transport.stream import BINARY, SILENCE_MS, TEXT, Stream

#: Bytes that wait for the stream, or that it has taken and not sent yet, above which heartbeats go by POST.
BACKLOG_BYTES_MAX = 256 << 10
#: What the kernel takes of the stream before it can send it. By itself it takes megabytes: on a slow line they hold
#: up all that comes later, and nobody sees them here.
KERNEL_BYTES_MAX = 64 << 10
#: Calls by POST under way to one peer.
POSTS_MAX = 16
#: Of these, heartbeats of one group. On a slow line more of them would take the room of the entries.
HEARTBEATS_MAX = 4
POST_TIMEOUT_S = 1.0
CONNECT_TIMEOUT_S = 1.0
#: For one piece of a snapshot; the last one's answer waits for the follower's disk.
CHUNK_TIMEOUT_S = 30.0
#: Pause before the stream is opened again after a failure; doubles up to the upper bound.
RECONNECT_MIN_S = 0.02
RECONNECT_MAX_S = 0.5
#: Requests on the stream whose answer time is being taken.
TIMED_MAX = 1024

#: Messages whose sender waits for an answer on the peer's stream.
_NEED_ANSWERS = (Forward, ReadIndex)

Answer = TypeVar("Answer")

logger = get_logger("raft.transport")
#: For what a peer can cause as often as it likes.
sparse_log = SparseLog(logger)


class _Opened(aiohttp.ClientWebSocketResponse):
    """A WebSocket that aiohttp has opened, for a `Stream` to take over."""

    def __init__(self, reader: Any, writer: Any, *others: Any, **options: Any) -> None:
        super().__init__(reader, writer, *others, **options)
        self.transport: asyncio.Transport = writer.transport


class PeerLink:
    """This node's connection to one peer, shared by its groups.

    Args:
        url: of the peer's listener, such as `http://127.0.0.1:18001`.
        tls: how the nodes speak TLS; None: they do not.
        headers: what this node says of itself with every request (`raft.transport.identity`).
        lives: which life of its group each group's data is of, as of now.
        cluster: which cluster this node is of.
        is_trusted: whether `(group, peer, headers of the answer)` is whom the group knows under that id: what a disk
            that was replaced answers must not count.
        silence_ms: for so long nothing may be acknowledged before the stream counts as broken.
    """

    def __init__(
        self,
        *,
        peer: NodeId,
        url: str,
        headers: Mapping[str, str],
        receivers: Mapping[str, RaftNode],
        is_trusted: Callable[[str, NodeId, Mapping[str, str]], bool],
        lives: Callable[[], Mapping[str, str]] = dict,
        cluster: ClusterId | None = None,
        silence_ms: int = SILENCE_MS,
        observers: Observers = UNOBSERVED,
        tls: PeerTls | None = None,
    ) -> None:
        self.peer = peer
        self._way = Way(peer, url, tls)
        self._silence_ms = silence_ms
        self.url = url
        self._headers = headers
        self._lives = lives
        self._cluster = cluster or ClusterId()
        self._receivers = receivers
        self._is_trusted = is_trusted
        self._observers = observers
        #: Messages that wait for the stream.
        self.waiting = Waiting()
        self._stream: Stream | None = None
        #: What this node has said of itself on the stream last.
        self._said = ""
        #: The cluster that it has said there, once nothing else that it says can change any more.
        self._said_for_good: str | None = None
        #: Streams that the peer has open to this node: the way of its answers.
        self._peer_streams = 0
        #: Whether the peer reads the cluster time in an AppendEntries: `fc3f489` does not.
        self.is_told_time = False
        #: Set where another try to connect is worth while at once.
        self._retry = asyncio.Event()
        self._session: aiohttp.ClientSession | None = None
        self._task: asyncio.Task[None] | None = None
        #: Calls by POST under way, with their group and operation.
        self._posts: dict[asyncio.Task[None], tuple[str, str]] = {}
        #: When each left, and whether it is a heartbeat.
        self._timed: OrderedDict[tuple[str, int], tuple[float, bool]] = OrderedDict()

    @property
    def connected(self) -> bool:
        return self._stream is not None

    def start(self, on_failure: Callable[[BaseException], None]) -> None:
        """Open the stream and keep it open. A bug in the task that does so reaches `on_failure`."""
        self._session = aiohttp.ClientSession(
            headers=self._headers,
            timeout=aiohttp.ClientTimeout(total=POST_TIMEOUT_S, connect=CONNECT_TIMEOUT_S),
            ws_response_class=_Opened,
            # A peer that has moved is at another address under the same name.
            connector=aiohttp.TCPConnector(socket_factory=self._new_socket, ttl_dns_cache=0),
        )
        self._task = asyncio.create_task(self._keep_connected(), name=f"stream to {self.peer}")
        self._task.add_done_callback(lambda task: self._on_task_done(task, on_failure))

    def _new_socket(self, address: aiohttp.AddrInfoType) -> socket.socket:
        """Whoever waits for an answer hears of it when the peer has lost power meanwhile."""
        made = socket.socket(*address[:3])
        probe_when_quiet(made, self._silence_ms)
        return made

    async def close(self) -> None:
        tasks = [task for task in (self._task, *self._posts) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    def send(self, group: str, message: PeerMessage) -> bool:
        """Send by whichever way suits the message; False where it certainly does not leave. On the stream it leaves
        with the next `flush`."""
        if isinstance(message, RequestVote):
            return self._start_post(group, "request_vote", message)
        if isinstance(message, AppendEntries) and not self.is_told_time:
            message = replace(message, time_ms=0)
        if isinstance(message, AppendEntries) and not message.entries and not self._stream_flows():
            may_overtake = self._receivers[group].is_known_to_hold(self.peer, message.prev_log_index)
            if self._stream is None or may_overtake:
                return self._start_post(group, "append_entries", message)
            self._drop()
            return False
        unanswerable = isinstance(message, _NEED_ANSWERS) and not self._peer_streams
        lane = self.waiting.lanes[group, isinstance(message, Forward)]
        is_full = lane.size >= lane.size_max or len(lane.messages) >= LANE_MAX
        if self._stream is None or unanswerable or is_full:
            self._drop()
            return False
        if isinstance(message, AppendEntries):
            self._timed[group, message.sequence] = time.perf_counter(), not message.entries
            if len(self._timed) > TIMED_MAX:
                self._timed.popitem(last=False)
        encoded = encode_for(group, message)
        if not lane.messages:
            self.waiting.turns.append(lane)
        lane.messages.append(encoded)
        lane.size += len(encoded)
        self.waiting.size += len(encoded)
        return True

    def flush(self) -> None:
        """Write what waits to the stream, as far as it takes it. Once it has room again, the rest follows."""
        stream, waiting = self._stream, self.waiting
        while waiting.size and stream is not None and not stream.is_full:
            if self._said_for_good != self._cluster.id:
                self._say(stream)
            lane = waiting.turns.popleft()
            frame = take_frame(lane.messages)
            lane.size -= len(frame) - FRAME_HEAD_BYTES
            waiting.size -= len(frame) - FRAME_HEAD_BYTES
            if lane.messages:
                waiting.turns.append(lane)
            stream.write(BINARY, frame)

    def _say(self, stream: Stream) -> None:
        """Tell the peer what this node says of itself, where it has changed."""
        lives, cluster = self._lives(), self._cluster.id
        now = said_frame(lives, cluster)
        if now != self._said:
            self._said = now
            stream.write(TEXT, now.encode())
        # A life that is known never changes.
        self._said_for_good = cluster if all(map(is_life, lives.values())) else None

    def on_peer_streams(self, count: int) -> None:
        """The peer opened a stream to this node, or one of its streams ended; `count` are left."""
        lost = self._peer_streams and not count
        if count > self._peer_streams:
            # It runs: no need to wait any longer before the next try to reach it.
            self._retry.set()
        self._peer_streams = count
        if lost:
            self._tell_lost()

    def on_reply(self, group: str, message: AppendEntriesReply) -> None:
        """This peer's reply arrived on its stream: take the time of the request."""
        timed = self._timed.pop((group, message.sequence), None)
        if timed is not None:
            began, is_heartbeat = timed
            seconds = time.perf_counter() - began
            self._observers.rpc("append_entries", seconds)
            if is_heartbeat:
                self._observers.round_trip(self.peer, seconds)

    def _drop(self, count: int = 1) -> None:
        self._observers.dropped(self.peer, count)

    def _drop_waiting(self) -> None:
        if self.waiting.size:
            self._drop(len(self.waiting))
        self.waiting.clear()

    def _stream_flows(self) -> bool:
        stream = self._stream
        return stream is not None and self.waiting.size + stream.unsent_bytes <= BACKLOG_BYTES_MAX

    # POST

    def _start_post(self, group: str, op: str, message: PeerMessage) -> bool:
        alike = list(self._posts.values()).count((group, op))
        is_too_much = len(self._posts) >= POSTS_MAX or (op == "append_entries" and alike >= HEARTBEATS_MAX)
        if self._session is None or is_too_much:
            self._drop()
            return False
        task = asyncio.create_task(self._post(group, op, message), name=f"{op} to {self.peer}")
        self._posts[task] = group, op
        task.add_done_callback(self._posts.pop)
        return True

    async def _post(self, group: str, op: str, message: PeerMessage) -> None:
        assert self._session is not None
        started = time.perf_counter()
        way, said = self._way, self._said_now()
        url = f"{way.url}/raft/{group}/{op}"
        try:
            async with self._session.post(url, data=encode(message), headers=said, **way.options) as response:
                body = await response.read()
                if self._is_of_other_cluster(response.headers):
                    return
                if response.status != 200 or not self._trusts(group, response):
                    return
                reply = decode(body)
        except aiohttp.ClientConnectorError:
            self._drop()
            self._tell_lost()
            return
        except (aiohttp.ClientError, TimeoutError, OSError):
            return
        except WireError as error:
            sparse_log.warning("peer sent an unreadable reply", self.peer, peer=self.peer, op=op, error=str(error))
            return
        self._observers.rpc(op, time.perf_counter() - started)
        self._receivers[group].receive(reply)

    async def send_chunk(self, group: str, chunk: SnapshotChunk) -> SnapshotChunkReply:
        """Send a piece of a snapshot and return the peer's answer.

        Raises:
            ConnectionError, TimeoutError: there was none, or none that could be read.
        """
        started = time.perf_counter()
        body = await self._ask(group, "install_snapshot", encode_chunk(chunk), CHUNK_TIMEOUT_S)
        answer = self._decoded(decode_chunk_reply, body)
        self._observers.rpc("install_snapshot", time.perf_counter() - started)
        return answer

    async def change_members(self, group: str, change: MemberChange) -> MemberChangeReply:
        """Put a change of members to the peer. Raises as `send_chunk`."""
        timeout_s = CHANGE_SECONDS_MAX + POST_TIMEOUT_S
        body = await self._ask(group, "members", encode_change(change), timeout_s, is_trust_needed=False)
        return self._decoded(decode_change_reply, body)

    async def inquire(self, group: str, question: bytes) -> bytes:
        """Put a service's question to the peer. Raises as `send_chunk`."""
        return await self._ask(group, "inquiry", question, POST_TIMEOUT_S)

    async def _ask(
        self, group: str, operation: str, data: bytes, timeout_s: float, *, is_trust_needed: bool = True
    ) -> bytes:
        """Post to the peer and return the answer's body. Raises as `send_chunk`."""
        if self._session is None:
            raise ConnectionError("not started")
        url = f"{self._way.url}/raft/{group}/{operation}"
        options = {"timeout": aiohttp.ClientTimeout(total=timeout_s, connect=CONNECT_TIMEOUT_S), **self._way.options}
        try:
            async with self._session.post(url, data=data, headers=self._said_now(), **options) as response:
                body = await response.read()
                if self._is_of_other_cluster(response.headers):
                    raise ConnectionError(f"{self.peer} is of another cluster")
                if response.status != 200 or (is_trust_needed and not self._trusts(group, response)):
                    raise ConnectionError(f"{self.peer} answered {response.status}")
                return body
        except (aiohttp.ClientError, OSError) as error:
            raise ConnectionError(f"{self.peer}: {error!r}") from error

    def _decoded(self, decode_answer: Callable[[bytes], Answer], body: bytes) -> Answer:
        """Raises ConnectionError where the body cannot be read."""
        try:
            return decode_answer(body)
        except WireError as error:
            raise ConnectionError(f"{self.peer}: {error!r}") from error

    def _trusts(self, group: str, response: aiohttp.ClientResponse) -> bool:
        return self._is_trusted(group, self.peer, response.headers)

    def _is_of_other_cluster(self, headers: Mapping[str, str]) -> bool:
        """Whether this answer, or refusal, comes from a node that is of another cluster."""
        said = headers.get(CLUSTER_HEADER, "")
        if not self._cluster.is_other(said):
            return False
        self._cluster.log_other("peer is of another cluster; its answers do not count", self.peer, said)
        return True

    def _said_now(self) -> dict[str, str]:
        return said_now(self._lives(), self._cluster.id)

    # Stream

    async def _keep_connected(self) -> None:
        assert self._session is not None
        pause_s = RECONNECT_MIN_S
        refused = False
        while True:
            try:
                opened = await self._session.ws_connect(
                    f"{self._way.url}/raft/stream", headers=self._said_now(), compress=0, **self._way.options
                )
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                if isinstance(error, aiohttp.WSServerHandshakeError):
                    if not self._is_of_other_cluster(error.headers or {}) and not refused:
                        logger.warning("peer refuses the stream", peer=self.peer, status=error.status)
                    refused = True
                if isinstance(error, aiohttp.ClientConnectorCertificateError | aiohttp.ClientConnectorSSLError):
                    sparse_log.warning("no TLS with the peer", self.peer, peer=self.peer, error=str(error.os_error))
                self._tell_lost()
                # Who refuses has been reached; 400 is the answer of a port that wants TLS.
                is_reached = isinstance(error, aiohttp.WSServerHandshakeError) and error.status != 400
                if not is_reached and self._way.maybe_change():
                    continue
                self._retry.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._retry.wait()
                pause_s = min(2 * pause_s, RECONNECT_MAX_S)
                continue
            pause_s, refused = RECONNECT_MIN_S, False
            assert isinstance(opened, _Opened)
            await self._use(opened)
            self._tell_lost()

    async def _use(self, opened: _Opened) -> None:
        """Let messages leave on this stream until it breaks."""
        connection = opened.transport.get_extra_info("socket")
        break_on_silence(connection, self._silence_ms)
        if connection is not None:
            set_tcp_options(connection, {"TCP_NOTSENT_LOWAT": KERNEL_BYTES_MAX})
        self._timed.clear()
        self._said, self._said_for_good = "", None
        stream = Stream(opened.transport, self._on_unexpected, on_room=self.flush, has_connected=True)
        self._stream = stream
        try:
            error = await stream.ended
            if error is not None:
                sparse_log.info("stream broke", self.peer, peer=self.peer, error=str(error))
        finally:
            self._stream = None
            self._drop_waiting()
            stream.close()
            await opened.close()

    def _on_unexpected(self, kind: int, data: bytearray) -> bool:
        """The peer sends nothing here."""
        sparse_log.warning("unexpected data on the stream", self.peer, peer=self.peer)
        return True

    def _tell_lost(self) -> None:
        """Messages may be lost. The groups send again what still matters, so what waits here would come twice."""
        self._drop_waiting()
        for receiver in self._receivers.values():
            receiver.peer_lost(self.peer)

    @staticmethod
    def _on_task_done(task: asyncio.Task[None], on_failure: Callable[[BaseException], None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            on_failure(error)
