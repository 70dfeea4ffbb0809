"""Implements the value of a key that has elements, such as a Redis hash, list or stream.

A collection is an immutable sequence of elements. An element is a pair of byte strings: a key and a value. The only
change is `splice`, which replaces a range of positions and returns a new collection. So the state machine needs no
knowledge of Redis's commands. `services.cache.layouts` defines the elements of each type.

The sequence is a B+ tree. A change copies only the path from the root to a leaf, and shares all other nodes with the
old tree. So keeping an old collection, for a snapshot, a rename or an undo, needs no copy. Each leaf is *packed* into
one msgpack string, which takes a fraction of the memory of separate objects.

No result may depend on the shape of the tree, because a replica restored from a snapshot has a different shape.
"""

from bisect import bisect_left, bisect_right
from collections.abc import Iterator
from itertools import accumulate
from operator import attrgetter

from msgspec import Struct

from mufakat_server.common.wire import known_unpacker, pack_known
from mufakat_server.services.cache.replicated.limits import COLLECTION_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES

#: Limits of a packed leaf. An element above the byte limit gets its own unpacked leaf, so that it is never copied.
LEAF_COUNT_MAX, LEAF_BYTES_MAX = 48, 4096
CHILDREN_MAX = 32
#: A snapshot stores the elements in rows of at most this size. A single larger element gets its own row.
ROW_COUNT_MAX, ROW_BYTES_MAX = 512, 32 << 10

#: The keys and the values of consecutive elements.
Page = tuple[list[bytes], list[bytes]]
#: `(start, stop, keys, values)`: these elements replace the positions from `start` up to `stop`.
Splice = tuple[int, int, list[bytes], list[bytes]]

_unpack_page = known_unpacker(Page)
_FIRST, _COUNT, _SIZE = attrgetter("first"), attrgetter("count"), attrgetter("size")


class _Node(Struct, frozen=True, gc=False):
    #: A list of child nodes, a packed `Page`, or the key and value of one large element.
    content: "list[_Node] | bytes | tuple[bytes, bytes]"
    #: The key of the first element.
    first: bytes
    count: int
    #: Total length of all keys and values.
    size: int


_EMPTY = _Node(pack_known(([], [])), b"", 0, 0)


class Collection(Struct, frozen=True, gc=False):
    """An immutable sequence of elements. `kind` names their layout."""

    kind: str
    root: _Node = _EMPTY

    def __len__(self) -> int:
        """Returns the size in bytes that is charged to the cache's limits, not the number of elements."""
        return COLLECTION_OVERHEAD_BYTES + self.root.size + ELEMENT_OVERHEAD_BYTES * self.root.count

    @property
    def count(self) -> int:
        return self.root.count

    @property
    def size(self) -> int:
        """The total length of all keys and values."""
        return self.root.size

    def find(self, key: bytes) -> tuple[int, bytes | None]:
        """Returns (position, value) of `key`, or (insert position, None) if it is missing. Keys must be sorted."""
        node, position = self.root, 0
        while isinstance(children := node.content, list):
            index = bisect_right(children, key, 1, key=_FIRST) - 1
            position += sum(map(_COUNT, children[:index]))
            node = children[index]
        keys, values = _open(node)
        index = bisect_left(keys, key)
        return position + index, values[index] if index < len(keys) and keys[index] == key else None

    def pages(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Page]:
        """Yields the elements from position `start` up to `stop`, one leaf at a time. With `reverse`, the last page
        comes first, but the order within a page does not change."""
        return _pages(self.root, max(0, start), stop, reverse) if start < stop else iter(())

    def read(self, start: int, stop: int) -> Page:
        keys: list[bytes] = []
        values: list[bytes] = []
        for more_keys, more_values in self.pages(start, stop):
            keys += more_keys
            values += more_values
        return keys, values

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> "Collection":
        """Returns a collection in which these elements replace the positions from `start` up to `stop`."""
        nodes = _splice(self.root, start, stop, keys, values)
        while len(nodes) > 1:
            nodes = _branches(nodes)
        root = nodes[0] if nodes else _EMPTY
        while isinstance(root.content, list) and len(root.content) == 1:
            root = root.content[0]
        return Collection(self.kind, root)

    def rows(self) -> Iterator[Page]:
        """Yields the elements for a snapshot."""
        for start in range(0, self.count, ROW_COUNT_MAX):
            yield from _rows(*self.read(start, start + ROW_COUNT_MAX))


def size_of(keys: list[bytes], values: list[bytes]) -> int:
    return sum(map(len, keys)) + sum(map(len, values))


