"""Builds the reply of a script from the tokens of `replies.lua`. A token is a kind and a value, and changes a stack:

    $  pushes the value: a string, a boolean or None
    :  pushes an integer          ,  pushes a double
    +  pushes a status            -  pushes an error
    *  replaces that number of items with an array
    ~  replaces that number of items with a set
    %  pushes an empty map
    =  moves a key and its value into the map below them
"""

from collections.abc import Sequence
from typing import Any

from mufakat_server.services.redis.replies import Members, RedisError, Replies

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
        value = next(following)
        if kind == b"$":
            stack.append(value)
        elif kind == b":":
            stack.append(int(value) if abs(value) < -_INTEGER_MIN else _INTEGER_MIN)
        elif kind in b"*~":
            first = len(stack) - value
            stack[first:] = [stack[first:] if kind == b"*" else Members(stack[first:])]
        elif kind in b"+-":
            stack.append(line_of(value) if kind == b"+" else RedisError(line_of(value)))
        elif kind == b",":
            stack.append(float(value))
        elif kind == b"%":
            stack.append({})
        else:
            item, key = stack.pop(), stack.pop()
            stack[-1][_MapKey([key])] = item
