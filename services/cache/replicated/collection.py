"""Implements the value of a key that has elements, such as a Redis hash, list or stream.

A collection is an immutable sequence of elements. An element is a pair of byte strings: a key and a value. The only
change is `splice`, which replaces a range of positions and returns a new collection. So the state machine needs no
knowledge of Redis's commands. `services.cache.replicated.layouts` defines the elements of each type.

The sequence is a B+ tree. A change copies only the path from the root to a leaf, and shares all other nodes with the
old tree. So keeping an old collection, for a snapshot, a rename or an undo, needs no copy.

No result may depend on the shape of the tree, because a replica restored from a snapshot has a different shape.
"""

from bisect import bisect_right
from collections.abc import Iterator, Sequence
from typing import cast, final

from msgspec import Struct

from .collection_leaves import Found, Leaf, NarrowLeaf, joined
from .collection_leaves import Page as Page
from .limits import COLLECTION_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES

CHILDREN_MAX = 32
#: A leaf that shrinks to this number of elements is joined with a neighbor, if they fit into one leaf.
SPARSE_COUNT = 12
#: A snapshot stores the elements in rows of at most this size. A single larger element gets its own row.
ROW_COUNT_MAX, ROW_BYTES_MAX = 512, 32 << 10

#: `(start, stop, keys, values)`: these elements replace the positions from `start` up to `stop`.
Splice = tuple[int, int, list[bytes], list[bytes]]


@final
class _Branch(Struct, frozen=True, gc=False):
    #: They all have the same height, and none is empty.
    children: list[_Node]
    #: The first key and the number of elements of each child. With these, a search by key needs no loop in Python.
    firsts: tuple[bytes, ...]
    counts: list[int]
    first: bytes
    count: int
    #: Total length of all keys and values.
    size: int


_Node = _Branch | Leaf
_EMPTY = NarrowLeaf(b"", 0)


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

    def find(self, key: bytes) -> Found:
        """Returns (position, value) of `key`, or (insert position, None) if it is missing. Keys must be sorted."""
        node, position = self.root, 0
        while type(node) is _Branch:
            index = bisect_right(node.firsts, key, 1) - 1
            position += sum(node.counts[:index])
            node = node.children[index]
        return node.find(key, position)

    def pages(self, start: int, stop: int, *, reverse: bool = False) -> Iterator[Page]:
        """Yields the elements from position `start` up to `stop`, one leaf at a time. With `reverse`, the last page
        comes first, but the order within a page does not change."""
        start, stop = max(0, start), min(stop, self.root.count)
        while start < stop:
            leaf, offset = self._leaf_at(stop - 1 if reverse else start)
            end = offset + leaf.count
            yield leaf.read(start - offset if start > offset else 0, stop - offset if stop < end else leaf.count)
            start, stop = (start, offset) if reverse else (end, stop)

    def read(self, start: int, stop: int) -> Page:
        if 0 <= start <= stop <= self.root.count:
            leaf, offset = self._leaf_at(start)
            if stop - offset <= leaf.count:
                return leaf.read(start - offset, stop - offset)
        keys: list[bytes] = []
        values: list[bytes] = []
        for more_keys, more_values in self.pages(start, stop):
            keys += more_keys
            values += more_values
        return keys, values

    def _leaf_at(self, position: int) -> tuple[Leaf, int]:
        """Returns the leaf that contains a position, and the position of its first element."""
        node, offset = self.root, 0
        while type(node) is _Branch:
            counts, index = node.counts, 0
            if position >= (last := offset + node.count - counts[-1]):
                index, offset = -1, last
            else:
                while position >= offset + counts[index]:
                    offset += counts[index]
                    index += 1
            node = node.children[index]
        return node, offset

    def splice(self, start: int, stop: int, keys: list[bytes], values: list[bytes]) -> Collection:
        """Returns a collection in which these elements replace the positions from `start` up to `stop`."""
        return self.splice_all([(start, stop, keys, values)])

    def splice_all(self, splices: Sequence[Splice]) -> Collection:
        """Applies the splices one after the other. This is fastest if they are sorted, in either direction."""
        root, rest = self.root, [*splices]
        rest.reverse()
        while rest:
            start, stop, keys, values = rest[-1]
            if not 0 <= start <= stop <= root.count or len(keys) != len(values):
                # No command produces such a splice, but the state machine must accept every log entry.
                start = max(0, min(start, root.count))
                rest[-1] = start, max(start, min(stop, root.count)), keys[: len(values)], values[: len(keys)]
            nodes = _splice_run(root, 0, rest) if type(root) is _Branch else root.splice(*rest.pop())
            while len(nodes) > 1:
                nodes = _branches([*nodes])
            root = nodes[0] if nodes else _EMPTY
            while type(root) is _Branch and len(root.children) == 1:
                root = root.children[0]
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


