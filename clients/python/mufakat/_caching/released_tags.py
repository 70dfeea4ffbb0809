"""Computes the tag through which the `invalidate` of 0.5.0 finds a value. Delete this module with the next floor.

During a deploy, each release must invalidate the values of the other. So a value also has this tag, and `invalidate`
also clears it.
"""

from collections.abc import Iterable, Iterator
from datetime import date
from decimal import Decimal
from enum import Enum
from types import BuiltinFunctionType, FunctionType, ModuleType, NoneType
from typing import Any
from uuid import UUID
from zoneinfo import ZoneInfo

from .functions import name_of
from .identities import Identify, exact_parts, identity_of

#: With a template, 0.5.0 uses only the key tag if all values have these types.
UNTAGGED_TYPES = frozenset({NoneType, str, int, bool, float, Decimal, UUID, date})
#: A `ZoneInfo` describes itself with such a method, whose class has no global name.
_BUILT_IN_METHOD = type(ZoneInfo.from_file)


def released_identity_of(value: Any) -> str:
    """Raises `Unidentified` outside the closed list of types, because another object might run a query or fail."""
    identity_of(value)
    return identity_of(value, _released_parts)


def _released_parts(value: Any, identify: Identify) -> Iterable[Any]:
    kind = type(value)
    if value is _BUILT_IN_METHOD or value is BuiltinFunctionType:
        return "class", name_of(value), value.__bases__, []
    if kind in (list, tuple, dict, ModuleType, FunctionType) or issubclass(kind, type | Enum):
        return exact_parts(value, identify)
    if kind is set or kind is frozenset:
        return "set", kind, None, *sorted(map(identify, value))
    reduced = value.__reduce_ex__(4)
    if kind is BuiltinFunctionType and isinstance(reduced, str):
        return "object", value.__module__, reduced
    parts = [[*each] if isinstance(each, Iterator) else each for each in reduced]
    return "state", kind, getattr(value, "__dict__", {}), *parts
