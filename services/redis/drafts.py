"""Tracks the uncommitted changes of a Redis collection, such as a list, so that only the changes go into the log.

Each change is a *splice*, `(start, stop, keys, values)`: new elements replace the positions from `start` to `stop`.
"""

from collections.abc import Callable

from msgspec import Struct

from mufakat_server.services.cache.replicated.collection import Collection, Splice, size_of
from mufakat_server.services.cache.replicated.commands import Edit

#: Approximate size of a splice in a log entry, and of each of its elements, without their contents.
SPLICE_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES = 16, 4
#: One splice takes about as long as rewriting this many unchanged elements, or this many bytes of them.
REWRITTEN_PER_SPLICE_MAX, REWRITTEN_BYTES_PER_SPLICE_MAX = 25, 512
#: Above this number of splices, the log entry holds the whole collection if replicas can load that faster.
REWRITTEN_SPLICES_MIN = 500
#: A splice with this many elements is not extended. Inserting at its start again and again would take quadratic time.
MERGED_MAX = 512
#: The steps of about 0.1 us for merging one splice.
MERGE_STEPS = 20

#: A linked list of splices, newest first.
_Chain = tuple[Splice, "_Chain"] | None


class Draft(Struct, frozen=True):
    """A changed collection, together with the splices that produced it."""

    value: Collection
    #: The Redis key whose stored collection the splices start from. None if they start from an empty collection.
    base: str | None
    chain: _Chain = None
    splices: int = 0
    size: int = SPLICE_OVERHEAD_BYTES

    def __len__(self) -> int:
        """Returns the size in a log entry, in bytes. Callers can thus measure a draft like a `bytes` value."""
        return self.size

    def after(self, splice: Splice, value: Collection) -> "Draft":
        """Returns a new draft with `splice` added. `value` is the collection after that splice."""
        size = SPLICE_OVERHEAD_BYTES + ELEMENT_OVERHEAD_BYTES * len(splice[2]) + size_of(splice[2], splice[3])
        return Draft(value, self.base, (splice, self.chain), self.splices + 1, self.size + size)

    def edit(self, name: str, spend: Callable[[int], None] = lambda steps: None) -> Edit:
        """Converts the draft to an `Edit` of the key `name`, for a log entry. Merges consecutive splices whose ranges
        touch or overlap, so that many pushes or pops become one splice. Reports its work to `spend`, in steps."""
        newest_first, chain = [], self.chain
        while chain is not None:
            spend(1)
            newest_first.append(chain[0])
            chain = chain[1]
        merged: list[Splice] = []
        for start, stop, keys, values in reversed(newest_first):
            spend(MERGE_STEPS + len(keys))
            has_room = merged and len(merged[-1][2]) < MERGED_MAX
            if has_room and start <= (end := merged[-1][0] + len(merged[-1][2])) and stop >= merged[-1][0]:
                first, last, all_keys, all_values = merged[-1]
                replaced = slice(max(0, start - first), stop - first)
                all_keys[replaced], all_values[replaced] = keys, values
                merged[-1] = min(start, first), last + max(0, stop - end), all_keys, all_values
            else:
                merged.append((start, stop, keys.copy(), values.copy()))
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
