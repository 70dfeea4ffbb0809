"""Provides the view on which a command reads one locally cached key."""

from collections.abc import Callable
from typing import Any

from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replicated.collection import Collection
from mufakat_server.services.cache.replicated.layouts import TIMED_HASH
from mufakat_server.services.cache.replicated.line import Line

from .changes import StagedChanges
from .types import RowNotRead

#: Maximum work of such a read. It cannot pause, so a longer read starts again in a task.
HIT_STEPS_MAX = 2_000


class CachedKey(StagedChanges):
    """A node reuses this view for all such reads. It records no versions, because nothing is written."""

    _key = b""
    _line: Line | None = None

    def run(self, read: Callable[[StagedChanges, list[bytes]], Any], words: list[bytes], line: Line) -> Any:
        """Runs a command whose first argument is the key of `line`, and returns its reply.

        Raises:
            RedisError: the command failed.
            RowNotRead: the command needs another key, or a field of the hash is due.
            NeedsLongRun: the command needs more than `HIT_STEPS_MAX`.
        """
        self._key, self._line, self._pause_steps = words[1], line, HIT_STEPS_MAX
        self.work_steps = self._bytes = 0
        self.wall_ms = self.context.host_state.wall_clock.now_ms()
        try:
            return read(self, words)
        finally:
            self._line = None

    def stored(self, key: bytes, *, is_sweep: bool = False) -> bytes | Collection | None:
        if key != self._key or self._line is None:
            raise RowNotRead
        value = self._line.value
        if type(value) is Collection and value.kind == TIMED_HASH:
            return self._without_due_fields(key, value, is_sweep)
        return value

    def ttl_ms(self, key: bytes) -> int | None:
        if key != self._key:
            raise RowNotRead
        node = self.context.nodes[GROUP]
        return self._ttl_of(self._line, max(node.cluster_time_ms(), node.applied_time_ms()))

    def name(self, key: bytes) -> str:
        """Every other access to a key starts with this method."""
        raise RowNotRead
