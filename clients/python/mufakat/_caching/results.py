"""Converts the result of a cached function to JSON and back, so that a miss returns the same form as a hit.

The function's return annotation gives the type to restore. If JSON cannot restore a result, for example because it
belongs to a subclass, the caller gets the result itself and nothing is stored.
"""

from __future__ import annotations

import dataclasses
import inspect
import sys
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from functools import lru_cache, partial
from types import NoneType, SimpleNamespace, UnionType
from typing import Annotated, Any, NamedTuple, TypeVar, Union, get_args, get_origin, get_type_hints
from weakref import WeakKeyDictionary

import msgspec

from .._encoding import NotFinite, decoded_with_non_finite, encode, encode_set_fields, encode_without_models, is_model
from .._values import as_type

#: Takes a part of a result and its restored form, which has another type. Returns True if that change is intended.
MayChange = Callable[[Any, Any], bool]

_SCALARS = frozenset({NoneType, bool, int, float, str, bytes})
_BUILT_IN = _SCALARS | {list, tuple, set, frozenset, dict}


class NotRestorable(ValueError):
    """A hit would differ from the result of the function."""


class Computed(NamedTuple):
    """The result of a cached function."""

    #: The value to return to the caller.
    value: Any
    #: The value as JSON, or the error that prevents storing it.
    encoded: bytes | Exception


@dataclasses.dataclass(frozen=True, slots=True)
class ResultType:
    """The type of the results of one function."""

    #: The types to try, in order.
    choices: tuple[Any, ...] = (Any,)
    #: None allows every conversion.
    may_change: MayChange | None = None
    #: True if a result that does not match the type raises an error.
    is_enforced: bool = True
    function_name: str = "the function"

    def restore(self, value: Any) -> Any:
        """Converts decoded JSON to this type. Raises `msgspec.ValidationError` if it does not match."""
        if len(self.choices) == 1:
            return as_type(value, self.choices[0])
        for choice in self.choices:
            with suppress(Exception):
                restored = as_type(value, choice)
                # A conversion ignores unknown fields, so it would also accept another member of the union.
                if msgspec.json.decode(encode_set_fields(restored)) == value:
                    return restored
        raise msgspec.ValidationError("The value matches no member of the union.")

    def computed(self, result: Any) -> Computed:
        """Converts a result to the form that a hit would have, as far as JSON allows.

        Raises:
            msgspec.ValidationError: the result does not match an enforced type.
        """
        try:
            encoded = encode_without_models(result)
        except NotFinite as error:
            return Computed(self._checked(result, decoded_with_non_finite(result), b"").value, error)
        except (TypeError, ValueError, RecursionError):
            return self._with_models(result)
        return self._checked(result, msgspec.json.decode(encoded), encoded)

    def _with_models(self, result: Any) -> Computed:
        """Stores a result that contains pydantic models only if a hit returns the same models."""
        exact = dataclasses.replace(self, may_change=_never, is_enforced=False)
        # An unset field stays unset if it is omitted. But its default may vary, or may identify a member of a union.
        for encoder in (encode_set_fields, encode):
            try:
                encoded = encoder(result)
            except (TypeError, ValueError, RecursionError) as error:
                found = Computed(result, error)
            else:
                found = exact._checked(result, msgspec.json.decode(encoded), encoded)
                if isinstance(found.encoded, bytes):
                    break
        return found

    def _checked(self, result: Any, decoded: Any, encoded: bytes) -> Computed:
        try:
            restored = self.restore(decoded)
        except Exception:
            # A conversion runs the program's own validators, which may raise any error.
            if self.is_enforced:
                raise
        else:
            if self.may_change is None or _is_restored(result, restored, self.may_change):
                return Computed(restored, encoded)
        error = NotRestorable(
            f"A result of {self.function_name} is not cached, because JSON cannot restore this "
            f"{type(result).__qualname__}. Annotate its exact type with names that exist at run time."
        )
        return Computed(result, error)


UNANNOTATED = ResultType()


def _never(original: Any, restored: Any) -> bool:
    return False


def _to_built_in(original: Any, restored: Any) -> bool:
    """Allows the usual effects of JSON, such as a tuple that becomes a list, or a date where the type is `Any`."""
    return type(restored) in _BUILT_IN


def _unless_subclass(original: Any, restored: Any) -> bool:
    """Also allows a conversion to the annotated class, such as from a dict to a dataclass."""
    return type(restored) in _BUILT_IN or not isinstance(original, type(restored))


def _is_restored(result: Any, restored: Any, may_change: MayChange) -> bool:
    pending = [(result, restored)]
    while pending:
        original, copy = pending.pop()
        if type(original) is not type(copy) and not may_change(original, copy):
            return False
        parts, copied = _parts(original), _parts(copy)
        if parts is None or copied is None:
            # JSON has only the offset of a named time zone.
            has_zone = getattr(getattr(original, "tzinfo", None), "key", "UTC") != "UTC"
            if may_change is _never and (has_zone or original != copy):
                return False
        elif len(parts) != len(copied):
            if may_change is not _unless_subclass:
                return False
        elif isinstance(original, type(copy)) or {type(original), type(copy)} <= _BUILT_IN:
            pending += [
                (part, other)
                for part, other in zip(parts, copied, strict=True)
                if type(part) is not type(other) or type(part) not in _SCALARS or part != other
            ]
    return True


