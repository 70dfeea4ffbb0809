"""Renders the wait-for graph from `lock.graph` as trees.

    ada holds invoice:42
    └── 1. ben waits for it
        └── ben holds invoice:43
            └── 1. eve waits for it

The root of a tree is an owner that waits for no lock. It blocks all owners below it, directly or indirectly.
"""

from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, Any

from ..output import seconds, visible

if TYPE_CHECKING:
    from rich.tree import Tree


class WaitGraph:
    """The wait-for graph of one `lock.graph` response. In each edge, an owner `holds` a key or `waits` for it."""

    def __init__(self, edges: Iterable[Mapping[str, Any]]) -> None:
        self._held: defaultdict[str, list[str]] = defaultdict(list)
        self._waiters: defaultdict[str, list[tuple[int, str]]] = defaultdict(list)
        for edge in edges:
            if edge["relation"] == "holds":
                self._held[edge["owner"]].append(edge["key"])
            else:
                self._waiters[edge["key"]].append((edge["place"], edge["owner"]))
        self._shown: set[str] = set()

    def trees(self) -> list[Tree]:
        """Returns a tree for each lock that has waiters. An unknown holder is shown as "another owner"."""
        waiting = {owner for waiters in self._waiters.values() for _, owner in waiters}
        found = []
        for owner in (*(each for each in self._held if each not in waiting), *self._held):
            if owner not in self._shown and any(key in self._waiters for key in self._held[owner]):
                found += self._below(owner)
        held = {key for keys in self._held.values() for key in keys}
        unlisted = (key for key in self._waiters if key not in held)
        return [*found, *(self._lock_tree(f"another owner holds {key}", key) for key in unlisted)]

    def _below(self, owner: str) -> list[Tree]:
        """Returns a tree for each lock of `owner` that has waiters."""
        self._shown.add(owner)
        return [self._lock_tree(f"{owner} holds {key}", key) for key in self._held[owner] if key in self._waiters]

    def _lock_tree(self, title: str, key: str) -> Tree:
        from rich.text import Text
        from rich.tree import Tree

        tree = Tree(Text(visible(title)))
        for position, owner in sorted(self._waiters[key]):
            node = tree.add(Text(visible(f"{position}. {owner} waits for it")))
            # An owner may wait for several locks. Show its subtree only once.
            if owner not in self._shown:
                node.children += self._below(owner)
        return tree


def deadlock(rejection: Mapping[str, Any]) -> str:
    """Describes a request that was rejected because of a deadlock."""
    cycle = rejection["cycle"]
    steps = [f"{each['owner']} waits for {each['waits_for_key']}, held by {each['held_by']}" for each in cycle]
    more = rejection["cycle_length"] - len(steps)
    rest = f"; and {more} more" if more else ""
    ago = seconds(rejection["ago_s"])
    return f"{ago} ago {rejection['owner']} was denied {rejection['key']}: {'; '.join(steps)}{rest}."
