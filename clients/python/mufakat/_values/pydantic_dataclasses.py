"""Validates the dataclasses of pydantic, which msgspec would create like ordinary ones, without their constraints.

msgspec has no hook for a dataclass, but accepts an instance in place of its fields. So `with_instances` creates them
before msgspec converts the rest of the value. pydantic cannot read their JSON itself, because msgspec has written it:
with the names of the fields instead of their aliases, and with bytes as base64.
"""

import dataclasses
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec import inspect as types

from .type_nodes import class_of, nodes_in, parts_of

#: Converts a decoded JSON value to a type.
Convert = Callable[[Any, Any], Any]


def is_pydantic_dataclass(kind: Any) -> bool:
    return isinstance(kind, type) and dataclasses.is_dataclass(kind) and "__pydantic_fields__" in vars(kind)


def has_pydantic_dataclass(root: types.Type) -> bool:
    return any(is_pydantic_dataclass(class_of(node)) for node in nodes_in(root))


def with_instances(value: Any, node: types.Type, convert: Convert) -> Any:
    """Returns a copy of the value in which these dataclasses are validated instances. Leaves other mismatches."""
    if isinstance(node, types.UnionType | types.Metadata):
        # msgspec allows only unions in which at most one member fits the form of a value.
        for member in parts_of(node):
            value = with_instances(value, member, convert)
        return value
    if isinstance(node, types.DataclassType) and is_pydantic_dataclass(kind := class_of(node)):
        return instance_of(kind, value, convert) if isinstance(value, dict) else value
    parts = _types_by_place(value, node)
    if not parts:
        return value
    copy = value.copy()
    for place, part in parts.items():
        copy[place] = with_instances(value[place], part, convert)
    return copy


def _types_by_place(value: Any, node: types.Type) -> dict[Any, types.Type]:
    """Returns the type for each index or key of the value. The result is empty if the value has another form."""
    tag, has_tag = getattr(node, "tag", None), getattr(node, "tag_field", None) is not None
    is_array = isinstance(node, types.TupleType | types.NamedTupleType) or getattr(node, "array_like", False)
    if isinstance(value, list):
        if isinstance(node, types.CollectionType):
            return dict.fromkeys(range(len(value)), node.item_type)
        if is_array and (not has_tag or value[:1] == [tag]):
            return dict(zip(range(has_tag, len(value)), parts_of(node), strict=False))
    elif isinstance(value, dict):
        if isinstance(node, types.DictType):
            return dict.fromkeys(value, node.value_type)
        if not is_array and value.get(getattr(node, "tag_field", None), tag) == tag:
            return {each.encode_name: each.type for each in getattr(node, "fields", ()) if each.encode_name in value}
    return {}


def instance_of(kind: Any, value: Any, convert: Convert) -> Any:
    """Calls the class with the fields in `value`. Raises `msgspec.ValidationError` if pydantic rejects them."""
    if isinstance(value, kind):
        return value
    if not isinstance(value, dict):
        raise msgspec.ValidationError(f"Expected `object` for {kind.__name__}, got `{type(value).__name__}`")
    arguments, others = dict(value), {}
    for name, field in kind.__pydantic_fields__.items():
        alias = field.validation_alias if isinstance(field.validation_alias, str) else name
        if (key := alias if alias in value else name) in value:
            given = arguments.pop(key)
            # pydantic knows more types and conversions than msgspec, so it decides about the other values.
            with suppress(Exception):
                given = convert(given, field.annotation)
            if getattr(field, "init", None) is False:
                others[name] = given
            else:
                arguments[alias] = given
    try:
        instance = kind(**arguments)
    except (TypeError, ValueError) as error:
        raise msgspec.ValidationError(str(error)) from error
    for name, given in others.items():
        object.__setattr__(instance, name, given)
    return instance