def _splice_run(branch: _Branch, base: int, rest: list[Splice]) -> Sequence[_Node]:
    """Pops and applies splices as long as they are inside the branch, which is copied only once for all of them.
    `base` is the position of its first element. Returns the nodes that replace it, which have the same height."""
    children, counts, firsts = branch.children.copy(), branch.counts.copy(), branch.firsts
    end, size = base + branch.count, branch.size
    # The current child and its position. The search starts at the nearer end, and later at the previous splice.
    index, offset = (0, base) if 2 * rest[-1][0] < base + end else (len(counts) - 1, end - counts[-1])
    while rest:
        start, stop, keys, values = rest[-1]
        if not base <= start <= stop <= end or len(keys) != len(values):
            break
        while start < offset:
            index -= 1
            offset -= counts[index]
        while start >= (child_end := offset + counts[index]) and child_end < end:
            index += 1
            offset = child_end
        child = children[index]
        if stop > child_end:
            # Remove the part that is in later children. The remaining splice is inside one child.
            rest[-1] = start, child_end, keys, values
            return _branches(children[: index + 1] + _without_first(children[index + 1 :], stop - child_end))
        if type(child) is _Branch:
            new = _splice_run(child, offset, rest)
        else:
            rest.pop()
            new = child.splice(start - offset, stop - offset, keys, values)
        if len(new) == 1 and ((node := new[0]).count > SPARSE_COUNT or node.count >= child.count):
            children[index], counts[index] = node, node.count
            end += node.count - child.count
            size += node.size - child.size
            if (start == offset or type(node) is _Branch) and (first := node.first) is not firsts[index]:
                firsts = (*firsts[:index], first, *firsts[index + 1 :])
            continue
        low, high, new = _with_neighbor(children, index, new)
        size += sum([each.size for each in new]) - sum([each.size for each in children[low:high]])
        children[low:high], counts[low:high] = new, [each.count for each in new]
        firsts = (*firsts[:low], *[each.first for each in new], *firsts[high:])
        if not 0 < len(children) <= CHILDREN_MAX:
            return _branches(children)
        # Copy the lists to save memory: a list that has grown has unused slots.
        children, counts = children.copy(), counts.copy()
        index, offset, end = 0, base, base + sum(counts)
    return [_Branch(children, firsts, counts, firsts[0], end - base, size)]


def _with_neighbor(children: list[_Node], index: int, new: Sequence[_Node]) -> tuple[int, int, Sequence[_Node]]:
    """Joins a single leaf, which replaces the child at `index`, with a neighbor if possible. Returns the range of the
    children to replace, and their replacement."""
    if len(new) == 1 and type(leaf := new[0]) is not _Branch:
        leaves = cast("list[Leaf]", children)
        if index + 1 < len(leaves) and (both := joined(leaf, leaves[index + 1])):
            return index, index + 2, both
        if index and (both := joined(leaves[index - 1], leaf)):
            return index - 1, index + 1, both
    return index, index + 1, new


def _without_first(nodes: list[_Node], count: int) -> list[_Node]:
    """Returns the nodes without their first `count` elements."""
    for index, node in enumerate(nodes):
        if count < node.count:
            if type(node) is _Branch:
                return _branches(_without_first(node.children, count)) + nodes[index + 1 :]
            return [*node.splice(0, count, [], []), *nodes[index + 1 :]]
        count -= node.count
    return []


def _branches(children: list[_Node]) -> list[_Node]:
    if len(children) > CHILDREN_MAX:
        half = len(children) // 2
        return _branches(children[:half]) + _branches(children[half:])
    if not children:
        return []
    firsts, counts = tuple([child.first for child in children]), [child.count for child in children].copy()
    return [_Branch(children, firsts, counts, firsts[0], sum(counts), sum([child.size for child in children]))]
