"""Detects a coroutine of the library that a job has dropped, for example because of a forgotten `await`.

Such a call does nothing, and Python only warns. The job would be acknowledged without its `send` or its `reject`.
"""

from collections.abc import Callable, Coroutine
from contextlib import suppress
from contextvars import ContextVar
from functools import wraps
from inspect import CORO_CREATED, getcoroutinestate, iscoroutinefunction, markcoroutinefunction
from typing import Any
from weakref import ref

_current: ContextVar[AwaitCheck | None] = ContextVar("mufakat_await_check", default=None)


class AwaitCheck:
    """Records the library's coroutines that the current context creates, until `end` is called.

    Child tasks and the thread of a job have a copy of the context, so they share this object.
    """

    __slots__ = ("_calls", "_is_open", "_outer")

    def __init__(self) -> None:
        #: Coroutine objects. The abstract `Coroutine` type lacks their `__qualname__`.
        self._calls: list[Any] = []
        self._is_open = True
        self._outer = _current.get()
        _current.set(self)

    @property
    def has_unstarted(self) -> bool:
        """True if a recorded coroutine has not started yet. Any thread may read this."""
        return any(map(_is_unstarted, self._calls.copy()))

    def add(self, call: Coroutine[Any, Any, Any]) -> None:
        if not self._is_open:
            return
        # Forget the started calls, because a job may make millions. Popping first is safe among threads.
        with suppress(IndexError):
            while not _is_unstarted(last := self._calls.pop()):
                pass
            self._calls.append(last)
        self._calls.append(call)

    def take_dropped(self) -> str | None:
        """Returns a sentence that names the dropped calls, if there are any. Reports each of them once."""
        if not self._calls:
            return None
        calls, self._calls = self._calls, []
        unstarted = [(ref(each), each.__qualname__) for each in calls if _is_unstarted(each)]
        # A coroutine that outlives this list has another owner, such as a new task, which may still run it.
        del calls
        self._calls += filter(None, (call() for call, _ in unstarted))
        if not (dropped := dict.fromkeys(f"`{name}`" for call, name in unstarted if call() is None)):
            return None
        return f"The call of {' and '.join(dropped)} was never awaited, so it did nothing."

    def end(self) -> str | None:
        """Stops recording, and returns the result of `take_dropped`."""
        self._is_open = False
        # `reset` would fail if the garbage collector or another task leaves the block.
        if _current.get() is self:
            _current.set(self._outer)
        self._outer = None
        return self.take_dropped()


def must_be_awaited[**Arguments, Result](
    function: Callable[Arguments, Coroutine[Any, Any, Result]],
) -> Callable[Arguments, Coroutine[Any, Any, Result]]:
    """Makes an `async def` function report its coroutines to the current `AwaitCheck`."""

    @wraps(function)
    def call(*arguments: Arguments.args, **options: Arguments.kwargs) -> Coroutine[Any, Any, Result]:
        work = function(*arguments, **options)
        if (check := _current.get()) is not None:
            check.add(work)
        return work

    return markcoroutinefunction(call)


def methods_must_be_awaited[Class: type](kind: Class) -> Class:
    """Applies `must_be_awaited` to each public `async def` method that the class itself defines."""
    for name, method in [*vars(kind).items()]:
        if not name.startswith("_") and iscoroutinefunction(method):
            setattr(kind, name, must_be_awaited(method))
    return kind


def _is_unstarted(call: Coroutine[Any, Any, Any]) -> bool:
    return getcoroutinestate(call) == CORO_CREATED
