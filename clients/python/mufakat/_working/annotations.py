"""Inspects a worker function at its registration: whether a call runs it, and the type of its payload."""

import builtins
import inspect
from annotationlib import Format
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Any, get_args, get_origin

from .._values.conversion import check_type
from .._values.fields import evaluated
from .._values.payload_types import check_accepts

NOT_RUN = "Calling a function with `yield` does not run it. Remove `yield`, or iterate over it in another function."


class _Annotation:
    def __repr__(self) -> str:
        return "<annotation>"


#: The default of a worker's `type`. It differs from `Any`, which turns the conversion off.
ANNOTATION: Any = _Annotation()


def check_runs(function: Callable[..., Any], name: str) -> None:
    """Raises `TypeError` if a call would not run the function. A decorator may run a generator, so it is accepted."""
    if not callable(function):
        raise TypeError(f"The worker is {function!r}, but must be a function. Pass options by name, such as `type=`.")
    called = _called_by(function)
    if inspect.isgeneratorfunction(called) or inspect.isasyncgenfunction(called):
        raise TypeError(f"The worker {name} is a generator function. {NOT_RUN}")


def check_importable(function: Callable[..., Any], name: str) -> None:
    """Raises `TypeError` for a lambda or a nested function. Other callables are checked when `run` pickles them."""
    if "<" in getattr(function, "__qualname__", ""):
        raise TypeError(f"A child process cannot import the worker {name}. Define it at the top level of a module.")


def payload_type(function: Callable[..., Any], name: str) -> Any:
    """Returns the annotation of the first parameter, or `Any`. Raises `TypeError` if it cannot serve as a `type`."""
    annotation, subject = _payload_annotation(function, name, {}, ", or pass `type`. `type=Any` gives plain JSON")
    check_type(annotation, subject)
    return annotation


def check_annotation(function: Callable[..., Any], name: str, kind: Any) -> None:
    """Raises `TypeError` if the annotation of the first parameter is unreadable, or contradicts the queue's type."""
    # A module that imports its queue may import the queue's classes only for type checkers.
    annotation, subject = _payload_annotation(function, name, _classes_in(kind), "")
    check_accepts(annotation, kind, subject)


def _classes_in(kind: Any) -> dict[str, Any]:
    found = {each.__name__: each for each in (kind, *getattr(kind, "__mro__", ())) if hasattr(each, "__name__")}
    if origin := get_origin(kind):
        found = {name: each for part in (origin, *get_args(kind)) for name, each in _classes_in(part).items()}
    return found


def _payload_annotation(
    function: Callable[..., Any], name: str, other_names: dict[str, Any], other_advice: str
) -> tuple[Any, str]:
    """Returns the annotation of the first parameter or `Any`, and its description for an error."""
    annotated = _annotated_by(function)
    try:
        # By default, an annotation with a name that only type checkers import would raise an error.
        parameters = inspect.signature(function, annotation_format=Format.FORWARDREF).parameters.values()
    except Exception as error:
        if isinstance(error, ValueError) and not hasattr(annotated, "__code__"):
            # Some built-in functions have no signature.
            return Any, name
        # Python evaluates all annotations of a function together, so one that raises an error hides the others.
        raise TypeError(
            f"The signature of the worker {name} cannot be read: {error}. Correct its annotations{other_advice}. "
            'For example, write `"Name | None"` instead of `"Name" | None`.'
        ) from error
    first = next(iter(parameters), None)
    is_positional = first is not None and first.kind in (first.POSITIONAL_ONLY, first.POSITIONAL_OR_KEYWORD)
    if first is None or not is_positional or first.annotation is first.empty:
        return Any, name
    subject = f"The annotation of `{first.name}` in the worker {name}"
    try:
        return _resolved(first.annotation, annotated, other_names), subject
    except Exception as error:
        # An annotation can be any expression.
        raise TypeError(
            f"{subject} cannot be resolved: {error}. Import or define its names in the module before the "
            f"worker{other_advice}."
        ) from error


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


def _resolved(annotation: Any, function: Any, other_names: dict[str, Any]) -> Any:
    module = getattr(function, "__globals__", {})
    local = {name: each for name, each in other_names.items() if name not in module and name not in vars(builtins)}
    local |= {each.__name__: each for each in getattr(function, "__type_params__", ())}
    with suppress(TypeError, ValueError):
        local |= inspect.getclosurevars(function).nonlocals
    return evaluated(annotation, module, local)
