"""Lists the fields of a dataclass, an attrs class, a `Struct` or a named tuple, and says which can hold bytes."""

import dataclasses
from _thread import RLock
from collections.abc import Mapping
from functools import lru_cache
from typing import Any, TypeVar, get_type_hints

from msgspec import inspect as types

from .pydantic_dataclasses import parts_of

_BINARY = {types.BytesType, types.ByteArrayType, types.MemoryViewType}
_CLASSES = (types.DataclassType, types.StructType, types.NamedTupleType)

#: msgspec can crash if two threads analyze a new type at once. gevent does not replace this class, whose objects then
#: work across system threads.
analysis_lock = RLock()


@lru_cache(1_000)
def fields_of(kind: Any) -> Mapping[str, str | None]:
    """Returns each field's name with the error for bytes in it, which is None if its annotation restores them.

    Raises:
        TypeError: msgspec would omit a field.
    """
    if not (names := _names_in(kind)):
        return {}
    try:
        annotations = get_type_hints(kind)
    except Exception:
        # An annotation may raise any error. No reader can then use the class as a type, so all get the JSON form.
        return dict.fromkeys(names)
    return {
        name: None
        if _restores_bytes(annotations.get(name, Any))
        else f"Bytes in {kind.__name__}.{name} would arrive as text. Annotate the field with a type such as `bytes` "
        "or `dict[str, bytes]`, without `Any`, or convert them with `base64`."
        for name in names
    }


def _names_in(kind: Any) -> list[str]:
    if dataclasses.is_dataclass(kind):
        return [each.name for each in dataclasses.fields(kind)]
    if attributes := getattr(kind, "__attrs_attrs__", ()):
        for name in (each.name for each in attributes if each.name.startswith("_") and each.eq):
            raise TypeError(
                f"{kind.__name__}.{name} would not be sent, because its name begins with `_`. Rename the field, or "
                "declare it with `eq=False` if the reader does not need it."
            )
        return [each.name for each in attributes if not each.name.startswith("_")]
    if issubclass(kind, tuple):
        return list(getattr(kind, "_fields", []))
    return list(getattr(kind, "__struct_fields__", []))


def _restores_bytes(annotation: Any) -> bool:
    variables = getattr(annotation, "__parameters__", ())
    if variables or isinstance(annotation, TypeVar):
        # The reader states the type, as in `Page[bytes]`.
        return True
    try:
        with analysis_lock:
            pending = [types.type_info(annotation)]
    except Exception:
        # For example, nothing can tell the members of `str | bytes` apart.
        return False
    found: dict[int, type] = {}
    while pending:
        # The fields of a further class have their own check.
        if id(node := pending.pop()) not in found and not isinstance(node, _CLASSES):
            found[id(node)] = type(node)
            pending += parts_of(node)
    return types.AnyType not in found.values() and not _BINARY.isdisjoint(found.values())
