"""Applies the room of the group (`services.base.replicated.room`) to the cache.

Scarce memory evicts lines, and scarce disk space does not. A write that grows beyond the room is rejected, except
within the reserves for workers (`admission`).
"""

from itertools import compress

from mufakat_server.services.base.replicated.room import DISK_ROOM, MEMORY_ROOM, SHORTAGES, Footprint, Room

from .admission import ALL_CATEGORIES, RESERVE_DIVISORS, Growth, counted, quota_refusal
from .commands import BOOKKEEPING, STORING
from .eviction_policies import PINNED_CATEGORIES
from .results import WriteResult
from .store import LineStore
from .tables.fill_leases import lease_bytes
from .uploads import UPLOAD_FAILED

#: Evictable lines may always use `room // SHARE_DIVISOR` bytes, and so may each user of `spare_bytes`.
SHARE_DIVISOR = 8


def footprint(store: LineStore) -> Footprint:
    total = store.statistics().bytes
    evictable = total - store.protected_usage()[1] - total // SHARE_DIVISOR
    other = store.fill_leases.bytes + store.subscriptions.bytes + store.scripts.counted_bytes + store.replies.size
    return Footprint(total, store.in_force["bytes_max"], max(0, evictable), other_bytes=other)


def spare_bytes(store: LineStore, room: Room) -> int:
    """Returns the size that uploads, fill leases or subscriptions may reach. It is never zero, because a cache that
    evicts is always full."""
    limit = min(room)
    return max(limit - store.statistics().bytes, limit // SHARE_DIVISOR)


def eviction_bytes(store: LineStore) -> int:
    """Returns the size above which the store evicts lines."""
    room, limit = store.limits.room, store.in_force["bytes_max"]
    if room is None or room.memory_bytes >= limit:
        return limit
    share = room.memory_bytes // SHARE_DIVISOR
    return min(limit, max(room.memory_bytes, store.protected_usage()[1] + share))


def room_refusal(store: LineStore, growth: Growth, purpose: int) -> WriteResult | None:
    """Returns the result for a write that does not fit into the room, or None."""
    room = store.limits.room
    if room is None:
        return None
    usage, protects, tags = store.lines.usage, store.policy.protects, store.tags.live_count
    lines = growth.written.lines
    has_pinned = any([lines[category] for category in PINNED_CATEGORIES])
    if purpose == BOOKKEEPING and not has_pinned and (store.policy.is_default or not any(compress(lines, protects))):
        # Cached strings with an expiry would use up the reserve.
        purpose = STORING

    def after(kept: tuple[bool, ...], written: tuple[bool, ...]) -> int:
        return counted(growth.added_to(usage.total(kept), kept, written), tags + growth.new_tags)[1]

    def exceeds(limit: int, size: int, size_before: int) -> bool:
        reserve = limit // RESERVE_DIVISORS[purpose] if purpose in RESERVE_DIVISORS else 0
        return size > limit + reserve and (size > size_before or growth.is_enqueuing(purpose, protects))

    total_before, total = store.statistics().bytes, after(ALL_CATEGORIES, ALL_CATEGORIES)
    if exceeds(room.disk_bytes, total, total_before):
        return quota_refusal(DISK_ROOM, room.disk_bytes, SHORTAGES[DISK_ROOM])
    share = room.memory_bytes // SHARE_DIVISOR
    # Eviction stops at these sizes.
    lowest_before, lowest = store.protected_usage()[1] + share, after(protects, protects) + share
    evicts_own_lines = after(protects, ALL_CATEGORIES) > max(room.memory_bytes, lowest)
    if evicts_own_lines or exceeds(room.memory_bytes, min(total, lowest), min(total_before, lowest_before)):
        return quota_refusal(MEMORY_ROOM, room.memory_bytes, SHORTAGES[MEMORY_ROOM])
    return None


def lease_refusal(store: LineStore, key: str, claim: str) -> WriteResult | None:
    """Returns the result for a read that must not take a new fill lease, or None. Nodes call this before a `Fill`."""
    room, leases = store.limits.room, store.fill_leases
    if room is None or store.fill_lease(key) or leases.bytes + lease_bytes(key, claim) <= spare_bytes(store, room):
        return None
    value, limit = room.lowest()
    return quota_refusal(limit, value, SHORTAGES[limit])


def upload_refusal(store: LineStore, name: str) -> WriteResult | None:
    """Returns the result for an upload that must not continue, or None. Its pieces would fill the log and the
    snapshots before `room_refusal` sees the write. Earlier uploads have precedence."""
    room, uploads = store.limits.room, store.uploads.by_name
    if room is None or name not in uploads:
        return None
    value, limit = room.lowest()
    allowed = spare_bytes(store, room)
    if uploads[name].size > allowed:
        return quota_refusal(limit, value, SHORTAGES[limit])
    started = list(uploads.values())[: list(uploads).index(name) + 1]
    return UPLOAD_FAILED.copy() if sum([each.size for each in started]) > allowed else None
