"""Notices if a cached function writes its own source key, such as "7" for `cached(key="{id}")`.

A write of the source key during a computation rejects the result, because it may be stale. But a function that
writes that key in every run would then never be cached. So the next run of such a function ignores writes.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from hashlib import sha256

#: The source keys of the cached calls that are running in this task or thread.
_running: ContextVar[tuple[SourceKey, ...]] = ContextVar("mufakat_source_keys", default=())


class SourceKey:
    """The formatted template of one call whose value is stored under a generated key."""

    def __init__(self, key: str) -> None:
        self.key = key
        #: The cluster invalidates this *key tag* when the key changes.
        self.tag = "mufakat:key:" + sha256(key.encode("utf-8", "surrogatepass")).hexdigest()[:32]
        self.is_written_by_call = False

    @property
    def announcement(self) -> str:
        """The end of the idempotency key of a read. It tells the cluster which changes must reject the result."""
        return self.tag if self.is_written_by_call else "writes:" + self.tag


@contextmanager
def running(source: SourceKey | None) -> Iterator[None]:
    """Attributes the writes in the block to the call with this source key."""
    if source is None:
        yield
        return
    before = _running.set((*_running.get(), source))
    try:
        yield
    finally:
        _running.reset(before)


def note_write(name: str) -> None:
    for source in _running.get():
        source.is_written_by_call |= source.key == name
