"""Tracks the staged changes of a Redis collection, such as a list, so that only the changes go into the log.

Each change is a *splice*, `(start, stop, keys, values)`: new elements replace the positions from `start` to `stop`.
"""

from collections.abc import Callable

from msgspec import Struct

from mufakat_server.services.cache.replicated.collection import Collection, Splice
from mufakat_server.services.cache.replicated.commands import Edit

#: Approximate size of a splice in a log entry, and of each of its elements, without their contents.
SPLICE_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES = 16, 4
#: One splice takes about as long as rewriting this many unchanged elements, or this many bytes of them.
REWRITTEN_PER_SPLICE_MAX, REWRITTEN_BYTES_PER_SPLICE_MAX = 5, 256
#: Above this number of splices, the log entry holds the whole collection if replicas can load that faster.
REWRITTEN_SPLICES_MIN = 500
#: Maximum number of elements of a merged splice. Inserting at its start again and again would take quadratic time.
MERGED_MAX = 512
#: The steps of about 0.1 us for merging one splice.
MERGE_STEPS = 10

#: A linked list with the splices of each change, newest change first.
_Chain = tuple[list[Splice], "_Chain"] | None


class Draft(Struct, frozen=True):
    """A changed collection, together with the splices that produced it."""

    value: Collection
    #: The Redis key of the stored collection before the first splice. None if that collection was empty.
    base: str | None
    chain: _Chain = None
    splices: int = 0
    size: int = SPLICE_OVERHEAD_BYTES

    def __len__(self) -> int:
        """Returns the size in a log entry, in bytes. Callers can thus measure a draft like a `bytes` value."""
        return self.size

    def after(self, splices: list[Splice], value: Collection) -> Draft:
        """Returns a new draft with `splices` added. `value` is the collection after them."""
        size = self.size + SPLICE_OVERHEAD_BYTES * len(splices)
        for _, _, keys, values in splices:
            for key in keys:
                size += ELEMENT_OVERHEAD_BYTES + len(key)
            for each in values:
                size += len(each)
        return Draft(value, self.base, (splices, self.chain), self.splices + len(splices), size)

    def edit(self, name: str, spend: Callable[[int], None] = lambda steps: None) -> Edit:
        """Converts the draft to an `Edit` of the key `name`, for a log entry. Merges consecutive splices whose ranges
        touch or overlap, so that many pushes or pops become one splice. Reports its work to `spend`, in steps."""
        newest_first, chain = [], self.chain
        while chain is not None:
            spend(1)
            newest_first.append(chain[0])
            chain = chain[1]
        merged: list[Splice] = []
        # The positions of the elements that the last merged splice inserts, and whether its lists are copies.
        first, end, is_copy = -1, -1, False
        for splices in reversed(newest_first):
            spend(MERGE_STEPS * len(splices))
            for splice in splices:
                start, stop, keys, values = splice
                if start > end or stop < first or end - first + len(keys) > MERGED_MAX:
                    merged.append(splice)
                    first, end, is_copy = start, start + len(keys), False
                    continue
                _, last, all_keys, all_values = merged[-1]
                if not is_copy:
                    all_keys, all_values, is_copy = all_keys.copy(), all_values.copy(), True
                replaced = slice(start - first if start > first else 0, stop - first)
                all_keys[replaced], all_values[replaced] = keys, values
                first = start if start < first else first
                merged[-1] = first, last + max(0, stop - end), all_keys, all_values
                end = first + len(all_keys)
        value = self.value
        if len(merged) <= REWRITTEN_SPLICES_MIN or not is_rewrite_faster(len(merged), value.count, value.size):
            return name, value.kind, self.base, merged
        whole: list[Splice] = []
        for start in range(0, value.count, MERGED_MAX):
            spend(MERGE_STEPS * MERGED_MAX)
            whole.append((start, start, *value.read(start, start + MERGED_MAX)))
        return name, value.kind, None, whole


def is_rewrite_faster(splices: int, count: int, size: int) -> bool:
    """Returns True if writing `count` elements with `size` bytes in total is faster than this many splices."""
    return count <= REWRITTEN_PER_SPLICE_MAX * splices and size <= REWRITTEN_BYTES_PER_SPLICE_MAX * splices
