"""Records the *sharers*: the nodes that hold every line without a fill of their own (docs/internals/coherence.md).

A node that enters counts as having read each line. Rewriting all lines would take too long for one entry. So a line
keeps its stored directory until it is used again, and `Sharers.directory_of` adds the nodes that entered since.
"""

from msgspec import Struct

from .directory import Directory
from .line import Line


class Sharers(Struct, frozen=True):
    #: The current sharers, sorted.
    nodes: tuple[str, ...] = ()
    #: The log index at which each node last entered. Snapshots omit it, because they contain current directories.
    entered: dict[str, int] = {}
    last_entered: int = 0

    def with_node(self, node: str, index: int) -> Sharers:
        return Sharers(tuple(sorted((*self.nodes, node))), {**self.entered, node: index}, index)

    def without_node(self, node: str) -> Sharers:
        return Sharers(tuple(each for each in self.nodes if each != node), self.entered, self.last_entered)

    def directory_of(self, line: Line) -> Directory:
        """Returns the current holders of a line."""
        if line.touched >= self.last_entered:
            return line.stored_directory
        later = [node for node, index in self.entered.items() if index > line.touched]
        return line.stored_directory.shared_with(tuple(later))
