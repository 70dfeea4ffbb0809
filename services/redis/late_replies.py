"""Corrects the reply to a command whose key expired before the node could reply.

A node that is cut off or frozen learns late that its commit was applied. By then a lock from `SET key token NX PX`
may have expired, and another client may hold it. `OK` would make both clients work as the holder.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any

from services.cache.replicated.commands import Change
from services.cache.replicated.line import Line
from services.redis.replies import OK, RedisError

#: A quicker reply is not late, however short the key's time to live is. Networks delay replies, too.
LATE_MS = 250

_EXPIRED = RedisError("ERR the command was carried out, but its key expired and was written again before this reply")


class LateReplies:
    """The keys of one commit whose time to live is over.

    Args:
        index: log index of the commit.
        elapsed_ms: cluster time since the commit was applied.
        find: returns the present line of a key, or None if the key does not exist.
    """

    def __init__(
        self, changes: Mapping[str, Change], index: int, elapsed_ms: int, find: Callable[[str], Line | None]
    ) -> None:
        self._changes = changes
        self._is_late = elapsed_ms >= LATE_MS
        #: For each expired key, whether another command has written it since.
        self.expired = {
            key: (line := find(key)) is not None and line.version != index
            for key, _, ttl_ms, _, _ in changes.values()
            if ttl_ms is not None and 0 < ttl_ms <= elapsed_ms
        }

    def corrected(self, outcome: Any, keys: Iterable[str]) -> Any:
        """The reply to a command that has both read and written these keys, as commands on locks do."""
        for key in keys:
            if key not in self.expired:
                continue
            is_replaced = self.expired[key]
            is_pinned = self._changes[key][4]
            if outcome == OK and is_pinned and (is_replaced or self._is_late):
                # Lock libraries try again after nil.
                return None
            if is_replaced and self._is_late:
                # A script may have had other effects, so clients must not repeat it by themselves.
                return _EXPIRED
        return outcome
