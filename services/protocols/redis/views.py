"""Creates the views of the keys on which Redis commands run, and owns a node's Lua interpreters."""

from collections.abc import Callable
from functools import cache, partial

from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.reading import Row
from mufakat_server.services.cache.replica import replica_of

from .notifications.key_events import announce_expired_fields
from .scripts.lua import Interpreter
from .staging.cached_key import CachedKey
from .staging.changes import StagedChanges
from .staging.subscribers import Subscribers


class Views:
    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = replica_of(context)
        self._interpreter = self.new_interpreter()
        #: Returns the subscribers of all nodes. The first call builds the index of their patterns.
        self.subscribers = cache(partial(Subscribers, self._node))
        self.cached_key = CachedKey(
            context,
            lambda _: None,
            now_ms=0,
            interpreter=self._interpreter,
            subscribers=self.subscribers,
            find_script=lambda _: None,
            is_partial=True,
        )

    def new_interpreter(self) -> Interpreter:
        """Returns an interpreter for long runs. A paused script occupies it, so other scripts cannot share it."""
        environment = self._context.environment
        return Interpreter(environment.random.getrandbits(31), environment.stopwatch_s)

    def open(
        self, find: Callable[[str], Row | None] | None = None, now_ms: int | None = None, *, is_partial: bool = False
    ) -> StagedChanges:
        """Returns a new view, by default of this node's replica at the current time."""
        store = self._node.machine.inner.store
        if now_ms is None:
            now_ms = max(self._node.cluster_time_ms(), self._node.applied_time_ms())
        find = find or partial(store.line_at, time_ms=now_ms)
        staged = StagedChanges(
            self._context,
            find,
            now_ms=now_ms,
            interpreter=self._interpreter,
            subscribers=self.subscribers,
            find_script=store.scripts.get,
            is_partial=is_partial,
        )
        if store.key_events:
            staged.key_events, staged.peek = store.key_events, find
            staged.on_fields_expired, staged.side_changes = announce_expired_fields, {}
        return staged
