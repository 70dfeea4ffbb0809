"""Answers on their way to one client, and how many events it lets come.

The rule of the file: what is told in one turn of the loop leaves in one frame, or in a few where it is long. Only the
writer waits for the client; who tells an answer does not, so one that takes nothing is let go before it costs more
than `UNREAD_BYTES_MAX`. Where an answer says what to take back, that happens if it was not written to a client that
was there.
"""

import asyncio
from collections.abc import Awaitable, Callable

from aiohttp import WSMsgType, web

from mufakat_server.services.api.call import CREDIT_MAX
from mufakat_server.services.http.stream.frames import frame_of

#: What may wait for a client that does not read, in bytes. One more answer may pass this.
UNREAD_BYTES_MAX = 8 * 1024 * 1024
#: Who has more to tell than was asked for waits while so much waits for the client.
ROOM_BYTES = 64 * 1024
#: Answers of one frame are shorter together, but for one that is longer by itself.
FRAME_BYTES_MAX = 256 * 1024

TakeBack = Callable[[], None]


class Outbox:
    """See the module.

    Args:
        socket: which has been prepared.
        has_gone: whether the client is known to have gone.
        let_go: called once, where the client takes nothing.
    """

    __slots__ = ("_answers", "_bytes", "_has_gone", "_has_room", "_let_go", "_socket", "_writing")

    def __init__(
        self, socket: web.WebSocketResponse, has_gone: Callable[[], bool], let_go: Callable[[], None]
    ) -> None:
        self._socket = socket
        self._has_gone = has_gone
        self._let_go = let_go
        #: Not written yet, oldest first, with what to take back where one reaches nobody. An empty list takes a tenth
        #: of what an empty deque does, and most streams are idle.
        self._answers: list[tuple[bytes, TakeBack | None]] = []
        self._bytes = 0
        #: Runs while there is something to write.
        self._writing: asyncio.Task[None] | None = None
        #: Somebody waits for room.
        self._has_room: asyncio.Future[None] | None = None

    def tell(self, answer: bytes, undo: TakeBack | None = None) -> None:
        """Send this with what else is told in this turn."""
        if self._bytes > UNREAD_BYTES_MAX:
            self._let_go()
        self._answers.append((answer, undo))
        self._bytes += len(answer)
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(), name="write to a stream")

    def ping(self) -> None:
        """Let something come to the client where nothing does."""
        if self._writing is None:
            self._writing = asyncio.create_task(self._write(first=self._socket.ping), name="ping a stream")

    async def wait_room(self) -> None:
        """For who tells one thing after the other."""
        while self._bytes > ROOM_BYTES:
            if self._has_room is None or self._has_room.done():
                self._has_room = asyncio.get_running_loop().create_future()
            await asyncio.shield(self._has_room)

    async def flush(self) -> None:
        """Return once all is written, or cannot be."""
        while self._writing is not None:
            await asyncio.wait({self._writing})

    def drop(self) -> None:
        """The client has gone: take back what it has not got."""
        dropped, self._answers = self._answers, []
        self._bytes = 0
        for _, undo in dropped:
            if undo is not None:
                undo()

    async def _write(self, first: Callable[[], Awaitable[None]] | None = None) -> None:
        try:
            if first is not None:
                await first()
            while self._answers:
                await self._write_one()
        except ConnectionError:
            self.drop()
        finally:
            self._writing = None

    async def _write_one(self) -> None:
        """One frame."""
        answers: list[bytes] = []
        size = 0
        for answer, _ in self._answers:
            if answers and size + len(answer) > FRAME_BYTES_MAX:
                break
            answers.append(answer)
            size += len(answer)
        take_backs = [undo for _, undo in self._answers[: len(answers)] if undo is not None]
        del self._answers[: len(answers)]
        is_told = False
        # Looked at before: who has the answers may hang up at once.
        is_there = not take_backs or not self._has_gone()
        try:
            await self._socket.send_frame(frame_of(answers), WSMsgType.TEXT)
            is_told = is_there
        finally:
            self._bytes -= size
            if self._has_room is not None and not self._has_room.done() and self._bytes <= ROOM_BYTES:
                self._has_room.set_result(None)
            if not is_told:
                for undo in take_backs:
                    undo()


class Credit:
    """How many events of one operation may come: the client raises it, and each event lowers it."""

    __slots__ = ("_is_over", "_left", "_more")

    def __init__(self, left: int) -> None:
        self._left = left
        self._is_over = False
        self._more: asyncio.Future[None] | None = None

    def add(self, count: int) -> None:
        self._left = min(self._left + count, CREDIT_MAX)
        self._wake()

    def end(self) -> None:
        """Nothing more may come, whatever the client lets come."""
        self._is_over = True
        self._wake()

    async def wait(self) -> int:
        """How many may come, once there is one; 0: nothing more may come."""
        while not self._left and not self._is_over:
            self._more = asyncio.get_running_loop().create_future()
            await self._more
        return 0 if self._is_over else self._left

    async def take(self) -> bool:
        """Use one up, once there is one. False: nothing more may come."""
        if not await self.wait():
            return False
        self._left -= 1
        return True

    def _wake(self) -> None:
        if self._more is not None and not self._more.done():
            self._more.set_result(None)
