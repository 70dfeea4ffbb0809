"""Defines the eviction policies, and the categories of lines that they choose from.

A line gets its category when it is written, whatever the policy is. A change of the policy therefore moves no line.
"""

from typing import Literal, NamedTuple

from mufakat_server.services.base.replicated.versions import COPIES_SINCE, POLICIES_SINCE

# The categories. Snapshots contain these numbers.
#: A string without an expiry, written through the JSON interfaces or before `POLICIES_SINCE`. It is no copy.
PLAIN = 0
#: A string with an expiry that is no copy.
EXPIRING = 1
#: A string that a Redis client wrote without an expiry.
PERMANENT = 2
#: Like `PERMANENT`, but written because the key was missing, as by `SETNX`. An expiry turns it into a lock.
CLAIMED = 3
#: A collection or another pinned line, without and with an expiry.
PINNED, PINNED_EXPIRING = 4, 5
LOCK = 6
#: A *copy*, without and with an expiry: a value that its writer can compute again. Only the JSON interfaces write it.
COPY, EXPIRING_COPY = 7, 8
CATEGORIES = range(EXPIRING_COPY + 1)
COPY_CATEGORIES = (COPY, EXPIRING_COPY)
PINNED_CATEGORIES = frozenset({PINNED, PINNED_EXPIRING, LOCK})
PERMANENT_CATEGORIES = (PERMANENT, CLAIMED)
#: The category of a line after an edit has given it an expiry, or has removed its expiry. Others stay as they are.
WITH_EXPIRY = {PLAIN: EXPIRING, PERMANENT: EXPIRING, CLAIMED: LOCK, PINNED: PINNED_EXPIRING, COPY: EXPIRING_COPY}
WITHOUT_EXPIRY = {EXPIRING: PLAIN, PINNED_EXPIRING: PINNED, LOCK: PINNED, EXPIRING_COPY: COPY}
#: A claimed value above this size is cached data, not a lock. It must not fill the quota of protected lines.
CLAIMED_BYTES_MAX = 1024

PolicyName = Literal["copies-lru", "volatile-first", "noeviction", "volatile-lru", "allkeys-lru"]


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
    #: The log version that introduced the policy.
    since: int = POLICIES_SINCE

    @property
    def redis_name(self) -> str:
        """The name that Redis clients see. They cannot write a copy, so `copies-lru` evicts none of their keys."""
        return "noeviction" if self is COPIES_LRU else self.name

    def quota(self, limit: int) -> int:
        """Returns the part of `lines_max` or `bytes_max` that protected lines may use, without the reserve."""
        return limit * (self.unprotected_divisor - 1) // self.unprotected_divisor


def _policy(name: PolicyName, evicts: str, unprotected_divisor: int, *tiers: tuple[int, ...]) -> Policy:
    protects = tuple(all(category not in tier for tier in tiers) for category in CATEGORIES)
    return Policy(name, evicts, tiers, protects, unprotected_divisor)


#: The reserve is `lines_max` and `bytes_max` divided by this number (see `admission`).
RESERVE_DIVISOR = 8

#: The default.
COPIES_LRU = _policy("copies-lru", "cached copies", RESERVE_DIVISOR, COPY_CATEGORIES)._replace(since=COPIES_SINCE)
#: The default before `COPIES_SINCE`. Symfony's cache with tags works only if the name is `noeviction` or starts with
#: `volatile-`.
VOLATILE_FIRST = _policy(
    "volatile-first", "plain strings", 2, (PLAIN, EXPIRING, *COPY_CATEGORIES), PERMANENT_CATEGORIES
)
_EXPIRING_CATEGORIES = (EXPIRING, PINNED_EXPIRING, EXPIRING_COPY)
POLICIES: dict[str, Policy] = {
    each.name: each
    for each in (
        COPIES_LRU,
        VOLATILE_FIRST,
        _policy("noeviction", "nothing", RESERVE_DIVISOR),
        _policy("volatile-lru", "keys with an expiry except locks", RESERVE_DIVISOR, _EXPIRING_CATEGORIES),
        _policy("allkeys-lru", "all keys except locks", RESERVE_DIVISOR, (*range(LOCK), *COPY_CATEGORIES)),
    )
}


def basic_category(expires_at: int | None, *, is_pinned: bool, is_lock: bool) -> int:
    """Returns the category of a line by the rules before `POLICIES_SINCE`."""
    if expires_at is None:
        return PINNED if is_pinned else PLAIN
    return LOCK if is_lock else PINNED_EXPIRING if is_pinned else EXPIRING
