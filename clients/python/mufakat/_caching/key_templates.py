"""Fills the `key` template of `Cache.cached`, and tells whether the text identifies the values in it.

Values are *plain* if no other plain values have the same text. For example, `user:{id}` has the text `user:7` for
both 7 and "7", so only one of them is plain.
"""

import re
from collections.abc import Callable, Mapping, Sequence
from datetime import date
from decimal import Decimal
from enum import Enum, Flag
from string import Formatter
from types import NoneType
from typing import Any, NamedTuple
from uuid import UUID

from .equality import simplest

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


class _Rule(NamedTuple):
    """The plain values of one placeholder."""

    types: frozenset[type]
    #: Matches a string that has the text of another of these types.
    is_lookalike: Callable[[str], object]


class _Simplifying(Formatter):
    def get_field(self, field_name: str, args: Sequence[Any], kwargs: Mapping[str, Any]) -> tuple[Any, str]:
        return simplest(value_at(field_name, kwargs)), field_name


def fields_in(template: str) -> list[Field]:
    """Returns the placeholders, including those in the format specification of another."""
    fields = []
    for _, path, specification, conversion in Formatter().parse(template):
        if path is not None:
            fields += [Field(path, conversion, specification or ""), *fields_in(specification or "")]
    return fields


def variable_in(path: str) -> str:
    return re.split(r"[.[]", path)[0]


def value_at(path: str, variables: Mapping[str, Any]) -> Any:
    return variables[path] if path in variables else _get_field(path, (), variables)[0]


class KeyTemplate:
    """A template with the prefix of its cache. `classes_of` returns the annotated classes of a placeholder."""

    def __init__(self, prefix: str, template: str, classes_of: Callable[[str], frozenset[type]]) -> None:
        self._template = prefix.replace("{", "{{").replace("}", "}}") + template
        self.fill = self._template.format_map
        self.rules = [_rule_of(each, classes_of(each.path)) for each in fields_in(template)]
        literals = [""]
        for literal, path, _, _ in Formatter().parse(self._template):
            literals[-1] += literal
            literals += [] if path is None else [""]
        #: The text before, between and after the placeholders.
        self.literals = tuple(literals)
        between = literals[1:-1]
        # Several functions may have a template without any text, such as "{id}".
        self._has_text = any(literals) and all(between)
        separators = {SEPARATOR, *(each[0] for each in between if each)}
        self._separator_counts = [(each, "".join(literals).count(each)) for each in separators]

    def fill_simplest(self, variables: Mapping[str, Any]) -> str:
        """Works like `fill`, with the `str` or `int` that equals each value."""
        return _Simplifying().vformat(self._template, (), variables)

    def has_plain_types(self, values: Sequence[Any]) -> bool:
        for value, (types, is_lookalike) in zip(values, self.rules, strict=True):
            if type(value) not in types or (type(value) is str and is_lookalike(value)):
                return False
        return True

    def is_separated(self, key: str) -> bool:
        """Returns True if the filled template shows where each value ends."""
        for separator, count in self._separator_counts:
            if key.count(separator) != count:
                return False
        return self._has_text

    @property
    def pattern(self) -> str:
        """A regular expression that matches the key of all plain values."""
        values = ["(?:[-0-9 ]+|None)" if each.types <= {int, NoneType} else f"[^{SEPARATOR}]*" for each in self.rules]
        # A placeholder inside a format has a rule, but no text. Such a template has no plain values.
        return "".join(re.escape(text) + value for text, value in zip(self.literals, [*values, ""], strict=False))


def _rule_of(field: Field, classes: frozenset[type]) -> _Rule:
    if field.specification:
        # Any other format may round or shorten a value.
        is_exact = _is_padding(field.specification) and field.conversion is None
        return _Rule(frozenset({int} if is_exact else ()), _is_none)
    match [*classes - {NoneType}]:
        case [kind] if kind in _EXACT_TYPES or (field.conversion is None and _has_distinct_members(kind)):
            return _Rule(frozenset({kind, NoneType}), _is_none)
    return _Rule(frozenset({NoneType, bool, int, str}), _is_literal)


def _has_distinct_members(kind: type) -> bool:
    if not issubclass(kind, Enum) or issubclass(kind, Flag):
        return False
    # `_missing_` may create further members.
    is_closed = all("_missing_" not in vars(each) for each in kind.__mro__ if each is not Enum)
    return is_closed and len({*map(format, kind)} - {"None"}) == len(kind)
