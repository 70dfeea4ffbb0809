"""Converts simple replies for `replies.lua`. A reply enters Lua as a tuple, whose first item is its form:

    VALUE       a string, a number or false follows
    STATUS      the text of a status follows
    RESP        the first piece of the encoded reply follows
    0 or more   the items of an array follow, and this is the length of its longest string

No other Python object may enter Lua. Only the form `RESP` lets a script pause while it receives a reply.
"""

from itertools import chain
from typing import Any

from ..resp.replies import Members, Pairs, double_text

VALUE, STATUS, RESP = -1, -2, -3
#: A larger array needs the form `RESP`.
ITEMS_MAX, ARRAY_BYTES_MAX = 500, 1 << 20


def simple_form(reply: Any, protocol: int) -> tuple[Any, ...] | None:
    """Returns the tuple for a reply, or None if the reply needs the form `RESP`."""
    kind = type(reply)
    if kind is int or kind is bytes:
        return VALUE, reply
    if kind is str:
        return STATUS, reply.encode()
    if protocol != 2:
        return None
    if reply is None:
        return VALUE, False
    if kind is float:
        return VALUE, double_text(reply)
    if kind not in (list, dict, Members, Pairs) or len(reply) > ITEMS_MAX:
        return None
    if kind is dict or kind is Pairs:
        reply = chain.from_iterable(reply.items() if kind is dict else reply)
    items, longest = [], 0
    for item in reply:
        if type(item) is bytes:
            if len(item) > longest:
                longest = len(item)
        elif item is None:
            item = False
        elif type(item) is float:
            item = double_text(item)
        elif type(item) is not int:
            return None
        items.append(item)
    return (longest, *items) if longest * len(items) <= ARRAY_BYTES_MAX else None
