"""Finds out whether large messages get lost on the way to a peer, while small ones arrive.

A *round* sends the peer a small and a large query. Each reply to a small query is a *miss*, and a reply to a large
one cancels all misses. So only a peer that keeps replying collects misses: a pause, a crash or a partition adds none.

The queries have their own connections, and need no disk. Every release answers them, because an unknown query gets an
empty reply (`raft.messaging.queries`).
"""

import asyncio
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass

from mufakat_server.common.system.runtime import Background

from ..core.types import NodeId
from ..messaging.limits import LARGE_BYTES
from ..messaging.peer_messages import Transport

#: A link loses large messages if it has this many misses.
MISSES_MAX = 5
#: A link that has carried a large query skips this many rounds. It may be slow, and the entries need its bandwidth.
SKIPPED_ROUNDS = 3
#: No service can mistake the large query for its own, because msgpack never uses this byte.
SMALL, LARGE = b"", b"\xc1" * LARGE_BYTES


@dataclass(slots=True)
class _Link:
    misses: int = 0
    rounds_to_skip: int = 0
    #: The results of the last small and the last large query that have ended.
    replies: bool = False
    carries_large: bool = False
    is_small_pending: bool = False
    is_large_pending: bool = False


class LargeProbes:
    """The results since the last `reset`. `limit_ms` is the duration of `MISSES_MAX` rounds."""

    def __init__(self, transport: Transport, tasks: Background, limit_ms: int) -> None:
        self._transport = transport
        self._tasks = tasks
        self._limit_ms = limit_ms
        self._links: dict[NodeId, _Link] = {}
        #: The time of the next round, or None before the first call of `advance`.
        self.due_ms: int | None = None

    def reset(self) -> None:
        """Forgets all results, including those of the pending queries."""
        self._links, self.due_ms = {}, None

    def advance(self, peers: Iterable[NodeId], now_ms: int, *, at_once: bool = False) -> None:
        """Starts a round if one is due. Without `at_once`, the first call only starts the timer, because most
        suspicions end soon."""
        if self.due_ms is not None and now_ms < self.due_ms:
            return
        if self.due_ms is not None or at_once:
            for peer in peers:
                self._start_round(peer, self._links.setdefault(peer, _Link()))
        self.due_ms = now_ms + self._limit_ms // MISSES_MAX

    def replies(self, peer: NodeId) -> bool:
        return peer in self._links and self._links[peer].replies

    def carries_large(self, peer: NodeId) -> bool:
        return peer in self._links and self._links[peer].carries_large

    def loses_large(self, peer: NodeId) -> bool:
        return peer in self._links and self._links[peer].misses >= MISSES_MAX

    def _start_round(self, peer: NodeId, link: _Link) -> None:
        if link.rounds_to_skip:
            link.rounds_to_skip -= 1
            return
        # The large query goes first and gets an idle connection. On a congested link, a new one may fail to open.
        if not link.is_large_pending:
            link.is_large_pending = True
            self._tasks.start(f"large probe of {peer}", self._ask_large(peer, link))
        if not link.is_small_pending:
            link.is_small_pending = True
            self._tasks.start(f"small probe of {peer}", self._ask_small(peer, link))

    async def _ask_small(self, peer: NodeId, link: _Link) -> None:
        link.replies = await self._ask(peer, SMALL)
        link.is_small_pending = False
        link.misses += link.replies

    async def _ask_large(self, peer: NodeId, link: _Link) -> None:
        # Entries and forwarded requests need the stream. It may fail to open, although an older connection works.
        link.carries_large = await self._ask(peer, LARGE) and self._transport.is_connected(peer)
        link.is_large_pending = False
        if link.carries_large:
            link.misses, link.rounds_to_skip = 0, SKIPPED_ROUNDS

    async def _ask(self, peer: NodeId, question: bytes) -> bool:
        timeout_s = self._limit_ms / 1000
        with suppress(ConnectionError, TimeoutError):
            # The transport would stretch the timeout on a busy host. The end of a fault would then be noticed late.
            async with asyncio.timeout(timeout_s):
                await self._transport.inquire(peer, question, timeout_s)
            return True
        return False
