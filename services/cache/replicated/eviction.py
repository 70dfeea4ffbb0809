"""Keeps the store within its limits: rejects the writes that `admission` does not allow, and evicts lines.

Eviction removes the least recently used line. Only a write or a *fill* (a read through the Raft log) counts as use.
A read that a node serves from its own memory does not. The policy decides which lines may go (`eviction_policies`).

The store is limited by line count and by bytes. Replicas must evict the same lines, so these limits are replicated
(`services.base.replicated.limits`). One log entry evicts only a limited number of lines. If that does not make enough
room for a large value, later entries continue the eviction. Meanwhile, new writes are rejected if the store is more
than 1/16 above its line limit or its byte limit.
"""

from collections.abc import Iterable, Sequence
from math import inf
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext

from .admission import Growth, counted
from .commands import STORING, SetEviction
from .eviction_policies import DEFAULT_POLICY, LOCK, PERMANENT_CATEGORIES, POLICIES, POLICIES_SINCE
from .limits import LINE_OVERHEAD_BYTES, LINE_TAG_OVERHEAD_BYTES, TAG_OVERHEAD_BYTES
from .line import Line, Written
from .snapshots import SnapshotStore

#: Maximum evictions per entry. No entry writes more lines than this, so an entry can evict as many lines as it adds.
EVICTED_PER_ENTRY_MAX = 1000
#: While eviction is behind, the store may exceed each limit by `limit // OVERSHOOT_DIVISOR`.
OVERSHOOT_DIVISOR = 16

#: Event topic: the default policy has evicted a string that a Redis client wrote without an expiry.
PERMANENT_EVICTED_TOPIC = "cache.permanent_evicted"

#: The result of a write that is rejected because the store is far above a limit and is still evicting lines.
EVICTION_BEHIND = {
    "ok": False,
    "reason": "overloaded",
    "detail": "The cache is removing old lines to make room for large ones; try again in a moment.",
}
#: The most that `text_bytes` counts for a character.
_CHARACTER_BYTES_MAX = 4