def _parts(value: Any) -> Sequence[Any] | None:
    """Returns the items of a collection or the fields of a record. Returns None for any other value."""
    if (names := _field_names(type(value))) is not None:  # type: ignore[arg-type]  # a class is hashable
        return [getattr(value, name, None) for name in names]
    if isinstance(value, list | tuple):
        return value
    if isinstance(value, dict):
        return [*value, *value.values()]
    return sorted(value, key=repr) if isinstance(value, set | frozenset) else None


@lru_cache(1_000)
def _field_names(kind: Any) -> Sequence[str] | None:
    if is_model(kind):
        return (*kind.model_fields, "__pydantic_extra__", "__pydantic_private__")
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", None)
    return getattr(kind, "__struct_fields__", None) if fields is None else [each.name for each in fields]


#: Caches the type of each function, because reading annotations is slow compared with a call.
_result_types: WeakKeyDictionary[Callable[..., Any], ResultType] = WeakKeyDictionary()


def result_type_of(function: Callable[..., Any], given: Any) -> ResultType:
    """Returns the type `given`, unless it is `Any`. In that case, returns the function's annotated result type."""
    if given is not Any:
        return ResultType((given,))
    try:
        # Each attribute access creates a new bound method, so use the underlying function as the cache key.
        function = getattr(function, "__func__", function)
        if (known := _result_types.get(function)) is None:
            known = _result_types[function] = _read(function)
    except Exception:
        # A callable object may lack the attributes of a function.
        return UNANNOTATED
    return known


def _read(given: Callable[..., Any]) -> ResultType:
    function: Any = given
    while isinstance(function, partial) and not hasattr(function, "__wrapped__"):
        function = function.func
    if not hasattr(function, "__qualname__"):
        function = type(function).__call__
    annotations = _annotations_of(function)
    if "return" not in annotations:
        return UNANNOTATED
    name = function.__qualname__
    try:
        returned = _resolved(annotations["return"], inspect.unwrap(function))
    except Exception:
        # An annotation can be any expression, and may use names that are imported only for type checkers.
        return ResultType((Any,), _never, False, name)
    if returned is Any:
        return UNANNOTATED
    if (schema := _schema_of(returned)) is None:
        return ResultType(_choices_in(returned), _never, False, name)
    is_enforced = function is given and _was_enforced(function, returned)
    return ResultType((returned,), _allowed_changes(returned, schema, is_enforced), is_enforced, name)


def _was_enforced(function: Callable[..., Any], returned: Any) -> bool:
    """Returns True if earlier releases raised on a mismatch. Other functions must not start to raise."""
    with suppress(Exception):
        get_type_hints(function), msgspec.json.schema(returned)
        return True
    return False


def _allowed_changes(returned: Any, schema: dict[str, Any], is_enforced: bool) -> MayChange | None:
    # msgspec treats a type variable without a bound as `Any`.
    variables = (returned,) if isinstance(returned, TypeVar) else getattr(returned, "__parameters__", ())
    if not isinstance(returned, type) and any(getattr(each, "__bound__", None) is None for each in variables):
        return _never
    # Only a class can hide a subclass, and the schema lists the classes.
    if "$defs" in schema or "model" in repr(schema):
        return _unless_subclass if is_enforced else _to_built_in
    return None


def _choices_in(returned: Any) -> tuple[Any, ...]:
    """Returns the members of a union that JSON can be converted to. `Any` replaces the others."""
    bare = get_args(returned)[0] if get_origin(returned) is Annotated else returned
    members = get_args(bare) if get_origin(bare) in (Union, UnionType) else (bare,)
    choices = tuple(each for each in members if _schema_of(each) is not None)
    return choices if choices == members else (*choices, Any)


def _annotations_of(function: Callable[..., Any]) -> dict[str, Any]:
    if sys.version_info >= (3, 14):
        from annotationlib import Format, get_annotations

        # `__annotations__` raises if any of them has an unknown name.
        return get_annotations(function, format=Format.FORWARDREF)
    return function.__annotations__


def _resolved(annotation: Any, function: Any) -> Any:
    """Evaluates only the return annotation. A class that was defined in an outer function is found in the closure."""
    local: dict[str, Any] = {}
    with suppress(Exception):
        local |= inspect.getclosurevars(function).nonlocals
    alone: Any = SimpleNamespace(__annotations__={"return": annotation})
    returned = get_type_hints(alone, getattr(function, "__globals__", {}), local, include_extras=True)["return"]
    return get_args(returned)[-1] if get_origin(returned) in (Awaitable, Coroutine) else returned


def _schema_of(kind: Any) -> dict[str, Any] | None:
    """Returns the JSON schema of a type, or None if JSON cannot be converted to it."""

    def describe(custom: type) -> dict[str, Any]:
        if not is_model(custom):
            # This is how a hook tells msgspec that it does not support a class.
            raise NotImplementedError
        return {"title": "model"}

    try:
        return msgspec.json.schema(kind, schema_hook=describe)
    except Exception:
        # msgspec evaluates the annotations of each field, which may raise any error.
        return None
