"""Tracks the queues that may have a message for a set of queues, so that the module `turns` can ignore all others.

The store adds a queue whenever it may have become able to deliver. `turns` removes a queue when it finds that the
queue cannot. So a queue that no set covers is added once, and then costs nothing.

This data is not replicated: nodes may disagree about the queues that cannot deliver.
"""

from mufakat_server.common.structures.sorted_set import SortedSet


class Offers:
    def __init__(self) -> None:
        #: The offered queues, twice: for a fast test, and for the search by prefix.
        self.names: set[str] = set()
        self.ordered: SortedSet[str] = SortedSet()
        #: The offered queues that `turns` has not seen yet.
        self.new: set[str] = set()

    def add(self, name: str) -> None:
        if name not in self.names:
            self.names.add(name)
            self.ordered.add(name)
            self.new.add(name)

    def discard(self, name: str) -> None:
        if name in self.names:
            self.names.remove(name)
            self.ordered.remove(name)
            self.new.discard(name)
