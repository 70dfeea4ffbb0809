"""Inspects a function: its name, its parameters, its annotations and the variables that it captures."""

import dis
import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import lru_cache, partial
from itertools import pairwise
from pathlib import Path
from types import BuiltinMethodType, CellType, CodeType, FunctionType, MethodType, ModuleType, SimpleNamespace
from typing import Any, NamedTuple, get_type_hints

#: Maximum number of decorators that are followed. An object may have every attribute, including `__wrapped__`.
WRAPPERS_MAX = 100

_LruCache = type(lru_cache(print))


class Unbound(NamedTuple):
    """The function behind a bound method, a `partial` or a callable object, and the arguments that these add."""

    function: Any
    args: tuple[Any, ...]
    options: dict[str, Any]


class Captured(NamedTuple):
    """A variable of an enclosing function."""

    name: str
    cell: CellType
    #: True if the function that captures the variable changes it with `+=` or `-=`, as for a counter of calls.
    is_counter: bool = False

    @property
    def content(self) -> tuple[Any, ...]:
        """The value as the only item, or no item if the variable is not assigned."""
        try:
            return (self.cell.cell_contents,)
        except ValueError:
            return ()


def unbound(function: Any) -> Unbound:
    args: tuple[Any, ...] = ()
    options: dict[str, Any] = {}
    while True:
        if isinstance(function, partial):
            function, args, options = function.func, function.args + args, function.keywords | options
        elif isinstance(function, MethodType):
            function, args = function.__func__, (function.__self__, *args)
        elif isinstance(function, BuiltinMethodType) and not isinstance(function.__self__, ModuleType | type | None):
            function, args = getattr(type(function.__self__), function.__name__), (function.__self__, *args)
        elif not hasattr(function, "__qualname__") and callable(function):
            function, args = type(function).__call__, (function, *args)
        else:
            return Unbound(function, args, options)


def _wrappers_of(function: Any) -> Iterator[Any]:
    for _ in range(WRAPPERS_MAX):
        yield function
        if (function := getattr(function, "__wrapped__", None)) is None:
            break


def layers_of(function: Any) -> list[FunctionType]:
    """Returns the wrappers that decorators have added, and then the decorated function."""
    functions = [each for each in _wrappers_of(function) if isinstance(each, FunctionType)]
    return [each for each in functions if not _is_transparent(each)]


def _is_transparent(wrapper: Any) -> bool:
    """Returns True for a wrapper of `cached` or of `lru_cache`, which passes its arguments on unchanged."""
    if isinstance(wrapper, FunctionType):
        return bool(wrapper.__globals__.get("__name__", "").startswith("mufakat."))
    return isinstance(wrapper, _LruCache)


def is_decorated(function: Any) -> bool:
    """Returns True if a wrapper shows the signature of another function, to which it may pass other arguments."""
    return not all(map(_is_transparent, [*_wrappers_of(function)][:-1]))


def positional_names_of(layer: FunctionType) -> tuple[str, ...]:
    """Returns the function's own positional parameters, which `functools.wraps` hides."""
    return layer.__code__.co_varnames[: layer.__code__.co_argcount]


def hidden_by_wrappers(function: Any) -> list[Captured]:
    """Returns the defaults of the wrappers' own parameters, and a wrapped method, which has its own `self`."""
    wrappers = [*_wrappers_of(function)]
    found = []
    for wrapper, wrapped in pairwise(wrappers):
        if _is_transparent(wrapper) or not isinstance(wrapper, FunctionType):
            if unbound(wrapped).function is not wrapped:
                found.append(Captured("__wrapped__", CellType(wrapped)))
        else:
            defaults = zip(positional_names_of(wrapper)[::-1], (wrapper.__defaults__ or ())[::-1], strict=False)
            found += [
                Captured(name, CellType(value))
                for name, value in (*defaults, *(wrapper.__kwdefaults__ or {}).items())
                if type(value) is not object and not any(value is each for each in layers_of(function))
            ]
    return found


def attributes_of_wrappers(function: Any) -> list[Captured]:
    """A decorator that is a class keeps in its attributes what another decorator would capture."""
    wrappers = [*_wrappers_of(function)]
    return [
        Captured(name, CellType(value))
        for wrapper in wrappers[:-1]
        if isinstance(type(wrapper).__call__, FunctionType)
        for name, value in getattr(wrapper, "__dict__", {}).items()
        if not name.startswith("__") and not any(value is each for each in wrappers)
    ]


def captured_by(layers: list[FunctionType]) -> list[Captured]:
    """Omits the references from one layer to the next, and the class that `super()` needs."""
    found = [
        Captured(name, cell, name in _counters_in(layer.__code__))
        for layer in layers
        for name, cell in zip(layer.__code__.co_freevars, layer.__closure__ or (), strict=True)
        if name != "__class__"
    ]
    return [each for each in found if not any(value is layer for value in each.content for layer in layers)]


@lru_cache(1_000)
def _counters_in(code: CodeType) -> frozenset[str]:
    return frozenset(
        each.argval
        for before, each in pairwise(dis.get_instructions(code))
        if each.opname == "STORE_DEREF" and before.argrepr in ("+=", "-=")
    )


def name_of(definition: Any) -> str:
    """Returns the full name of a function or a class. It is the same in all processes."""
    module = getattr(definition, "__module__", None)
    if module in ("__main__", "__mp_main__"):
        # Every script has this module name, so use the name by which another process would import it.
        main = sys.modules.get(module)
        spec = getattr(main, "__spec__", None)
        module = spec.name if spec else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{definition.__qualname__}"


def annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    # `__annotations__` raises if any of them has an unknown name.
    return get_annotations(function, format=Format.FORWARDREF)


def resolved(annotation: Any, function: Any) -> Any:
    """Evaluates one annotation of a function. Returns `Any` if there is none, or if it cannot be evaluated."""
    if annotation is Any or annotation is inspect.Signature.empty:
        return Any
    # An annotation can be any expression, and may use names that are imported only for type checkers.
    with suppress(Exception):
        inner = layers_of(function)[-1]
        # A class that was defined in an outer function is found in the closure.
        local = {each.name: value for each in captured_by([inner]) for value in each.content}
        alone: Any = SimpleNamespace(__annotations__={"only": annotation})
        return get_type_hints(alone, inner.__globals__, local, include_extras=True)["only"]
    return Any
