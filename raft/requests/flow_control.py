"""Limits the commands that enter a node's Raft logs. A command is proposed at once, waits, or is rejected.

A command is *waiting* while this module holds it back, so it has definitely not been executed. It is *in flight*
from the moment it is proposed until it finishes (`raft.node.node` calls this *pending*). Commands wait for two
reasons:

1. Every command in flight delays later commands. So each client has a *quota* of *slots* in each Raft group, and a
   command in flight takes one slot. A client is *light* if it has few commands in flight, and *heavy* otherwise.
   While a light client uses this node, all other clients get a much smaller quota, so that the light client stays
   fast. Heavy clients do not reduce each other's quota.
2. A command of one megabyte occupies the event loops, streams and disks of all members for many milliseconds. Dozens
   of them at once would delay all other commands, and would time out themselves. So a node limits the bytes of large
   commands in flight in each group. Small commands overtake the large commands that wait.

A new command is rejected if there are already too many commands of one of these kinds:

    commands                                     settings that limit them
    waiting for a slot, of all clients           `proposals_max` and `proposals_bytes_max`
    in flight, of all clients in one group       `proposals_max` and `proposals_bytes_max`
    appended by the leader but not committed     `uncommitted_bytes_max` in `raft.core.config`
    retained for a follower that is catching up  `catch_up_bytes_max` in `raft.core.config`
"""

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from functools import partial
from typing import Any

from mufakat_server.common.loop_budget import WAKEUP_BUDGET
from mufakat_server.common.shielding import shield

from ..errors import NoLeader, NoQuorum, NotDone, Overloaded
from .deadlines import Extension, step_timeout

#: A client's quota: the maximum number of commands that it has in flight in one group.
QUOTA = 512
#: The smaller quota, used while another client is light and active. With this many in flight, a client is heavy.
CONTENDED_QUOTA = 16
#: A client stays heavy for this long after it drops below `CONTENDED_QUOTA`. A light client counts as active for
#: this long after its last command finished.
ACTIVITY_SECONDS = 1.0
#: A command of more bytes than this counts as large.
SMALL_BYTES_MAX = 64 << 10
#: Maximum bytes of large commands that a node has in flight in one group. A command above this size runs alone.
LARGE_BYTES_MAX = 1 << 20
#: A command that waits longer than this is rejected, because its client will time out soon. `LargeCommands` uses a
#: timer. `ClientQuota` has no timer, and checks the waiting time only when a slot is freed. A request with a deadline
#: may wait longer (`raft.requests.deadlines`).
WAIT_SECONDS_MAX = 2.5
#: Each time a slot is freed, at most this many commands are rejected for having waited too long (*overdue*), because
#: rejecting thousands at once would block the event loop. Further overdue commands may still get a slot.
REJECTED_MAX = 4

type Propose[Result] = Callable[[], Coroutine[Any, Any, Result]]
#: The future, size, arrival time and extension of a waiting command.
Waiting = tuple[asyncio.Future[None], int, float, Extension | None]


class WaitList:
    """A FIFO list of waiting commands. A command is *admitted* when it may leave the list and be proposed."""

    __slots__ = ("_admitted", "_rejection", "_waiting")

    def __init__(self) -> None:
        #: Number of admitted commands that have not resumed from their `await` yet. New commands wait behind them.
        self._admitted = 0
        #: Set while all waiting commands are being rejected, a few per loop iteration. It is the error they get.
        self._rejection: NotDone | None = None
        #: Created lazily, as most clients never wait.
        self._waiting: deque[Waiting] | None = None

    @property
    def has_waiting(self) -> bool:
        return bool(self._waiting or self._admitted)

    async def _wait(self, size: int, leave: Callable[[], None], extension: Extension | None = None) -> None:
        """Waits until the command is admitted. Calls `leave` if the task is cancelled after it was admitted."""
        loop = asyncio.get_running_loop()
        admitted: asyncio.Future[None] = loop.create_future()
        if self._waiting is None:
            self._waiting = deque()
        self._waiting.append((admitted, size, loop.time(), extension))
        try:
            await admitted
            self._admitted -= 1
        except asyncio.CancelledError:
            if admitted.done() and not admitted.cancelled() and admitted.exception() is None:
                # The command was admitted just before the cancellation, so its slot must be freed.
                self._admitted -= 1
                leave()
            raise

    def _admit(self, admitted: asyncio.Future[None]) -> None:
        self._admitted += 1
        admitted.set_result(None)

    def reject_waiting(self, why: NotDone) -> None:
        """Rejects all waiting commands. Called when a command fails for lack of a leader: the rest would fail too."""
        if self._rejection is None and self._waiting:
            self._rejection = why
            self._reject_some(why)

    def _reject_some(self, why: NotDone) -> None:
        for _ in range(WAKEUP_BUDGET):
            if not self._waiting:
                self._rejection = None
                return
            admitted, *_ = self._waiting.popleft()
            if not admitted.done():
                admitted.set_exception(type(why)(*why.args))
        asyncio.get_running_loop().call_soon(self._reject_some, why)


