"""Keeps the store within its limits: rejects the writes that `admission` does not allow, and evicts lines.

Eviction removes the least recently used line. A write or a *fill* (a read through the Raft log) is a use. The nodes
report their other reads (`services.cache.local.uses`). The policy decides which lines may go (`eviction_policies`).

The store is limited by line count and by bytes. Replicas must evict the same lines, so these limits are replicated
(`services.base.replicated.limits`). One log entry evicts only a limited number of lines. If that does not make enough
room for a large value, later entries continue the eviction. Meanwhile, new writes are rejected if the store is more
than 1/16 above its line limit or its byte limit.
"""

from collections.abc import Iterable, Sequence
from math import inf

from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, POLICIES_SINCE

from . import line_changes
from .admission import Growth, counted
from .commands import STORING, MarkUsed, SetEviction
from .eviction_policies import (
    COPIES_AND_LEGACY_LRU,
    COPIES_LRU,
    COPY_CATEGORIES,
    LOCK,
    PERMANENT_CATEGORIES,
    POLICIES,
    VOLATILE_FIRST,
)
from .limits import LINE_OVERHEAD_BYTES, LINE_TAG_OVERHEAD_BYTES, TAG_OVERHEAD_BYTES
from .line import Line, Written
from .results import SetEvictionResult, WriteResult
from .room import eviction_bytes, room_refusal
from .store import LineStore

#: Maximum evictions per entry. No entry writes more lines than this, so an entry can evict as many lines as it adds.
EVICTED_PER_ENTRY_MAX = 1000
#: While eviction is behind, the store may exceed each limit by `limit // OVERSHOOT_DIVISOR`.
OVERSHOOT_DIVISOR = 16

#: Event topic: the cache has evicted a key that was meant to stay (see `_was_meant_to_stay`).
PERMANENT_EVICTED_TOPIC = Topic[None]("cache.permanent_evicted")

#: The result of a write that is rejected because the store is far above a limit and is still evicting lines.
EVICTION_BEHIND: WriteResult = {
    "ok": False,
    "reason": "overloaded",
    "detail": "The cache is removing old lines to make room for large ones; try again in a moment.",
}
#: The most that `text_bytes` counts for a character.
_CHARACTER_BYTES_MAX = 4
#: The policies that can evict a key whose writer or admin did not expect that.
_LOSING_POLICIES = (VOLATILE_FIRST, COPIES_AND_LEGACY_LRU)


def refusal(
    store: LineStore, context: ApplyContext, keys: Iterable[str], written: Sequence[Written], purpose: int = STORING
) -> WriteResult | None:
    """Returns the result for a write that the store has no room for, or None. The write changes `keys`."""
    if not written:
        return None
    if store.is_spent and _is_eviction_behind(store):
        return EVICTION_BEHIND.copy()
    # Most writes need only an upper bound of their size.
    is_old = context.version < POLICIES_SINCE
    size = TAG_OVERHEAD_BYTES * (sum(store.lines.usage.tags) if is_old else store.tags.live_count)
    for each in written:
        size += LINE_OVERHEAD_BYTES + _CHARACTER_BYTES_MAX * len(each.key) + len(each.value)
        if each.tags:
            size += (LINE_TAG_OVERHEAD_BYTES + TAG_OVERHEAD_BYTES) * len(each.tags)
            size += _CHARACTER_BYTES_MAX * sum(map(len, each.tags))
    room = store.limits.room
    is_simple = not store.unsettled and (room is None or store.lines.bytes + size <= min(room))
    if is_simple and store.admission.has_ample_room(store.policy, store.in_force, len(written), size):
        return None
    growth = Growth()
    add_growth(store, growth, keys, written)
    if is_old:
        return store.admission.old_refusal(store.policy, store.in_force, growth, purpose)
    return growth_refusal(store, growth, purpose, context.version)


def add_growth(
    store: LineStore, growth: Growth, keys: Iterable[str], written: Sequence[Written], sign: int = 1
) -> None:
    """Adds the effect of replacing the lines of `keys` with `written`, or subtracts it if `sign` is -1."""
    for line in filter(None, map(store.row, keys)):
        growth.freed.add(line, sign, store.lines.category_of(line))
    empty = store.directories.empty
    tags: set[str] = set()
    for each in written:
        line = Line(each.key, each.value, 0, 0, None, None, empty, each.tags, category=each.category)
        growth.written.add(line, sign)
        tags.update(each.tags)
    if tags:
        growth.new_tags += sign * store.tags.count_new(tuple(tags))


def growth_refusal(store: LineStore, growth: Growth, purpose: int, version: int) -> WriteResult | None:
    if rejection := room_refusal(store, growth, purpose):
        return rejection
    unsettled = store.large.progress.growth if store.large is not None and store.unsettled else None
    tags = store.tags.live_count
    return store.admission.refusal(store.policy, store.in_force, growth, purpose, tags, unsettled, version)


def takes_claims_as_locks(store: LineStore) -> bool:
    """Some applications cache data with `SETNX` and `EXPIRE`, and rely on `volatile-first` to evict it. So
    this policy stops taking such strings as locks when locks fill half of its quota."""
    usage, quota = store.lines.usage, store.protected_quota
    has_room = 2 * usage.lines[LOCK] < quota("lines_max") and 2 * usage.bytes[LOCK] < quota("bytes_max")
    return has_room or store.policy is not VOLATILE_FIRST


