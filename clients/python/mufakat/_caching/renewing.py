"""Keeps a fill lease while its function runs.

One `cache.renew` request is open at all times, so the node notices at once if this process dies. Each request also
extends the lease. If the process or its host freezes, the lease expires within `LEASE_SECONDS`.

The function may block the event loop. A thread then sends the next requests through a connection of its own.
"""

from __future__ import annotations

import asyncio
import os
import sys
import time
from math import inf

from .._client_base import ClientBase
from .._connection.calls import RETRY_PAUSE_SECONDS, WAIT_SECONDS_MIN, Calls, now_s
from .._system_threads import start_thread
from ..errors import MufakatError, Refused

#: Duration of a *fill lease*, the right to compute a missing value, unless it is renewed or the caller gives `lease`.
LEASE_SECONDS = 30.0
#: A request stays open for this part of that time.
OPEN_SECONDS = 20.0
#: The thread takes over if the event loop is this late with a request. It also checks at this interval.
LATE_SECONDS = 1.0
#: Event loop iterations until a request is written to a WebSocket.
TURNS_TO_SEND = 2

#: The renewals of this process whose functions are running.
_running: set[Renewal] = set()
#: Has one item while no thread watches `_running`. Unlike a lock, a list is not replaced by gevent.
_vacancy = [None]


class Renewal:
    """The renewals of one lease, for at most `seconds`."""

    def __init__(self, client: ClientBase, name: str, lease: int, seconds: float) -> None:
        self._client = client
        self._fields = {"key": name, "lease": lease}
        self._until_s = now_s() + seconds
        #: The time at which the next request is due.
        self.due_s = now_s() + OPEN_SECONDS

    async def start(self) -> None:
        """Sends the first request, before the function can block the event loop."""
        _running.add(self)
        self.watch()
        self._client.background.start(self._renew(self._client.calls), f"mufakat renews {self._fields['key']}")
        for _ in range(TURNS_TO_SEND):
            await asyncio.sleep(0)

    def end(self) -> None:
        """Sends no more requests. The node ends the open request when the lease is used or released."""
        _running.discard(self)

    def watch(self) -> None:
        """A simulation replaces this method, because the thread uses real time and real sockets."""
        if _take_vacancy():
            start_thread(_watch, "mufakat watches the fill leases")

    def stand_in(self) -> None:
        async def renew() -> None:
            calls = self._client.new_calls()
            try:
                await self._renew(calls)
            finally:
                await calls.nodes.close()

        def run() -> None:
            with asyncio.Runner(loop_factory=asyncio.SelectorEventLoop) as runner:
                runner.run(renew())

        self.due_s = inf
        start_thread(run, "mufakat renews a fill lease")

    async def _renew(self, calls: Calls) -> None:
        while self in _running and not calls.nodes.is_closed and (left_s := self._until_s - now_s()) > 0:
            wait = OPEN_SECONDS if left_s > LEASE_SECONDS else left_s
            if self.due_s < inf:
                self.due_s = now_s() + wait
            after_s = max(min(left_s, LEASE_SECONDS) - wait, WAIT_SECONDS_MIN)
            body = {**self._fields, "wait": wait, "lease_ttl": after_s}
            try:
                if not (await calls.ask("cache.renew", body, changes=False, wait=wait))["ok"]:
                    break
            except Refused:
                break
            except MufakatError:
                await asyncio.sleep(RETRY_PAUSE_SECONDS)
        self.end()


def _take_vacancy() -> bool:
    try:
        _vacancy.pop()
    except IndexError:
        return False
    return True


def _watch() -> None:
    """Runs in a thread, and ends when no function is running."""
    while True:
        time.sleep(LATE_SECONDS)
        for renewal in _running.copy():
            if now_s() >= renewal.due_s + LATE_SECONDS:
                renewal.stand_in()
        if not _running:
            _vacancy.append(None)
            if not _running or not _take_vacancy():
                return


def _on_forked() -> None:
    _running.clear()
    _vacancy[:] = [None]


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
