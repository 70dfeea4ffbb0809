"""Records which function of this process uses each key template, so that two functions never share a value.

The first definition may capture objects whose contents cannot identify them: a connection has none, and a list of
calls changes. Another process may have captured other objects, such as the connection of another tenant. So these
objects get a *private* identity, which no other process has.
"""

import os
import re
import sys
import weakref
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import cached_property
from secrets import token_hex
from typing import Any

from .functions import Captured
from .identities import is_value
from .key_templates import SEPARATOR, KeyTemplate

#: The values of a function outlive it. So this many of the newest claims stay after their functions are gone.
KEPT_CLAIMS_MAX = 1_000


class Claim:
    """The first definition of a function with a template."""

    def __init__(
        self, function_name: str, version: str, captured: Sequence[Captured], literals: tuple[str, ...], pattern: str
    ) -> None:
        #: No other process has this id.
        self.id = token_hex(16)
        self.function_name = function_name
        self.version = version
        #: The text around the placeholders, including the prefix.
        self.literals = literals
        self._pattern = pattern
        self._captured = [_reference_to(_object_in(each)) for each in captured]
        #: The claims of other templates that may have the same text, such as `user:{name}` and `user:count`.
        self.rivals: set[weakref.ref[Claim]] = set()

    def private_identity(self, position: int, variable: Captured) -> str | None:
        """Returns an identity if the variable still has the object that the first definition has at this position."""
        is_same = position < len(self._captured) and self._captured[position]() is _object_in(variable)
        if not is_same or (variable.content and not variable.is_counter and is_value(variable.content[0])):
            return None
        return f"private {self.id}"

    def is_contested(self, key: str) -> bool:
        """Returns True if a call with another template can have this key too."""
        return any((rival := each()) is not None and rival._matches(key) for each in tuple(self.rivals))

    @cached_property
    def _matches(self) -> Callable[[str], object]:
        return re.compile(self._pattern).fullmatch


#: The claims by their `literals`. Any number of functions may have a template without text, so these go by function.
_claims: weakref.WeakValueDictionary[tuple[str, ...] | str, Claim] = weakref.WeakValueDictionary()
_kept: deque[Claim] = deque(maxlen=KEPT_CLAIMS_MAX)


def claim(
    prefix: str, template: KeyTemplate, function_name: str, version: str, captured: Sequence[Captured]
) -> Claim:
    """Returns the claim to a template. It may belong to another function, or to an earlier definition."""
    literals = (prefix + template.literals[0], *template.literals[1:])
    new = Claim(function_name, version, captured, literals, re.escape(prefix) + template.pattern)
    first = _claims.setdefault(literals if any(literals) else f"{function_name} {version}", new)
    if first is new:
        _kept.append(new)
        # `valuerefs` returns a copy, so another thread may add a claim meanwhile.
        for reference in _claims.valuerefs():
            other = reference()
            if other is not None and other is not new and _may_overlap(literals, other.literals):
                new.rivals.add(weakref.ref(other, new.rivals.discard))
                other.rivals.add(weakref.ref(new, other.rivals.discard))
    return first


def _may_overlap(one: tuple[str, ...], other: tuple[str, ...]) -> bool:
    return (
        (one[0].startswith(other[0]) or other[0].startswith(one[0]))
        and (one[-1].endswith(other[-1]) or other[-1].endswith(one[-1]))
        and "".join(one).count(SEPARATOR) == "".join(other).count(SEPARATOR)
        and any(one)
        and any(other)
    )


def _object_in(variable: Captured) -> Any:
    return variable.cell if variable.is_counter else next(iter(variable.content), variable.cell)


def _reference_to(value: Any) -> Callable[[], Any]:
    """The reference is weak if possible, so that a claim keeps no connection open."""
    with suppress(TypeError):
        reference = weakref.ref(value)
        # A dead reference must not look like the value None.
        return lambda: reference if (found := reference()) is None else found
    return lambda: value


def _on_forked() -> None:
    """Each child may put another tenant into an object that it has inherited."""
    for each in [*_claims.values()]:
        each.id = token_hex(16)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
