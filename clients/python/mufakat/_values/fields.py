"""Lists the fields of a dataclass, an attrs class, a `Struct` or a named tuple, and says what each must not hold."""

import dataclasses
import sys
from annotationlib import Format, get_annotations
from functools import lru_cache
from types import SimpleNamespace
from typing import Any, NamedTuple, TypeVar, get_type_hints

from msgspec import NODEFAULT, UNSET, Struct
from msgspec import inspect as types

from .type_nodes import CLASSES, node_of, nodes_in

_BINARY = {types.BytesType, types.ByteArrayType, types.MemoryViewType}
_POST_INIT = ("__post_init__", "__attrs_post_init__")


class Field(NamedTuple):
    name: str
    #: The error for bytes in this field, or None if its annotation restores them.
    bytes_error: str | None
    #: The error for `UNSET`, which msgspec omits, or None if no default would replace it.
    unset_error: str | None = None
    #: True if only a trial conversion shows whether a reader gets the value. `__post_init__` may overwrite a field
    #: with `init=False`, and a `TypedDict` restores bytes only under the keys that it names.
    needs_trial: bool = False


def evaluated(annotation: Any, global_names: dict[str, Any], local_names: dict[str, Any]) -> Any:
    """Evaluates one annotation alone, because its neighbours may use names that exist only for type checkers."""
    alone: Any = SimpleNamespace(__annotations__={"alone": annotation})
    return get_type_hints(alone, global_names, local_names, include_extras=True)["alone"]


def has_post_init(kind: Any) -> bool:
    return any(hasattr(kind, name) for name in _POST_INIT)


@lru_cache(1_000)
def fields_of(kind: Any) -> tuple[Field, ...] | None:
    """Returns the fields of a dataclass, an attrs class, a `Struct` or a named tuple, and None for another class.

    Raises:
        TypeError: msgspec would omit a field.
    """
    if (declared := _declared_in(kind)) is None:
        return None
    fields = []
    for name, default, is_argument in declared:
        subject, nodes = f"{kind.__name__}.{name}", _nodes_of(kind, name)
        holds_bytes = types.AnyType not in nodes and not _BINARY.isdisjoint(nodes)
        bytes_error = (
            f"Bytes in {subject} would arrive as text. Annotate the field with a type such as `bytes` or `dict[str, "
            "bytes]`, without `Any` and with names that exist at run time, or convert them with `base64`."
        )
        unset_error = f"{subject} is `UNSET`, and would arrive as its default. Make `UNSET` the default."
        fields.append(
            Field(
                name,
                None if holds_bytes else bytes_error,
                None if default is UNSET or default is NODEFAULT else unset_error,
                (has_post_init(kind) and not is_argument) or (holds_bytes and types.TypedDictType in nodes),
            )
        )
    return tuple(fields)


def _declared_in(kind: Any) -> list[tuple[str, Any, bool]] | None:
    """Returns each field's name, its default, and whether `__init__` takes it."""
    if dataclasses.is_dataclass(kind):
        return [
            (each.name, NODEFAULT if each.default is each.default_factory else each.default, each.init)
            for each in dataclasses.fields(kind)
        ]
    if (attributes := getattr(kind, "__attrs_attrs__", None)) is not None:
        for name in (each.name for each in attributes if each.name.startswith("_") and each.eq):
            raise TypeError(
                f"{kind.__name__}.{name} would not be sent, because its name begins with `_`. Rename the field, or "
                "declare it with `eq=False` if the reader does not need it."
            )
        nothing = sys.modules["attr"].NOTHING
        return [
            (each.name, NODEFAULT if each.default is nothing else each.default, each.init)
            for each in attributes
            if not each.name.startswith("_")
        ]
    if issubclass(kind, Struct):
        defaults = dict(zip(reversed(kind.__struct_fields__), reversed(kind.__struct_defaults__), strict=False))
        return [(name, defaults.get(name, NODEFAULT), True) for name in kind.__struct_fields__]
    if issubclass(kind, tuple) and hasattr(kind, "_fields"):
        return [(name, NODEFAULT, True) for name in kind._fields]
    return None


def _nodes_of(kind: Any, name: str) -> set[type]:
    """Returns the kinds of types in a field's annotation. The fields of a further class have their own check."""
    try:
        annotation = _annotation_of(kind, name)
        if getattr(annotation, "__parameters__", ()) or isinstance(annotation, TypeVar):
            # The reader states the type, as in `Page[bytes]`.
            return {types.BytesType}
        return {*map(type, nodes_in(node_of(annotation), until=CLASSES))}
    except Exception:
        # An annotation may raise any error, and nothing can tell the members of `str | bytes` apart.
        return {types.AnyType}


def _annotation_of(kind: Any, name: str) -> Any:
    for owner in kind.__mro__:
        if name in (annotations := get_annotations(owner, format=Format.FORWARDREF)):
            # The module's names come first, because the default of a field such as `date: date` hides its type.
            module = getattr(sys.modules.get(owner.__module__), "__dict__", {})
            variables = {each.__name__: each for each in owner.__type_params__}
            return evaluated(annotations[name], module, {**vars(owner), **module, **variables})
    return Any
