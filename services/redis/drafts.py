"""Tracks the uncommitted changes of a Redis collection, such as a list, so that only the changes go into the log.

Each change is a *splice*, `(start, stop, keys, values)`: new elements replace the positions from `start` to `stop`.
"""

from msgspec import Struct

from mufakat_server.services.cache.replicated.collection import Collection, Splice, size_of
from mufakat_server.services.cache.replicated.commands import Edit

#: Approximate size of a splice in a log entry, and of each of its elements, without their contents.
SPLICE_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES = 16, 4
#: Replicas can load a small collection faster than they can apply many splices. So the log entry holds the whole
#: collection if there are more than 500 splices, and the collection has at most 25 elements per splice and 2 MiB.
REWRITTEN_SPLICES_MIN, REWRITTEN_PER_SPLICE_MAX, REWRITTEN_BYTES_MAX = 500, 25, 2 << 20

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

    def edit(self, name: str) -> Edit:
        """Converts the draft to an `Edit` of the key `name`, for a log entry. Merges consecutive splices whose ranges
        touch or overlap, so that many pushes or pops become one splice."""
        newest_first, chain = [], self.chain
        while chain is not None:
            newest_first.append(chain[0])
            chain = chain[1]
        merged: list[Splice] = []
        for start, stop, keys, values in reversed(newest_first):
            if merged and start <= (end := merged[-1][0] + len(merged[-1][2])) and stop >= merged[-1][0]:
                first, last, all_keys, all_values = merged[-1]
                replaced = slice(max(0, start - first), stop - first)
                all_keys[replaced], all_values[replaced] = keys, values
                merged[-1] = min(start, first), last + max(0, stop - end), all_keys, all_values
            else:
                merged.append((start, stop, keys.copy(), values.copy()))
        value = self.value
        is_dense = value.count <= REWRITTEN_PER_SPLICE_MAX * len(merged) and value.size <= REWRITTEN_BYTES_MAX
        if len(merged) > REWRITTEN_SPLICES_MIN and is_dense:
            return name, value.kind, None, [(0, 0, *value.read(0, value.count))]
        return name, value.kind, self.base, merged
