"""Implements the leaves of a collection's tree. A leaf is immutable, and holds a few consecutive elements.

The elements are packed into one string, which takes a fraction of the memory of separate objects.
"""

from bisect import bisect_left
from operator import add

from msgspec import Struct

from mufakat_server.common.wire import known_unpacker, pack_known

#: Limits of a leaf. An element above the byte limit gets its own unpacked leaf, so that it is never copied.
LEAF_COUNT_MAX, LEAF_BYTES_MAX = 54, 5000
#: The *width* of an element is the length of its key plus the length of its value. This width fits into one byte.
NARROW_MAX = 255

#: The keys and the values of consecutive elements.
Page = tuple[list[bytes], list[bytes]]
#: `(position, value)` of an element. For a missing element: `(position at which to insert it, None)`.
Found = tuple[int, bytes | None]

_unpack_page, _unpack_strings = known_unpacker(Page), known_unpacker(list[bytes])
#: For each number of elements, the msgpack header of an array of their keys and values.
_ARRAY_HEADERS = [b"\xdc" + (2 * count).to_bytes(2) for count in range(LEAF_COUNT_MAX + 1)]
_WIDTHS = [width.to_bytes() for width in range(NARROW_MAX + 1)]


class NarrowLeaf(Struct, frozen=True, gc=False):
    """A leaf of short elements. Their widths give their offsets, so a read or a splice decodes no other element."""

    #: One byte with the width of each element. Then `key, value, key, value, ...` in msgpack, where each of these
    #: strings has a header of 2 bytes: its type and its length. So an element takes 1 + 4 bytes more than its width.
    data: bytes
    count: int

    @property
    def size(self) -> int:
        return len(self.data) - 5 * self.count

    @property
    def first(self) -> bytes:
        begin = self.count + 2
        return self.data[begin : begin + self.data[begin - 1]]

    def find(self, key: bytes, offset: int) -> Found:
        count = self.count
        strings = _unpack_strings(_ARRAY_HEADERS[count] + self.data[count:])
        index = bisect_left(strings[::2], key)
        return offset + index, strings[2 * index + 1] if index < count and strings[2 * index] == key else None

    def read(self, start: int, stop: int) -> Page:
        data, count = self.data, self.count
        begin = count + 4 * start + sum(data[:start]) if start else count
        end = begin + 4 * (stop - start) + sum(data[start:stop]) if stop < count else None
        strings = _unpack_strings(_ARRAY_HEADERS[stop - start] + data[begin:end])
        return strings[::2], strings[1::2]

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> list[Leaf]:
        """Returns the leaves that replace this one. None of them is empty."""
        data, count = self.data, self.count + len(keys) - stop + start
        if not 0 < count <= LEAF_COUNT_MAX:
            return _repacked(self, start, stop, keys, values)
        widths = packed = b""
        for key in keys:
            value = values[len(widths)]
            if (width := len(key) + len(value)) > NARROW_MAX:
                return _repacked(self, start, stop, keys, values)
            widths += _WIDTHS[width]
            packed += pack_known((key, value))[1:]
        before = data[:start]
        begin = self.count + 4 * start + sum(before)
        end = begin + 4 * (stop - start) + sum(data[start:stop]) if start < stop else begin
        data = b"".join((before, widths, data[stop:begin], packed, data[end:]))
        if len(data) - 5 * count > LEAF_BYTES_MAX:
            return _repacked(self, start, stop, keys, values)
        return [NarrowLeaf(data, count)]


class WideLeaf(Struct, frozen=True, gc=False):
    """A leaf with at least one element that is too long for a `NarrowLeaf`."""

    #: A `Page` in msgpack, or the key and value of one large element.
    data: bytes | tuple[bytes, bytes]
    count: int
    size: int

    @property
    def first(self) -> bytes:
        return self.read(0, 1)[0][0]

    def find(self, key: bytes, offset: int) -> Found:
        keys, values = self.read(0, self.count)
        index = bisect_left(keys, key)
        return offset + index, values[index] if index < self.count and keys[index] == key else None

    def read(self, start: int, stop: int) -> Page:
        data = self.data
        keys, values = _unpack_page(data) if isinstance(data, bytes) else ([data[0]], [data[1]])
        return keys[start:stop], values[start:stop]

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> list[Leaf]:
        return _repacked(self, start, stop, keys, values)


#: Both kinds have a `count` of elements, their total width `size`, and the `first` key. Their methods require
#: `0 <= start <= stop <= count`. The `offset` of `find` is the position of the leaf in its collection.
Leaf = NarrowLeaf | WideLeaf


def joined(left: Leaf, right: Leaf) -> list[Leaf]:
    """Returns one leaf with the elements of both, or no leaf if they do not fit into one."""
    if left.count + right.count > LEAF_COUNT_MAX or left.size + right.size > LEAF_BYTES_MAX:
        return []
    return _repacked(left, left.count, left.count, *right.read(0, right.count))


def _repacked(leaf: Leaf, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> list[Leaf]:
    all_keys, all_values = leaf.read(0, leaf.count)
    all_keys[start:stop], all_values[start:stop] = keys, values
    if not all_keys:
        return []
    return _packed(all_keys, all_values, [*map(add, map(len, all_keys), map(len, all_values), strict=False)])


def _packed(keys: list[bytes], values: list[bytes], widths: list[int]) -> list[Leaf]:
    count = len(keys)
    if count <= LEAF_COUNT_MAX and (size := sum(widths)) <= LEAF_BYTES_MAX:
        if max(widths) > NARROW_MAX:
            # Copy the packed bytes to save memory: up to a third of the encoder's buffer is unused.
            return [WideLeaf(bytes(memoryview(pack_known((keys, values)))), count, size)]
        strings = keys + values
        strings[::2], strings[1::2] = keys, values
        return [NarrowLeaf(bytes(widths) + pack_known(strings)[-size - 4 * count :], count)]
    if count == 1:
        return [WideLeaf((keys[0], values[0]), 1, widths[0])]
    half = count // 2
    return _packed(keys[:half], values[:half], widths[:half]) + _packed(keys[half:], values[half:], widths[half:])
