"""Fills the `key` template of `Cache.cached`, and tells whether the text identifies the call.

A call is *ordinary* if no call with other values can be ordinary and have the same text. Each other call is
*ambiguous*. For example, `user:{id}` has the text `user:7` for both 7 and "7", so only one of them is ordinary.
"""

import re
from collections.abc import Callable, Mapping
from datetime import date
from decimal import Decimal
from enum import Enum, Flag
from string import Formatter
from types import NoneType, UnionType
from typing import Annotated, Any, NamedTuple, Union, get_args, get_origin
from uuid import UUID

#: By convention, this character separates the parts of all keys. A value with it could reach the keys of other code.
SEPARATOR = ":"

#: Two values of one of these types never have the same text.
_EXACT_TYPES = (str, int, bool, float, Decimal, UUID, date)
_is_padding = re.compile(r"\d*d?").fullmatch
_is_none = re.compile("None").fullmatch
_is_literal = re.compile(r"None|True|False|0|-?[1-9][0-9]*").fullmatch
_get_field = Formatter().get_field


class Field(NamedTuple):
    """A placeholder, as in `str.format`."""

    #: A variable, possibly with attributes or indexes, such as `user.id`.
    path: str
    conversion: str | None
    specification: str

    @property
    def variable(self) -> str:
        return re.split(r"[.[]", self.path)[0]


class _Rule(NamedTuple):
    """The ordinary values of one placeholder."""

    path: str
    types: frozenset[type]
    #: Matches a string that has the text of another of these types.
    is_lookalike: Callable[[str], object]


def fields_in(template: str) -> list[Field]:
    """Returns the placeholders, including those in the format specification of another."""
    fields = []
    for _, path, specification, conversion in Formatter().parse(template):
        if path is not None:
            fields += [Field(path, conversion, specification or ""), *fields_in(specification or "")]
    return fields


def value_at(path: str, variables: Mapping[str, Any]) -> Any:
    return variables[path] if path in variables else _get_field(path, (), variables)[0]


class KeyTemplate:
    """A template. `annotation_of` returns the type of a parameter, or `Any`."""

    def __init__(self, template: str, annotation_of: Callable[[str], Any]) -> None:
        self.fill = template.format_map
        self.fields = fields_in(template)
        #: The text before, between and after the placeholders.
        self.literals = [""]
        self._rules: list[_Rule] = []
        for literal, path, specification, conversion in Formatter().parse(template):
            self.literals[-1] += literal
            if path is not None:
                self.literals.append("")
                self._rules.append(_rule_of(Field(path, conversion, specification or ""), annotation_of(path)))
        between = self.literals[1:-1]
        self._is_separated = all(between)
        separators = {SEPARATOR, *(each[0] for each in between if each)}
        self._separator_counts = [(each, "".join(self.literals).count(each)) for each in separators]

    def is_ordinary(self, variables: Mapping[str, Any], text: str) -> bool:
        """Returns True if `text`, which is the filled template, identifies the values in it."""
        for path, types, is_lookalike in self._rules:
            value = value_at(path, variables)
            if type(value) not in types or (type(value) is str and is_lookalike(value)):
                return False
        for separator, count in self._separator_counts:
            if text.count(separator) != count:
                return False
        return self._is_separated

    def has_stable_text(self, variables: Mapping[str, Any]) -> bool:
        """Returns True if equal values have the same text in each process. A set or a default `repr` does not."""
        values = (value_at(each.path, variables) for each in self.fields)
        return all(value is None or type(value) in _EXACT_TYPES for value in values)

    @property
    def pattern(self) -> str:
        """A regular expression that matches the text of each ordinary call."""
        values = [
            "(?:[-0-9 ]+|None)" if each.types <= {int, NoneType} else f"[^{SEPARATOR}]*" for each in self._rules
        ]
        return "".join(re.escape(text) + value for text, value in zip(self.literals, [*values, ""], strict=True))


def _rule_of(field: Field, annotation: Any) -> _Rule:
    declared = _declared_type(annotation)
    if field.specification:
        # Any other format may round or shorten a value.
        is_exact = _is_padding(field.specification) and field.conversion is None
        return _Rule(field.path, frozenset({int} if is_exact else ()), _is_none)
    if declared in _EXACT_TYPES or (field.conversion is None and _has_distinct_members(declared)):
        return _Rule(field.path, frozenset({declared, NoneType}), _is_none)
    return _Rule(field.path, frozenset({NoneType, bool, int, str}), _is_literal)


def _declared_type(annotation: Any) -> Any:
    """Removes `Annotated`, `NewType` and `| None` from an annotation."""
    if get_origin(annotation) is Annotated:
        return _declared_type(get_args(annotation)[0])
    if get_origin(annotation) in (Union, UnionType):
        members = [each for each in get_args(annotation) if each is not NoneType]
        return _declared_type(members[0]) if len(members) == 1 else Any
    return _declared_type(annotation.__supertype__) if hasattr(annotation, "__supertype__") else annotation


def _has_distinct_members(kind: Any) -> bool:
    if not isinstance(kind, type) or not issubclass(kind, Enum) or issubclass(kind, Flag):
        return False
    # `_missing_` may create further members.
    is_closed = all("_missing_" not in vars(each) for each in kind.__mro__ if each is not Enum)
    return is_closed and len({*map(format, kind)} - {"None"}) == len(kind)
