"""Frees the old state of a state machine in short steps, without changing anything that other code still uses.

Dropping the last reference would free millions of objects in one C call, which delays heartbeats. If the state has
reference cycles, only a full garbage collection would free it, and never if it existed at `gc.freeze`.

The *skeleton* of a state consists of the objects near its roots, without the content of large containers. The cycles
must lie within the skeleton. Like Python's collector, this module compares reference counts to find the objects of
the skeleton that nothing else can reach. It breaks the cycles by removing the attributes of only these objects.
"""

import gc
from collections import Counter, deque
from collections.abc import Iterator
from contextlib import suppress
from sys import getrefcount
from types import FunctionType, MemberDescriptorType, ModuleType

#: Maximum number of objects in a skeleton, and of items in a container whose items belong to it.
SKELETON_MAX, SMALL_MAX = 3_000, 128
#: A step visits about this many objects.
STEP_OBJECTS = 2_000

_CONTAINERS = (dict, list, tuple, set, frozenset, deque)
_PACKAGE = __name__.partition(".")[0] + "."


class OldState:
    """Owns a dropped state. The caller must keep no reference to `roots` or to its items."""

    def __init__(self, roots: list[object]) -> None:
        self._roots = roots

    def is_in_use(self) -> bool:
        """Returns True if other code, such as a listing in progress, can reach a root or one of its main parts."""
        unused = {id(each) for each in self._unused()}
        parts = (part for root in self._roots for part in (root, *_attributes(root).values()))
        return any(_is_own(part) and id(part) not in unused for part in parts)

    def free(self) -> Iterator[None]:
        """Frees everything that only the state refers to. Yields after each step."""
        pending = self._unused()
        self._roots = []
        pending += [value for each in pending if _is_own(each) for value in _take_attributes(each)]
        item = object()
        alone, visited = getrefcount(item), 0
        while pending:
            item = pending.pop()
            count = len(pending)
            if getrefcount(item) == alone:
                # Keep the items of a container, so that freeing the container frees nothing else.
                pending += gc.get_referents(item)
            visited += 1 + len(pending) - count
            if visited >= STEP_OBJECTS:
                visited = 0
                yield

    def _unused(self) -> list[object]:
        """Returns the objects of the skeleton that can be reached only through this object."""
        found, edges = _skeleton(self._roots)
        inside = Counter(child for children in edges.values() for child in children)
        inside[id(self._roots)] += 1
        # A new object has only the temporary references that every object has during the count.
        found[0] = object()
        counts = {key: getrefcount(found[key]) for key in found}
        temporary = counts[0]
        reached = [key for key, count in counts.items() if count - temporary > inside[key]]
        while reached:
            key = reached.pop()
            if found.pop(key, None) is not None:
                reached += edges.get(key, ())
        return list(found.values())


def _skeleton(roots: list[object]) -> tuple[dict[int, object], dict[int, list[int]]]:
    """Returns the objects by id, and the ids that they refer to. A missing reference only keeps an object alive."""
    found: dict[int, object] = {id(roots): roots}
    edges: dict[int, list[int]] = {}
    queue: deque[object] = deque([roots])
    while queue and len(found) < SKELETON_MAX:
        parent = queue.popleft()
        children = edges[id(parent)] = []
        for child in _referents(parent):
            if gc.is_tracked(child) and not isinstance(child, type | ModuleType):
                children.append(id(child))
                if id(child) not in found:
                    found[id(child)] = child
                    queue.append(child)
    return found, edges


def _referents(item: object) -> list[object]:
    if isinstance(item, FunctionType):
        # Omit the globals.
        return [item.__closure__, item.__defaults__]
    return [] if isinstance(item, _CONTAINERS) and len(item) > SMALL_MAX else gc.get_referents(item)


def _is_own(item: object) -> bool:
    """Returns True for an instance of one of this program's classes that may be part of a cycle."""
    return gc.is_tracked(item) and type(item).__module__.startswith(_PACKAGE) and not isinstance(item, _CONTAINERS)


def _attributes(item: object) -> dict[str, object]:
    members = (each for cls in type(item).__mro__ for each in vars(cls).values())
    slots = [each.__name__ for each in members if isinstance(each, MemberDescriptorType)]
    return {name: getattr(item, name) for name in slots if hasattr(item, name)} | getattr(item, "__dict__", {})


def _take_attributes(item: object) -> list[object]:
    attributes = _attributes(item)
    with suppress(AttributeError):  # A frozen object alone cannot form a cycle.
        for name in attributes:
            delattr(item, name)
    return list(attributes.values())