class LargeCommands(WaitList):
    """Limits the large commands of one group. `bytes_max` limits the total size of those in flight or waiting."""

    __slots__ = ("_bytes_max", "_in_flight_bytes", "_waiting_bytes")

    def __init__(self, bytes_max: int) -> None:
        super().__init__()
        self._bytes_max = bytes_max
        self._in_flight_bytes = 0
        self._waiting_bytes = 0

    def submit[Result](
        self, size: int, propose: Propose[Result], extension: Extension | None = None
    ) -> Coroutine[Any, Any, Result]:
        """Calls `propose` as soon as `size` bytes fit into `LARGE_BYTES_MAX`. Returns a coroutine for the result.

        Raises:
            Overloaded: too many bytes are waiting, or the command waited too long.
            NoLeader, NoQuorum: an earlier command found no leader in time.
        """
        task = None
        if not self.has_waiting and self._fits(size):
            self._in_flight_bytes += size
            task = self._begin(size, propose)
        return self._outcome(size, propose, task, extension)

    async def _outcome[Result](
        self, size: int, propose: Propose[Result], task: asyncio.Task[Result] | None, extension: Extension | None
    ) -> Result:
        if task is None:
            await self._wait_for_capacity(size, extension)
            task = self._begin(size, propose)
        # Shield the task. The command stays in the log if the caller is cancelled, so its bytes must stay counted.
        return await shield(task)

    def _begin[Result](self, size: int, propose: Propose[Result]) -> asyncio.Task[Result]:
        task = asyncio.create_task(propose(), name="large command")
        task.add_done_callback(partial(self._on_done, size))
        return task

    def _on_done[Result](self, size: int, command: asyncio.Task[Result]) -> None:
        error = None if command.cancelled() else command.exception()
        if isinstance(error, NoLeader | NoQuorum):
            self.reject_waiting(error)
        self._leave(size)

    async def _wait_for_capacity(self, size: int, extension: Extension | None) -> None:
        if self._in_flight_bytes + self._waiting_bytes + size > self._bytes_max:
            raise Overloaded("this node has too many pending requests; retry later")
        self._waiting_bytes += size
        # The commands in flight may have finished since `submit`. Then nothing else would admit this one.
        asyncio.get_running_loop().call_soon(self._leave, 0)
        try:
            async with step_timeout(WAIT_SECONDS_MAX, extension):
                await self._wait(size, partial(self._leave, size))
        except TimeoutError:
            raise Overloaded("too many large requests are waiting; retry later") from None
        finally:
            self._waiting_bytes -= size

    def _leave(self, size: int) -> None:
        """Frees the bytes of a finished or cancelled command, and admits as many waiting commands as fit."""
        self._in_flight_bytes -= size
        while self._waiting and self._rejection is None:
            admitted, size, *_ = self._waiting[0]
            if not admitted.done():
                if not self._fits(size):
                    return
                self._in_flight_bytes += size
                self._admit(admitted)
            self._waiting.popleft()

    def _fits(self, size: int) -> bool:
        return not self._in_flight_bytes or self._in_flight_bytes + size <= LARGE_BYTES_MAX


class ClientActivity:
    """Tracks whether one client is heavy, which means that it has many commands in flight in any group."""

    __slots__ = ("_groups", "_heavy_s")

    def __init__(self) -> None:
        #: Number of groups in which the client is heavy now.
        self._groups = 0
        #: The time at which the client was last heavy.
        self._heavy_s = -ACTIVITY_SECONDS

    def on_heavy(self) -> None:
        self._groups += 1

    def on_light(self) -> None:
        self._groups -= 1
        self._heavy_s = asyncio.get_running_loop().time()

    def is_heavy(self) -> bool:
        return self._groups > 0 or asyncio.get_running_loop().time() - self._heavy_s < ACTIVITY_SECONDS


