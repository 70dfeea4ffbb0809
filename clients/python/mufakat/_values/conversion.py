"""Converts decoded JSON to the type that a reader states."""

from collections.abc import Callable
from functools import lru_cache, partial
from types import NoneType
from typing import Any, Literal

import msgspec
from msgspec import inspect as types

from .encoding import encode, is_model
from .losses import Check, check_of
from .pydantic_dataclasses import has_pydantic_dataclass, instance_of, is_pydantic_dataclass, with_instances
from .type_nodes import analysis_lock, converts_keys, node_of, nodes_in

BINARY = (bytes, bytearray, memoryview)
SCALARS = frozenset({NoneType, bool, int, float, str})


def as_type(value: Any, type: Any, checks: Literal["none", "usual", "strict"] = "usual") -> Any:
    """Converts a decoded JSON value to `type`.

    Args:
        checks: "none" skips each key that the type does not name. "strict" also refuses an object in which a field
            may have been renamed.

    Raises:
        msgspec.ValidationError: the value does not match, or a part of it would be lost; see `losses.py`.
    """
    if type is Any or type is value.__class__:
        return value
    try:
        convert, check = _cached_conversion_to(type, checks == "strict")
    except TypeError:
        # A type is not hashable if it has such metadata in `Annotated`.
        convert, check = _conversion_to(type, checks == "strict")
    converted = convert(value) if convert else msgspec.convert(value, type)
    if check is not None and checks != "none":
        check(value, converted)
    # msgspec reads text as base64, which would turn a word such as "test" into other bytes.
    if value.__class__ is str and isinstance(converted, BINARY):
        raise msgspec.ValidationError(
            "Expected `bytes`, got `str`. The library of 0.4.0 sent bytes as base64 text. Read such a value "
            "without a type, and decode it with `base64.b64decode`"
        )
    return converted


def _field_as_type(value: Any, type: Any) -> Any:
    """Like `as_type`, for a part of a value, in which bytes are base64 text."""
    if type is Any or type is value.__class__:
        return value
    return as_type([value], list[type])[0] if value.__class__ is str else as_type(value, type)


def check_type(type: Any, subject: str = "`type`") -> None:
    """Raises `TypeError` if no payload can be converted to `type`. `subject` says where the type comes from."""
    if type is Any:
        return
    try:
        try:
            _cached_check_classes(type)
        except TypeError:
            _check_classes(type)
    except Exception as error:
        # msgspec evaluates the annotations of each field, which may raise any error.
        raise TypeError(
            f"{subject} is {type!r}, to which a payload cannot be converted: {str(error).rstrip('.')}. Pass another "
            "`type`, or `type=Any` for plain JSON. For several kinds of messages, use a union of tagged "
            "`msgspec.Struct` classes, or a pydantic `RootModel`."
        ) from error


def _check_classes(type: Any) -> None:
    _conversion_to(type, is_strict=False)
    if is_pydantic_dataclass(type):
        return
    node = node_of(type)
    for member in getattr(node, "types", (node,)):
        # msgspec accepts any class, but only passes on the values that already are its instances.
        kind = member.cls if isinstance(member, types.CustomType) else object
        if not is_model(kind) and not any(issubclass(each, kind) for each in (dict, list, bytes, *SCALARS)):
            raise TypeError(f"{kind.__name__} has no JSON form")


def _conversion_to(type: Any, is_strict: bool) -> tuple[Callable[[Any], Any] | None, Check | None]:
    """Returns the function that converts, which is None if msgspec needs no help, and the check of its result."""
    check_for = partial(check_of, convert=_field_as_type, is_strict=is_strict)
    if is_pydantic_dataclass(type):
        return partial(instance_of, type, convert=_field_as_type), check_for(types.CustomType(type))
    if is_model(type):
        return partial(_as_whole_model, type), check_for(types.CustomType(type))
    with analysis_lock:
        msgspec.json.Decoder(type)

    def convert(value: Any) -> Any:
        # JSON object keys are always strings. `str_keys` converts them to the declared key type, such as `int`.
        return msgspec.convert(value, type, str_keys=True, dec_hook=_as_model)

    check = check_for(node := node_of(type))
    if has_pydantic_dataclass(node):
        return lambda value: convert(with_instances(value, node, _field_as_type)), check
    # The two options take a third of the time of a small conversion.
    needs_options = any(isinstance(each, types.CustomType) or converts_keys(each) for each in nodes_in(node))
    return convert if needs_options else None, check


_cached_check_classes = lru_cache(1_000)(_check_classes)
_cached_conversion_to = lru_cache(1_000)(_conversion_to)


def _as_model(kind: Any, value: Any) -> Any:
    """Converts a value to a pydantic model. For any other class, msgspec then reports the mismatch."""
    # A strict model accepts a date as a string only from JSON.
    return kind.model_validate_json(encode(value)) if is_model(kind) else value


def _as_whole_model(kind: Any, value: Any) -> Any:
    """Raises the error that msgspec would make of pydantic's."""
    try:
        return _as_model(kind, value)
    except (TypeError, ValueError) as error:
        raise msgspec.ValidationError(str(error)) from error
