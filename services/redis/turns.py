"""Which node goes first if several change the same key.

A node whose commit failed, because another node had changed a key, sends it again. Nodes that are closer to the
leader would always be faster. So every node that has seen the failed commit in the log waits with its own changes of
this key until the other one has succeeded. This is only a matter of fairness: versions protect the data.
"""

import asyncio
from collections.abc import Set
from contextlib import suppress

from mufakat_server.raft.node import RaftNode
from mufakat_server.services.cache.replicated.last_commits import COMMITTED_TOPIC, Committed

#: Maximum time for which others wait. A node may have died, or may not want the key anymore.
TURN_SECONDS_MAX = 0.05


class Turns:
    """See the module."""

    def __init__(self, node: RaftNode, own_prefix: str) -> None:
        #: Begins the ids of this node's senders.
        self._own_prefix = own_prefix
        #: Sender -> the key that it failed to change, and when its turn ends; the first to fail is first.
        self._failed: dict[str, tuple[str, float]] = {}
        #: Set when that changes.
        self._news = asyncio.Event()
        node.subscribe(COMMITTED_TOPIC, self._on_committed)

    async def wait(self, names: Set[str]) -> bool:
        """Return when no other node has the turn for one of these keys. True if that took time."""
        has_waited = False
        while (until := self._ends(names)) is not None:
            has_waited = True
            with suppress(TimeoutError):
                async with asyncio.timeout_at(until):
                    await self._news.wait()
        return has_waited

    def _ends(self, names: Set[str]) -> float | None:
        """When the turn of another node for one of these keys ends; None if there is no such turn."""
        if self._failed:
            now = asyncio.get_running_loop().time()
            for sender, (key, until) in self._failed.items():
                if sender.startswith(self._own_prefix):
                    return None
                if key in names and until > now:
                    return until
        return None

    def _on_committed(self, committed: Committed) -> None:
        if committed.lost_key:
            until = asyncio.get_running_loop().time() + TURN_SECONDS_MAX
            self._failed[committed.sender] = committed.lost_key, until
        elif self._failed.pop(committed.sender, None) is None:
            return
        self._news.set()
        self._news = asyncio.Event()
