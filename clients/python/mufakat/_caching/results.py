"""Converts the result of a cached function to JSON and back.

The function's return annotation gives the type to restore. A result is stored only if its restored form is equal to
it, and has the same type in each of its parts. The cache's content never chooses a class, so it cannot run code.
"""

import dataclasses
import re
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from contextlib import suppress
from datetime import datetime, time
from enum import Enum
from functools import lru_cache
from types import NoneType, UnionType
from typing import Annotated, Any, Literal, Union, get_args, get_origin
from weakref import WeakKeyDictionary

import msgspec

from .._values.conversion import as_type
from .._values.encoding import encode, encode_set_fields, is_model
from .._values.forms import as_stored, from_stored
from .functions import annotations_of, resolved, unbound

#: `==` compares two values of one of these types exactly.
_SCALARS = frozenset({NoneType, bool, int, str, bytes})
_BINARY = bytes | bytearray | memoryview
#: Matches the name of a time zone that has only an offset.
_is_offset = re.compile(r"(UTC)?([-+][0-9:.]+)?").fullmatch


class NotRestorable(ValueError):
    """A hit would differ from the result of the function."""


@dataclasses.dataclass(frozen=True, slots=True)
class ResultType:
    """The type of the results of one function."""

    #: The types to try, in order.
    choices: tuple[Any, ...]
    function_name: str

    def restore(self, value: Any) -> Any:
        """Converts decoded JSON to this type. Raises `msgspec.ValidationError` if it does not match."""
        # A `TypedDict` that kept its unknown keys would pass for any other member of a union.
        checks: Literal["none", "strict"] = "strict" if len(self.choices) == 1 else "none"
        for choice in self.choices:
            try:
                is_text = type(value) is str and _is_text_class(choice)
                restored = choice(value) if is_text else as_type(from_stored(value), choice, checks)
                # A conversion ignores unknown fields, so it would also accept another member of a union.
                if len(self.choices) == 1 or msgspec.json.decode(encode_set_fields(_stored(restored))) == value:
                    return restored
            except Exception:
                # A conversion runs the program's own validators, which may raise any error.
                continue
        raise msgspec.ValidationError("The value does not match the type of the result.")

    def encode(self, result: Any) -> bytes:
        """Returns the JSON from which `restore` creates an exact copy of the result.

        Raises:
            NotRestorable: the copy would differ.
            TypeError, ValueError: the result has no JSON form.
        """
        # An unset field of a model stays unset if it is omitted. But its default may vary, or may identify a member
        # of a union.
        tried, failure, difference = b"", None, None
        for encoder in (encode_set_fields, encode):
            try:
                encoded = encoder(_stored(result))
            except ValueError as error:
                failure = error
                continue
            if encoded != tried and (difference := self._difference_of(result, encoded)) is None:
                return encoded
            tried, failure = encoded, None
        raise failure or NotRestorable(
            f"A result of {self.function_name} is not cached, because JSON cannot restore this "
            f"{type(result).__qualname__} exactly: {difference}. Annotate the exact type of each part, with names "
            "that exist at run time. A date must have no named time zone."
        )

    def _difference_of(self, result: Any, encoded: bytes) -> str | None:
        try:
            return _difference(result, self.restore(msgspec.json.decode(encoded)))
        except Exception:
            # An object's own `==` may raise any error too.
            return "it does not match its declared type"


def _is_text_class(kind: Any) -> bool:
    """Returns True for a subclass of `str` that msgspec does not know, such as Django's `SafeString`."""
    return kind is not str and isinstance(kind, type) and issubclass(kind, str) and not issubclass(kind, Enum)


def _stored(result: Any) -> Any:
    # Bytes inside a collection are base64, which only their annotation restores.
    return as_stored(result) if isinstance(result, _BINARY) else result


def _difference(result: Any, restored: Any) -> str | None:
    """Describes a part that differs, without its value. Returns None for an exact copy."""
    pending = [(result, restored)]
    while pending:
        original, copy = pending.pop()
        kind: Any = type(original)
        if type(original) is not type(copy):
            return f"`{kind.__qualname__}` would become `{type(copy).__qualname__}`"
        if (varying := _varying_fields(kind)) and not varying <= copy.model_fields_set:
            return f"`{kind.__qualname__}` would compute a default again"
        parts, copied = _parts(original), _parts(copy)
        if parts is None or copied is None:
            # `==` alone would accept 0.0 for -0.0, or a number with other digits.
            if original != copy or repr(original) != repr(copy):
                return f"a value of the type `{kind.__qualname__}` would change"
        elif len(parts) != len(copied):
            return f"`{kind.__qualname__}` would have other contents"
        else:
            pending += [
                (part, other)
                for part, other in zip(parts, copied, strict=True)
                if type(part) is not type(other) or type(part) not in _SCALARS or part != other
            ]
    return None