def _rows(keys: list[bytes], values: list[bytes]) -> Iterator[Page]:
    half = len(keys) // 2
    if half and size_of(keys, values) > ROW_BYTES_MAX:
        yield from _rows(keys[:half], values[:half])
        yield from _rows(keys[half:], values[half:])
    else:
        yield keys, values


def _open(leaf: _Node) -> Page:
    """Returns the elements of a leaf in new lists."""
    if isinstance(leaf.content, tuple):
        return [leaf.content[0]], [leaf.content[1]]
    assert isinstance(leaf.content, bytes), "the node is a leaf"
    page: Page = _unpack_page(leaf.content)
    return page


def _pages(node: _Node, start: int, stop: int, reverse: bool) -> Iterator[Page]:
    if not isinstance(node.content, list):
        keys, values = _open(node)
        yield keys[start:stop], values[start:stop]
        return
    needed, offset = [], 0
    for child in node.content:
        if offset >= stop:
            break
        if offset + child.count > start:
            needed.append((child, offset))
        offset += child.count
    for child, offset in reversed(needed) if reverse else needed:
        yield from _pages(child, max(0, start - offset), stop - offset, reverse)


def _splice(node: _Node, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> list[_Node]:
    """Returns the nodes that replace `node`. They have the same height as `node`, and none of them is empty."""
    children = node.content
    if not isinstance(children, list):
        all_keys, all_values = _open(node)
        size = node.size + size_of(keys, values)
        if start < stop:
            size -= size_of(all_keys[start:stop], all_values[start:stop])
        all_keys[start:stop], all_values[start:stop] = keys, values
        return _leaves(all_keys, all_values, size)
    # Find the child that contains `start`. Lists and streams usually change in the last or the first child.
    first = len(children) - 1
    offset = node.count - children[first].count
    if start < children[0].count:
        first = offset = 0
    elif start < offset:
        ends = [*accumulate(map(_COUNT, children))]
        first = bisect_right(ends, start)
        offset = ends[first - 1]
    child = children[first]
    new = _splice(child, start - offset, min(stop - offset, child.count), keys, values)
    offset += child.count
    if stop <= offset and len(new) == 1 and new[0].count > LEAF_COUNT_MAX // 4:
        # The usual case: one child has changed, and needs neither a split nor a merge.
        children = children.copy()
        changed = children[first] = new[0]
        count, size = node.count + changed.count - child.count, node.size + changed.size - child.size
        return [_Node(children, children[0].first, count, size)]
    end = first + 1
    while end < len(children) and offset < stop:
        if stop - offset < children[end].count:
            new += _splice(children[end], 0, stop - offset, [], [])
        offset += children[end].count
        end += 1
    children = [*children[:first], *new, *children[end:]]
    # Merge small leaves only after a removal. After an insertion, a merge could rejoin a leaf that was just split.
    if stop - start > len(keys):
        _merge_leaves(children, first)
        _merge_leaves(children, first - 1)
    return _branches(children)


def _merge_leaves(nodes: list[_Node], index: int) -> None:
    """Joins the nodes at `index` and `index + 1` if they are leaves that fit into one."""
    if 0 <= index < len(nodes) - 1 and isinstance(nodes[index].content, bytes):
        left, right = nodes[index], nodes[index + 1]
        if left.count + right.count <= LEAF_COUNT_MAX and left.size + right.size <= LEAF_BYTES_MAX:
            (keys, values), (more_keys, more_values) = _open(left), _open(right)
            nodes[index : index + 2] = _leaves(keys + more_keys, values + more_values, left.size + right.size)


def _leaves(keys: list[bytes], values: list[bytes], size: int | None = None) -> list[_Node]:
    """Packs the elements into leaves. `size` is their total length, if it is known."""
    count = len(keys)
    if not count:
        return []
    if count <= LEAF_COUNT_MAX:
        size = size_of(keys, values) if size is None else size
        if size <= LEAF_BYTES_MAX:
            # Copy the packed bytes to save memory: up to a third of the encoder's buffer is unused.
            return [_Node(bytes(memoryview(pack_known((keys, values)))), keys[0], count, size)]
        if count == 1:
            return [_Node((keys[0], values[0]), keys[0], 1, size)]
    half = count // 2
    return _leaves(keys[:half], values[:half]) + _leaves(keys[half:], values[half:])


def _branches(children: list[_Node]) -> list[_Node]:
    if len(children) > CHILDREN_MAX:
        half = len(children) // 2
        return _branches(children[:half]) + _branches(children[half:])
    if not children:
        return []
    return [_Node(children, children[0].first, sum(map(_COUNT, children)), sum(map(_SIZE, children)))]
