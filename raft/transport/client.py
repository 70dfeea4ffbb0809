"""Sends messages to one peer over a persistent stream, or by POST if they must not wait behind other messages.

    stream  A WebSocket that this node opens to the peer. It carries this node's messages for all Raft groups, many
            in each frame. `send` queues a message, and `flush` later writes the queued messages. A stream is
            one-way: replies arrive on a second stream, which the peer opens.
    POST    Used for all vote requests, and for heartbeats while the stream is down or backed up. The HTTP response
            contains the reply. A heartbeat is dropped if it refers to entries that may still be in the stream. If
            it arrived before them, the peer would reject it, and the leader would send all those entries again.

`Forward` (a client's command, passed on to the leader) and `ReadIndex` are sent only while the peer's stream to this
node is open. Without that stream no reply could arrive, and the outcome of the request would be unknown.

A message that cannot be sent now is dropped, which Raft allows, and `send` returns False. If the stream breaks or
times out (`raft.transport.stream`), or a connection is refused, `peer_lost` is called on each group immediately.
This is how a dead leader is detected quickly.
"""

import asyncio
import time
from collections import OrderedDict
from collections.abc import Callable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial

import aiohttp

from mufakat_server.common.lookups import Lookups
from mufakat_server.common.net import outgoing
from mufakat_server.common.net.keepalive import set_tcp_options
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.wire import WireError

from ..admission.cluster_id import ClusterId
from ..admission.group_identity import is_group_id
from ..core.admission_state import may_name_one_group
from ..core.messages import AppendEntries, AppendEntriesReply, ReadIndex, RequestVote
from ..core.types import NodeId
from ..group.membership import CHANGE_SECONDS_MAX
from ..messaging.peer_messages import (
    Beacon,
    Forward,
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
    TransferReply,
)
from ..node.node import RaftNode
from ..payload_refs import Listed
from ..reporting.observers import UNOBSERVED, Observers
from ..state_machine import FIRST_VERSION
from .arrivals import Arrivals
from .codec import (
    FRAME_HEAD_BYTES,
    decode,
    decode_change_reply,
    decode_chunk_reply,
    decode_fetch_reply,
    decode_transfer_reply,
    encode,
    encode_change,
    encode_chunk,
    encode_fetch,
    encode_for,
    encode_transfer,
    take_frame,
)
from .endpoint import Endpoint, PeerTls
from .identity import CLUSTER_HEADER, RECIPIENT_HEADER, PeerClaims, changing_headers, identity_frame
from .partition import Partition
from .peer_version import TOO_OLD_STATUS, PeerVersion
from .recipient import OtherNode, PeerResponse, remote_address
from .send_queue import LANE_MAX, SendQueue
from .stream import BINARY, TEXT, Stream
from .timeouts import PeerTimeouts

#: The stream counts as backed up when more bytes than this are queued or buffered for it.
BACKLOG_BYTES_MAX = 256 << 10
#: Limit on the unsent bytes in the kernel's socket buffer. By default the kernel accepts megabytes. On a slow link,
#: that data would delay all later messages, and this module could not detect that the stream is backed up.
KERNEL_BYTES_MAX = 64 << 10
#: Maximum number of concurrent POST requests to one peer.
POSTS_MAX = 16
#: Maximum number of concurrent heartbeat POSTs for one group. On a slow link, more would slow down replication.
HEARTBEATS_MAX = 4
POST_TIMEOUT_S = 1.0
#: Timeout for one snapshot chunk. The follower replies to the last chunk only after it has written the snapshot.
CHUNK_TIMEOUT_S = 30.0
#: Backoff before reconnecting the stream. It doubles with each failure, up to the maximum.
RECONNECT_MIN_S = 0.02
RECONNECT_MAX_S = 0.5
#: Interval between the lookups while the stream leads to a node with the peer's id, but with another disk.
DOUBT_CHECK_S = 1.0
#: Maximum number of unanswered AppendEntries whose send time is kept for latency metrics.
TIMED_MAX = 1024

#: The refusal if the peer's floor is above this node's version.
NEEDS_NEWER_RELEASE = "the peer refuses this node's release as too old; upgrade this node"

#: Messages that need a reply on the peer's stream.
_NEED_REPLIES = (Forward, ReadIndex)

_HeaderCheck = Callable[[Mapping[str, str]], bool]

logger = get_logger("raft.transport")
#: Rate-limited log for events that a peer can trigger at any rate.
sparse_log = SparseLog(logger)


