"""Defines the eviction policies, and the categories of lines that they choose from.

A line gets its category when it is written, whatever the policy is. A change of the policy therefore moves no line.

A cache that was full before `COPIES_SINCE` has no declared copies, so it kept the policy `volatile-first`. At
`DECLARED_COPIES_SINCE`, the lines that this policy could evict become *legacy lines*. They stay evictable until they
are written again, and all later writes follow the default policy.
"""

from typing import Literal, NamedTuple

from mufakat_server.services.base.replicated.versions import COPIES_SINCE, DECLARED_COPIES_SINCE, POLICIES_SINCE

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
#: A legacy line keeps its `Line.category`, but is counted and evicted in the category that is higher by `LEGACY`.
LEGACY = 9
#: The values of `Line.category` that a legacy line can have, and the categories in which it is then counted.
PLAIN_STRING_CATEGORIES = (PLAIN, EXPIRING, PERMANENT, CLAIMED)
LEGACY_CATEGORIES = tuple(LEGACY + each for each in PLAIN_STRING_CATEGORIES)
CATEGORIES = range(LEGACY_CATEGORIES[-1] + 1)
COPY_CATEGORIES = (COPY, EXPIRING_COPY)
PINNED_CATEGORIES = frozenset({PINNED, PINNED_EXPIRING, LOCK})
PERMANENT_CATEGORIES = (PERMANENT, CLAIMED)
#: The category of a line after an edit has given it an expiry, or has removed its expiry. Others stay as they are.
WITH_EXPIRY = {PLAIN: EXPIRING, PERMANENT: EXPIRING, CLAIMED: LOCK, PINNED: PINNED_EXPIRING, COPY: EXPIRING_COPY}
WITHOUT_EXPIRY = {EXPIRING: PLAIN, PINNED_EXPIRING: PINNED, LOCK: PINNED, EXPIRING_COPY: COPY}
#: A value above this size is cached data, not a lock. It must not fill the quota of protected lines.
LOCK_BYTES_MAX = 1024
#: The start of a read-write lock that the Redis protocol stores for Symfony. It grows with each holder.
SHARED_LOCK_PREFIX = b'{"is_exclusive":'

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
    def is_default(self) -> bool:
        """True for `copies-lru`, with or without the eviction of legacy lines."""
        return self.name == "copies-lru"

    @property
    def redis_name(self) -> str:
        """The name that Redis clients see. They cannot write a copy, so `copies-lru` evicts none of their keys."""
        return "noeviction" if self.is_default else self.name

    def quota(self, limit: int) -> int:
        """Returns the part of `lines_max` or `bytes_max` that protected lines may use, without the reserve."""
        return limit * (self.unprotected_divisor - 1) // self.unprotected_divisor


def _policy(name: PolicyName, evicts: str, unprotected_divisor: int, *tiers: tuple[int, ...]) -> Policy:
    protects = tuple(all(category not in tier for tier in tiers) for category in CATEGORIES)
    return Policy(name, evicts, tiers, protects, unprotected_divisor)


def _legacy(*categories: int) -> tuple[int, ...]:
    return tuple(LEGACY + each for each in categories)


#: The reserve is `lines_max` and `bytes_max` divided by this number (see `admission`).
RESERVE_DIVISOR = 8

#: The default.
COPIES_LRU = _policy("copies-lru", "cached copies", RESERVE_DIVISOR, COPY_CATEGORIES)._replace(since=COPIES_SINCE)
#: The default of a cache with legacy lines. It evicts them in the order of `volatile-first`. An admin who chooses
#: `copies-lru` gets `COPIES_LRU`, and so protects them.
COPIES_AND_LEGACY_LRU = _policy(
    "copies-lru",
    "cached copies and legacy keys",
    RESERVE_DIVISOR,
    (*_legacy(PLAIN, EXPIRING), *COPY_CATEGORIES),
    _legacy(*PERMANENT_CATEGORIES),
)._replace(since=DECLARED_COPIES_SINCE)
#: The default before `COPIES_SINCE`. Symfony's cache with tags works only if the name is `noeviction` or starts with
#: `volatile-`.
VOLATILE_FIRST = _policy(
    "volatile-first",
    "plain strings",
    2,
    (PLAIN, EXPIRING, *_legacy(PLAIN, EXPIRING), *COPY_CATEGORIES),
    (*PERMANENT_CATEGORIES, *_legacy(*PERMANENT_CATEGORIES)),
)
_EXPIRING_CATEGORIES = (EXPIRING, PINNED_EXPIRING, EXPIRING_COPY, *_legacy(EXPIRING))
_ALL_EXCEPT_LOCKS = tuple(each for each in CATEGORIES if each != LOCK)
POLICIES: dict[str, Policy] = {
    each.name: each
    for each in (
        COPIES_LRU,
        VOLATILE_FIRST,
        _policy("noeviction", "nothing", RESERVE_DIVISOR),
        _policy("volatile-lru", "keys with an expiry except locks", RESERVE_DIVISOR, _EXPIRING_CATEGORIES),
        _policy("allkeys-lru", "all keys except locks", RESERVE_DIVISOR, _ALL_EXCEPT_LOCKS),
    )
}


def lock_category(value: bytes, version: int) -> int:
    """Returns the category of a string that was written as a lock is. Django's `cache.add` writes pages that way."""
    is_page = version >= DECLARED_COPIES_SINCE and len(value) > LOCK_BYTES_MAX
    return EXPIRING if is_page and not value.startswith(SHARED_LOCK_PREFIX) else LOCK


def basic_category(expires_at: int | None, *, is_pinned: bool, is_lock: bool) -> int:
    """Returns the category of a line by the rules before `POLICIES_SINCE`."""
    if expires_at is None:
        return PINNED if is_pinned else PLAIN
    return LOCK if is_lock else PINNED_EXPIRING if is_pinned else EXPIRING
