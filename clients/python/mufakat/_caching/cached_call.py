"""Describes one call of a cached function, and tracks the calls that are running in the current task or thread.

The running calls reveal two things:
- A nested call with the same key. It must not wait for the value, because the outer call waits for it. With
  another key it waits only for a limited time, because two callers may nest two keys in opposite order.
- A function that writes its own source key, such as "7" for `cached(key="{id}")`. Such a write rejects the result,
  because it may be stale. The function would never be cached, so its next run ignores writes.
"""

from collections.abc import Sequence
from contextvars import ContextVar, Token
from math import inf

from msgspec import Struct

from .identities import digest
from .results import ResultType

#: How long a call inside another cached call waits for other callers.
NESTED_WAIT_SECONDS = 30.0

_running: ContextVar[tuple[CachedCall, ...]] = ContextVar("mufakat_cached_calls", default=())


class SourceKey:
    """The formatted template of the calls whose value is stored under one generated key."""

    def __init__(self, key: str) -> None:
        self.key = key
        #: The cluster invalidates this *key tag* when the key changes.
        self.tag = "mufakat:key:" + digest(key)[:32]
        self.is_written_by_call = False

    @property
    def announcement(self) -> str:
        """The end of the idempotency key of a read. It tells the cluster which changes must reject the result."""
        return self.tag if self.is_written_by_call else "writes:" + self.tag


class CachedCall(Struct, eq=False):
    """One call of `Cache.get_or_set` or of a cached function. It is running during its `with` block."""

    #: The cache key, including the prefix.
    name: str
    result: ResultType
    #: The `ttl`, `lease`, `required` and `tags` of `Cache.get_or_set`.
    ttl: float | None
    lease: float | None
    is_required: bool
    tags: Sequence[str] = ()
    #: The key whose changes invalidate the value; see `call_tags`.
    source: SourceKey | None = None
    #: How long the call may wait for other callers.
    wait_max_s: float = inf
    #: Why the computed value must not be stored; see `CallKeys.computing`.
    refusal: str | None = None
    _entered: Token[tuple[CachedCall, ...]] | None = None

    def __enter__(self) -> None:
        # A task inherits the calls of its creator, and may outlive them.
        outer = [each for each in _running.get() if each._entered is not None]
        if outer:
            self.wait_max_s = 0.0 if any(each.name == self.name for each in outer) else NESTED_WAIT_SECONDS
        self._entered = _running.set((*outer, self))

    def __exit__(self, kind: type[BaseException] | None, *_: object) -> None:
        entered, self._entered = self._entered, None
        # The garbage collector closes an abandoned coroutine in another context, which has nothing to reset.
        if entered is not None and kind is not GeneratorExit:
            _running.reset(entered)


def note_write(name: str) -> None:
    for call in _running.get():
        if call.source is not None:
            call.source.is_written_by_call |= call.source.key == name
