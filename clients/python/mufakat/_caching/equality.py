"""Gives equal values one identity, such as `1` and `1.0`, or two dicts in different orders. `invalidate` needs it.

Values that differ may share this identity too. That only invalidates a result which was still valid.
"""

import dataclasses
import re
from collections.abc import Iterable, Mapping, Set
from datetime import date, datetime, time, timedelta
from numbers import Number
from pathlib import PurePath
from types import FunctionType, NoneType
from typing import Any
from uuid import UUID

from .identities import Identify, exact_parts, identity_of, is_record

#: All larger numbers share one identity, because `int` would take minutes for a `Decimal` such as 1e999999999.
MAGNITUDE_MAX = 1e300

_is_integer = re.compile(r"0|-?[1-9][0-9]{0,99}").fullmatch


def equality_of(value: Any) -> str:
    """Works like `identity_of`. It also accepts a subclass of a listed type, which can equal a listed value."""
    return identity_of(value, _compared_parts, _simplified)


def simplest(value: Any) -> Any:
    """Returns the `str` or the `int` that equals the value. Without one, returns the value."""
    if isinstance(value, str):
        return str.__str__(value)
    is_number = isinstance(value, Number) and _approximation(value) is not None
    return whole if is_number and (whole := int(value.real)) == value else value


def is_simplest(value: Any) -> bool:
    """Returns True if `simplest` gives each equal value the text of this one."""
    return abs(value) < MAGNITUDE_MAX if type(value) is int else type(value) in (NoneType, str, UUID, date)


def _approximation(number: Any) -> complex | None:
    """Returns None for a number that is huge or NaN."""
    try:
        # The addition turns -0.0 into 0.0.
        near = complex(number) + 0j
        return near if abs(near) < MAGNITUDE_MAX else None
    except OverflowError, ValueError:
        return None


def _simplified(value: Any) -> Any:
    value = simplest(value)
    # An id from a URL is text. Without an annotation, no error could tell that it has the wrong type.
    if type(value) is str:
        return int(value) if _is_integer(value) else value
    if isinstance(value, UUID):
        return str(value)
    if isinstance(value, Number) and not is_simplest(value):
        return _approximation(value)
    return bytes(value) if isinstance(value, bytes | bytearray | memoryview) else value


def _compared_parts(value: Any, identify: Identify) -> Iterable[Any]:
    if isinstance(value, list | tuple):
        return "sequence", *value
    if isinstance(value, Mapping):
        return "mapping", *sorted(f"{identify(key)},{identify(each)}" for key, each in value.items())
    if isinstance(value, Set):
        return "set", *sorted(map(identify, value))
    if isinstance(value, time):
        return "time", _instant_of(datetime.combine(date.min, value, None), value.utcoffset())
    if isinstance(value, datetime):
        # `==` ignores the fold within one time zone.
        return "datetime", _instant_of(value, value.replace(fold=0).utcoffset())
    if isinstance(value, date):
        return "date", value.toordinal()
    if isinstance(value, timedelta):
        return "timedelta", value.days, value.seconds, value.microseconds
    if isinstance(value, PurePath):
        return "path", str(value).lower()
    if is_record(type(value)):
        return "record", *(getattr(value, name, None) for name in _compared_fields(type(value)))
    form, *parts = exact_parts(value, identify)
    return (form, value.utcoffset(None)) if form == "offset" else (form, *parts)


def _instant_of(local: datetime, offset: timedelta | None) -> timedelta:
    return local.replace(tzinfo=None) - datetime.min - (offset or timedelta())


def _compared_fields(kind: Any) -> Iterable[str]:
    """Returns no field if the program has written the `__eq__`, because any two records may then be equal."""
    owner = next(each for each in kind.__mro__ if "__eq__" in vars(each))
    compare = owner.__eq__
    if type(compare) is FunctionType:
        if dataclasses.is_dataclass(owner) and compare.__code__.co_qualname.startswith("__create_fn__"):
            return [each.name for each in dataclasses.fields(owner) if each.compare]
        if not owner.__module__.startswith("pydantic."):
            return ()
    names: Iterable[str] = (
        getattr(kind, "__struct_fields__", None) or getattr(kind, "__dataclass_fields__", None) or ()
    )
    return names or getattr(kind, "model_fields", ())