class EvictingStore(SnapshotStore):
    def _refusal(
        self, context: ApplyContext, keys: Iterable[str], written: Sequence[Written], purpose: int = STORING
    ) -> dict[str, Any] | None:
        """Returns the result for a write that the store has no room for, or None. The write changes `keys`."""
        if not written:
            return None
        if self._is_spent and self._is_eviction_behind():
            return dict(EVICTION_BEHIND)
        # Most writes need only an upper bound of their size.
        is_old = context.version < POLICIES_SINCE
        size = TAG_OVERHEAD_BYTES * (sum(self._lines.usage.tags) if is_old else self._tags.live_count)
        for each in written:
            size += LINE_OVERHEAD_BYTES + _CHARACTER_BYTES_MAX * len(each.key) + len(each.value)
            if each.tags:
                size += (LINE_TAG_OVERHEAD_BYTES + TAG_OVERHEAD_BYTES) * len(each.tags)
                size += _CHARACTER_BYTES_MAX * sum(map(len, each.tags))
        if not self.unsettled and self._admission.has_ample_room(self.policy, self._limit, len(written), size):
            return None
        growth = Growth()
        self._add_growth(growth, keys, written)
        if is_old:
            return self._admission.old_refusal(self.policy, self._limit, growth, purpose)
        return self._growth_refusal(growth, purpose)

    def _add_growth(self, growth: Growth, keys: Iterable[str], written: Sequence[Written], sign: int = 1) -> None:
        """Adds the effect of replacing the lines of `keys` with `written`, or subtracts it if `sign` is -1."""
        for line in filter(None, map(self._row, keys)):
            growth.freed.add(line, sign)
        empty = self._directories.empty
        tags: set[str] = set()
        for each in written:
            line = Line(each.key, each.value, 0, 0, None, None, empty, each.tags, category=each.category)
            growth.written.add(line, sign)
            tags.update(each.tags)
        if tags:
            growth.new_tags += sign * self._tags.count_new(tuple(tags))

    def _growth_refusal(self, growth: Growth, purpose: int) -> dict[str, Any] | None:
        unsettled = self.large.progress.growth if self.large is not None and self.unsettled else None
        return self._admission.refusal(self.policy, self._limit, growth, purpose, self._tags.live_count, unsettled)

    def _takes_claims_as_locks(self) -> bool:
        """Some applications cache data with `SETNX` and `EXPIRE`, and rely on the default policy to evict it. So
        this policy stops taking such strings as locks when locks fill half of its quota."""
        usage, quota = self._lines.usage, self.protected_quota
        has_room = 2 * usage.lines[LOCK] < quota("lines_max") and 2 * usage.bytes[LOCK] < quota("bytes_max")
        return has_room or self.policy is not DEFAULT_POLICY

    def _make_room(self, context: ApplyContext) -> None:
        """Starts the eviction for the lines that this entry has written."""
        is_settling = self.large is not None and not self._is_frozen
        if context.version >= POLICIES_SINCE and not (is_settling and self._spared_from):
            self._spared_from = context.index
        self._evict(context)

    def _evict(self, context: ApplyContext) -> None:
        """Evicts lines in LRU order until the store is within its limits or the entry's budget is used up.

        Never evicts the last line that is evictable. An entry that has no line changes left still evicts as many
        lines as it added. Otherwise a few clients whose writes use up all line changes could overfill the store, and
        the writes of all other clients would be rejected.
        """
        while self._is_over():
            self._is_spent = not self._evictable or self._line_changes_left <= 0
            if not self._evictable or (self._is_spent and self._net_added <= 0):
                return
            self._evictable -= 1
            self._evicted += 1
            self._net_added -= 1
            line = self._lines.next_to_evict(self.policy, self._spared_from)
            # If the large commit has replaced this line, clients must not be told that its key was evicted.
            is_replaced = isinstance(self.unsettled.get(line.key), Written)
            self._drop(context, line, "move" if is_replaced else "evict")
            if line.category in PERMANENT_CATEGORIES and self.policy is DEFAULT_POLICY and not is_replaced:
                context.events.append((PERMANENT_EVICTED_TOPIC, None))

    def _is_over(self, spare_bytes: int = 0, spare_lines: int = 0) -> bool:
        """Returns whether the store exceeds a limit by more than the given margin and has a line to evict."""
        count, limit = self._lines.length, self._limit
        if self.large is not None and self.unsettled:
            # The large commit may add its lines before it removes others. That must not cause evictions.
            freed_lines, freed_bytes = self.large.progress.growth.net_freed()
            spare_lines, spare_bytes = spare_lines + freed_lines, spare_bytes + freed_bytes
        counted_bytes = self._lines.bytes + self._tag_bytes * self._tags.live_count
        is_over = counted_bytes > limit["bytes_max"] + spare_bytes or count > limit["lines_max"] + spare_lines
        return is_over and self._lines.count_evictable(self.policy) > 1

    def _is_eviction_behind(self) -> bool:
        """Returns whether the store is so overfull that writes must be rejected. Call this only if `_is_spent`."""
        # With unlimited line changes (before log version 8), eviction keeps up with the line count, so it gets no
        # margin.
        spare_lines = 0 if self._line_changes_left == inf else self._limit["lines_max"] // OVERSHOOT_DIVISOR
        return self._is_over(self._limit["bytes_max"] // OVERSHOOT_DIVISOR, spare_lines)

    def _set_eviction(self, context: ApplyContext, command: SetEviction) -> dict[str, Any]:
        policy = POLICIES.get(command.policy)
        if policy is not None and not (command.is_initial and self.is_policy_set):
            # An application may set its policy at each start. That must not move the reserve.
            if policy is not self.policy:
                self._admission.lowest = {}
            self.policy, self.is_policy_set = policy, True
        return {"ok": True, "policy": self.policy.name}

    def protected_usage(self) -> tuple[int, int]:
        """Returns the number and the bytes of the lines that the policy never evicts."""
        return counted(self._lines.usage.total(self.policy.protects), self._tags.live_count)

    def protected_quota(self, limit: str) -> int:
        return self.policy.quota(self._limit[limit])
