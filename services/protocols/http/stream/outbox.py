"""Buffers the responses for one WebSocket client, and implements credit-based flow control for events.

Responses from the same iteration of the event loop are sent in one frame, or in several frames if they are large.
If a response cannot be delivered, its optional undo hook runs, for example to release a granted lock.

Adding a response never blocks. The buffer counts against the node's budget (`response_budget`) unless it is small.
It is *full* above `UNREAD_BYTES_MAX`, and already when it counts if the budget is scarce. These rules then apply:

    a new request         starts only when the buffer has room again
    a read in progress    its response needs the budget unless it is short, and waits beside the buffer
    a write in progress   its response is short, or the write has waited in `reserve` or for the budget
    the client            is disconnected if it reads less than `body_bytes_per_second_min`
"""

import asyncio
from collections import deque
from collections.abc import Callable

from aiohttp import WSMsgType, web

from mufakat_server.common.byte_budget import ByteBudget
from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.services.base.api.call import CREDIT_MAX
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.response_budget import SHORT_BYTES_MAX, SMALL_BYTES_MAX, Hold, Reader

from ..large_responses import LargeResponse
from .frames import fragment_of, frame_of

#: The buffer is full while it has more bytes than this.
UNREAD_BYTES_MAX = 8 * 1024 * 1024
#: Requests that produce events pause while more than this many bytes are buffered.
HIGH_WATER_BYTES = 64 * 1024
#: Maximum total size of the responses in one frame. A larger response gets its own frame.
FRAME_BYTES_MAX = 256 * 1024
#: Large responses do not count as buffered. While this many bytes of them are unsent, further ones are rejected.
LARGE_BYTES_MAX = 256 << 20
#: The limit for the total of the reservations. Each is for the worst case, so these values allow 7 and about 200 pops
#: at once. The limit begins low, because 200 large messages would delay a lock's renewal. Small responses raise it.
RESERVED_BYTES_MIN, RESERVED_BYTES_MAX = 8 << 20, 256 << 20
#: A raised limit ends if no new reservation has needed it for this long.
RAISED_SECONDS = 1.0
#: A client is disconnected at once above this size, which the rules for a full buffer should prevent.
BUFFERED_BYTES_MAX = 512 << 20

Undo = Callable[[], None]


