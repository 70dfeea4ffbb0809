"""Makes reads without a log entry count for eviction.

All replicas must evict the same lines, so only a log entry can change the LRU order. A node therefore records the
keys that it reads, and reports them in `MarkUsed` entries while the cache is nearly full. No read waits for that.

A read of a line in the newest quarter of the order is not recorded, as in InnoDB's buffer pool. So a hot key is
reported about four times while the cache's content is replaced once, however often it is read.
"""

import asyncio
from collections.abc import Iterable, Sequence
from contextlib import suppress
from itertools import islice

from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.hooks import DROPPED_TOPIC
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.commands import KEYS_MAX, MarkUsed
from ..replicated.eviction import is_nearly_full
from ..replicated.eviction_policies import CATEGORIES
from ..replicated.line import Line, Transition
from ..replicated.machine import CacheMachine
from ..replicated.store import TRANSITION_TOPIC

#: Maximum number of unreported keys. Beyond that, the node forgets the keys that it recorded first.
UNREPORTED_MAX = 100_000
#: A report ends at the key with which its keys reach this total length.
REPORT_CHARACTERS_MAX = 256 << 10
#: The pause after a report that is not full. It limits the number of entries.
REPORT_PAUSE_S = 0.02
#: The horizons are computed at each pulse, and earlier if `1 / REVIEWS_PER_TURNOVER` of the lines have changed.
REVIEWS_PER_TURNOVER = 16
#: Fewer changes do not cause a review, so that a nearly empty cache does not have one after each write.
REVIEW_CHANGES_MIN = 32


class Uses:
    """The reads of one node that the LRU order does not show yet."""

    def __init__(self) -> None:
        #: For each category, the highest `Line.touched` of the lines whose reads are recorded.
        self.horizons = [0 for _ in CATEGORIES]
        #: Key -> `Line.touched` at the read. The strings belong to the lines, so long keys take no extra memory.
        self.unreported: dict[str, int] = {}

    def record(self, lines: Iterable[Line | None]) -> None:
        """Records a read of these lines. `Coherence.hit` inlines this."""
        for line in lines:
            if line is not None and line.touched <= self.horizons[line.category]:
                self.unreported[line.key] = line.touched


class UseReporter:
    """Keeps the horizons of `uses` current, and reports its keys."""

    def __init__(self, node: Replica[CacheMachine], uses: Uses, background: Background) -> None:
        self._node = node
        self._uses = uses
        self._background = background
        self._reviewed_index = self._changes_until_review = 0
        self._is_reporting = False
        node.on_pulse(self._review)
        node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        node.subscribe(DROPPED_TOPIC, lambda _: uses.unreported.clear())

    def _on_transitions(self, transitions: Sequence[Transition]) -> None:
        if unreported := self._uses.unreported:
            for transition in transitions:
                if transition.key in unreported:
                    del unreported[transition.key]
        self._changes_until_review -= len(transitions)
        if self._changes_until_review <= 0:
            self._review()

    def _review(self) -> None:
        node, unreported = self._node, self._uses.unreported
        if self._reviewed_index != node.applied_index() and node.machine.has_state:
            self._reviewed_index, store = node.applied_index(), node.machine.inner.store
            self._uses.horizons = store.lines.horizons(store.policy)
            turnover = store.lines.count_next_tier(store.policy)
            self._changes_until_review = max(REVIEW_CHANGES_MIN, turnover // REVIEWS_PER_TURNOVER)
        if not unreported:
            return
        for key in list(islice(unreported, max(0, len(unreported) - UNREPORTED_MAX))):
            del unreported[key]
        if not self._is_reporting and self._is_report_due():
            self._is_reporting = True
            self._background.start("report the used keys", self._report())

    def _is_report_due(self) -> bool:
        machine, has_keys = self._node.machine, bool(self._uses.unreported)
        return has_keys and machine.version >= MarkUsed.SINCE and is_nearly_full(machine.inner.store)

    async def _report(self) -> None:
        # A failed report is not repeated. The next read of a key records it again.
        with suppress(RaftError):
            while self._is_report_due():
                if keys := self._take_keys():
                    await propose(self._node, MarkUsed(keys))
                await asyncio.sleep(REPORT_PAUSE_S if len(self._uses.unreported) < KEYS_MAX else 0)
        self._is_reporting = False

    def _take_keys(self) -> tuple[str, ...]:
        """Removes the keys of one report. Omits the lines that an entry has used since their read."""
        unreported, store = self._uses.unreported, self._node.machine.inner.store
        keys, characters = [], 0
        for key in list(islice(unreported, KEYS_MAX)):
            touched, line = unreported.pop(key), store.line(key)
            if line is not None and line.touched == touched:
                keys.append(key)
                characters += len(key)
                if characters >= REPORT_CHARACTERS_MAX:
                    break
        return tuple(keys)
