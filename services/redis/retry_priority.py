"""Prevents starvation when several nodes change the same key.

A node replicates Redis writes as a commit, which fails if another node changed one of its keys. The node retries,
but nodes closer to the leader would always win again. So when a failed commit appears in the log, its sender (the
object that sent it) gets priority: other nodes delay their commits on that key until the retry succeeds. This
affects only fairness; the version checks of each commit protect the data.

A long run (`services.redis.long_runs`) needs more time and has many keys. After a conflict, it claims them all.
"""

import asyncio
from collections.abc import Callable, Set
from contextlib import suppress

from mufakat_server.raft.node import RaftNode
from mufakat_server.services.cache.replicated.last_commits import COMMITTED_TOPIC, Committed

#: Maximum time that the other nodes wait. The node with priority may have died, or may no longer need the key.
PRIORITY_SECONDS_MAX, CLAIM_SECONDS_MAX = 0.05, 2.0


class RetryPriority:
    """Tracks the senders that have priority for a key. `on_released` is called when a claim has ended."""

    def __init__(self, node: RaftNode, own_prefix: str, on_released: Callable[[], None]) -> None:
        self._on_released = on_released
        #: The keys that senders of other nodes have claimed, and the timer that ends each claim.
        self._claims: dict[str, tuple[tuple[str, ...], asyncio.TimerHandle]] = {}
        #: The prefix of the ids of this node's senders.
        self._own_prefix = own_prefix
        #: Sender -> (keys, end of its priority), in order of failure.
        self._failed: dict[str, tuple[Set[str], float]] = {}
        #: Set when `_failed` changes.
        self._changed = asyncio.Event()
        node.subscribe(COMMITTED_TOPIC, self._on_committed)

    def claimed(self) -> set[str]:
        """Returns the keys that other nodes have claimed. Leave them out of batches, because `wait` would be long."""
        return {key for keys, _ in self._claims.values() for key in keys} if self._claims else set()

    async def wait(self, names: Set[str]) -> bool:
        """Waits until no other node has priority for one of these keys. Returns True if it had to wait."""
        has_waited = False
        while (until := self._ends(names)) is not None:
            has_waited = True
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    await self._changed.wait()
        return has_waited

    def _ends(self, names: Set[str]) -> float | None:
        """Returns the time at which another node's priority for one of these keys ends, or None if there is no such
        priority. Priorities count in order of failure: this node ignores those that began after its own failure."""
        if self._failed:
            now = asyncio.get_running_loop().time()
            for sender, (keys, until) in self._failed.items():
                if until > now and not keys.isdisjoint(names):
                    return None if sender.startswith(self._own_prefix) else until
        return None

    def _release(self, sender: str) -> None:
        self._claims.pop(sender)[1].cancel()
        self._on_released()

    def _on_committed(self, committed: Committed) -> None:
        if committed.sender in self._claims:
            self._release(committed.sender)
        if committed.claims and not committed.sender.startswith(self._own_prefix):
            timer = asyncio.get_running_loop().call_later(CLAIM_SECONDS_MAX, self._release, committed.sender)
            self._claims[committed.sender] = committed.claims, timer
        if committed.lost_key or committed.claims:
            now = asyncio.get_running_loop().time()
            self._failed = {sender: row for sender, row in self._failed.items() if row[1] > now}
            seconds = CLAIM_SECONDS_MAX if committed.claims else PRIORITY_SECONDS_MAX
            self._failed[committed.sender] = frozenset(committed.claims or [committed.lost_key]), now + seconds
        elif self._failed.pop(committed.sender, None) is None:
            return
        self._changed.set()
        self._changed = asyncio.Event()