def _parts(value: Any) -> Sequence[Any] | None:
    """Returns the contents of a collection, a record or a time. Returns None for any other value."""
    kind: Any = type(value)
    if kind is list or kind is tuple:
        # mypy does not narrow `value` by `kind`. A `cast` would add a call for each list in a result.
        return value  # type: ignore[no-any-return]
    if kind is dict:
        return [*value, *value.values()]
    if kind is set or kind is frozenset:
        return sorted(value, key=repr)
    if kind is datetime or kind is time:
        return value.isoformat(), value.fold, _zone_of(value)
    if (names := _field_names(kind)) is None:
        return None
    others = sorted(item for item in getattr(value, "__dict__", {}).items() if item[0] not in names)
    return [*(getattr(value, name, msgspec.UNSET) for name in names), *others]


def _zone_of(value: datetime | time) -> str | None:
    """Returns None if the time zone is only an offset. Libraries have different classes for such a zone."""
    zone = value.tzinfo
    if zone is None or (zone.utcoffset(None) is not None and _is_offset(zone.tzname(None) or "")):
        return None
    return repr(zone)


@lru_cache(1_000)
def _field_names(kind: Any) -> Sequence[str] | None:
    if is_model(kind):
        return (*kind.model_fields, "__pydantic_extra__", "__pydantic_private__")
    fields = dataclasses.fields(kind) if dataclasses.is_dataclass(kind) else getattr(kind, "__attrs_attrs__", None)
    if fields is not None:
        return [each.name for each in fields]
    return getattr(kind, "_fields" if issubclass(kind, tuple) else "__struct_fields__", None)


@lru_cache(1_000)
def _varying_fields(kind: Any) -> frozenset[str]:
    """Returns the fields of a model whose default may be another one at the time of a hit, such as today's date."""
    fields = kind.model_fields if is_model(kind) else {}
    return frozenset(
        name for name, each in fields.items() if each.default_factory not in (None, list, dict, set, tuple, frozenset)
    )


#: Caches the type of each function, because reading annotations is slow compared with a call.
_result_types: WeakKeyDictionary[Callable[..., Any], ResultType] = WeakKeyDictionary()


def result_type_of(function: Callable[..., Any], given: Any) -> ResultType:
    """Returns the type `given`, unless it is `Any`. In that case, returns the function's annotated result type."""
    if given is not Any:
        return ResultType((given,), getattr(function, "__qualname__", "the function"))
    try:
        # Each attribute access creates a new bound method, so use the underlying function as the cache key.
        function = getattr(function, "__func__", function)
        if (known := _result_types.get(function)) is None:
            known = _result_types[function] = _read(unbound(function).function)
    except TypeError:
        # A callable object may have no hash or weak references.
        return ResultType((Any,), "the function")
    return known


def _read(function: Callable[..., Any]) -> ResultType:
    returned = resolved(annotations_of(function).get("return", Any), function)
    if get_origin(returned) in (Awaitable, Coroutine):
        returned = get_args(returned)[-1]
    return ResultType((returned,) if _is_supported(returned) else _choices_in(returned), function.__qualname__)


def _choices_in(returned: Any) -> tuple[Any, ...]:
    """Returns the members of a union that JSON can be converted to. `Any` replaces the others."""
    bare = get_args(returned)[0] if get_origin(returned) is Annotated else returned
    members = get_args(bare) if get_origin(bare) in (Union, UnionType) else (bare,)
    choices = tuple(filter(_is_supported, members))
    return choices if choices == members else (*choices, Any)


def _is_supported(kind: Any) -> bool:
    """Returns True if JSON can be converted to a type."""

    def describe(custom: type) -> dict[str, Any]:
        if not is_model(custom):
            # This is how a hook tells msgspec that it does not support a class.
            raise NotImplementedError
        return {"title": "model"}

    # msgspec evaluates the annotations of each field, which may raise any error.
    with suppress(Exception):
        return kind is Any or _is_text_class(kind) or msgspec.json.schema(kind, schema_hook=describe) is not None
    return False
