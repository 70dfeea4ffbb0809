"""Checks what the clients of Redis's lists, streams and channels received
(`tests.simulation.clients.collection_clients`).

    all          a client receives only values that were sent; a value that was sent earlier comes earlier
    queues       each acknowledged value is delivered once, and it stays until a client removes it; a null reply
                 hides no value
    channel      a subscriber misses no message and gets none twice; all subscribers get the same order

A value was sent earlier than another if its reply came before the other request, or if it is earlier in one request.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from itertools import combinations, pairwise

from tests.simulation.checkers.cache_history import CacheOperation


@dataclass(slots=True)
class History:
    """The history of a list, a stream or a channel."""

    name: str
    #: The operation that sent each value, in the order of the requests.
    sent: dict[str, CacheOperation] = field(default_factory=dict)
    #: One read for each delivered value, and one with the value None for each null reply.
    taken: list[CacheOperation] = field(default_factory=list)
    removed: dict[str, CacheOperation] = field(default_factory=dict)
    #: The values that remain at the end, in their order.
    left: list[str] = field(default_factory=list)
    #: For each subscription: the time of its confirmation, and its messages.
    heard: list[tuple[int, list[str]]] = field(default_factory=list)


def _is_earlier(one: CacheOperation, other: CacheOperation) -> bool:
    return one.told_us is not None and one.told_us < other.asked_us


def _sent_in_order(history: History, values: list[str]) -> Iterator[tuple[str, str]]:
    """Yields each pair of these values whose first value was sent earlier than its second."""
    wanted = set(values)
    for one, other in combinations([deed for value, deed in history.sent.items() if value in wanted], 2):
        if _is_earlier(one, other) or (one.client, one.asked_us) == (other.client, other.asked_us):
            yield str(one.value), str(other.value)


def _check_values(history: History, values: list[str]) -> Iterator[str]:
    for value, count in Counter(values).items():
        if count > 1:
            yield f"the {history.name} gave {value!r} {count} times"
        if value not in history.sent or history.sent[value].fate == "not done":
            yield f"the {history.name} gave {value!r}, which was not sent"


def check_order(history: History, values: list[str]) -> Iterator[str]:
    """Checks values that one client received in this order."""
    yield from _check_values(history, values)
    position = {value: number for number, value in enumerate(values)}
    for earlier, later in _sent_in_order(history, values):
        if position[earlier] > position[later]:
            yield f"the {history.name} gave {later!r} before {earlier!r}"


def check_queue(history: History) -> Iterator[str]:
    delivered = [str(deed.value) for deed in history.taken if deed.value is not None]
    yield from _check_values(history, delivered)
    yield from check_order(history, history.left)
    taken = {deed.value: deed for deed in history.taken}
    for earlier, later in _sent_in_order(history, delivered):
        if _is_earlier(taken[later], taken[earlier]):
            yield f"the {history.name} delivered {later!r} before {earlier!r}"
    for null in (deed for deed in history.taken if deed.value is None):
        for value in delivered:
            if _is_earlier(history.sent[value], null) and _is_earlier(null, taken[value]):
                yield f"the {history.name} hid {value!r} from {null}"
    for value, deed in history.sent.items():
        removal = history.removed[value].fate if value in history.removed else "not done"
        if value in history.left and removal == "done":
            yield f"the {history.name} still has {value!r}, which was removed"
        if value in history.removed and history.removed[value].found is False:
            yield f"the {history.name} lost {value!r} between its delivery and its removal"
        if value not in history.left and removal == "not done" and (deed.fate == "done" or value in taken):
            yield f"the {history.name} lost {value!r}"


def check_channel(history: History) -> Iterator[str]:
    following: dict[str, str] = {}
    preceding: dict[str, str] = {}
    for subscribed_us, values in history.heard:
        yield from check_order(history, values)
        for one, other in pairwise(values):
            if (following.setdefault(one, other), preceding.setdefault(other, one)) != (other, one):
                yield f"only some subscribers got {other!r} right after {one!r}"
        last_us = max((history.sent[value].asked_us for value in values), default=0)
        for value, deed in history.sent.items():
            if deed.told_us and subscribed_us < deed.asked_us and deed.told_us < last_us and value not in values:
                yield f"a subscriber missed {value!r}"
