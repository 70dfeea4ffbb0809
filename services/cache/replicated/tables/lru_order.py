"""Stores the cache lines (keys with their values) by key and in LRU order, and selects the next line to evict.

Each category of lines (`eviction_policies`) has its own order. A log entry handles its keys in sorted order, so every
order is sorted by `RECENCY`. Orders can therefore be merged, and a restore can rebuild them.
"""

from collections.abc import Iterable, Iterator
from heapq import merge
from itertools import compress
from operator import attrgetter

from mufakat_server.common.structures.large_dict import PART_MASK, TextDict

from ..admission import Usage
from ..collection import Collection
from ..eviction_policies import CATEGORIES, LEGACY, PINNED_CATEGORIES, PLAIN_STRING_CATEGORIES, Policy
from ..layouts import TIMED_HASH
from ..line import Line
from .chunked_dict import ChunkedDict
from .expiry_counts import ExpiringLines
from .field_deadlines import FieldDeadlines
from .newest_lines import NewestLines

RECENCY = attrgetter("touched", "key")
#: At most `1 / NEWEST_DIVISOR` of the lines of a tier were used after its horizon. Their values have at most
#: `1 / NEWEST_BYTES_DIVISOR` of its bytes. That limit is wider, so that it applies only if the sizes differ much.
NEWEST_DIVISOR, NEWEST_BYTES_DIVISOR = 4, 2
#: A tier is far from its eviction while the tier before it has `1 / SHIELDING_DIVISOR` of all lines and bytes.
SHIELDING_DIVISOR = 32


