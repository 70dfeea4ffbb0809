"""Keeps a few blocking sockets beside one link, for the threads of a busy sync client.

Only speed depends on these sockets. A call never waits for one: if none is idle, the call uses the link. The link's
event loop opens and retires the sockets. A socket belongs to whoever removes it from the idle list, which is atomic.
"""

import asyncio
import os
import time
from collections.abc import Mapping
from contextlib import suppress
from typing import Any

from msgspec import Struct, field

from .._runtime.clock import now_s
from .._runtime.system_threads import in_new_thread
from .._runtime.tasks import start_task
from .._values.encoding import encode
from ..backoff import Backoff
from .blocking_socket import REQUEST_BYTES_MAX, REQUEST_ID, BlockingSocket
from .ca_file import CaFile
from .link import CONNECTION_ERRORS, DECODING_ERRORS, NodeLost, Reader, timeout_ms
from .websocket import WebSocketLink

#: Maximum number of sockets beside one link. Further threads share the link.
SOCKETS_MAX = 4
#: A socket is opened after this many calls have found no idle one. A short script thus needs only the link.
CALLS_MIN = 20
#: A socket is closed after this time, so that an idle client or a crowded node does not keep it.
LIFE_SECONDS = 60.0
#: Delay after a socket could not be opened.
BETWEEN_FAILURES = Backoff(first=0.5, factor=2.0, longest=LIFE_SECONDS, jitter=0.5)


class _Options(Struct, omit_defaults=True):
    timeout_ms: int
    idempotency_key: str | None = None


class FirstAttempt(Struct):
    """An attempt that the caller's thread has made. `Calls.ask` can continue the call from there."""

    socket: BlockingSocket
    key: str | None
    #: The start of the call, by the event loop's clock for its timeout, and by `now_s` for the lifetime of its key.
    began_s: float
    sent_s: float
    #: The status and the body of the response, unless the node was `lost`.
    status: int = 0
    body: dict[str, Any] = field(default_factory=dict)
    lost: NodeLost | None = None
    is_continued: bool = False


class BlockingPool:
    def __init__(self, link: WebSocketLink, headers: Mapping[str, str], reader: Reader, trust: CaFile | None) -> None:
        self._link = link
        self._headers = headers
        self._reader = reader
        self._trust = trust
        self._bytes_max = min(REQUEST_BYTES_MAX, link.frame_bytes_max)
        self._loop = asyncio.get_running_loop()
        self._process = os.getpid()
        self._idle: list[BlockingSocket] = []
        #: One task for each socket. It outlasts a broken socket, which limits the rate of new connections.
        self._keepers: set[asyncio.Task[None]] = set()
        self._is_opening = False
        self._unserved_calls = self._failures = 0

    def attempt(
        self, operation: str, body: Mapping[str, Any], key: str | None, seconds: float
    ) -> FirstAttempt | None:
        """Sends a request, and blocks until its outcome is known. Returns None if the link must send it."""
        # A C program may fork without running Python's handlers. Two processes would then swap their responses.
        if not self._link.is_open or os.getpid() != self._process:
            return None
        try:
            socket = self._idle.pop()
        except IndexError:
            self._count_unserved()
            return None
        is_reusable, began_s, sent_s = True, time.monotonic(), now_s()
        try:
            frame = encode([(REQUEST_ID, operation, body, _Options(timeout_ms(seconds), key))])
            if len(frame) > self._bytes_max:
                return None
            # After an interruption such as Ctrl-C, the next request would get the response to this one.
            is_reusable = False
            # A read skips this system call, because it is safe to repeat.
            if key is not None and not socket.is_intact():
                return None
            status, fields = socket.ask(frame, began_s + seconds)
            is_reusable = True
            return FirstAttempt(socket, key, began_s, sent_s, status, fields)
        except NodeLost as lost:
            return FirstAttempt(socket, key, began_s, sent_s, lost=lost)
        finally:
            if is_reusable:
                self._offer(socket)
            else:
                socket.close()

    def _offer(self, socket: BlockingSocket) -> None:
        self._idle.append(socket)
        if not socket.is_wanted:
            self.retire(socket)

    def retire(self, socket: BlockingSocket) -> None:
        """Closes the socket if it is idle. Otherwise the next `_offer` does."""
        socket.is_wanted = False
        with suppress(ValueError):
            self._idle.remove(socket)
            socket.close()

    def _count_unserved(self) -> None:
        if not self._is_opening and len(self._keepers) < SOCKETS_MAX:
            self._unserved_calls += 1
            if self._unserved_calls >= CALLS_MIN:
                self._unserved_calls = 0
                # RuntimeError means that the event loop is closed.
                with suppress(RuntimeError):
                    self._loop.call_soon_threadsafe(self._grow)

    def _grow(self) -> None:
        if self._link.is_open and not self._is_opening and len(self._keepers) < SOCKETS_MAX:
            self._is_opening = True
            task = start_task(self._keep_socket(), name=f"mufakat keeps a socket to {self._link.address}")
            self._keepers.add(task)
            task.add_done_callback(self._keepers.discard)

    async def _keep_socket(self) -> None:
        socket = None
        try:
            socket = BlockingSocket(self._link, self._reader)
            await in_new_thread(lambda: self._open(socket), "mufakat connects")
            self._is_opening, self._failures = False, 0
            await self._link.wait_closed(LIFE_SECONDS)
        except (*CONNECTION_ERRORS, *DECODING_ERRORS, NodeLost):
            self._failures += 1
            await self._link.wait_closed(BETWEEN_FAILURES.delay(self._failures))
            self._is_opening = False
        finally:
            if socket is not None:
                self.retire(socket)

    def _open(self, socket: BlockingSocket) -> None:
        try:
            if not self._is_suitable(socket.open(self._headers, self._trust)):
                raise NodeLost(f"{socket.address} leads to an unsuitable node")
        except BaseException:
            socket.close()
            raise
        self._offer(socket)

    def _is_suitable(self, greeting: Mapping[str, Any]) -> bool:
        """Returns True if the node can serve the link's calls. A load balancer may choose any node."""
        return (
            self._link.cluster in (None, greeting.get("cluster"))
            and self._link.groups.issubset(greeting.get("groups", ()))
            and greeting.get("limits", {}).get("frame_bytes", 0) >= self._bytes_max
            and not greeting.get("sick")
            and not greeting.get("crowded", True)
        )
