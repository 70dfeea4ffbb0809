"""Defines the eviction policies, and the categories of lines that they choose from.

A line gets its category when it is written, whatever the policy is. A change of the policy therefore moves no line.
"""

from typing import Literal, NamedTuple

# The categories. Snapshots contain these numbers.
#: A string without an expiry, written through the JSON interfaces or before `POLICIES_SINCE`.
PLAIN = 0
#: A string with an expiry.
EXPIRING = 1
#: A string that a Redis client wrote without an expiry.
PERMANENT = 2
#: Like `PERMANENT`, but written because the key was missing, as by `SETNX`. An expiry turns it into a lock.
CLAIMED = 3
#: A collection or another pinned line, without and with an expiry. All categories from `PINNED` on are pinned.
PINNED, PINNED_EXPIRING = 4, 5
LOCK = 6
CATEGORIES = range(LOCK + 1)
PERMANENT_CATEGORIES = (PERMANENT, CLAIMED)
#: A claimed value above this size is cached data, not a lock. It must not fill the quota of protected lines.
CLAIMED_BYTES_MAX = 1024

PolicyName = Literal["volatile-first", "noeviction", "volatile-lru", "allkeys-lru"]


class Policy(NamedTuple):
    name: PolicyName
    #: A short description for `INFO`.
    evicts: str
    #: The categories to evict. A tier is one LRU order, and is used only if the tiers before it have no line left.
    tiers: tuple[tuple[int, ...], ...]
    #: For each category, whether it is in no tier.
    protects: tuple[bool, ...]
    #: Protected lines may use all of a limit except `limit / unprotected_divisor`.
    unprotected_divisor: int

    def quota(self, limit: int) -> int:
        """Returns the part of `lines_max` or `bytes_max` that protected lines may use, without the reserve."""
        return limit * (self.unprotected_divisor - 1) // self.unprotected_divisor


def _policy(name: PolicyName, evicts: str, unprotected_divisor: int, *tiers: tuple[int, ...]) -> Policy:
    protects = tuple(all(category not in tier for tier in tiers) for category in CATEGORIES)
    return Policy(name, evicts, tiers, protects, unprotected_divisor)


#: The reserve is `lines_max` and `bytes_max` divided by this number (see `admission`).
RESERVE_DIVISOR = 8

#: Symfony's cache with tags works only if the name is `noeviction` or starts with `volatile-`.
DEFAULT_POLICY = _policy("volatile-first", "plain strings", 2, (PLAIN, EXPIRING), PERMANENT_CATEGORIES)
POLICIES: dict[str, Policy] = {
    each.name: each
    for each in (
        DEFAULT_POLICY,
        _policy("noeviction", "nothing", RESERVE_DIVISOR),
        _policy("volatile-lru", "keys with an expiry except locks", RESERVE_DIVISOR, (EXPIRING, PINNED_EXPIRING)),
        _policy("allkeys-lru", "all keys except locks", RESERVE_DIVISOR, tuple(range(LOCK))),
    )
}


def basic_category(expires_at: int | None, *, is_pinned: bool, is_lock: bool) -> int:
    """Returns the category of a line by the rules before `POLICIES_SINCE`."""
    if expires_at is None:
        return PINNED if is_pinned else PLAIN
    return LOCK if is_lock else PINNED_EXPIRING if is_pinned else EXPIRING
