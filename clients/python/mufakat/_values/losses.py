"""Finds what a conversion has lost, by comparing the decoded JSON with the object that was made of it.

msgspec and pydantic skip each key that a type does not name. A `TypedDict` gets such keys back. A class cannot hold
them, which is harmless unless one of its fields took a default in their place. Each type is analyzed once, and its
check visits only the parts that can lose something.
"""

import logging
import re
import sys
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from itertools import chain, repeat
from operator import itemgetter
from typing import Any, Never

import msgspec
from msgspec import inspect as types

from .encoding import encode, is_model
from .fields import has_post_init
from .pydantic_dataclasses import Convert, is_pydantic_dataclass
from .type_nodes import CLASSES, PydanticClass, class_of, converts_keys, node_of_pydantic, nodes_in, parts_of

#: Takes decoded JSON and its converted form, and completes the latter. Raises `msgspec.ValidationError` for a loss.
Check = Callable[[Any, Any], None]

#: Stands for a converted part that cannot be found, because it is in a set or the program's code has moved it.
_NOT_FOUND: Any = object()

_SCALARS = (
    types.AnyType, types.NoneType, types.BoolType, types.IntType, types.FloatType, types.StrType, types.BytesType,
    types.ByteArrayType, types.MemoryViewType, types.DateTimeType, types.TimeType, types.DateType, types.UUIDType,
    types.TimeDeltaType, types.DecimalType, types.EnumType, types.LiteralType, types.RawType, types.CustomType,
)  # fmt: skip
_LISTS = (types.ListType, types.VarTupleType, types.SetType, types.FrozenSetType)
_DICTS = (types.DictType, getattr(types, "FrozenDictType", types.DictType))
_WRAPPERS = (types.UnionType, types.Metadata)
_KNOWN = frozenset({*_SCALARS, *_LISTS, *_DICTS, *_WRAPPERS, *CLASSES, types.TupleType, types.TypedDictType})
#: Finds a validator, a `model_post_init` or an `__init__` in a schema of pydantic. An enabled hook has the value
#: `True` or the name of a method.
_find_code = re.compile("'function-|'(post_init|custom_init)': [T']").search

logger = logging.getLogger("mufakat")


def check_of(root: types.Type, convert: Convert, *, is_strict: bool) -> Check | None:
    """Returns None if a conversion to this type loses nothing. Raises `TypeError` for a type that is not listed."""
    for node in nodes_in(root):
        if type(node) not in _KNOWN:
            raise TypeError(f"the library does not support msgspec's {type(node).__name__}")
    return _Checks(convert, any(map(_may_move_typed_dict, nodes_in(root))), is_strict).of(root)


def _may_move_typed_dict(node: types.Type) -> bool:
    """Returns True for a class that contains a `TypedDict`, and runs code after creating it."""
    kind = class_of(node)
    if _is_of_pydantic(node):
        runs_code = bool(_find_code(repr(kind.__pydantic_core_schema__)))
    else:
        has_hook = any(each.validator or each.converter for each in getattr(kind, "__attrs_attrs__", ()))
        runs_code = has_hook or has_post_init(kind)
    return runs_code and any(map(_has_typed_dict, nodes_in(node)))


def _has_typed_dict(node: types.Type) -> bool:
    if _is_of_pydantic(node):
        return "'typed-dict'" in repr(class_of(node).__pydantic_core_schema__)
    return isinstance(node, types.TypedDictType)


def _is_of_pydantic(node: types.Type) -> bool:
    return not isinstance(node, PydanticClass) and (is_model(kind := class_of(node)) or is_pydantic_dataclass(kind))


def _can_lose(node: Any) -> bool:
    has_default = not _is_array(node) and not all(each.required for each in getattr(node, "fields", ()))
    return has_default or converts_keys(node) or isinstance(node, types.TypedDictType) or _is_of_pydantic(node)


