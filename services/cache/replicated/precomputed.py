"""Lets the leader skip the splices of its own writes, because it has already run them to compute the replies.

The result of an edit depends only on its kind, its splices and its immutable base. A precomputed result is used only
if all three match. The result is therefore valid for an entry of any node, even after other writes to the keys.
"""

from msgspec import Struct

from .collection import Collection, Splice
from .commands import Edit


class Precomputed(Struct, frozen=True, gc=False):
    base: bytes | Collection | None
    splices: list[Splice]
    result: Collection

    def matches(self, edit: Edit, base: bytes | Collection | None) -> bool:
        # A decoded entry has lists instead of tuples.
        return base is self.base and edit[1] == self.result.kind and [*map(tuple, edit[3])] == self.splices
