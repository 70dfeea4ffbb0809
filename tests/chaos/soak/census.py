"""Counts the live objects of a node and their bytes, by part and type, and checks that no type grows."""

import gc
import sys
from collections import Counter
from collections.abc import Collection, Iterable, Sequence
from statistics import quantiles
from types import FunctionType, MethodType, ModuleType
from typing import Any, NamedTuple

import msgspec

from mufakat_server.services.base.node.context import NodeContext
from tests.chaos.checkers import Verdict
from tests.chaos.soak.probe import memos

#: `probe.Heap` describes the logs, the copies and the memos. Their variation would hide a leak in the other parts.
#: `valid` has the copies of lines that the state still has. `copies` has the outdated ones, and the table itself.
STATE, LOGS, VALID, COPIES, MEMOS, REST = PARTS = ("state", "logs", "valid", "copies", "memos", "rest")
#: The state limits the valid copies, but their number follows the clients' choice of nodes for as long as a value
#: stays in the cache. That is about a third of the checked cycles. The memos fill for hours.
UNCHECKED = (VALID, MEMOS)
#: Python's allocator serves the small objects, and `malloc` the others.
SMALL_BYTES_MAX, MALLOC_HEADER_BYTES, ALIGNMENT_BYTES = 512, 8, 16
#: These objects lead from any part to the whole program.
_CODE = (type, ModuleType, FunctionType, MethodType)
#: The cache, the idempotency keys and the node's charts are full after this number of cycles.
WARM_UP_CYCLES = 40
CYCLES_MIN = 100
#: The allowed growth of one type between the first and the last third of the cycles after the warm-up.
GROWTH_MAX = {"objects": 20, "bytes": 32 << 10}
TYPES_SHOWN = 5


class Census(NamedTuple):
    """Both counters have keys such as `state str`."""

    objects: Counter[str]
    bytes: Counter[str]

    def bytes_of(self, part: str) -> int:
        return sum(size for name, size in self.bytes.items() if name.startswith(f"{part} "))


def take_census(context: NodeContext, roots: Iterable[object], foreign: Collection[object] = ()) -> Census:
    """Counts everything that `context` and `roots` refer to. `foreign` has objects and types that do not count."""
    census, seen = Census(Counter(), Counter()), set(map(id, foreign))
    foreign_types = {each for each in foreign if isinstance(each, type)}
    replicas = context.nodes.values()
    for part, stack, skipped in (
        (STATE, [each.machine for each in replicas], _CODE),
        (LOGS, [each.core.log for each in replicas], _CODE),
        (VALID, _valid_copies(context), _CODE),
        (COPIES, [context.services.cache.coherence._held], _CODE),
        (MEMOS, memos(), _CODE),
        (REST, [context, *roots], ()),
    ):
        objects, sizes = Counter[type](), Counter[type]()
        while stack:
            kind = type(each := stack.pop())
            if id(each) not in seen and kind not in foreign_types and not issubclass(kind, skipped):
                seen.add(id(each))
                objects[kind] += 1
                sizes[kind] += _size(each, kind)
                stack += _referents(each, kind)
        for kind, count in objects.items():
            census.objects[f"{part} {kind.__qualname__}"] += count
            census.bytes[f"{part} {kind.__qualname__}"] += sizes[kind]
    return census


def stops_growing(censuses: Sequence[Census], unit: str) -> Verdict:
    """Checks the `objects` or the `bytes` of each type, except in the parts of `UNCHECKED`."""
    if len(censuses) < CYCLES_MIN:
        return Verdict(None, f"{unit}: this check needs {CYCLES_MIN} cycles")
    warm = [getattr(each, unit) for each in censuses[WARM_UP_CYCLES:]]
    names = sorted({name for each in warm for name in each if not name.startswith(UNCHECKED)})
    growths = Counter({name: _growth([each[name] for each in warm]) for name in names})
    largest = ", ".join(f"{name} {growth:+,}" for name, growth in (+growths).most_common(TYPES_SHOWN)) or "none"
    text = f"{unit} of {len(names)} types; the largest growth: {largest} (limit: {GROWTH_MAX[unit]:+,})"
    return Verdict(max(growths.values()) <= GROWTH_MAX[unit], text)


def _valid_copies(context: NodeContext) -> list[object]:
    """Returns the local copies that have the version of the state's line, and their keys."""
    coherence, found = context.services.cache.coherence, list[object]()
    for key, copy in coherence._held._granted.items():
        if (line := coherence.store.line(key)) is not None and line.version == copy.version:
            found += key, copy
    return found


def _growth(counts: Sequence[int]) -> int:
    """Returns by how much the low counts of the last third exceed the high counts of the first third."""
    third = len(counts) // 3
    return round(quantiles(counts[-third:], n=10)[0] - quantiles(counts[:third], n=10)[-1])


def _size(each: Any, kind: type) -> int:
    # `Raw.__sizeof__` returns an address.
    size = kind.__basicsize__ + len(each) if kind is msgspec.Raw else sys.getsizeof(each)
    if size > SMALL_BYTES_MAX:
        size += MALLOC_HEADER_BYTES
    return -(-size // ALIGNMENT_BYTES) * ALIGNMENT_BYTES


def _referents(each: Any, kind: type) -> Iterable[object]:
    """Adds the references that the garbage collector does not follow, because they cannot form a cycle."""
    if issubclass(kind, msgspec.Struct):
        return msgspec.structs.astuple(each)
    if issubclass(kind, dict):
        return [*gc.get_referents(each), *dict.keys(each)]
    return gc.get_referents(each)