def _is_array(node: types.Type) -> bool:
    return isinstance(node, types.TupleType | types.NamedTupleType) or getattr(node, "array_like", False)


class _Checks:
    """Builds the checks for the nodes of one type. A check ignores a value that belongs to another union member."""

    def __init__(self, convert: Convert, runs_code: bool, is_strict: bool) -> None:
        self._convert = convert
        self._is_strict = is_strict
        #: True if a `__post_init__` or a validator may have moved a `TypedDict`. Its other keys could then be
        #: restored in the wrong place.
        self._runs_code = runs_code
        #: The checks by the id of their node. An entry holds its node, so that the id stays unique.
        self._built: dict[int, tuple[types.Type, Check | None]] = {}
        self._pydantic_nodes: dict[type, types.Type] = {}

    def _translated(self, node: Any) -> Any:
        if _is_of_pydantic(node) and (kind := class_of(node)) not in self._pydantic_nodes:
            self._pydantic_nodes[kind] = node_of_pydantic(kind)
        return self._pydantic_nodes[class_of(node)] if _is_of_pydantic(node) else node

    def of(self, node: Any) -> Check | None:
        node = self._translated(node)
        if id(node) not in self._built and any(map(_can_lose, nodes_in(node))):
            # A type that contains itself gets this entry, while its real check is still being built.
            self._built[id(node)] = node, lambda value, made: check and check(value, made)
            check: Any = self._build(node)
            self._built[id(node)] = node, check
        return self._built.get(id(node), (node, None))[1]

    def _build(self, node: Any) -> Check | None:
        if isinstance(node, _WRAPPERS):
            return _all_of([*filter(None, map(self.of, parts_of(node)))])
        if isinstance(node, _LISTS):
            return self._of_list(node)
        if isinstance(node, _DICTS):
            return self._of_dict(node)
        if isinstance(node, types.TypedDictType):
            return self._of_typed_dict(node)
        if _is_array(node):
            return self._of_array(node)
        if getattr(node.cls, "__pydantic_root_model__", False):
            return self._of_root_model(node)
        return self._of_class(node)

    def _of_fields(self, node: Any) -> list[tuple[str, str, Check]]:
        return [(each.name, each.encode_name, check) for each in node.fields if (check := self.of(each.type))]

    def _of_list(self, node: Any) -> Check | None:
        if (check_item := self.of(node.item_type)) is None:
            return None
        are_whole = _test_of_rows(self._translated(node.item_type))

        def check(value: Any, made: Any) -> None:
            if type(value) is list and not (are_whole and are_whole(value)):
                for item, made_item in zip(value, _items_of(made, len(value)), strict=False):
                    check_item(item, made_item)

        return check

    def _of_array(self, node: Any) -> Check:
        checks = [*map(self.of, parts_of(node))]
        names = [each.name for each in getattr(node, "fields", ())]
        tags = [node.tag] if getattr(node, "tag_field", None) else []

        def check(value: Any, made: Any) -> None:
            if type(value) is list and value[: len(tags)] == tags:
                parts = [getattr(made, name, _NOT_FOUND) for name in names] or _items_of(made, len(value))
                for check_item, item, part in zip(checks, value[len(tags) :], parts, strict=False):
                    if check_item:
                        check_item(item, part)

        return check

    def _of_dict(self, node: Any) -> Check:
        check_value = self.of(node.value_type)

        def check(value: Any, made: Any) -> None:
            if type(value) is not dict or not (made is _NOT_FOUND or isinstance(made, Mapping)):
                return
            parts: Iterable[Any] = repeat(_NOT_FOUND)
            if made is not _NOT_FOUND and len(made) == len(value):
                parts = made.values()
            elif made is not _NOT_FOUND and made and converts_keys(node):
                _check_distinct(value, type(next(iter(made))))
            if check_value:
                for item, part in zip(value.values(), parts, strict=False):
                    check_value(item, part)

        return check

    def _of_typed_dict(self, node: Any) -> Check:
        keys, nested = frozenset(each.encode_name for each in node.fields), self._of_fields(node)
        kind, runs_code, convert = class_of(node), self._runs_code, self._convert
        extra_type = _extra_type_of(kind)

        def check(value: Any, made: Any) -> None:
            if type(value) is not dict or (not nested and keys.issuperset(value)):
                return
            if type(made) is not dict and made is not _NOT_FOUND:
                return
            for name, key, check_field in nested:
                if key in value:
                    check_field(value[key], made if made is _NOT_FOUND else made.get(name, _NOT_FOUND))
            lost = [key for key in value if key not in keys and (made is _NOT_FOUND or key not in made)]
            if lost and (extra_type is Never or made is _NOT_FOUND or runs_code or _differs(made, value)):
                raise msgspec.ValidationError(
                    f"{kind.__name__} would lose the key `{lost[0]}`. Add the key to that class, or use `dict`"
                )
            for key in lost:
                made[key] = convert(value[key], extra_type)

        return check

    def _of_root_model(self, node: Any) -> Check | None:
        if (check_root := self.of(node.fields[0].type)) is None:
            return None

        def check(value: Any, made: Any) -> None:
            if made is _NOT_FOUND or isinstance(made, node.cls):
                check_root(value, getattr(made, "root", _NOT_FOUND))

        return check

    def _of_class(self, node: Any) -> Check:
        kind, nested, defaults = class_of(node), self._of_fields(node), _Defaults(node, self._is_strict)
        tag_field, tag = getattr(node, "tag_field", None), getattr(node, "tag", None)
        are_known = _sure_keys_of(node).issuperset

        def check(value: Any, made: Any) -> None:
            if type(value) is not dict or (not nested and are_known(value)):
                return
            if not (isinstance(made, kind) or (made is _NOT_FOUND and value.get(tag_field, tag) == tag)):
                return
            if not are_known(value):
                defaults.check(value, made)
            for name, key, check_field in nested:
                if key in value:
                    check_field(value[key], getattr(made, name, _NOT_FOUND))

        return check


