"""Inspects a worker function at its registration: whether a call runs it, and the type of its payload."""

import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from types import SimpleNamespace
from typing import Any, get_type_hints

from .._values.forms import check_type
from .._values.payload_types import check_accepts

NOT_RUN = "Calling a function with `yield` does not run it. Remove `yield`, or iterate over it in another function."


class _Annotation:
    def __repr__(self) -> str:
        return "<annotation>"


#: The default of a worker's `type`. It differs from `Any`, which turns the conversion off.
ANNOTATION: Any = _Annotation()


def signature_of(function: Callable[..., Any]) -> inspect.Signature:
    # By default, an annotation with a name that only type checkers import would raise an error.
    return inspect.signature(function, annotation_format=Format.FORWARDREF)


def check_runs(function: Callable[..., Any], name: str) -> None:
    """Raises `TypeError` if a call would not run the function. A decorator may run a generator, so it is accepted."""
    if not callable(function):
        raise TypeError(f"The worker is {function!r}, but must be a function. Pass options by name, such as `type=`.")
    called = _called_by(function)
    if inspect.isgeneratorfunction(called) or inspect.isasyncgenfunction(called):
        raise TypeError(f"The worker {name} is a generator function. {NOT_RUN}")


def payload_type(function: Callable[..., Any], name: str) -> Any:
    """Returns the annotation of the first parameter, or `Any`. Raises `TypeError` if it cannot serve as a `type`."""
    parameter = _first_parameter(function)
    if parameter is None or parameter.annotation is parameter.empty:
        return Any
    subject = _subject(parameter, name)
    try:
        kind = _resolved(parameter.annotation, _annotated_by(function))
    except Exception as error:
        # An annotation can be any expression.
        raise TypeError(
            f"{subject} cannot be resolved: {error}. Import or define its names in the module before the worker, "
            "pass the class as `type`, or pass `type=Any` for plain JSON."
        ) from error
    check_type(kind, subject)
    return kind


def check_annotation(function: Callable[..., Any], name: str, kind: Any) -> None:
    """Raises `TypeError` if the annotation of the first parameter contradicts the type of the queue."""
    parameter = _first_parameter(function)
    if parameter is None or parameter.annotation is parameter.empty:
        return
    try:
        annotation = _resolved(parameter.annotation, _annotated_by(function))
    except Exception:
        # The conversion does not need the annotation, so its names may exist only for type checkers.
        return
    check_accepts(annotation, kind, _subject(parameter, name))


def _subject(parameter: inspect.Parameter, name: str) -> str:
    return f"The annotation of `{parameter.name}` in the worker {name}"


def _first_parameter(function: Callable[..., Any]) -> inspect.Parameter | None:
    try:
        first = next(iter(signature_of(function).parameters.values()), None)
    except TypeError, ValueError:
        # Some built-in functions have no signature.
        return None
    return first if first and first.kind in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD) else None


def _called_by(function: Any) -> Any:
    """Returns the function that runs first when a `partial`, a class or a callable object is called."""
    while isinstance(function, partial):
        function = function.func
    if inspect.isroutine(function):
        return function
    return function.__init__ if inspect.isclass(function) else type(function).__call__


def _annotated_by(function: Any) -> Any:
    """Returns the function from which `inspect.signature` has taken the annotations."""
    function = inspect.unwrap(function)
    # `isroutine` is also true for a `partial`, because that is a descriptor.
    if isinstance(function, partial):
        return _annotated_by(function.func)
    return function if inspect.isroutine(function) else _annotated_by(_called_by(function))


def _resolved(annotation: Any, function: Any) -> Any:
    """Evaluates only this annotation, because the others may use names that exist only for type checkers."""
    local = {each.__name__: each for each in getattr(function, "__type_params__", ())}
    with suppress(TypeError, ValueError):
        local |= inspect.getclosurevars(function).nonlocals
    alone: Any = SimpleNamespace(__annotations__={"payload": annotation})
    return get_type_hints(alone, getattr(function, "__globals__", {}), local, include_extras=True)["payload"]
