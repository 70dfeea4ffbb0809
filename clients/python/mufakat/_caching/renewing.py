"""Keeps a fill lease while its function runs.

One `cache.renew` request is open at all times, so the node notices at once if this process dies. Each request also
extends the lease. If the process or its host freezes, the lease expires within `LEASE_SECONDS`.

The function may block the event loop. A thread then sends such requests too, through a connection of its own.
"""

import asyncio
import os
import sys
from functools import partial

from .._client.base import ClientBase, Holder, send_from_thread
from .._connection.calls import RETRY_PAUSE_SECONDS, WAIT_SECONDS_MIN, Calls
from .._runtime.clock import now_s
from .._runtime.system_threads import original, start_thread
from ..errors import MufakatError, Overloaded, Refused

#: Duration of a *fill lease*, the right to compute a missing value, unless it is renewed or the caller gives `lease`.
LEASE_SECONDS = 30.0
#: A request stays open for this part of that time.
OPEN_SECONDS = 20.0
#: The thread checks the event loops at this interval, and renews the leases of a blocked loop.
CHECK_SECONDS = 0.5
#: Event loop iterations until a request is written to a WebSocket.
TURNS_TO_SEND = 2

#: The renewals of this process whose functions are running.
_running: set[Renewal] = set()
#: Has one item while no thread watches `_running`. Unlike a lock, a list is not replaced by gevent.
_vacancy = [None]


class Renewal(Holder):
    """The renewals of one lease, for at most `seconds`."""

    def __init__(self, client: ClientBase, name: str, lease: int, seconds: float) -> None:
        self.client = client
        self._fields = {"key": name, "lease": lease}
        self._until_s = now_s() + seconds
        self._loop = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None
        #: Number of checks since the event loop has last run.
        self._checks = 0
        self._has_thread = False

    async def start(self) -> None:
        """Sends the first request, before the function can block the event loop."""
        _running.add(self)
        self.watch()
        self.client.holders[self] = None
        self._task = self.client.background.start(self.renew(self.client.calls), "mufakat renews a fill lease")
        for _ in range(TURNS_TO_SEND):
            await asyncio.sleep(0)

    def end(self) -> None:
        """Sends no more requests. The node ends the open request when the lease is used or released."""
        _running.discard(self)

    def on_closed(self) -> None:
        if self in _running and self._task is not None:
            self.end()
            self._task.cancel()

    def watch(self) -> None:
        """A simulation replaces this method, because the thread uses real time and real sockets."""
        if _take_vacancy():
            start_thread(_watch, "mufakat watches the fill leases")

    def needs_thread(self) -> bool:
        """Returns True once, if the event loop has not run since the last call. Runs in the watching thread."""
        if self._has_thread:
            return False
        self._checks += 1
        self._has_thread = self._checks > 1
        try:
            self._loop.call_soon_threadsafe(setattr, self, "_checks", 0)
        except RuntimeError:
            # The event loop is closed, so the function will never end.
            self.end()
            return False
        return self._has_thread

    async def renew(self, calls: Calls) -> None:
        while self in _running and not calls.nodes.is_closed and (left_s := self._until_s - now_s()) > 0:
            wait = OPEN_SECONDS if left_s > LEASE_SECONDS else left_s
            after_s = max(min(left_s, LEASE_SECONDS) - wait, WAIT_SECONDS_MIN)
            try:
                if not await self._request(calls, wait, after_s):
                    break
            except Refused:
                break
            except MufakatError:
                await asyncio.sleep(RETRY_PAUSE_SECONDS)
        self.end()

    async def _request(self, calls: Calls, wait: float, after_s: float) -> bool:
        """Extends the lease to `wait + after_s` from now. Returns False if the lease has ended."""
        body = {**self._fields, "wait": wait, "lease_ttl": after_s}
        try:
            answer = await calls.ask("cache.renew", body, changes=False, wait=wait, final=("overloaded", "quota"))
        except Overloaded:
            # There is no room for another waiting request, but an ordinary one also keeps the lease.
            left_s = min(self._until_s - now_s(), LEASE_SECONDS)
            if self not in _running or left_s < WAIT_SECONDS_MIN:
                return False
            answer = await calls.ask("cache.renew", {**self._fields, "lease_ttl": left_s}, changes=False)
            # A closing client waits for this task. It polls, because another thread may call `end`.
            until_s = now_s() + left_s / 3
            while self in _running and now_s() < until_s:  # noqa: ASYNC110
                await asyncio.sleep(RETRY_PAUSE_SECONDS)
        return bool(answer["ok"])


def _stand_in(renewals: list[Renewal]) -> None:
    """Renews leases of one client until their functions have ended. Runs in a thread of its own."""
    send_from_thread(renewals[0].client, lambda calls: asyncio.gather(*(each.renew(calls) for each in renewals)))


def _take_vacancy() -> bool:
    try:
        _vacancy.pop()
    except IndexError:
        return False
    return True


def _watch() -> None:
    """Runs in a thread, and ends when no function is running."""
    while True:
        # gevent's `sleep` would run a hub in this thread, whose timer crashes an interpreter that is exiting.
        original("time", "sleep")(CHECK_SECONDS)
        blocked: dict[ClientBase, list[Renewal]] = {}
        for renewal in filter(Renewal.needs_thread, _running.copy()):
            blocked.setdefault(renewal.client, []).append(renewal)
        for renewals in blocked.values():
            start_thread(partial(_stand_in, renewals), "mufakat renews fill leases")
        if not _running:
            _vacancy.append(None)
            if not _running or not _take_vacancy():
                return


def _on_forked() -> None:
    _running.clear()
    _vacancy[:] = [None]


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