class NodeQuotas:
    """Holds the state that all client quotas of a node share.

    Limits the commands that wait because of a quota. Also tells a client whether another light client is active.
    Tracking the last two light clients is enough for that: at least one of them is not the client that asks.

    Args:
        count_max: maximum number of waiting commands.
        bytes_max: maximum total size of the waiting commands.
    """

    __slots__ = ("_before_s", "_bytes", "_bytes_max", "_client", "_count", "_count_max", "_last_s")

    def __init__(self, count_max: int, bytes_max: int) -> None:
        self._count_max = count_max
        self._bytes_max = bytes_max
        self._count = self._bytes = 0
        self._client: object = None
        self._last_s = self._before_s = -ACTIVITY_SECONDS

    def on_command(self, client: object) -> None:
        """Records a command of a light client."""
        if client is not self._client:
            self._client, self._before_s = client, self._last_s
        self._last_s = asyncio.get_running_loop().time()

    def has_other_light_client(self, client: object) -> bool:
        """Returns True if a light client other than `client` was active recently."""
        last_s = self._before_s if client is self._client else self._last_s
        return asyncio.get_running_loop().time() - last_s < ACTIVITY_SECONDS

    def add_waiting(self, size: int) -> None:
        """Counts a waiting command. Raises Overloaded if a limit is reached."""
        if self._count >= self._count_max or (self._bytes and self._bytes + size > self._bytes_max):
            raise Overloaded("this node has too many pending requests; retry later")
        self._count += 1
        self._bytes += size

    def remove_waiting(self, size: int) -> None:
        self._count -= 1
        self._bytes -= size


class ClientQuota(WaitList):
    """Limits the commands that one client has in flight in one group. A caller that got a slot from
    `try_take_slot` or `wait_for_slot` must call `leave` when the command finishes."""

    __slots__ = ("_client", "_count", "_quotas")

    def __init__(self, quotas: NodeQuotas, client: ClientActivity) -> None:
        super().__init__()
        self._quotas = quotas
        self._client = client
        #: Number of commands in flight.
        self._count = 0

    def try_take_slot(self) -> bool:
        """Takes a slot and returns True if the command can be proposed now. Otherwise the caller must wait."""
        if self.has_waiting or self._count >= self._limit():
            return False
        self._begin()
        return True

    async def wait_for_slot(self, size: int, extension: Extension | None = None) -> None:
        """Waits for a slot, without a timer. Raises Overloaded if too many commands wait, or if this command is
        overdue when a slot is freed. Also raises the error that is passed to `reject_waiting`.
        """
        self._quotas.add_waiting(size)
        try:
            await self._wait(size, self.leave, extension)
        finally:
            self._quotas.remove_waiting(size)

    def leave(self) -> None:
        """Frees a slot and admits waiting commands. Several are admitted if the quota has grown in the meantime."""
        if self._count == CONTENDED_QUOTA:
            self._client.on_light()
        self._count -= 1
        # Decide whether this client is light when a command finishes, not when it starts. At the start of a burst,
        # even a heavy client has few commands in flight and would look light.
        if not self._client.is_heavy():
            self._quotas.on_command(self._client)
        if self._waiting and self._rejection is None:
            self._admit_next(self._waiting)

    def _admit_next(self, waiting: deque[Waiting]) -> None:
        late_s, rejected = asyncio.get_running_loop().time() - WAIT_SECONDS_MAX, 0
        while waiting and self._count < self._limit():
            admitted, _, since_s, extension = waiting.popleft()
            if admitted.done():
                continue
            has_time = extension is not None and extension.deadlines.clock_ms() < extension.until_ms
            if since_s < late_s and not has_time and rejected < REJECTED_MAX:
                rejected += 1
                admitted.set_exception(Overloaded("this client has too many pending requests; slow down"))
                continue
            self._begin()
            self._admit(admitted)

    def _begin(self) -> None:
        self._count += 1
        if self._count == CONTENDED_QUOTA:
            self._client.on_heavy()

    def _limit(self) -> int:
        return CONTENDED_QUOTA if self._quotas.has_other_light_client(self._client) else QUOTA
