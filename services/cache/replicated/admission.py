"""Decides whether a write fits into the cache.

The lines that the eviction policy never evicts are *protected*. There are two rules, for lines and for bytes:

1. Protected lines have a quota (`Policy.quota`). Above it is a *reserve*, because a worker must write before it can
   free memory: it registers itself, and records each job that it takes. The write's purpose selects its share.
2. A write never evicts its own lines, so they must fit into the limit together with all protected lines.

A lower limit or another policy can leave the protected lines above their quota. The reserve then starts at their
lowest usage since that change, so that workers can still empty their queues.
"""

from collections.abc import Iterable, Mapping
from itertools import compress
from math import inf

from msgspec import Struct, field

from mufakat_server.services.base.replicated.versions import COPIES_SINCE, DECLARED_COPIES_SINCE

from .commands import BOOKKEEPING, DRAINING, ENQUEUING
from .eviction_policies import CATEGORIES, COPY, EXPIRING, LEGACY, PLAIN_STRING_CATEGORIES, RESERVE_DIVISOR, Policy
from .limits import TAG_OVERHEAD_BYTES
from .line import Line, counted_bytes_of
from .results import WriteResult

#: The names of the limits, in the order of `Usage.total`.
_LIMITS = ("lines_max", "bytes_max")
#: A write with this purpose may exceed the quota by the limit divided by this number.
RESERVE_DIVISORS = {BOOKKEEPING: 2 * RESERVE_DIVISOR, DRAINING: RESERVE_DIVISOR}
ALL_CATEGORIES = (True,) * len(CATEGORIES)

_PINNED_FULL = "Keys that are never evicted fill their half of this limit; delete some of them, or raise the limit."


def _zeros() -> list[int]:
    return [0] * len(CATEGORIES)


class Usage(Struct, array_like=True):
    """For each category: the number of lines, their `counted_bytes`, and the number of tags on them."""

    lines: list[int] = field(default_factory=_zeros)
    bytes: list[int] = field(default_factory=_zeros)
    tags: list[int] = field(default_factory=_zeros)

    def add(self, line: Line, sign: int = 1, category: int | None = None) -> int:
        """Returns the number of bytes that were added. Pass `category` if the line may be a legacy line."""
        category, size = line.category if category is None else category, sign * line.counted_bytes
        self.lines[category] += sign
        self.bytes[category] += size
        if line.tags:
            self.tags[category] += sign * len(line.tags)
        return size

    def add_all(self, lines: list[Line], category: int) -> int:
        """Works like `add` for lines of the same category, but faster."""
        size = counted_bytes_of(lines)
        self.lines[category] += len(lines)
        self.bytes[category] += size
        self.tags[category] += sum([len(line.tags) for line in lines if line.tags])
        return size

    def move_to_legacy(self) -> None:
        """Counts all plain strings as legacy lines."""
        for column in (self.lines, self.bytes, self.tags):
            for category in PLAIN_STRING_CATEGORIES:
                column[LEGACY + category], column[category] = column[category], 0

    def stored(self) -> list[list[int]]:
        """Returns the form for a snapshot. It omits the categories of copies and of legacy lines if they are
        empty, because the snapshots of older log versions must not have them."""
        columns = [self.lines, self.bytes, self.tags]
        end = next(end for end in (COPY, LEGACY, len(CATEGORIES)) if not any(any(each[end:]) for each in columns))
        return [each[:end] for each in columns]

    def complete(self) -> None:
        """Adds the categories that `stored` has omitted."""
        for each in (self.lines, self.bytes, self.tags):
            each.extend([0] * (len(CATEGORIES) - len(each)))

    def total(self, selected: tuple[bool, ...]) -> list[int]:
        """Returns the lines, bytes and tags of the selected categories."""
        return [sum(compress(each, selected)) for each in (self.lines, self.bytes, self.tags)]


class Growth(Struct, array_like=True):
    """The effect of a write on the usage. It is kept by category, because the policy can change while a large
    commit is open."""

    written: Usage = field(default_factory=Usage)
    #: The lines that the write replaces or removes.
    freed: Usage = field(default_factory=Usage)
    #: An upper bound for the number of tags that no line had before.
    new_tags: int = 0

    def net_freed(self) -> tuple[int, int]:
        """Returns by how many lines and bytes the write shrinks the store, or 0 where it does not."""
        freed, written = self.freed, self.written
        return max(0, sum(freed.lines) - sum(written.lines)), max(0, sum(freed.bytes) - sum(written.bytes))

    def is_enqueuing(self, purpose: int, protects: tuple[bool, ...]) -> bool:
        """Returns True if the write adds a job. Such a write counts as growth even if it also removes jobs. One write
        has the commands of several clients, so producers could otherwise take the space that workers free."""
        return purpose == ENQUEUING and any(compress(self.written.lines, protects))

    def added_to(self, total: list[int], freed: tuple[bool, ...], written: tuple[bool, ...]) -> list[int]:
        """Returns a `Usage.total` after the write. Counts the selected categories of freed and written lines."""
        columns = zip(total, self.freed.total(freed), self.written.total(written), strict=True)
        return [now - less + more for now, less, more in columns]


