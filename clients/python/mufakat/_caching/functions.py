"""Reads the name, the annotations and the captured variables of a function."""

import inspect
import sys
from annotationlib import Format, get_annotations
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from types import CellType, FunctionType, MethodType, UnionType
from typing import Annotated, Any, Literal, NamedTuple, TypeAliasType, get_args, get_origin

from .._values.fields import evaluated

#: Maximum number of decorators that are followed. An object may have every attribute, including `__wrapped__`.
WRAPPERS_MAX = 100


class Unbound(NamedTuple):
    """The function behind a bound method, a `partial` or a callable object, and the arguments that these add."""

    function: Any
    args: tuple[Any, ...]
    options: dict[str, Any]


class Captured(NamedTuple):
    """A variable of an enclosing function."""

    name: str
    cell: CellType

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
        elif not hasattr(function, "__qualname__") and callable(function):
            function, args = type(function).__call__, (function, *args)
        else:
            return Unbound(function, args, options)


def layers_of(function: Any) -> list[Any]:
    """Returns the wrappers that decorators have added, and then the decorated function."""
    layers = [function]
    while len(layers) <= WRAPPERS_MAX and (function := getattr(function, "__wrapped__", None)) is not None:
        layers.append(function)
    return layers


def captured_by(function: Any) -> list[Captured]:
    """Omits the class that `super()` needs."""
    if type(function) is not FunctionType:
        return []
    cells = zip(function.__code__.co_freevars, function.__closure__ or (), strict=True)
    return [Captured(name, cell) for name, cell in cells if name != "__class__"]


def name_of(definition: Any) -> str:
    """Returns the full name of a function or a class. It is the same in all processes."""
    module = getattr(definition, "__module__", None)
    if module in ("__main__", "__mp_main__"):
        # Every script has this module name, so use the name by which another process would import it.
        main = sys.modules.get(module)
        spec = getattr(main, "__spec__", None)
        module = spec.name if spec else Path(getattr(main, "__file__", module)).stem
    return f"{module}.{definition.__qualname__}"


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    try:
        # By default, an annotation with a name that only type checkers import would raise an error.
        return inspect.signature(function, annotation_format=Format.FORWARDREF)
    except TypeError as error:
        raise TypeError(f"An annotation of {name_of(function)} cannot be read: {error}.") from error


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
        local = {each.name: value for each in captured_by(inner) for value in each.content}
        return evaluated(annotation, inner.__globals__, local)
    return Any


def classes_in(annotation: Any) -> frozenset[type]:
    """Returns the classes that an annotation allows. `object` stands for an annotation that is not a plain class."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return classes_in(get_args(annotation)[0])
    if origin is UnionType:
        return frozenset().union(*map(classes_in, get_args(annotation)))
    if origin is Literal:
        return frozenset(map(type, get_args(annotation)))
    if hasattr(annotation, "__supertype__"):
        return classes_in(annotation.__supertype__)
    # An alias is evaluated now, and may use names that are imported only for type checkers.
    with suppress(Exception):
        if isinstance(annotation, TypeAliasType):
            return classes_in(annotation.__value__)
        # This raises for `Any`, a `TypedDict` and most protocols.
        isinstance(None, kind := origin or annotation)
        if isinstance(kind, type):
            return frozenset({kind})
    return frozenset({object})
