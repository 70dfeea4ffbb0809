"""Corrects the reply to a command whose key expired before the node could reply.

A partitioned or paused node learns late that its write was applied. By then a lock from `SET key token NX PX` may
have expired, and another client may hold it. A reply of `OK` would make both clients act as the holder.
"""

from collections.abc import Iterable, Mapping
from typing import Any

from mufakat_server.raft.deadlines import ENDLESS
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import RaftNode
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.staging import StagedChange

#: A reply is late if it takes at least this long. Shorter delays are normal, even if they exceed the time to live.
LATE_MS = 250

_EXPIRED = RedisError("ERR the command was executed, but its key expired before this reply")


class LateReplies:
    """Corrects the replies of one commit, which is a batch of writes in one log entry. `index` is the log index of
    the commit, and `applied_ms` is the time at which it was applied, on the Raft group's clock (cluster time)."""

    def __init__(self, node: RaftNode, changes: Mapping[str, StagedChange], index: int, applied_ms: int) -> None:
        self._node = node
        self._changes = changes
        self._index = index
        self._applied_ms = applied_ms
        self._is_late = False
        #: Expired key -> True if another command may have written the key after this commit.
        self._expired: dict[str, bool] = {}

    async def find_expired(self, waited_ms: int) -> bool:
        """Returns whether any key has expired. `waited_ms` is the local time since the commit was sent."""
        self._is_late = waited_ms >= LATE_MS
        keys = self._keys_expired_after(waited_ms)
        if keys and self._is_late:
            # Catch up first. After a pause, this node's replica and its estimate of the cluster time are outdated.
            try:
                await self._node.read_index(ENDLESS)
            except RaftError:
                self._expired = dict.fromkeys(keys, True)
                return True
        find = self._node.machine.inner.line
        for key in self._keys_expired_after(self._node.cluster_time_ms() - self._applied_ms):
            self._expired[key] = (line := find(key)) is not None and line.version != self._index
        return bool(self._expired)

    def corrected(self, outcome: Any, keys: Iterable[str]) -> Any:
        """Returns the corrected reply to a command that both read and wrote `keys`, as lock commands do."""
        for key in keys:
            if key not in self._expired:
                continue
            is_replaced = self._expired[key]
            is_pinned = self._changes[key][4]
            if outcome == OK and is_pinned and (is_replaced or self._is_late):
                # This server pins keys that are written like locks (`SET NX PX`). Nil makes lock libraries retry.
                return None
            if is_replaced and self._is_late:
                # Not nil, because the client would then retry, and a script could repeat its other effects.
                return _EXPIRED
        return outcome

    def _keys_expired_after(self, elapsed_ms: int) -> list[str]:
        return [key for key, _, ttl_ms, _, _ in self._changes.values() if ttl_ms and 0 < ttl_ms <= elapsed_ms]