def make_room(store: LineStore, context: ApplyContext) -> None:
    """Starts the eviction for the lines that this entry has written."""
    is_settling = store.large is not None and not store.is_frozen
    if context.version >= POLICIES_SINCE and not (is_settling and store.spared_from):
        store.spared_from = context.index
    evict(store, context)


def evict(store: LineStore, context: ApplyContext) -> None:
    """Evicts lines in LRU order until the store is within its limits or the entry's budget is used up.

    Never evicts the last line that is evictable. An entry that has no line changes left still evicts as many
    lines as it added. Otherwise a few clients whose writes use up all line changes could overfill the store, and
    the writes of all other clients would be rejected.
    """
    while is_over(store):
        store.is_spent = not store.evictable or store.line_changes_left <= 0
        if not store.evictable or (store.is_spent and store.net_added <= 0):
            return
        store.evictable -= 1
        store.evicted += 1
        store.net_added -= 1
        line = store.lines.next_to_evict(store.policy, store.spared_from)
        # If the large commit has replaced this line, clients must not be told that its key was evicted.
        is_replaced = isinstance(store.unsettled.get(line.key), Written)
        line_changes.drop(store, context, line, "move" if is_replaced else "evict")
        if store.policy in _LOSING_POLICIES and not is_replaced and _was_meant_to_stay(store, context, line):
            context.events.append((PERMANENT_EVICTED_TOPIC, None))


def _was_meant_to_stay(store: LineStore, context: ApplyContext, line: Line) -> bool:
    """An admin who has chosen `volatile-first` expects it to evict its first tier. Other users expect the default."""
    if store.is_policy_set or context.version < COPIES_SINCE:
        return line.category in PERMANENT_CATEGORIES
    return line.category not in COPY_CATEGORIES


def is_over(store: LineStore, spare_bytes: int = 0, spare_lines: int = 0) -> bool:
    """Returns whether the store exceeds a limit by more than the given margin and has a line to evict."""
    count, limit = store.lines.length, store.in_force
    if store.large is not None and store.unsettled:
        # The large commit may add its lines before it removes others. That must not cause evictions.
        freed_lines, freed_bytes = store.large.progress.growth.net_freed()
        spare_lines, spare_bytes = spare_lines + freed_lines, spare_bytes + freed_bytes
    counted_bytes = store.lines.bytes + store.tag_bytes * store.tags.live_count
    bytes_max = limit["bytes_max"] if store.limits.room is None else eviction_bytes(store)
    exceeds = counted_bytes > bytes_max + spare_bytes or count > limit["lines_max"] + spare_lines
    return exceeds and store.lines.count_evictable(store.policy) > 1


def is_fuller_than(store: LineStore, share: float) -> bool:
    """Returns whether the store uses more than this share of a limit and has a line to evict."""
    return is_over(store, int((share - 1) * eviction_bytes(store)), int((share - 1) * store.in_force["lines_max"]))


def _is_eviction_behind(store: LineStore) -> bool:
    """Returns whether the store is so overfull that writes must be rejected. Call this only if `is_spent`."""
    # With unlimited line changes (before log version 8), eviction keeps up with the line count, so it gets no
    # margin.
    spare_lines = 0 if store.line_changes_left == inf else store.in_force["lines_max"] // OVERSHOOT_DIVISOR
    return is_over(store, eviction_bytes(store) // OVERSHOOT_DIVISOR, spare_lines)


def mark_used(store: LineStore, context: ApplyContext, command: MarkUsed) -> CommandResult:
    context.spend(len(command.keys))
    for line in filter(None, map(store.line, sorted(set(command.keys)))):
        line_changes.touch(store, context, line, None)
    return {"ok": True}


def set_eviction(store: LineStore, context: ApplyContext, command: SetEviction) -> SetEvictionResult:
    policy = POLICIES.get(command.policy)
    if policy is not None and policy.since <= context.version and not (command.is_initial and store.is_policy_set):
        # An application may set its policy at each start. That must not move the reserve.
        if policy is not store.policy:
            store.admission.lowest = {}
        store.policy, store.is_policy_set = policy, True
    return {"ok": True, "policy": store.policy.name}


def adopt_default_policy(store: LineStore) -> None:
    """Switches to `copies-lru`, unless an admin has chosen a policy. Call this when the log reaches `COPIES_SINCE`.

    No existing line is marked as a copy, so all become protected. If they exceed the quota, the switch would make the
    cache reject writes. The old policy then stays until `protect_new_writes`.
    """
    protects = COPIES_LRU.protects
    total, tags = store.lines.usage.total(protects), store.tags.live_count
    if store.large is not None and store.unsettled:
        growth = store.large.progress.growth
        total, tags = growth.added_to(total, protects, protects), tags + growth.new_tags
    lines, size = counted(total, tags)
    fits = lines <= COPIES_LRU.quota(store.in_force["lines_max"]) and size <= COPIES_LRU.quota(store.bytes_max())
    if fits and not store.is_policy_set:
        store.policy, store.admission.lowest = COPIES_LRU, {}


def protect_new_writes(store: LineStore) -> None:
    """Ends a `volatile-first` that no admin has chosen. Call this when the log reaches `DECLARED_COPIES_SINCE`.

    The lines that it could evict become legacy lines, which stay evictable. So a full cache still accepts writes.
    """
    if store.is_policy_set or store.policy is not VOLATILE_FIRST:
        return
    store.lines.move_to_legacy()
    if store.large is not None:
        store.large.progress.growth.freed.move_to_legacy()
    store.policy, store.admission.lowest = COPIES_AND_LEGACY_LRU if store.lines.legacy_below else COPIES_LRU, {}
