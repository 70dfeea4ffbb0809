"""What a child needs before its first job."""

import pickle
import sys
from collections.abc import Callable
from functools import reduce
from importlib import import_module
from typing import Any, NamedTuple

from ..._client.base import ClientBase
from ..._client.hooks import Hook
from ...processes import Processes
from ..calling import call_hooks
from ..handler import Handler
from .forwarding import logger_levels
from .frames import framed


class Setup(NamedTuple):
    """Unpickling it imports the program's modules, in the order of these fields."""

    modules: list[Any]
    hooks: list[Hook]
    function: Callable[[Any], Any]
    limits: Processes
    levels: dict[str, int]


def setup_frame(client: ClientBase, handler: Handler) -> bytes:
    """Raises `TypeError` if a child could not get the function or the middleware."""
    assert handler.processes is not None, "the worker has child processes"
    hooks, function = call_hooks(client.middleware), _reference_to(handler.function)
    for hook in hooks:
        _check(hook, f"the middleware {hook!r}", "Define its class in a module, and keep its attributes picklable.")
    _check(function, f"the worker {handler.name}", "Define it in a module, with `worker` as its first decorator.")
    modules = [_Deferred(import_module, each) for each in client.entry_modules]
    return framed(Setup(modules, hooks, function, handler.processes, logger_levels()))


def _check(value: object, name: str, advice: str) -> None:
    try:
        pickle.dumps(value)
    except Exception as error:
        raise TypeError(f"A child process cannot get {name}: {error}. {advice}") from error


def _reference_to(function: Any) -> Any:
    """`pickle` finds a function by its name, but the decorator has bound that name to a `Worker`."""
    module, name = getattr(function, "__module__", ""), getattr(function, "__qualname__", "")
    if module in sys.modules and _function_of_worker(module, name) is function:
        return _Deferred(_imported, module, name)
    return function


def _function_of_worker(module: str, name: str) -> Any:
    """Returns None if the name is not that of a `Worker`."""
    path = [*name.split("."), "_handler", "function"]
    found: object = import_module(module)
    return reduce(lambda owner, each: getattr(owner, each, None), path, found)


class _Deferred:
    """Becomes the result of the call when it is unpickled."""

    def __init__(self, function: Callable[..., object], *arguments: str) -> None:
        self._call = (function, arguments)

    def __reduce__(self) -> tuple[Any, ...]:
        return self._call


def _imported(module: str, name: str) -> Any:
    if (function := _function_of_worker(module, name)) is None:
        raise ImportError(
            f"The import of `{module}` does not define the worker `{name}`. A child process runs neither a file "
            '`__main__.py` nor the code under `if __name__ == "__main__":`, so define the worker elsewhere.'
        )
    return function
