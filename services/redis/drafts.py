"""Tracks the uncommitted changes of one collection, so that a log entry holds these changes and not the value."""

from msgspec import Struct

from mufakat_server.services.cache.replicated.collection import Collection, Splice, size_of
from mufakat_server.services.cache.replicated.commands import Edit

#: Approximate size of a splice in a log entry, and of each of its elements, without their contents.
SPLICE_OVERHEAD_BYTES, ELEMENT_OVERHEAD_BYTES = 16, 4
#: An edit with more than `REWRITTEN_SPLICES_MIN` splices has the whole value instead, if the value has at most this
#: many elements per splice and this size. That is less work for the replicas.
REWRITTEN_SPLICES_MIN, REWRITTEN_PER_SPLICE_MAX, REWRITTEN_BYTES_MAX = 500, 25, 2 << 20

#: The last splice, and the chain of the earlier splices.
_Chain = tuple[Splice, "_Chain"] | None


class Draft(Struct, frozen=True):
    """A collection, and the splices that produce it from the stored value of the key `base`."""

    value: Collection
    #: None if the splices start from an empty collection.
    base: str | None
    chain: _Chain = None
    splices: int = 0
    size: int = SPLICE_OVERHEAD_BYTES

    def __len__(self) -> int:
        """Returns the bytes that the draft takes in a log entry, like the length of any other value."""
        return self.size

    def after(self, splice: Splice, value: Collection) -> "Draft":
        """Returns the draft with one more splice, which resulted in `value`."""
        size = SPLICE_OVERHEAD_BYTES + ELEMENT_OVERHEAD_BYTES * len(splice[2]) + size_of(splice[2], splice[3])
        return Draft(value, self.base, (splice, self.chain), self.splices + 1, self.size + size)

    def edit(self, name: str) -> Edit:
        """Returns the draft as part of a log entry. Merges consecutive splices that touch each other, so that a batch
        of pushes or pops costs every replica only one splice."""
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
