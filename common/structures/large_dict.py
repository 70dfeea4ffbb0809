"""Provides dicts that never pause for long, even with millions of items.

A `dict` rehashes all items when it grows. With 700,000 items, this blocks the node for 50 to 100 ms. The classes
here are split into many small dicts, called parts, which grow separately.

A Python function call costs more than a dict lookup, so hot paths access the parts directly: `parts[hash(text) &
PART_MASK]` or `parts.get(number >> PART_BITS)`.
"""

from collections.abc import Iterator
from itertools import chain

#: Selects a part of a `TextDict` from the hash of a key. There are 256 parts.
PART_MASK = 0xFF
#: Maximum number of items of a `TextDict` that has one part.
SMALL_MAX = 4096
#: A `NumberDict` stores a key in the part `key >> PART_BITS`, so each part covers 4,096 consecutive keys.
PART_BITS = 12


class TextDict[Value]:
    """An unordered dict with string keys.

    Args:
        starts_small: use one part until there are `SMALL_MAX` items. This saves 18 kB if the dict stays small.
            `parts` must then not be accessed directly.
    """

    __slots__ = ("_mask", "parts")

    def __init__(self, *, starts_small: bool = False) -> None:
        self._mask = 0 if starts_small else PART_MASK
        self.parts: list[dict[str, Value]] = [{}] if starts_small else [{} for _ in range(PART_MASK + 1)]

    def copy(self) -> TextDict[Value]:
        """Returns a shallow copy. A million items take about 20 ms."""
        clone: TextDict[Value] = TextDict(starts_small=True)
        clone._mask, clone.parts = self._mask, [part.copy() for part in self.parts]
        return clone

    def __len__(self) -> int:
        return sum(map(len, self.parts))

    def __contains__(self, key: str) -> bool:
        return key in self.parts[hash(key) & self._mask]

    def __getitem__(self, key: str) -> Value:
        return self.parts[hash(key) & self._mask][key]

    def get(self, key: str) -> Value | None:
        return self.parts[hash(key) & self._mask].get(key)

    def __setitem__(self, key: str, value: Value) -> None:
        part = self.parts[hash(key) & self._mask]
        part[key] = value
        if not self._mask and len(part) > SMALL_MAX:
            self._mask, self.parts = PART_MASK, [{} for _ in range(PART_MASK + 1)]
            for each, found in part.items():
                self.parts[hash(each) & PART_MASK][each] = found

    def __delitem__(self, key: str) -> None:
        del self.parts[hash(key) & self._mask][key]

    def pop(self, key: str) -> Value:
        return self.parts[hash(key) & self._mask].pop(key)

    def take_parts(self) -> list[dict[str, Value]]:
        """Returns all items as small dicts, which the caller can free one at a time. The dict is then small."""
        parts, self._mask, self.parts = self.parts, 0, [{}]
        return parts


class NumberDict[Value]:
    """A dict with integer keys. If keys are inserted in ascending order, iteration is in key order.

    Copying is fast, because the parts are shared and copied on write.
    """

    __slots__ = ("parts", "shared")

    def __init__(self) -> None:
        #: Indexed by the high bits of the key. No part is empty.
        self.parts: dict[int, dict[int, Value]] = {}
        #: Indexes of the parts that may be shared with a copy. They must be copied before a write.
        self.shared: set[int] = set()

    def copy(self) -> NumberDict[Value]:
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