class Outbox:
    """The send buffer of one WebSocket connection.

    Args:
        socket: a prepared WebSocket.
        is_disconnected: returns whether the client is known to have disconnected.
        on_overflow: called when the client must be disconnected, because it does not read.
    """

    __slots__ = (
        "_answers", "_budget", "_bytes", "_has_gone", "_hold", "_is_waking", "_large", "_large_bytes", "_must_ping",
        "_on_overflow", "_paused", "_raised_until_s", "_request", "_reserved", "_room", "_settings", "_socket",
        "_transport", "_watching", "_writing", "is_full", "reader", "small_bytes_max",
    )  # fmt: skip

    def __init__(
        self,
        request: web.Request,
        socket: web.WebSocketResponse,
        context: NodeContext,
        is_disconnected: Callable[[], bool],
        on_overflow: Callable[[], None],
    ) -> None:
        self._request = request
        self._socket = socket
        self._settings = context.settings
        self._transport = request.transport
        self._budget = context.responses
        self.reader = Reader(request.transport)
        #: Counts `_bytes`, while they are not small.
        self._hold = Hold(context.responses, self.reader)
        #: A larger response needs the node's budget.
        self.small_bytes_max = SMALL_BYTES_MAX
        self._has_gone = is_disconnected
        self._on_overflow = on_overflow
        #: Unsent responses with their undo hooks, oldest first. This is a list because an empty deque takes
        #: ten times as much memory, and most connections are idle.
        self._answers: list[tuple[bytes, Undo | None]] = []
        self._bytes = 0
        self.is_full = False
        #: Created when the buffer becomes full, and set when it has room again.
        self._room: asyncio.Event
        self._watching: asyncio.TimerHandle | None = None
        self._reserved = ByteBudget(RESERVED_BYTES_MIN)
        self._raised_until_s = 0.0
        #: Large responses that the writer has not started, oldest first. Each is a whole frame.
        self._large: list[tuple[LargeResponse, Hold]] = []
        self._large_bytes = 0
        #: The writer task. It exists only while there is data to write.
        self._writing: asyncio.Task[None] | None = None
        #: The callers of `wait_capacity`, oldest first, or None.
        self._paused: deque[asyncio.Future[None]] | None = None
        #: True while `_wake_paused` is scheduled.
        self._is_waking = False
        self._must_ping = False

    def send(self, answer: bytes, undo: Undo | None = None, *, is_urgent: bool = False) -> None:
        """Queues a response. It is sent together with the other responses of this loop iteration. An urgent one
        passes the others if they need several frames."""
        if is_urgent and self._bytes > FRAME_BYTES_MAX:
            self._answers.insert(0, (answer, undo))
        else:
            self._answers.append((answer, undo))
        self._bytes += len(answer)
        if self._bytes > SMALL_BYTES_MAX or self._bytes > UNREAD_BYTES_MAX:
            self._count()
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(), name="write to a stream")

    def take_over(self, hold: Hold) -> None:
        """Releases the hold of a request whose responses were just queued, and count as part of the buffer."""
        if hold.size:
            self._hold.source = hold.source
            hold.resize(0)
            self._count()

    def send_now(self, frame: bytes) -> None:
        """Writes a list of responses without a task, unless earlier data is still unsent."""
        transport = self._transport
        if self._writing or transport is None or transport.is_closing() or transport.get_write_buffer_size():
            self.send(frame[1:-1])
        else:
            transport.write(fragment_of(frame, is_first=True, is_last=True))

    def send_large(self, frame: LargeResponse, hold: Hold) -> None:
        """Queues a large response, and releases its hold later. Raises `ApiError` (429) if too many are unsent."""
        if self._large_bytes >= LARGE_BYTES_MAX:
            detail = f"This stream has {LARGE_BYTES_MAX} bytes of unsent responses; read them, then try again."
            raise refused("overloaded", detail)
        self._large.append((frame, hold))
        self._large_bytes += len(frame)
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(), name="write to a stream")

    def ping(self) -> None:
        """Sends a WebSocket ping, after the write that is in progress."""
        self._must_ping = True
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(), name="ping a stream")

    async def wait_room(self) -> None:
        """Waits until a full buffer has had room. It may be full again when the caller resumes.

        Raises:
            ApiError: the client has disconnected. A pop that started now would lose its message.
        """
        if self.is_full:
            await self._room.wait()
        if self._has_gone():
            raise refused("cancelled")

    async def reserve(self, size: int) -> None:
        """Waits until a response of up to `size` bytes may be produced. The caller must then call `release`."""
        now_s = asyncio.get_running_loop().time()
        if now_s > self._raised_until_s:
            self._reserved.bytes_max = RESERVED_BYTES_MIN
        if self._reserved.used + size > RESERVED_BYTES_MIN:
            self._raised_until_s = now_s + RAISED_SECONDS
        if not self.is_full and self._reserved.try_take(size):
            return
        await self._reserved.take(size)
        try:
            await self.wait_room()
        except BaseException:
            self._reserved.release(size)
            raise

    def release(self, size: int) -> None:
        if self._bytes <= UNREAD_BYTES_MAX // 8:
            self._reserved.bytes_max = min(self._reserved.bytes_max + size, RESERVED_BYTES_MAX)
        self._reserved.release(size)

    def _count(self) -> None:
        """Reports the size of the buffer to the node's budget, and decides whether the buffer is full."""
        self._hold.resize(self._bytes if self._bytes > SMALL_BYTES_MAX else 0)
        if self._bytes > UNREAD_BYTES_MAX or (self._hold.size and self._budget.is_scarce):
            self._on_full()
        elif self.is_full:
            self._on_room()

    def _on_full(self) -> None:
        if not self.is_full:
            self.is_full, self._room, self.small_bytes_max = True, asyncio.Event(), SHORT_BYTES_MAX
            self._reserved.bytes_max = RESERVED_BYTES_MIN
            self._watch()
        if self._bytes > BUFFERED_BYTES_MAX:
            self._on_overflow()

    def _on_room(self) -> None:
        self.is_full, self.small_bytes_max = False, SMALL_BYTES_MAX
        if self._watching is not None:
            self._watching.cancel()
        self._room.set()

    def _watch(self, expected: float | None = None) -> None:
        """Disconnects the client unless it has read `expected` bytes in total. Repeats while the buffer is full."""
        if self._transport is None or self._transport.is_closing():
            return
        read = self.reader.written_bytes - self._transport.get_write_buffer_size()
        if expected is not None and read < expected:
            self._on_overflow()
            return
        seconds = self._settings.body_timeout_ms / 1000
        expected = read + seconds * self._settings.body_bytes_per_second_min
        self._watching = asyncio.get_running_loop().call_later(seconds, self._watch, expected)

    def has_room(self, size: int) -> bool:
        """Returns True if `size` more bytes leave an eighth of the buffer for other responses. This is always True
        for a caller that `wait_capacity` would not pause."""
        return self._bytes <= HIGH_WATER_BYTES or self._bytes + size <= UNREAD_BYTES_MAX * 7 // 8

    async def wait_capacity(self) -> None:
        """Waits until the buffer has drained. Streaming operations call this between batches of events."""
        while self._bytes > HIGH_WATER_BYTES:
            drained = asyncio.get_running_loop().create_future()
            self._paused = self._paused or deque()
            self._paused.append(drained)
            await drained

    def _wake_paused(self) -> None:
        """Wakes a few paused operations per loop iteration. Most of thousands would find the buffer full again."""
        self._is_waking = False
        if not self._paused or self._bytes > HIGH_WATER_BYTES:
            return
        for _ in range(min(len(self._paused), WAKEUP_BUDGET)):
            if not (drained := self._paused.popleft()).done():
                drained.set_result(None)
        if self._paused:
            self._is_waking = True
            asyncio.get_running_loop().call_soon(self._wake_paused)
        else:
            self._paused = None

    async def flush(self) -> None:
        """Waits until all responses are written or the connection fails."""
        while self._writing is not None:
            await asyncio.wait({self._writing})

    def drop(self) -> None:
        """Discards the unsent responses and runs their undo hooks. Called after the client has disconnected."""
        dropped, self._answers = self._answers, []
        self._bytes = self._large_bytes = 0
        self._count()
        while self._large:
            self._large.pop()[1].resize(0)
        for _, undo in dropped:
            if undo is not None:
                undo()

    async def _write(self) -> None:
        try:
            while self._answers or self._large or self._must_ping:
                if self._must_ping:
                    self._must_ping = False
                    await self._socket.ping()
                # Take turns, so that neither kind of response waits forever.
                waiting = len(self._answers)
                while waiting > 0 and self._answers:
                    waiting -= await self._write_one()
                if self._large:
                    await self._write_large(*self._large.pop(0))
        except ConnectionError:
            self.drop()
        finally:
            self._writing = None

    async def _write_large(self, frame: LargeResponse, hold: Hold) -> None:
        self._large_bytes -= len(frame)
        try:
            await self._write_fragments(frame)
        finally:
            hold.resize(0)

    async def _write_fragments(self, frame: LargeResponse) -> None:
        sent = 0

        async def write(data: bytes) -> None:
            nonlocal sent
            transport = self._request.transport
            if transport is None or transport.is_closing() or self._socket.closed:
                raise ConnectionResetError("the client disconnected")
            transport.write(fragment_of(data, is_first=not sent, is_last=sent + len(data) == len(frame)))
            sent += len(data)
            await self._request.writer.drain()

        await frame.send(write, self.reader, self._settings)

    async def _write_one(self) -> int:
        """Sends one frame, and returns the number of its responses."""
        answers: list[bytes] = []
        size = 0
        for answer, _ in self._answers:
            if answers and size + len(answer) > FRAME_BYTES_MAX:
                break
            answers.append(answer)
            size += len(answer)
        undos = [undo for _, undo in self._answers[: len(answers)] if undo is not None]
        del self._answers[: len(answers)]
        is_delivered = False
        # Check before writing. A client that disconnects afterwards may have read the responses: do not undo those.
        was_connected = not undos or not self._has_gone()
        try:
            if size > FRAME_BYTES_MAX:
                await self._write_fragments(LargeResponse(b"[", answers[0], b"]"))
            else:
                self.reader.written_bytes += size
                await self._socket.send_frame(frame_of(answers), WSMsgType.TEXT)
            is_delivered = was_connected and not self.reader.is_dropped
        finally:
            self._bytes -= size
            if self.is_full or self._hold.size:
                self._count()
            if self._paused and not self._is_waking:
                self._wake_paused()
            if not is_delivered:
                for undo in undos:
                    undo()
        return len(answers)


class Credit:
    """The number of events that an operation may still send. The client adds credit, and each event uses one unit."""

    __slots__ = ("_is_over", "_left", "_more")

    def __init__(self, left: int) -> None:
        self._left = left
        self._is_over = False
        self._more: asyncio.Future[None] | None = None

    def add(self, count: int) -> None:
        self._left = min(self._left + count, CREDIT_MAX)
        self._wake()

    def end(self) -> None:
        """Stops all further events, regardless of the remaining credit."""
        self._is_over = True
        self._wake()

    async def wait(self) -> int:
        """Waits until there is credit, and returns the amount. Returns 0 after `end`."""
        while not self._left and not self._is_over:
            self._more = asyncio.get_running_loop().create_future()
            await self._more
        return 0 if self._is_over else self._left

    async def take(self) -> bool:
        """Waits for one unit of credit and uses it. Returns False after `end`."""
        if not await self.wait():
            return False
        self._left -= 1
        return True

    def _wake(self) -> None:
        if self._more is not None and not self._more.done():
            self._more.set_result(None)
