"""Provides dicts that never pause for long, even with millions of items.

A `dict` rehashes all items when it grows. With 700,000 items, this blocks the node for 50 to 100 ms. The classes
here are split into many small dicts, called parts, which grow separately.

A Python function call costs more than a dict lookup, so hot paths access the parts directly: `parts[hash(text) &
PART_MASK]` or `parts.get(number >> PART_BITS)`.
"""

from collections.abc import Iterator
from itertools import chain
from typing import Generic, TypeVar

Value = TypeVar("Value")

#: Selects a part of a `TextDict` from the hash of a key. There are 256 parts.
PART_MASK = 0xFF
#: A `NumberDict` stores a key in the part `key >> PART_BITS`, so each part covers 4,096 consecutive keys.
PART_BITS = 12


class TextDict(Generic[Value]):
    """An unordered dict with string keys."""

    __slots__ = ("parts",)

    def __init__(self) -> None:
        self.parts: list[dict[str, Value]] = [{} for _ in range(PART_MASK + 1)]

    def copy(self) -> "TextDict[Value]":
        """Returns a shallow copy. A million items take about 20 ms."""
        clone: TextDict[Value] = TextDict()
        clone.parts = [part.copy() for part in self.parts]
        return clone

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __contains__(self, key: str) -> bool:
        return key in self.parts[hash(key) & PART_MASK]

    def __getitem__(self, key: str) -> Value:
        return self.parts[hash(key) & PART_MASK][key]

    def get(self, key: str) -> Value | None:
        return self.parts[hash(key) & PART_MASK].get(key)

    def __setitem__(self, key: str, value: Value) -> None:
        self.parts[hash(key) & PART_MASK][key] = value

    def __delitem__(self, key: str) -> None:
        del self.parts[hash(key) & PART_MASK][key]


class NumberDict(Generic[Value]):
    """A dict with integer keys. If keys are inserted in ascending order, iteration is in key order.

    Copying is fast, because the parts are shared and copied on write.
    """

    __slots__ = ("parts", "shared")

    def __init__(self) -> None:
        #: Indexed by the high bits of the key. No part is empty.
        self.parts: dict[int, dict[int, Value]] = {}
        #: Indexes of the parts that may be shared with a copy. They must be copied before a write.
        self.shared: set[int] = set()

    def copy(self) -> "NumberDict[Value]":
        clone: NumberDict[Value] = NumberDict()
        clone.parts = self.parts.copy()
        self.shared = set(self.parts)
        clone.shared = self.shared.copy()
        return clone

    def __len__(self) -> int:
        return sum(map(len, self.parts.values()))

    def __getitem__(self, number: int) -> Value:
        return self.parts[number >> PART_BITS][number]

    def get(self, number: int) -> Value | None:
        part = self.parts.get(number >> PART_BITS)
        return None if part is None else part.get(number)

    def __setitem__(self, number: int, value: Value) -> None:
        self._writable_part(number >> PART_BITS)[number] = value

    def __delitem__(self, number: int) -> None:
        part = self._writable_part(number >> PART_BITS)
        del part[number]
        if not part:
            del self.parts[number >> PART_BITS]

    def _writable_part(self, index: int) -> dict[int, Value]:
        """Returns a writable part, creating or copying it if necessary."""
        part = self.parts.get(index)
        if part is None:
            part = self.parts[index] = {}
            self.shared.discard(index)
        elif index in self.shared:
            part = self.parts[index] = part.copy()
            self.shared.discard(index)
        return part

    def values(self) -> Iterator[Value]:
        """Iterates over the values. The dict must not change during the iteration."""
        return chain.from_iterable(part.values() for part in self.parts.values())