def _all_of(checks: Sequence[Check]) -> Check | None:
    def check(value: Any, made: Any) -> None:
        for each in checks:
            each(value, made)

    return check if len(checks) > 1 else next(iter(checks), None)


def _items_of(made: Any, count: int) -> Iterable[Any]:
    return made if isinstance(made, list | tuple) and len(made) == count else repeat(_NOT_FOUND)


def _test_of_rows(node: Any) -> Callable[[list[Any]], bool] | None:
    """For a flat type, returns a test that shows without a call for each row that a table has lost nothing."""
    if not isinstance(node, types.TypedDictType | types.DataclassType | types.StructType):
        return None
    if any(_can_lose(each) for part in parts_of(node) for each in nodes_in(part)):
        return None
    keys = _sure_keys_of(node)
    first_keys = {each.name: each.encode_name for each in reversed(node.fields) if not each.required}
    optional, is_dict = frozenset(first_keys.values()), isinstance(node, types.TypedDictType)

    def are_whole(rows: list[Any]) -> bool:
        # A row may lack a key, and a row of another union member may be anything.
        with suppress(LookupError, TypeError):
            if is_dict and not optional and sum(map(len, rows)) == len(keys) * len(rows):
                return True
            # Decoded rows share the objects of their keys, which makes these the fastest to look up.
            if not is_dict and len(shared := [key for key in rows[0] if key in optional]) == len(optional):
                deque(map(itemgetter(*shared), rows), maxlen=0)
                return True
        with suppress(TypeError):
            return keys.issuperset(chain.from_iterable(rows))
        return False

    return are_whole


def _sure_keys_of(node: Any) -> frozenset[str]:
    """Returns the keys that a conversion always reads. A model may ignore the name of a field that has an alias."""
    keys: set[Any] = {each.encode_name for each in node.fields} | {getattr(node, "tag_field", None)}
    aliased = {each.name for each in node.fields if each.name != each.encode_name and is_model(node.cls)}
    return frozenset(keys - aliased - {None})