def counted(total: Iterable[int], distinct_tags: float) -> tuple[int, int]:
    """Returns what a `Usage.total` counts against `lines_max`, and at most against `bytes_max`. Lines can share
    tags, so they cannot have more distinct tags than the whole cache."""
    lines, size, tags = total
    return lines, size + TAG_OVERHEAD_BYTES * int(min(tags, distinct_tags))


class Admission:
    def __init__(self, usage: Usage) -> None:
        self._usage = usage
        #: Limit name -> `[its value, the lowest protected usage at that value]`. Empty while there is ample room.
        self.lowest: dict[str, list[int]] = {}

    def has_ample_room(self, policy: Policy, limits: Mapping[str, int], lines: int, size: int) -> bool:
        """Returns True if the quota has room for this many more lines and bytes. `refusal` is then unnecessary."""
        usage, protects, divisor = self._usage, policy.protects, policy.unprotected_divisor
        lines += sum(compress(usage.lines, protects))
        size += sum(compress(usage.bytes, protects))
        # Every write comes here, so `Policy.quota` is inlined.
        share = divisor - 1
        if lines * divisor > limits["lines_max"] * share or size * divisor > limits["bytes_max"] * share:
            return False
        if self.lowest:
            self.lowest = {}
        return True

    def refusal(
        self,
        policy: Policy,
        limits: Mapping[str, int],
        growth: Growth,
        purpose: int,
        distinct_tags: int,
        unsettled: Growth | None,
        version: int,
    ) -> WriteResult | None:
        """Returns the result for a write that does not fit, or None. `unsettled` was admitted earlier."""
        protects, tags_after = policy.protects, distinct_tags + growth.new_tags
        total = self._usage.total(protects)
        if unsettled is not None:
            total = unsettled.added_to(total, protects, protects)
        before = counted(total, distinct_tags)
        after = counted(growth.added_to(total, protects, protects), tags_after)
        with_own = counted(growth.added_to(total, protects, ALL_CATEGORIES), tags_after)
        is_enqueuing = growth.is_enqueuing(purpose, protects)
        # Such a string may be the result of a job, but also a cached page. Pages must not lock the workers out.
        is_halved = purpose == BOOKKEEPING and policy.is_default and growth.written.lines[EXPIRING] > 0
        for position, name in enumerate(_LIMITS):
            limit = limits[name]
            ceiling = quota = policy.quota(limit)
            lowest = self._note_usage(name, limit, before[position])
            if purpose in RESERVE_DIVISORS:
                ceiling = max(quota, lowest) + limit // RESERVE_DIVISORS[purpose] // (2 if is_halved else 1)
            if after[position] > ceiling and (is_enqueuing or after[position] > before[position]):
                problem = f"Keys that the policy {policy.name} never evicts would exceed their share ({quota}) of"
            elif with_own[position] > max(limit, before[position], after[position]):
                problem = "This write and the keys that cannot be evicted would exceed"
            else:
                continue
            advice = _advice(policy, name, limit, version)
            return quota_refusal(name, limit, f"{problem} the cache's `{name}` of {limit}; {advice}.")
        return None

    def old_refusal(
        self, policy: Policy, limits: Mapping[str, int], growth: Growth, purpose: int
    ) -> WriteResult | None:
        """Works like `refusal`, by the rules before `POLICIES_SINCE`: rule 1, with the overhead of every tag."""
        total = self._usage.total(policy.protects)
        before = counted(total, inf)
        after = counted(growth.added_to(total, policy.protects, policy.protects), inf)
        for position, name in enumerate(_LIMITS):
            reserve = limits[name] // RESERVE_DIVISOR if purpose == DRAINING else 0
            if after[position] > max(before[position], policy.quota(limits[name]) + reserve):
                return quota_refusal(name, limits[name], _PINNED_FULL)
        return None

    def _note_usage(self, name: str, limit: int, usage: int) -> int:
        """Returns the lowest usage since the limit or the policy changed."""
        known = self.lowest.get(name)
        lowest = usage if known is None or known[0] != limit else min(known[1], usage)
        self.lowest[name] = [limit, lowest]
        return lowest


def _advice(policy: Policy, name: str, limit: int, version: int) -> str:
    # A snapshot can contain the text (`SenderResults`), so it must be equal on the replicas of all releases.
    if version < COPIES_SINCE:
        return "delete some keys, or raise the limit with /admin/limits"
    advice = (
        f'delete some keys, raise the limit with `POST /admin/limits {{"group": "cache", "limits": {{"{name}": '
        f"{2 * limit}}}}}`, or choose what is evicted with `mufakat cache eviction POLICY`"
    )
    if version >= DECLARED_COPIES_SINCE and policy.is_default:
        advice += ". A `ttl` does not let the cache evict a value; put cached copies with `evictable`"
    return advice


def quota_refusal(name: str, limit: int, detail: str) -> WriteResult:
    return {"ok": False, "reason": "quota", "detail": detail, "limit": name, "limit_value": limit}
