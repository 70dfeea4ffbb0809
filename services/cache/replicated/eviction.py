"""Applies the rules of `admission` to the store, and makes room for the writes that pass them."""

from collections.abc import Iterable, Sequence
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext

from .admission import Growth, counted
from .commands import STORING, SetEviction
from .eviction_policies import DEFAULT_POLICY, LOCK, POLICIES, POLICIES_SINCE
from .large_commit_state import Written
from .limits import LINE_OVERHEAD_BYTES, LINE_TAG_OVERHEAD_BYTES, TAG_OVERHEAD_BYTES
from .line import Line
from .snapshots import SnapshotStore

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
