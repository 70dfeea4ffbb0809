"""The gate into the logs of a node: each command goes in at once, waits for its turn, or is refused as overload.

    what                                            at most                                       and beyond that
    commands of one client on their way to a group  `ALONE_MAX`; beside others `BESIDE_MAX`       wait for their turn
    large commands on their way to a group          `LARGE_BYTES_MAX`                             wait for their turn
    those that wait for their client's turn         `proposals_max` and `proposals_bytes_max`     are refused
    all commands of a group at this node            the same two (`RaftNode.propose`)             are refused
    what a leader has appended and not committed    `uncommitted_bytes_max` (`raft.core.config`)  is refused
    what it keeps for a follower that catches up    `catch_up_bytes_max` (`raft.core.config`)     is refused

Whoever asks one thing waits behind all commands that are on their way into the log already. So one client has a
bounded number of them there, and far fewer while others ask at this node too. Others are those who ask little:
clients that each ask much share the log as it comes, and none of them makes another one slow down.

A command of a megabyte occupies the event loops, the streams and the disks of all members for many milliseconds.
Where dozens are put into the log at once, everything else waits behind all of them, and their own time runs out on
the way. So a node lets few bytes of them into the log at a time, and small commands pass between them.

A command that waits here has certainly not been carried out.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any, TypeVar

from mufakat_server.common.loop_budget import WOKEN_PER_TURN_MAX
from mufakat_server.raft.errors import NoLeader, NoQuorum, NotDone, Overloaded

#: Commands of one client that may be on their way into the log of one group, and back.
ALONE_MAX = 512
#: The same while others ask at this node, too. Who never has as many is one of those who ask little.
BESIDE_MAX = 16
#: What a client did so long ago says what it does now.
BESIDE_SECONDS = 1.0
#: Larger commands take turns, bytes.
SMALL_BYTES_MAX = 64 << 10
#: What one node has of them on their way through the log of one group, and back, bytes; a larger one goes alone.
LARGE_BYTES_MAX = 1 << 20
#: A command whose turn does not come in this time is refused: its client gives up soon after.
TURN_SECONDS_MAX = 2.5
#: So many of one client's for each command that is back: thousands at one time would hold up everybody.
REFUSED_MAX = 4

Result = TypeVar("Result")
Propose = Callable[[], Coroutine[Any, Any, Result]]


class Line:
    """Commands that wait for their turn, first come, first served."""

    __slots__ = ("_called", "_refusal", "_waiting")

    def __init__(self) -> None:
        #: Number of commands that were called and whose tasks have not resumed yet. New commands wait behind them.
        self._called = 0
        #: The error with which all waiting commands are being refused, a few in each turn of the loop; else None.
        self._refusal: NotDone | None = None
        #: What tells each that its turn has come, its size, and since when it waits. Made for the first one: most
        #: clients never ask so much.
        self._waiting: deque[tuple[asyncio.Future[None], int, float]] | None = None

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting or self._called)

    async def _wait(self, size: int, leave: Callable[[], None]) -> None:
        """Return once it is called. Whoever has gone by then is made to `leave`."""
        loop = asyncio.get_running_loop()
        turn: asyncio.Future[None] = loop.create_future()
        if self._waiting is None:
            self._waiting = deque()
        self._waiting.append((turn, size, loop.time()))
        try:
            await turn
            self._called -= 1
        except asyncio.CancelledError:
            if turn.done() and not turn.cancelled() and turn.exception() is None:
                # Its turn had come in this very moment.
                self._called -= 1
                leave()
            raise

    def _call(self, turn: asyncio.Future[None]) -> None:
        self._called += 1
        turn.set_result(None)

    def refuse_waiting(self, why: NotDone) -> None:
        """A command has waited for a leader in vain: those behind it are not to wait as long, one after the other."""
        if self._refusal is None and self._waiting:
            self._refusal = why
            self._refuse_some(why)

    def _refuse_some(self, why: NotDone) -> None:
        for _ in range(WOKEN_PER_TURN_MAX):
            if not self._waiting:
                self._refusal = None
                return
            turn, _, _ = self._waiting.popleft()
            if not turn.done():
                turn.set_exception(type(why)(*why.args))
        asyncio.get_running_loop().call_soon(self._refuse_some, why)


class LargeCommands(Line):
    """The large commands of one node for one group. `bytes_max` is what they may take in memory, waiting ones
    included."""

    __slots__ = ("_bytes_max", "_under_way_bytes", "_waiting_bytes")

    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max
        self._under_way_bytes = 0
        self._waiting_bytes = 0

    def in_turn(self, size: int, propose: Propose[Result]) -> Coroutine[Any, Any, Result]:
        """To be awaited: what `propose` returns, called once a command of so many bytes may go into the log, perhaps
        at once.

        Raises:
            Overloaded: too much waits, or its turn did not come in time.
            NoLeader, NoQuorum: a command before it waited for a leader in vain.
        """
        on_its_way = None
        if not self.has_waiting and self._fits(size):
            self._under_way_bytes += size
            on_its_way = self._begin(size, propose)
        return self._outcome(size, propose, on_its_way)

    async def _outcome(self, size: int, propose: Propose[Result], on_its_way: asyncio.Task[Result] | None) -> Result:
        if on_its_way is None:
            await self._wait_turn(size)
            on_its_way = self._begin(size, propose)
        # Who stops waiting for it does not take it back out of the log.
        return await asyncio.shield(on_its_way)

    def _begin(self, size: int, propose: Propose[Result]) -> asyncio.Task[Result]:
        on_its_way = asyncio.create_task(propose(), name="large command")
        on_its_way.add_done_callback(partial(self._on_done, size))
        return on_its_way

    def _on_done(self, size: int, command: asyncio.Task[Result]) -> None:
        error = None if command.cancelled() else command.exception()
        if isinstance(error, NoLeader | NoQuorum):
            self.refuse_waiting(error)
        self._leave(size)

    async def _wait_turn(self, size: int) -> None:
        if self._under_way_bytes + self._waiting_bytes + size > self._bytes_max:
            raise Overloaded("this node has too many requests under way")
        self._waiting_bytes += size
        try:
            async with asyncio.timeout(TURN_SECONDS_MAX):
                await self._wait(size, partial(self._leave, size))
        except TimeoutError:
            raise Overloaded("more large requests wait than the group can carry out in time") from None
        finally:
            self._waiting_bytes -= size

    def _leave(self, size: int) -> None:
        """A command is back from the log, or does not go there: call the next ones, as far as they fit."""
        self._under_way_bytes -= size
        while self._waiting and self._refusal is None:
            turn, size, _ = self._waiting[0]
            if not turn.done():
                if not self._fits(size):
                    return
                self._under_way_bytes += size
                self._call(turn)
            self._waiting.popleft()

    def _fits(self, size: int) -> bool:
        return not self._under_way_bytes or self._under_way_bytes + size <= LARGE_BYTES_MAX


class Asker:
    """One client: whether it asks much, of any group."""

    __slots__ = ("_groups", "_much_s")

    def __init__(self) -> None:
        #: Of so many groups it does now.
        self._groups = 0
        #: When it last did.
        self._much_s = -BESIDE_SECONDS

    def on_much(self) -> None:
        self._groups += 1

    def on_less(self) -> None:
        self._groups -= 1
        self._much_s = asyncio.get_running_loop().time()

    def asks_much(self) -> bool:
        return self._groups > 0 or asyncio.get_running_loop().time() - self._much_s < BESIDE_SECONDS


class Sharing:
    """Who asks little at this node, as far as it matters: the last two of them; and what waits for its client's turn.

    Args:
        count_max: commands that may wait.
        bytes_max: what these may take.
    """

    __slots__ = ("_before_s", "_bytes", "_bytes_max", "_client", "_count", "_count_max", "_last_s")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._count = self._bytes = 0
        self._client: object = None
        self._last_s = self._before_s = -BESIDE_SECONDS

    def on_command(self, client: object) -> None:
        """`client`, who asks little, puts a command into the log."""
        if client is not self._client:
            self._client, self._before_s = client, self._last_s
        self._last_s = asyncio.get_running_loop().time()

    def has_others(self, client: object) -> bool:
        """Whether somebody else than `client` asks little here."""
        last_s = self._before_s if client is self._client else self._last_s
        return asyncio.get_running_loop().time() - last_s < BESIDE_SECONDS

    def add_waiting(self, size: int) -> None:
        """Raises: Overloaded."""
        if self._count >= self._count_max or (self._bytes and self._bytes + size > self._bytes_max):
            raise Overloaded("this node has too many requests under way")
        self._count += 1
        self._bytes += size

    def remove_waiting(self, size: int) -> None:
        self._count -= 1
        self._bytes -= size


class Share(Line):
    """The commands of one client for one group. For each that `may_begin` or has waited for its turn, `leave` is
    called once it is back from the log."""

    __slots__ = ("_client", "_count", "_sharing")

    def __init__(self, sharing: Sharing, client: Asker) -> None:
        super().__init__()
        self._sharing = sharing
        self._client = client
        #: On their way.
        self._count = 0

    def may_begin(self) -> bool:
        """Whether a command goes at once; else it is to wait for its turn."""
        if self.has_waiting or self._count >= self._max():
            return False
        self._begin()
        return True

    async def wait_turn(self, size: int) -> None:
        """Wait with a command of so many bytes.

        Raises:
            NotDone: its turn does not come in time, nobody leads, or too much waits at this node.
        """
        self._sharing.add_waiting(size)
        try:
            await self._wait(size, self.leave)
        finally:
            self._sharing.remove_waiting(size)

    def leave(self) -> None:
        """One is back. Whoever may go now goes: more than one where the others have gone."""
        if self._count == BESIDE_MAX:
            self._client.on_less()
        self._count -= 1
        # Not when it began: it may have been the first of many.
        if not self._client.asks_much():
            self._sharing.on_command(self._client)
        if self._waiting and self._refusal is None:
            self._call_next(self._waiting)

    def _call_next(self, waiting: deque[tuple[asyncio.Future[None], int, float]]) -> None:
        late_s, refused = asyncio.get_running_loop().time() - TURN_SECONDS_MAX, 0
        while waiting and self._count < self._max():
            turn, _, since_s = waiting.popleft()
            if turn.done():
                continue
            if since_s < late_s and refused < REFUSED_MAX:
                refused += 1
                turn.set_exception(Overloaded("this client asks for more than the group can do in time"))
                continue
            self._begin()
            self._call(turn)

    def _begin(self) -> None:
        self._count += 1
        if self._count == BESIDE_MAX:
            self._client.on_much()

    def _max(self) -> int:
        return BESIDE_MAX if self._sharing.has_others(self._client) else ALONE_MAX
