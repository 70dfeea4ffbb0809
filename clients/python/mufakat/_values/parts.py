"""Searches a value before it is sent, and refuses each part that a reader would not get.

`_search_of` is the closed list of the types that can be sent. msgspec alone would also accept the types that a later
release of it adds, without these checks. Bytes in a field of a class are base64 text, which the field's type
restores. Nothing would restore bytes in a plain list or dict, or in a field of another type.
"""

import builtins
from collections import deque
from collections.abc import Callable, Collection, Iterable
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from enum import Enum
from functools import lru_cache, partial
from itertools import chain, compress, repeat
from operator import attrgetter, is_
from typing import Any
from uuid import UUID

import msgspec

from .conversion import BINARY, SCALARS, as_type, check_type
from .encoding import encode, has_lost, has_seconds, is_model
from .fields import Field, fields_of
from .pydantic_dataclasses import is_pydantic_dataclass

#: Python 3.15 adds `frozendict`.
DICTS: tuple[type[dict[Any, Any]], ...] = (dict, *filter(None, [getattr(builtins, "frozendict", None)]))
_LISTS: tuple[type, ...] = (list, tuple, set, frozenset)
#: Two unequal keys of one of these types have different JSON forms.
_KEYS = frozenset({str, int, float, Decimal, UUID, date, datetime, time, timedelta})
_are_scalars = SCALARS.issuperset
_are_strings = frozenset({str}).issuperset
_OUTSIDE_A_CLASS = Field(
    "",
    "Bytes in a list, a dict or a header would arrive as text. Pass them as the whole value or as a field of a "
    "dataclass, or convert them with `base64`.",
)

#: Takes parts that have one class, the field that holds them, and whether pydantic encodes the value.
_Search = Callable[[Collection[Any], Field, bool], None]


def check_parts(value: Any, is_for_pydantic: bool = False) -> None:
    """Checks the parts at any depth. A pydantic model is checked when it is encoded.

    With `is_for_pydantic`, a type outside the list passes, because pydantic has its own list.

    Raises:
        TypeError: a part has a type outside the list, is bytes that nothing restores, or would be omitted.
        ValueError: keys would merge or move, a time would change, or a class would not restore its fields.
    """
    # Most values are flat.
    kind: Any = type(value)
    if kind is dict and _are_strings(map(type, value)):
        _check_all(value.values(), _OUTSIDE_A_CLASS, is_for_pydantic)
    elif kind is list:
        _check_all(value, _OUTSIDE_A_CLASS, is_for_pydantic)
    else:
        _search_of(kind)((value,), _OUTSIDE_A_CLASS, is_for_pydantic)