class PeerLink:
    """This node's connection to one peer, shared by all groups.

    Args:
        url: the URL of the peer's listener, such as `http://127.0.0.1:18001`.
        tls: the TLS settings, or None for plain connections.
        headers: the headers that identify this node in every request (`raft.transport.identity`).
        group_ids: returns the *group identity* of each group: the id of its log. Restoring a backup creates a new id.
        cluster: this node's cluster id.
        floor: the log version that the peer must support (`raft.transport.peer_version`).
        is_trusted: takes `(group, peer, response headers)`. Returns False if the peer's data directory is not the one
            that the group has recorded for it. Replies from a peer whose disk was replaced must not count.
        is_bound_disk: takes the response headers. Returns False if any group has recorded another data directory.
    """

    def __init__(
        self,
        *,
        peer: NodeId,
        url: str,
        headers: Mapping[str, str],
        receivers: Mapping[str, RaftNode],
        is_trusted: Callable[[str, NodeId, Mapping[str, str]], bool],
        is_bound_disk: _HeaderCheck = lambda _: True,
        lookups: Lookups | None = None,
        group_ids: Callable[[], Mapping[str, str]] = dict,
        cluster: ClusterId | None = None,
        floor: int = FIRST_VERSION,
        timeouts: PeerTimeouts | None = None,
        partition: Partition | None = None,
        arrivals: Arrivals | None = None,
        observers: Observers = UNOBSERVED,
        tls: PeerTls | None = None,
        on_connected: Callable[[], None] = lambda: None,
    ) -> None:
        self._on_connected = on_connected
        self.peer = peer
        self._endpoint = Endpoint(peer, url, tls)
        self._timeouts = timeouts or PeerTimeouts()
        self._partition = partition or Partition(self._timeouts)
        self._arrivals = arrivals or Arrivals()
        self.url = url
        self.host = self._endpoint.host
        self._lookups = lookups or Lookups()
        self._headers = {**headers, RECIPIENT_HEADER: peer}
        self._group_ids = group_ids
        self._cluster = cluster or ClusterId()
        self._receivers = receivers
        self._is_trusted = is_trusted
        self._is_bound_disk = is_bound_disk
        self._observers = observers
        #: The messages that are queued for the stream.
        self.waiting = SendQueue()
        self._stream: Stream | None = None
        #: The last text frame with this node's group identities and cluster id that was sent on the stream.
        self._sent_identity = ""
        #: The cluster id in `_sent_identity`, or None while any group identity is still unknown. As long as this
        #: equals the current cluster id, `_sent_identity` is up to date and need not be checked.
        self._final_cluster_id: str | None = None
        #: Number of streams that the peer has open to this node. They carry the peer's replies.
        self._peer_streams = 0
        self.version = PeerVersion(floor)
        #: Set to end the reconnect backoff early.
        self._retry = asyncio.Event()
        self._session: aiohttp.ClientSession | None = None
        self._task: asyncio.Task[None] | None = None
        #: The POST requests in progress, with their group and operation.
        self._posts: dict[asyncio.Task[None], tuple[str, str]] = {}
        #: The AppendEntries that wait for a reply: (group, sequence) -> (send time, is a heartbeat).
        self._timed: OrderedDict[tuple[str, int], tuple[float, bool]] = OrderedDict()

    @property
    def connected(self) -> bool:
        return self._stream is not None and self.version.refused is None

    @property
    def refusal(self) -> str:
        """The cause and the fix if the secret, TLS, another node or a release keeps the nodes apart, or empty."""
        return self.version.refusal or self._endpoint.refusal

    @property
    def unsent_bytes(self) -> int:
        """The bytes that the connection has not accepted yet."""
        return 0 if self._stream is None else self._stream.unsent_bytes

    def start(self, on_failure: Callable[[BaseException], None]) -> None:
        """Opens the stream and keeps it open. An unexpected error of that task is passed to `on_failure`."""
        self._session = aiohttp.ClientSession(
            headers=self._headers,
            timeout=aiohttp.ClientTimeout(),
            response_class=PeerResponse,
            ws_response_class=outgoing.OpenedWebSocket,
            middlewares=(self._partition.filter_request,),
            connector=outgoing.connector(self._lookups.kept, self._timeouts.probe),
        )
        self._task = asyncio.create_task(self._keep_connected(), name=f"stream to {self.peer}")
        self._task.add_done_callback(lambda task: self._on_task_done(task, on_failure))

    async def close(self) -> None:
        self.version.forget_requests()
        tasks = [task for task in (self._task, *self._posts) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        if self._session is not None:
            await self._session.close()

    def send(self, group: str, message: PeerMessage | Beacon) -> bool:
        """Sends a message by POST, or queues it for the next `flush`. Returns False if the message was dropped."""
        if self._partition.is_armed:
            self._partition.before_sending(message)
        if not self.version.has_reported and not self._may_precede_report(message):
            self._drop()
            return False
        if isinstance(message, RequestVote):
            return self._start_post(group, "request_vote", message)
        if isinstance(message, AppendEntries) and not message.entries and not self._stream_flows():
            may_overtake = self._receivers[group].is_known_to_hold(self.peer, message.prev_log_index)
            if self._stream is None or may_overtake:
                return self._start_post(group, "append_entries", message)
            self._drop()
            return False
        unanswerable = isinstance(message, _NEED_REPLIES) and not self._peer_streams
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

    def _may_precede_report(self, message: PeerMessage | Beacon) -> bool:
        """Votes and heartbeats must not wait for a stream, so a peer of unknown version gets all but entries."""
        return self.version.refused is None and not (isinstance(message, AppendEntries) and message.entries)

    def flush(self) -> None:
        """Writes queued messages until the stream is full. Called again when the stream has capacity."""
        stream, waiting = self._stream, self.waiting
        while waiting.size and stream is not None and not stream.is_full:
            if self._final_cluster_id != self._cluster.id:
                self._send_identity(stream)
            lane = waiting.turns.popleft()
            frame = take_frame(lane.messages)
            lane.size -= len(frame) - FRAME_HEAD_BYTES
            waiting.size -= len(frame) - FRAME_HEAD_BYTES
            if lane.messages:
                waiting.turns.append(lane)
            stream.write(BINARY, frame)

    def _send_identity(self, stream: Stream) -> None:
        """Sends this node's group identities and cluster id to the peer, if they have changed."""
        group_ids, cluster = self._group_ids(), self._cluster.id
        now = identity_frame(group_ids, cluster)
        if now != self._sent_identity:
            self._sent_identity = now
            stream.write(TEXT, now.encode())
        # Once all group identities are known, they never change. `flush` then has to watch only the cluster id.
        self._final_cluster_id = cluster if all(map(is_group_id, group_ids.values())) else None

    def on_peer_streams(self, count: int) -> None:
        """Records that the number of streams from the peer to this node has changed to `count`."""
        lost = self._peer_streams and not count
        if count > self._peer_streams:
            # The peer is running, so reconnect now.
            self._retry.set()
        self._peer_streams = count
        if lost:
            self._report_lost()

    def on_reply(self, group: str, message: AppendEntriesReply) -> None:
        """Measures the latency of a request when its reply arrives on the peer's stream."""
        timed = self._timed.pop((group, message.sequence), None)
        if timed is not None:
            began, is_heartbeat = timed
            seconds = time.perf_counter() - began
            self._observers.rpc("append_entries", seconds)
            if is_heartbeat:
                self._observers.round_trip(self.peer, seconds)

    def give_up(self) -> None:
        """Resets the stream if it is stalled. A stream that is only slow stays, because other requests need it."""
        if self._stream is not None and self._stream.is_stalled:
            self._stream.abort()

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
        endpoint, headers = self._endpoint, self._current_headers()
        url = f"{endpoint.url}/raft/{group}/{op}"
        options = {"timeout": self._timeouts.for_request(POST_TIMEOUT_S), **endpoint.options}
        try:
            async with self._session.post(url, data=encode(message), headers=headers, **options) as response:
                body = await response.read()
                if self._is_of_other_cluster(response.headers):
                    return
                is_usable = response.status == 200 and self.version.does_reply_count(response.headers)
                if not is_usable or not self._is_trusted(group, self.peer, response.headers):
                    _never_reuse(response)
                    return
                reply = decode(body)
        except aiohttp.ClientConnectorError:
            self._drop()
            self._report_lost()
            return
        except aiohttp.ClientError, TimeoutError, OSError:
            return
        except WireError as error:
            sparse_log.warning("peer sent an unreadable reply", self.peer, peer=self.peer, op=op, error=str(error))
            return
        self._observers.rpc(op, time.perf_counter() - started)
        self._receivers[group].receive(reply)

    async def send_chunk(self, group: str, chunk: SnapshotChunk) -> SnapshotChunkReply:
        """Sends a snapshot chunk. Returns the reply, or raises ConnectionError or TimeoutError."""
        if not self.version.has_reported:
            raise ConnectionError(f"{self.peer} has not reported its log version")
        started = time.perf_counter()
        body = await self._ask(group, "install_snapshot", encode_chunk(chunk), CHUNK_TIMEOUT_S)
        answer = self._decoded(decode_chunk_reply, body)
        self._observers.rpc("install_snapshot", time.perf_counter() - started)
        return answer

    async def fetch_payloads(self, group: str, group_id: str, listed: Sequence[Listed]) -> list[bytes | None]:
        """Asks the peer for payloads of the group with this identity. Raises the same errors as `send_chunk`."""

        # The usual check would not do, because an empty node has no identity and matches every group.
        def is_of_group(headers: Mapping[str, str]) -> bool:
            _, reported = PeerClaims(headers).of(group)
            return reported == group_id or (is_group_id(reported) and may_name_one_group(group_id, reported))

        body = await self._ask(group, "payloads", encode_fetch(listed), CHUNK_TIMEOUT_S, is_of_group)
        return self._decoded(decode_fetch_reply, body)

    async def change_members(self, group: str, change: MemberChange) -> MemberChangeReply:
        """Sends a membership change to the peer. Raises the same errors as `send_chunk`."""
        timeout_s = CHANGE_SECONDS_MAX + POST_TIMEOUT_S
        body = await self._ask(group, "members", encode_change(change), timeout_s, lambda _: True)
        return self._decoded(decode_change_reply, body)

    async def start_transfer(self, group: str, successor: NodeId) -> TransferReply:
        """Asks the peer to transfer its leadership. Raises the same errors as `send_chunk`."""
        body = await self._ask(group, "transfer", encode_transfer(successor), POST_TIMEOUT_S)
        return self._decoded(decode_transfer_reply, body)

    async def inquire(self, group: str, question: bytes, timeout_s: float | None = None) -> bytes:
        """Sends the peer a query from a service, such as the cache. Raises the same errors as `send_chunk`."""
        return await self._ask(group, "inquiry", question, timeout_s or POST_TIMEOUT_S)

    async def _ask(
        self, group: str, operation: str, data: bytes, timeout_s: float, accepts: _HeaderCheck | None = None
    ) -> bytes:
        """Sends a POST request and returns the response body. Raises the same errors as `send_chunk`.

        `accepts` decides from the headers whether the response counts. By default, the peer must be trusted.
        """
        accepts = accepts or partial(self._is_trusted, group, self.peer)
        if self._session is None:
            raise ConnectionError("not started")
        if self.version.refused is not None:
            raise ConnectionError(f"{self.peer}: {self.refusal}")
        url = f"{self._endpoint.url}/raft/{group}/{operation}"
        options = {"timeout": self._timeouts.for_request(timeout_s), **self._endpoint.options}
        try:
            async with self._session.post(url, data=data, headers=self._current_headers(), **options) as response:
                with self._arrivals.reading(group, response.content) if operation == "payloads" else nullcontext():
                    body = await response.read()
                if self._is_of_other_cluster(response.headers):
                    raise ConnectionError(f"{self.peer} belongs to another cluster")
                if response.status != 200 or not accepts(response.headers):
                    _never_reuse(response)
                    raise ConnectionError(f"{self.peer} answered {response.status}")
                return body
        except (aiohttp.ClientError, OSError) as error:
            raise ConnectionError(f"{self.peer}: {error!r}") from error

    def _decoded[Reply](self, decode_answer: Callable[[bytes], Reply], body: bytes) -> Reply:
        """Decodes a response body. Raises ConnectionError if the body is malformed."""
        try:
            return decode_answer(body)
        except WireError as error:
            raise ConnectionError(f"{self.peer}: {error!r}") from error

    def _is_of_other_cluster(self, headers: Mapping[str, str]) -> bool:
        """Returns True, and logs a warning, if the responding node belongs to another cluster."""
        peer_id = headers.get(CLUSTER_HEADER, "")
        if not self._cluster.is_other(peer_id):
            return False
        self._cluster.log_other("peer belongs to another cluster; its replies are ignored", self.peer, peer_id)
        return True

    def _current_headers(self) -> dict[str, str]:
        return changing_headers(self._group_ids(), self._cluster.id)

    # Stream

    async def _keep_connected(self) -> None:
        assert self._session is not None
        pause_s = RECONNECT_MIN_S
        refused = False
        while True:
            try:
                url, options = f"{self._endpoint.url}/raft/stream", self._endpoint.options
                headers = self._current_headers()
                async with asyncio.timeout(self._timeouts.scaled_s(POST_TIMEOUT_S)):
                    opened = await self._session.ws_connect(url, headers=headers, compress=0, **options)
                assert isinstance(opened, outgoing.OpenedWebSocket)
            except (aiohttp.ClientError, TimeoutError, OSError) as error:
                if isinstance(error, aiohttp.WSServerHandshakeError):
                    if not self._is_of_other_cluster(error.headers or {}) and not refused:
                        logger.warning("peer refuses the stream", peer=self.peer, status=error.status)
                    refused = True
                self._endpoint.note_failure(error)
                if isinstance(error, OtherNode):
                    self._endpoint.refusal = str(error)
                elif isinstance(error, aiohttp.WSServerHandshakeError) and error.status == TOO_OLD_STATUS:
                    self._endpoint.refusal = NEEDS_NEWER_RELEASE
                if self.refusal:
                    sparse_log.warning("cannot connect to a peer", self.peer, peer=self.peer, problem=self.refusal)
                self._report_lost()
                # If TLS is optional and the peer was not reached, switch between TLS and plain HTTP. An HTTP error
                # means that the peer was reached. The exception is 400, a TLS port's response to plain HTTP.
                is_reached = isinstance(error, aiohttp.WSServerHandshakeError) and error.status != 400
                if not is_reached and self._endpoint.maybe_toggle_tls():
                    continue
                self._lookups.on_not_reached(self.host)
                self._retry.clear()
                with suppress(TimeoutError):
                    async with asyncio.timeout(pause_s):
                        await self._retry.wait()
                pause_s = min(2 * pause_s, RECONNECT_MAX_S)
                continue
            pause_s, refused, self._endpoint.refusal = RECONNECT_MIN_S, False, ""
            await self._use(opened)
            self._report_lost()

    async def _use(self, opened: outgoing.OpenedWebSocket) -> None:
        """Sends messages on this stream until it breaks."""
        connection = opened.transport.get_extra_info("socket")
        if connection is not None:
            set_tcp_options(connection, {"TCP_NOTSENT_LOWAT": KERNEL_BYTES_MAX})
        self._timed.clear()
        self._sent_identity, self._final_cluster_id = "", None
        stream = Stream(opened.transport, self._on_unexpected, on_writable=self.flush, is_initiator=True)
        self._stream = stream
        self.version.on_outgoing_stream(opened.headers)
        try:
            with self._timeouts.watching(connection), self._partition.watching(stream):
                self._on_connected()
                await self._follow_name(stream, remote_address(opened.transport), opened.headers)
                error = await stream.ended
            if error is not None:
                sparse_log.info("stream broke", self.peer, peer=self.peer, error=str(error))
        except asyncio.CancelledError:
            # The last messages of a node that stops may hand over its leadership.
            outgoing.set_discarding(connection, is_on=stream.is_stalled)
            raise
        finally:
            self._stream = None
            self.version.on_outgoing_stream(None)
            self._drop_waiting()
            stream.close()
            await opened.close()

    async def _follow_name(self, stream: Stream, address: str, headers: Mapping[str, str]) -> None:
        """Keeps the address of a new stream once its node has the recorded disk.

        A node with another disk is the peer after a loss of its data, or an empty node of another cluster with the
        same id and secret. Only the name tells them apart, so the stream ends if the name moves.
        """
        while not self._is_bound_disk(headers):
            await asyncio.wait([stream.ended], timeout=DOUBT_CHECK_S)
            if stream.ended.done() or self._lookups.has_moved(self.host, address):
                self._lookups.on_not_reached(self.host)
                stream.abort()
                return
        self._lookups.on_reached(self.host, address)

    def _on_unexpected(self, kind: int, data: bytearray) -> bool:
        """Logs a message that arrived on the outgoing stream, where the peer should send nothing."""
        sparse_log.warning("unexpected data on the stream", self.peer, peer=self.peer)
        return True

    def _report_lost(self) -> None:
        """Reports the lost peer to all groups. Drops the queued messages, which the groups will send again."""
        self._drop_waiting()
        for receiver in self._receivers.values():
            receiver.peer_lost(self.peer)

    @staticmethod
    def _on_task_done(task: asyncio.Task[None], on_failure: Callable[[BaseException], None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            on_failure(error)


def _never_reuse(response: aiohttp.ClientResponse) -> None:
    """Closes the connection of a response that does not count. The next request may find the right node."""
    assert isinstance(response, PeerResponse)
    response.abort()
