"""Decides whether data fits into the cache, and proposes limits and an eviction policy for it."""

from dataclasses import dataclass
from math import ceil

from mufakat_server.services.cache.replicated.admission import Usage
from mufakat_server.services.cache.replicated.eviction_policies import (
    CATEGORIES,
    EXPIRING,
    PERMANENT,
    PINNED,
    PINNED_EXPIRING,
    POLICIES,
)

#: Proposed limits leave room for this much growth, and are multiples of these steps.
GROWTH_FACTOR = 1.25
LINES_STEP, BYTES_STEP = 100_000, 64 << 20
#: A node needs this multiple of `bytes_max`, plus the base. Its data takes up to 1.5 times the counted size, and it
#: also keeps a part of its log in memory (docs/operate/sizing.md).
NODE_FACTOR, NODE_BASE_BYTES = 3, 300 << 20

_ALL = (True,) * len(CATEGORIES)
#: The categories that imported keys can have.
_IMPORTED = (PERMANENT, EXPIRING, PINNED, PINNED_EXPIRING)


@dataclass(frozen=True, slots=True)
class Capacity:
    """The settings that decide what the cache keeps."""

    policy: str
    lines_max: int
    bytes_max: int

    @property
    def node_bytes(self) -> int:
        return NODE_FACTOR * self.bytes_max + NODE_BASE_BYTES

    @property
    def evicts_imported_keys(self) -> bool:
        return bool(_evicted(self.policy))

    def holds(self, usage: Usage) -> bool:
        """Returns True if the cache would neither reject nor evict an imported key."""
        lines, size = _needed(usage, self.policy)
        return lines <= self.lines_max and size <= self.bytes_max


def proposal(current: Capacity, usage: Usage, source_policy: str) -> Capacity:
    """Returns settings under which the data is as safe as at its source. No limit is lowered.

    A policy applies to all keys of the cluster. So the proposed one never evicts more than the current one.

    Args:
        source_policy: the `maxmemory-policy` of the source. If it is unknown, no key may be evicted.
    """
    is_as_safe = _evicted(current.policy) <= _evicted(lru_like(source_policy) or "noeviction")
    policy = current.policy if is_as_safe else "noeviction"
    lines, size = _needed(usage, policy)
    lines_max = _raised(current.lines_max, lines, LINES_STEP)
    return Capacity(policy, lines_max, _raised(current.bytes_max, size, BYTES_STEP))


def lru_like(source_policy: str) -> str:
    """Returns our policy that may evict the same keys as this `maxmemory-policy`, or "" if that evicts none."""
    scope = source_policy.partition("-")[0]
    return f"{scope}-lru" if scope in ("allkeys", "volatile") else ""


def _evicted(policy_name: str) -> set[int]:
    """Returns the categories of imported keys that the policy may evict."""
    return {category for category in _IMPORTED if not POLICIES[policy_name].protects[category]}


def _needed(usage: Usage, policy_name: str) -> tuple[int, int]:
    """Returns the lowest `lines_max` and `bytes_max` for the data. This inverts `Policy.quota`."""
    policy = POLICIES[policy_name]
    divisor = policy.unprotected_divisor
    # The cluster's cached copies can make room, unless the policy could evict an imported key in their place.
    kept = _ALL if _evicted(policy_name) else policy.protects
    columns = zip(usage.total(kept), usage.total(policy.protects), strict=True)
    lines, size, _ = (max(total, -(-protected * divisor // (divisor - 1))) for total, protected in columns)
    return lines, size


def _raised(limit: int, needed: int, step: int) -> int:
    wanted = needed * GROWTH_FACTOR
    return limit if wanted <= limit else ceil(wanted / step) * step