def _check_all(parts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    """Checks the parts of each class together, so that no Python code runs for each row of a table."""
    if _are_scalars(map(type, parts)):
        return
    kinds: set[Any] = set(map(type, parts))
    for kind in kinds - SCALARS:
        same = parts if len(kinds) == 1 else [*compress(parts, map(is_, map(type, parts), repeat(kind)))]
        _search_of(kind)(same, field, is_for_pydantic)


@lru_cache(1_000)
def _search_of(kind: Any) -> _Search:
    if issubclass(kind, Enum):
        return _search_enums
    if (fields := fields_of(kind)) is not None:
        # msgspec would encode only one half of a dataclass that is also a dict, for example.
        is_mixed = issubclass(kind, (*DICTS, *_LISTS, str, int, float)) and not hasattr(kind, "_fields")
        tried = [each.name for each in fields if each.needs_trial or is_pydantic_dataclass(kind)]
        return _search_unlisted if is_mixed else partial(_search_objects, fields, tried)
    if kind in (Decimal, date, timedelta, msgspec.Raw) or issubclass(kind, (*SCALARS, UUID)) or is_model(kind):
        return _search_nothing
    if kind in (datetime, time):
        return _search_times
    if kind in BINARY:
        return _search_bytes
    if kind is msgspec.UnsetType:
        return _search_unset
    for base in (*DICTS, *_LISTS):
        if issubclass(kind, base):
            readers = ("__iter__", "__getitem__")
            is_plain = all(getattr(kind, name, None) is getattr(base, name, None) for name in readers)
            return partial(_search_dicts if base in DICTS else _search_lists, base, is_plain)
    return _search_unlisted


def _search_nothing(parts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    pass


def _search_unlisted(parts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    kind = type(next(iter(parts)))
    if not is_for_pydantic:
        raise TypeError(
            f"A value of the type {kind.__module__}.{kind.__qualname__} is unsupported. Convert it to a type with a "
            "JSON form, such as `str`, `list`, `dict` or a plain dataclass."
        )
    if issubclass(kind, BINARY):
        _search_bytes(parts, field, is_for_pydantic)
    elif issubclass(kind, deque):
        _check_contents(parts, iter, field, is_for_pydantic)


def _search_bytes(parts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    if field.bytes_error is not None:
        raise TypeError(field.bytes_error)


def _search_unset(parts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    if field.unset_error is not None:
        raise TypeError(field.unset_error)


def _search_enums(members: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    _check_all([*map(attrgetter("_value_"), members)], field, is_for_pydantic)


def _search_times(times: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    if any(map(has_seconds, set(map(type(next(iter(times))).utcoffset, times)))):
        raise ValueError(
            "A time has a UTC offset with seconds, which its JSON form would lose. Many zones have such an offset "
            "for early dates. Convert it to UTC."
        )


def _search_lists(base: Any, is_plain: bool, lists: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    for each in () if is_plain or base in (set, frozenset) else lists:
        # msgspec reads the storage of the base class, whatever the methods of a subclass return.
        if [*each] != [*base.__iter__(each)]:
            raise ValueError(f"This {type(each).__name__} would arrive with other items. Convert it with `list`.")
    _check_contents(lists, iter, field, is_for_pydantic)


def _search_dicts(base: Any, is_plain: bool, dicts: Collection[Any], field: Field, is_for_pydantic: bool) -> None:
    for each in () if is_plain else dicts:
        if [(key, each[key]) for key in each] != [*base.items(each)]:
            raise ValueError(
                f"This {type(each).__name__} would arrive with other values, or lose the order of its keys. Convert "
                "it to a plain `dict`."
            )
    if not _are_strings(map(type, chain.from_iterable(dicts))):
        _check_contents(dicts, base.keys, field, is_for_pydantic)
        for each in dicts:
            kinds = set(map(type, each))
            may_merge = len(kinds) > 1 or (len(each) > 1 and not kinds <= _KEYS)
            if may_merge and len(msgspec.json.decode(encode(dict.fromkeys(each, 0)))) < len(each):
                raise ValueError('Two keys of a dict have the same JSON form, such as 1 and "1". Use one type.')
    _check_contents(dicts, base.values, field, is_for_pydantic)


def _check_contents(
    collections: Collection[Any], items_of: Callable[[Any], Iterable[Any]], field: Field, is_for_pydantic: bool
) -> None:
    if not _are_scalars(map(type, chain.from_iterable(map(items_of, collections)))):
        # The parts of a value that contains itself twice would otherwise double at each level.
        distinct = dict(zip(map(id, collections), collections, strict=True)).values()
        _check_all([*chain.from_iterable(map(items_of, distinct))], field, is_for_pydantic)


def _search_objects(
    fields: Iterable[Field], tried: list[str], objects: Collection[Any], _: Field, is_for_pydantic: bool
) -> None:
    for field in fields:
        _check_all([*map(getattr, objects, repeat(field.name), repeat(None))], field, is_for_pydantic)
    for each in objects if tried else ():
        _check_restored(each, tried)


def _check_restored(instance: Any, names: list[str]) -> None:
    """Converts the object as its reader would, and compares these fields."""
    kind = type(instance)
    try:
        check_type(kind)
        data = encode(instance)
    except TypeError:
        # No reader can use the class as its type, or only pydantic can encode the object.
        return
    try:
        restored = as_type(msgspec.json.decode(data), kind)
    except Exception as error:
        # A `__post_init__` or a validator may raise any error.
        if is_pydantic_dataclass(kind):
            raise ValueError(f"{kind.__name__} cannot be restored from its own JSON: {error}") from error
        # A reader with this type gets the same error, and the others get the JSON form.
        return
    for name in names:
        sent, arrived = getattr(instance, name, msgspec.UNSET), getattr(restored, name, None)
        if sent is msgspec.UNSET or sent == arrived:
            continue
        if has_lost(sent, arrived) or encode(sent) != encode(arrived):
            raise ValueError(
                f"{kind.__name__}.{name} cannot be restored from its JSON, for example because `__post_init__` or a "
                "validator changes it again. Give the field a `default_factory` instead, or pass a dict."
            )
