"""Work that many tasks want to do at once: a little of it in each turn of the event loop, and others run between."""

import asyncio
from collections import deque

#: A longer body of a request, such as that of a hundred messages, waits for its turn, in which so many bytes are
#: decoded. A thousand that came at once would keep a node from its heartbeats, and it would lose what it leads.
SHORT_BODY_BYTES_MAX, BODY_BYTES_PER_TURN = 4 << 10, 128 << 10
#: Tasks that are woken in one turn of the loop.
WOKEN_PER_TURN_MAX = 64


class Turns:
    """Work whose size is known before: so much of it begins in one turn of the loop, first come, first served."""

    def __init__(self, size_max: int) -> None:
        self._size_max = size_max
        #: What has begun in this turn; None: nothing has, and no turn is watched.
        self._begun: int | None = None
        self._line: deque[tuple[asyncio.Future[None], int]] = deque()

    async def wait(self, size: int) -> None:
        """Return when work of this size may begin."""
        future = asyncio.get_running_loop().create_future()
        self.wake(future, size)
        if not future.done():
            await future

    def wake(self, future: asyncio.Future[None], size: int = 1) -> None:
        """Give a future its result when work of this size may begin, perhaps at once."""
        if self._begun is None:
            self._begun = 0
            asyncio.get_running_loop().call_soon(self._next_turn)
        self._line.append((future, size))
        self._begin_some(self._begun)

    def _next_turn(self) -> None:
        if self._begin_some(0):
            asyncio.get_running_loop().call_soon(self._next_turn)
        else:
            self._begun = None

    def _begin_some(self, begun: int) -> int:
        """Begin what this turn has room for, after so much. Returns how much has begun in it by then."""
        while self._line and begun < self._size_max:
            future, size = self._line.popleft()
            if not future.done():
                future.set_result(None)
                begun += size
        self._begun = begun
        return begun
