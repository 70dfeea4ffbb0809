"""Scales the timeouts of peer connections with the election timeout (`raft.core.timeouts`).

A broken connection counts as a crash. So a connection must not time out while the Raft groups still wait patiently.
"""

from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import aiohttp

from mufakat_server.common.net.keepalive import break_on_silence, probe_when_quiet

from .stream import SILENCE_MS

CONNECT_TIMEOUT_S = 1.0


class PeerTimeouts:
    """On a quiet host, a stream counts as broken if sent data is not acknowledged for `quiet_silence_ms`."""

    def __init__(self, quiet_silence_ms: int = SILENCE_MS) -> None:
        self.factor = 1.0
        self.silence_ms = self._quiet_silence_ms = quiet_silence_ms
        self._sockets: list[Any] = []

    def scale(self, factor: float) -> None:
        """Sets the timeouts of later requests and of all streams to `factor` times their value on a quiet host."""
        self.factor, self.silence_ms = factor, round(factor * self._quiet_silence_ms)
        for connection in self._sockets:
            # The socket may already be closed. uvloop then raises ValueError.
            with suppress(OSError, ValueError):
                break_on_silence(connection, self.silence_ms)

    def scaled_s(self, quiet_s: float) -> float:
        """Returns the current value of a timeout. It is at least `silence_ms`, which is higher on a slow network."""
        return max(self.factor * quiet_s, self.silence_ms / 1000)

    def for_request(self, quiet_s: float) -> aiohttp.ClientTimeout:
        return aiohttp.ClientTimeout(total=self.scaled_s(quiet_s), connect=self.scaled_s(CONNECT_TIMEOUT_S))

    def probe(self, connection: Any) -> None:
        """Turns on TCP keepalive, so that a pending request fails if the peer loses power."""
        probe_when_quiet(connection, self.silence_ms)

    @contextmanager
    def watching(self, connection: Any) -> Iterator[None]:
        """Makes the kernel drop the socket of a stream after the current `silence_ms`."""
        break_on_silence(connection, self.silence_ms)
        self._sockets.append(connection)
        try:
            yield
        finally:
            self._sockets.remove(connection)
