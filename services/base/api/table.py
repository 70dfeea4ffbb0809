"""Indexes the operations of all groups, including the groups that this node does not host."""

import difflib
from collections.abc import Iterable, Iterator, Mapping
from functools import lru_cache

from .errors import REFUSALS
from .operation import Operation, Right

#: Maximum number of cached suggestions for mistyped paths. Computing one suggestion takes milliseconds.
HINTS_MAX = 256


class Table:
    """All operations, in the order of the docs."""

    def __init__(self, operations: Iterable[Operation]) -> None:
        self._rows = tuple(operations)
        self.by_name: Mapping[str, Operation] = {each.name: each for each in self._rows}
        #: The operations by `(method, path)`.
        self.by_path: Mapping[tuple[str, str], Operation] = {
            (each.at.method, path): each for each in self._rows for path in each.paths
        }
        assert len(self.by_name) == len(self._rows), "two operations have the same name"
        assert len(self.by_path) == sum(len(each.paths) for each in self._rows), "two operations have the same path"
        assert all(reason in REFUSALS for each in self._rows for reason in each.refuses), "an unknown reason"
        self.nearest = lru_cache(HINTS_MAX)(self._find_nearest)

    def __iter__(self) -> Iterator[Operation]:
        return iter(self._rows)

    def served_by(self, groups: Iterable[str]) -> Iterator[Operation]:
        """Returns the operations that a node serves if it hosts `groups`."""
        groups = tuple(groups)
        return (each for each in self._rows if not each.group or each.group in groups)

    def paths(self, right: Right) -> frozenset[str]:
        """Returns the paths for which `right` is the lowest role that may call them."""
        return frozenset(path for each in self._rows if each.right == right for path in each.paths)

    def at(self, path: str) -> Operation | None:
        """Returns an operation with this path and any method, or None."""
        return next((each for each in self._rows if path in each.paths), None)

    def _find_nearest(self, path: str, groups: tuple[str, ...]) -> tuple[str, Operation]:
        """Returns the known path most similar to `path`, and its operation. In a tie, operations of `groups` win."""
        matcher = difflib.SequenceMatcher(b=path)
        best, found = (-1.0, False, False), ("", self._rows[0])
        for each in self._rows:
            is_here = not each.group or each.group in groups
            for name in (*each.paths, *each.at.elsewhere):
                matcher.set_seq1(name)
                # Check two cheap upper bounds before computing the expensive `ratio`.
                if matcher.real_quick_ratio() < best[0] or matcher.quick_ratio() < best[0]:
                    continue
                is_served = name in each.paths
                nearness = (matcher.ratio(), is_here, is_served)
                if nearness > best:
                    best, found = nearness, (name if is_served else each.at.path, each)
        return found