class RecentLines:
    """All lines. A line is used when a log entry writes or reads it."""

    __slots__ = (
        "_newest",
        "_orders",
        "bytes",
        "expiring",
        "field_deadlines",
        "legacy_below",
        "length",
        "parts",
        "pinned",
        "usage",
    )

    def __init__(self) -> None:
        #: The lines that are not pinned, split by key hash into many small dicts (see `TextDict`).
        self.parts = TextDict[Line]().parts
        #: The pinned lines, in the order of their writes. Snapshots of all log versions list them in this order.
        self.pinned: dict[str, Line] = {}
        self._orders = [ChunkedDict[Line]() for _ in CATEGORIES]
        self._newest = [NewestLines(order) for order in self._orders]
        self.usage = Usage()
        self.field_deadlines = FieldDeadlines()
        self.expiring = ExpiringLines()
        self.length = 0
        #: What all lines count against the limit `bytes_max`.
        self.bytes = 0
        #: A plain string with a lower version is a legacy line (`eviction_policies`).
        self.legacy_below = 0

    def __getitem__(self, key: str) -> Line:
        return self.parts[hash(key) & PART_MASK].get(key) or self.pinned[key]

    def category_of(self, line: Line) -> int:
        """Returns the category in which a stored line is counted and evicted."""
        is_legacy = line.version < self.legacy_below and line.category in PLAIN_STRING_CATEGORIES
        return LEGACY + line.category if is_legacy else line.category

    def move_to_legacy(self) -> None:
        """Makes all plain strings legacy lines. It moves whole orders, so its work does not grow with the lines."""
        orders, newest = self._orders, self._newest
        for category in PLAIN_STRING_CATEGORIES:
            if orders[category].length:
                # No version in an order is above its last use, and every later write has a higher one.
                self.legacy_below = max(self.legacy_below, orders[category].last().touched + 1)
            legacy = LEGACY + category
            orders[legacy], orders[category] = orders[category], orders[legacy]
            newest[legacy], newest[category] = newest[category], newest[legacy]
        self.usage.move_to_legacy()

    def put(self, line: Line, before: Line | None) -> None:
        """Adds `line` as the most recently used line, replacing `before`."""
        key, category = line.key, line.category
        category_before = None if before is None else before.category
        if before is not None and before.version < self.legacy_below:
            category, category_before = self.category_of(line), self.category_of(before)
        if before is not None and category_before == category and before.tags == line.tags:
            self._orders[category].renew(before.touched, line.touched, key, line)
            if growth := len(line.value) - len(before.value):
                self.usage.bytes[category] += growth
                self.bytes += growth
            if category in PINNED_CATEGORIES and line.version != before.version:
                del self.pinned[key]
            if before.expires_at is not None:
                self.expiring.add(before, before.expires_at, -1)
            if type(before.value) is Collection and before.value.kind == TIMED_HASH:
                self.field_deadlines.remove(key, before.value)
        else:
            if before is not None:
                self.remove(before)
            self._orders[category].add(line.touched, key, line)
            self.bytes += self.usage.add(line, 1, category)
            self.length += 1
        if line.expires_at is not None:
            self.expiring.add(line, line.expires_at, 1)
        (self.pinned if category in PINNED_CATEGORIES else self.parts[hash(key) & PART_MASK])[key] = line
        if type(line.value) is Collection and line.value.kind == TIMED_HASH:
            self.field_deadlines.add(key, line.value)

    def restore(self, batches: Iterable[list[Line]]) -> list[Line]:
        """Fills an empty table, and returns all lines. A batch has the next lines of one category, in LRU order."""
        restored: list[Line] = []
        by_part: list[list[Line]] = [[] for _ in self.parts]
        for lines in batches:
            restored += lines
            category = self.category_of(lines[0])
            if category in PINNED_CATEGORIES:
                for line in lines:
                    self.put(line, None)
                continue
            for line in lines:
                by_part[hash(line.key) & PART_MASK].append(line)
            self._orders[category].add_all([line.touched for line in lines], [line.key for line in lines], lines)
            self.bytes += self.usage.add_all(lines, category)
            self.length += len(lines)
            self.expiring.add_all(lines)
        # Filling one dict at a time keeps it in the CPU cache.
        for part, lines in zip(self.parts, by_part, strict=True):
            for line in lines:
                part[line.key] = line
            lines.clear()
        return restored

    def remove(self, line: Line) -> None:
        key, category = line.key, self.category_of(line) if line.version < self.legacy_below else line.category
        del (self.pinned if category in PINNED_CATEGORIES else self.parts[hash(key) & PART_MASK])[key]
        self._orders[category].discard(line.touched, key)
        self.bytes += self.usage.add(line, -1, category)
        self.length -= 1
        if line.expires_at is not None:
            self.expiring.add(line, line.expires_at, -1)
        if type(line.value) is Collection and line.value.kind == TIMED_HASH:
            self.field_deadlines.remove(key, line.value)

    def unpinned(self) -> Iterator[Line]:
        """Copies the references to the lines that are not pinned. The iterator yields them in LRU order."""
        return merge(*self.unpinned_orders(), key=RECENCY)

    def unpinned_orders(self) -> list[list[Line]]:
        """Returns the lines of each category that is not pinned, in LRU order."""
        return [self._orders[category].values() for category in CATEGORIES if category not in PINNED_CATEGORIES]

    def count_evictable(self, policy: Policy) -> int:
        return self.length - sum(compress(self.usage.lines, policy.protects))

    def count_next_tier(self, policy: Policy) -> int:
        """Returns the number of lines in the policy's first tier that has one, or 0."""
        return next(filter(None, [sum([self.usage.lines[each] for each in tier]) for tier in policy.tiers]), 0)

    def horizons(self, policy: Policy) -> list[int]:
        """Returns a log index for each `Line.category`. The lines that were used after it are far from eviction."""
        horizons = [0] * len(CATEGORIES)
        for tier in policy.tiers:
            if used := [category for category in tier if self._orders[category].length]:
                length = sum([self._orders[category].length for category in used])
                size = sum([self.usage.bytes[category] for category in used])
                # Merging the orders would take too long, so each gets an equal part of the newest lines.
                part = length // (NEWEST_DIVISOR * len(used)), size // (NEWEST_BYTES_DIVISOR * len(used))
                horizon = max([self._newest[category].horizon(*part) for category in used])
                for category in tier:
                    horizons[category] = horizon
                if SHIELDING_DIVISOR * length >= self.length and SHIELDING_DIVISOR * size >= self.bytes:
                    break
        for category in PLAIN_STRING_CATEGORIES:
            if self._orders[LEGACY + category].length:
                horizons[category] = horizons[LEGACY + category]
        return horizons

    def next_to_evict(self, policy: Policy, spared_from: int) -> Line:
        """Returns the oldest line of the policy's first tier that has one. Such a line must exist. If `spared_from`
        is not 0, the lines that were used at or after that log index come after all others."""
        orders, spared = self._orders, None
        for tier in policy.tiers:
            oldest = None
            for category in tier:
                if orders[category].length:
                    line = orders[category].first()
                    if oldest is None or RECENCY(line) < RECENCY(oldest):
                        oldest = line
            if oldest is not None and not 0 < spared_from <= oldest.touched:
                return oldest
            spared = spared or oldest
        assert spared is not None, "a line can be evicted"
        return spared
