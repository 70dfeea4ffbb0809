"""Builds the reply of a script from the tokens of `replies.lua`, which change a stack. A string pushes itself. Any
other token is a kind, which is followed by a value:

    CONSTANT                         pushes the value: a boolean or None
    INTEGER, DOUBLE, STATUS, ERROR   pushes the value as a reply of that type
    ARRAY, SET                       replaces that number of items with an array or set
    MAP                              pushes an empty map
    ENTRY                            moves a key and its value into the map below them
"""

from collections.abc import Sequence
from typing import Any

from ..resp.replies import Members, RedisError, Replies

CONSTANT, INTEGER, DOUBLE, STATUS, ERROR, ARRAY, SET, MAP, ENTRY = range(9)
#: A longer status or error is truncated, because it is encoded without a pause.
LINE_BYTES_MAX = 1 << 20
#: As in Redis, a number outside the range of 64 bits becomes this integer.
_INTEGER_MIN = -(1 << 63)


class _MapKey(Replies):
    """Wraps a key of a map, which can be any reply, even an array. Equal replies are different keys."""

    __slots__ = ()
    __eq__ = object.__eq__
    __hash__ = object.__hash__  # type: ignore[assignment]  # a list has no hash


def line_of(text: bytes) -> str:
    return text[:LINE_BYTES_MAX].replace(b"\r", b" ").replace(b"\n", b" ").decode("utf-8", "replace")


def apply_tokens(stack: list[Any], tokens: Sequence[Any]) -> None:
    following = iter(tokens)
    for kind in following:
        if type(kind) is bytes:
            stack.append(kind)
            continue
        value = next(following)
        if kind == CONSTANT:
            stack.append(value)
        elif kind == INTEGER:
            stack.append(int(value) if abs(value) < -_INTEGER_MIN else _INTEGER_MIN)
        elif kind in (ARRAY, SET):
            first = len(stack) - value
            stack[first:] = [stack[first:] if kind == ARRAY else Members(stack[first:])]
        elif kind in (STATUS, ERROR):
            stack.append(line_of(value) if kind == STATUS else RedisError(line_of(value)))
        elif kind == DOUBLE:
            stack.append(float(value))
        elif kind == MAP:
            stack.append({})
        else:
            item, key = stack.pop(), stack.pop()
            stack[-1][_MapKey([key])] = item
