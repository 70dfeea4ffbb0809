"""Decides who owns a lock: an asyncio task, or a *caller* of the sync client.

A caller is a thread within one context (`contextvars`). An ordinary thread has one context, so it is one caller. A
web framework runs each request in a new context, so the requests that share a pool thread are different callers.
So are the calls that a thread pool makes directly, as in `pool.submit(lock.__enter__)`.
"""

import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from inspect import CO_GENERATOR
from threading import Thread, current_thread
from types import CodeType, FrameType
from weakref import WeakKeyDictionary

from ..errors import Deadlock

#: Functions that enter or exit a block on behalf of their caller, such as the methods of `ExitStack`.
DELEGATING = frozenset({"__enter__", "__exit__", "__aenter__", "__aexit__", "enter_context", "enter_async_context"})
#: The thread pools of the standard library, which run all their work in the context of the thread.
_POOLS = ("concurrent.futures.thread", "multiprocessing.pool")


class Caller:
    """An owner that is not a task."""

    def __init__(self) -> None:
        self.thread = current_thread()


_CALLER: ContextVar[Caller | None] = ContextVar("mufakat_caller", default=None)


def current_caller() -> Caller:
    """Returns the owner for a method of the sync client. A copied context in the same thread keeps its owner."""
    frame: FrameType | None = sys._getframe(1).f_back
    while frame is not None and _may_leave_block_open(frame.f_code):
        frame = frame.f_back
    if frame is not None and frame.f_globals.get("__name__") in _POOLS:
        return Caller()
    caller = _CALLER.get()
    if caller is None or caller.thread is not current_thread():
        _CALLER.set(caller := Caller())
    return caller


_CLOSING_THREAD: ContextVar[Thread | None] = ContextVar("mufakat_closing_thread", default=None)


@contextmanager
def closing_in_this_thread() -> Iterator[None]:
    """Encloses the close of a sync client. The task that closes it inherits the context."""
    before = _CLOSING_THREAD.set(current_thread())
    try:
        yield
    finally:
        _CLOSING_THREAD.reset(before)


def is_other_thread(asker: object) -> bool:
    """Returns True if the owner of a lock is a caller in another thread than the one that closes the client."""
    return isinstance(asker, Caller) and asker.thread is not _CLOSING_THREAD.get()


def _may_leave_block_open(code: CodeType) -> bool:
    is_manual = "__enter__" in code.co_names or "__exit__" in code.co_names
    return is_manual or code.co_name in DELEGATING or bool(code.co_flags & CO_GENERATOR)


class Owners:
    """Assigns lock owner names to tasks and callers.

    A task keeps its name while it holds any lock, so that the cluster can detect deadlocks. There is one exception.
    A task gets a new name if it releases a lock and requests it again before the cluster has confirmed the release.
    With the old name, a delayed release could free the lock that the task has just acquired again.
    """

    def __init__(self, name: str) -> None:
        self._name = name
        self._numbers = 0
        #: Maps each task or caller to (owner name, held, asked). `held` is the locks that it holds or waits for.
        #: `asked` is the locks that it has requested under this name and whose release is not confirmed yet.
        self._callers: WeakKeyDictionary[object, tuple[str, set[str], set[str]]] = WeakKeyDictionary()

    def begin(self, asker: object, keys: Sequence[str]) -> str:
        """Records the request and returns the owner name. Raises `Deadlock` if the task or caller `asker`
        already holds one of the locks."""
        owner, held, asked = self._callers.get(asker, ("", set[str](), set[str]()))
        for key in keys:
            if key in held:
                raise Deadlock(
                    f"You already hold `{key}`, so waiting would deadlock. If this thread or task holds it for "
                    "another request, give each request its own `mk.lock(...).separate()`.",
                    reason="deadlock",
                )
        if not held or not asked.isdisjoint(keys):
            self._numbers += 1
            owner, asked = f"{self._name}-{self._numbers}", set[str]()
        held.update(keys)
        asked.update(keys)
        self._callers[asker] = owner, held, asked
        return owner

    def end(self, asker: object, key: str) -> None:
        """Records that `asker` no longer holds the lock or waits for it."""
        if asker in self._callers:
            self._callers[asker][1].discard(key)

    def on_free(self, asker: object, key: str, owner: str) -> None:
        """Records the cluster's confirmation that `owner` neither holds the lock nor waits for it."""
        name, _, asked = self._callers.get(asker, ("", set[str](), set[str]()))
        if name == owner:
            asked.discard(key)
