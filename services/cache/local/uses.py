"""Makes reads without a log entry count for eviction.

All replicas must evict the same lines, so only a log entry can change the LRU order. A node therefore records the
keys that it reads, and reports them in `MarkUsed` entries while the cache is nearly full. No read waits for that.

A read of a line in the newest quarter of the order is not recorded, as in InnoDB's buffer pool. That quarter ends
early if it has half of the bytes. So a hot key is reported rarely, however often it is read. But each report makes
the other lines older, and reads of all keys would keep each other in the log. Reports therefore spend a *credit* of
keys, which writes and time earn.
"""

import asyncio
from collections.abc import Iterable, Sequence
from itertools import islice

from mufakat_server.common.structures.large_dict import PART_MASK
from mufakat_server.common.system.runtime import Background
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import DROPPED_TOPIC
from mufakat_server.services.base.replicated.envelope import propose

from ..replica import CacheReplica
from ..replicated.commands import KEYS_MAX, MarkUsed
from ..replicated.eviction import is_fuller_than
from ..replicated.eviction_policies import CATEGORIES
from ..replicated.line import Line, Transition
from ..replicated.room import eviction_bytes
from ..replicated.store import TRANSITION_TOPIC
from ..replicated.tables.lru_order import NEWEST_DIVISOR

#: Reads are recorded, and reported, while the cache uses more than these shares of a limit. An earlier read could
#: extend the life of a line by little.
RECORDING_SHARE, REPORTING_SHARE = 1 / 4, 7 / 8
#: Maximum number of unreported keys. Beyond that, the node forgets its oldest reads.
UNREPORTED_MAX = 100_000
#: The credit that a changed line and a pulse earn.
CREDIT_PER_CHANGE, CREDIT_PER_PULSE = 4, 250
#: A report ends at the key with which its keys reach this total length.
REPORT_CHARACTERS_MAX = 256 << 10
#: The pause after a report that is not full. It limits the number of entries.
REPORT_PAUSE_S = 0.02
#: The horizons are computed at each pulse, and earlier if `1 / REVIEWS_PER_TURNOVER` of the lines have changed, or
#: that share of the byte limit was written.
REVIEWS_PER_TURNOVER = 16
#: Fewer changes do not cause a review, so that a nearly empty cache does not have one after each write.
REVIEW_CHANGES_MIN = 32

_NO_HORIZONS = [0 for _ in CATEGORIES]


class Uses:
    """The reads of one node that the LRU order does not show yet."""

    def __init__(self) -> None:
        #: For each category, the highest `Line.touched` of the lines whose reads are recorded.
        self.horizons = _NO_HORIZONS
        #: Key -> `Line.touched` at its last read, oldest read first. The lines own the strings.
        self.unreported: dict[str, int] = {}

    def record(self, lines: Iterable[Line | None]) -> None:
        """Records a read of these lines."""
        for line in lines:
            if line is not None and line.touched <= self.horizons[line.category]:
                self.unreported.pop(line.key, None)
                self.unreported[line.key] = line.touched


class UseReporter:
    """Keeps the horizons of `uses` current, and reports its keys."""

    def __init__(self, node: CacheReplica, uses: Uses, background: Background) -> None:
        self._node = node
        self._uses = uses
        self._background = background
        self._reviewed_index = self._changes_until_review = self._bytes_until_review = 0
        self._largest_value_bytes = 0
        self._credit = UNREPORTED_MAX
        self._is_reporting = False
        node.on_pulse(self._on_pulse)
        node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        node.subscribe(DROPPED_TOPIC, lambda _: uses.unreported.clear())

    def _on_pulse(self) -> None:
        self._credit += CREDIT_PER_PULSE
        self._review()

    def _on_transitions(self, transitions: Sequence[Transition]) -> None:
        if unreported := self._uses.unreported:
            for transition in transitions:
                if transition.key in unreported:
                    del unreported[transition.key]
        self._credit += CREDIT_PER_CHANGE * len(transitions)
        self._changes_until_review -= len(transitions)
        if transitions and (machine := self._node.machine).has_state:
            # Estimate the written bytes from the first line. `parts` omits collections, whose writes are small.
            key = transitions[0].key
            if (line := machine.inner.store.lines.parts[hash(key) & PART_MASK].get(key)) is not None:
                self._bytes_until_review -= len(line.value) * len(transitions)
                self._largest_value_bytes = max(self._largest_value_bytes, len(line.value))
        if self._changes_until_review <= 0 or self._bytes_until_review <= 0:
            self._review()

    def _review(self) -> None:
        node, unreported = self._node, self._uses.unreported
        if self._reviewed_index != node.applied_index() and node.machine.has_state:
            self._reviewed_index, store = node.applied_index(), node.machine.inner.store
            is_recording = is_fuller_than(store, RECORDING_SHARE)
            self._uses.horizons = store.lines.horizons(store.policy) if is_recording else _NO_HORIZONS
            turnover = store.lines.count_next_tier(store.policy)
            self._changes_until_review = max(REVIEW_CHANGES_MIN, turnover // REVIEWS_PER_TURNOVER)
            self._bytes_until_review = eviction_bytes(store) // REVIEWS_PER_TURNOVER
        if not unreported:
            return
        store = node.machine.inner.store
        self._credit = min(self._credit, store.lines.length)
        # A late report ranks its keys above the values that were written since their read. So few keys may wait.
        kept = max(store.lines.length // NEWEST_DIVISOR, self._credit if self._is_report_due() else 0)
        for key in list(islice(unreported, max(0, len(unreported) - min(kept, UNREPORTED_MAX)))):
            del unreported[key]
        if not self._is_reporting and self._is_report_due():
            self._is_reporting = True
            self._background.start("report the used keys", self._report())

    def _is_report_due(self) -> bool:
        if not self._uses.unreported or not self._credit:
            return False
        store = self._node.machine.inner.store
        # Very large values cause evictions although the cache never gets nearly full.
        largest_share = self._largest_value_bytes / max(1, eviction_bytes(store))
        return is_fuller_than(store, min(REPORTING_SHARE, 1 - 2 * largest_share))

    async def _report(self) -> None:
        try:
            while self._is_report_due():
                if keys := self._take_keys():
                    await propose(self._node, MarkUsed(keys))
                await asyncio.sleep(REPORT_PAUSE_S if len(self._uses.unreported) < KEYS_MAX else 0)
        except RaftError:
            # The report is not repeated. The next read of a key records it again.
            pass
        finally:
            self._is_reporting = False

    def _take_keys(self) -> tuple[str, ...]:
        """Removes the keys of one report. The latest reads go first, because they include the hot keys."""
        unreported, store = self._uses.unreported, self._node.machine.inner.store
        keys, characters = [], 0
        for _ in range(min(KEYS_MAX, self._credit, len(unreported))):
            key, touched = unreported.popitem()
            # Another node may have reported the key since the read.
            if (line := store.line(key)) is not None and line.touched == touched:
                keys.append(key)
                characters += len(key)
                if characters >= REPORT_CHARACTERS_MAX:
                    break
        self._credit -= len(keys)
        return tuple(keys)