def _extra_type_of(kind: Any) -> Any:
    """Returns the type of the keys that a `TypedDict` does not name, which is `Never` if it is closed."""
    extra = getattr(kind, "__extra_items__", None)
    unstated = [getattr(sys.modules.get(name), "NoExtraItems", None) for name in ("typing", "typing_extensions")]
    return Never if getattr(kind, "__closed__", None) else Any if extra in unstated or extra is None else extra


def _check_distinct(keys: Iterable[str], kind: type) -> None:
    """The program's code may have removed keys on purpose, so the conversion of the keys is repeated alone."""
    mapping: Any = dict
    with suppress(msgspec.ValidationError, TypeError):
        if len(msgspec.convert(texts := dict.fromkeys(keys), mapping[kind, None], str_keys=True)) == len(texts):
            return
    raise msgspec.ValidationError(f"Two keys of a dict are the same `{kind.__name__}`. Read the keys as `str`")


def _has_form(made: Any, value: Any) -> bool:
    try:
        return bool(made == value or msgspec.json.decode(encode(made)) == value)
    except TypeError, ValueError:
        return False


def _differs(made: dict[str, Any], value: dict[str, Any]) -> bool:
    """A conversion keeps text and integers. If they differ, other code has moved the dict, such as a property."""
    return any(
        type(part) in (str, int) and type(part) is type(sent := value.get(key)) and part != sent
        for key, part in made.items()
    )


def _spelling(name: str) -> str:
    """A leading underscore marks another key, such as the `_id` of MongoDB."""
    return re.sub(r"(?!^)[-_. ]", "", name).casefold()


class _Defaults:
    """Judges an object that has unknown keys, and in which a field has taken its default.

    The sender may have renamed the field. It may also have added one field and omitted another, which is ordinary in
    a deploy. So only another spelling of the field is an error, and any other key is logged once. A cached result
    can be computed again, so its check is strict, and refuses any other key too.
    """

    def __init__(self, node: Any, is_strict: bool) -> None:
        self._is_strict = is_strict
        self._kind = class_of(node)
        self._fields = node.fields
        self._read = {each.encode_name for each in node.fields} | {getattr(node, "tag_field", None)}
        self._logged: set[str] = set()
        aliases = {each.name: each.alias for each in getattr(self._kind, "__attrs_attrs__", ())}
        self._spellings: dict[str, set[str]] = {}
        for each in (each for each in node.fields if not each.required):
            names = (each.name, each.encode_name, aliases.get(each.name, each.name))
            self._spellings.setdefault(each.name, set()).update(map(_spelling, names))

    def check(self, value: dict[str, Any], made: Any) -> None:
        given = getattr(made, "__pydantic_fields_set__", None)
        if given is None:
            given = {each.name for each in self._fields if each.encode_name in value}
        if not (defaulted := [name for name in self._spellings if name not in given]):
            return
        unknown = [key for key in value if key not in self._read or key in defaulted]
        for name in defaulted:
            if twins := [key for key in unknown if _spelling(key) in self._spellings[name]]:
                if not _has_form(getattr(made, name, _NOT_FOUND), value[twins[0]]):
                    raise msgspec.ValidationError(
                        f"{self._kind.__name__}.{name} would become its default, because it is not read from the key "
                        f"`{twins[0]}`. Use the same name in the sender and the reader"
                    )
            elif unknown and self._is_strict:
                raise msgspec.ValidationError(f"{self._kind.__name__}.{name} may have been renamed")
            elif unknown and name not in self._logged:
                self._logged.add(name)
                text = "%s.%s takes its default in a value with the unknown keys %.200s. Check if it was renamed."
                logger.warning(text, self._kind.__name__, name, unknown)
