"""Keeps the recent changes of the cache in log order, and delivers them to the watchers at this node.

Watchers never delay the state machine. Applying a log entry only records its changes (`Transition`), at a cost that
does not depend on the number of watchers. `_deliver` distributes the changes later, in bounded batches.

Changes are stored in two bounded buffers. The history covers all keys, so that a client can resume a watch. Each
watcher also has a buffer of unread changes. A `Gap` tells a watcher that it may have missed changes. That happens if
it reads too slowly, if it resumes from a position that is too old or never existed, or if a snapshot is installed.

The position `124-2` means the third change of log entry 124. Positions are the same on all nodes, so a client can
resume at another node.
"""

import asyncio
from bisect import bisect_left, bisect_right, insort
from collections import deque
from collections.abc import Iterator, Sequence
from itertools import chain
from operator import attrgetter
from sys import getsizeof
from typing import Literal
from weakref import WeakValueDictionary

from msgspec import Struct

from mufakat_server.common.loop_budget import LoopBudget
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.telemetry.metric_families import Counter
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.watches import Unread, Watch, Watches
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.line import Transition
from ..replicated.store import TRANSITION_TOPIC

#: Number of changes that are kept for clients that resume a watch.
HISTORY_MAX = 10_000
#: Maximum number of unread changes per watcher.
BUFFER_MAX = 10_000
#: Maximum total length of the keys in the history, and in the undelivered changes.
KEY_CHARACTERS_MAX = 48 << 20
#: Maximum number of watched changes that have not been distributed to their watchers yet.
UNDELIVERED_MAX = 100_000
#: Maximum deliveries (one change to one watcher) before yielding to the event loop. This takes a few ms.
DELIVERED_PER_SLICE_MAX = 2_000
#: A batch of events ends when its keys have this total length, so that it fits into the buffer of a stream.
TAKEN_CHARACTERS_MAX = 64 << 10
#: Memory of an unread change without its key, rounded up.
CHANGE_BYTES = 550
#: The sorted copy of the history is dropped after this many further changes.
UNSORTED_MAX = 1_000

#: `(log index, number of the change within the entry)`.
Position = tuple[int, int]
#: A change number that sorts after all changes of an entry.
LAST_NUMBER = 2**63 - 1

#: Changes of one log entry: `(number of the first change, changes, total length of their keys)`.
Run = tuple[int, Sequence[Transition], int]

_key_of = attrgetter("transition.key")

GapReason = Literal["slow", "history", "snapshot", "future"]


class Change(Struct, frozen=True, gc=False):
    position: Position
    transition: Transition


class Gap(Struct, frozen=True):
    """Changes up to and including `position` may have been missed."""

    position: Position
    reason: GapReason


class Watcher(Watch[Change]):
    """One client's subscription and its unread changes. Created by `Changes.watch`."""

    __slots__ = ("_gap", "_gaps", "after", "key", "offered", "prefix")

    def __init__(self, watches: Watches, gaps: Counter, key: str | None, prefix: str, after: Position) -> None:
        super().__init__(watches, key, prefix)
        self.key = key
        self.prefix = prefix
        #: The watch starts after this position. The client has the earlier changes or did not request them.
        self.after = after
        #: The position of the last change that was buffered, or `after` at first. `offer` ignores changes up to it.
        self.offered = after
        self._gap: Gap | None = None
        self._gaps = gaps

    def begin(self, after: Position) -> None:
        self.after = self.offered = after
        self.clear()
        self._gap = None

    @property
    def has_news(self) -> bool:
        return self._gap is not None or self.size > 0

    def wants(self, key: str) -> bool:
        return key == self.key if self.key is not None else key.startswith(self.prefix)

    def offer(self, change: Unread[Change]) -> None:
        position = change.item.position
        if position <= self.offered:
            # Skip a duplicate. The client already got this change, from the history or from another node.
            return
        self.offered = position
        if self.size >= BUFFER_MAX:
            self.on_overflow()
        else:
            self.add(change)

    def on_overflow(self) -> None:
        self.report_gap(self.offered, "slow")

    def report_gap(self, position: Position, reason: GapReason) -> None:
        """Discards the unread changes and reports a gap up to `position` instead."""
        self._gaps.add()
        self.clear()
        self._gap = Gap(max(position, self.after), reason)
        self.offered = max(self.offered, position)
        self.wake()

    def take(self, limit: int, until: Position = (LAST_NUMBER, LAST_NUMBER)) -> list[Change | Gap]:
        """Removes and returns up to `limit` unread items in order. Leaves those after the position `until`."""
        items: list[Change | Gap] = []
        if self._gap is not None:
            if self._gap.position > until:
                # The gap may keep growing, so report its first part.
                return [Gap(until, self._gap.reason)]
            items.append(self._gap)
            self._gap = None
        characters = 0
        while len(items) < limit and characters < TAKEN_CHARACTERS_MAX:
            if (change := self.oldest) is None or change.position > until:
                break
            characters += len(change.transition.key)
            items.append(self.pop())
        return items


class _Prefixes:
    """The watchers of each prefix. Finding those of a key takes one lookup per prefix length, not one per watcher."""

    def __init__(self) -> None:
        self.watchers: dict[str, dict[Watcher, None]] = {}
        #: The number of watchers for each prefix length, and these lengths in order.
        self._counts: dict[int, int] = {}
        self._lengths: list[int] = []

    def add(self, watcher: Watcher) -> None:
        self.watchers.setdefault(watcher.prefix, {})[watcher] = None
        length = len(watcher.prefix)
        if length not in self._counts:
            insort(self._lengths, length)
        self._counts[length] = self._counts.get(length, 0) + 1

    def remove(self, watcher: Watcher) -> None:
        _remove(self.watchers, watcher.prefix, watcher)
        length = len(watcher.prefix)
        self._counts[length] -= 1
        if not self._counts[length]:
            del self._counts[length], self._lengths[bisect_left(self._lengths, length)]

    def of(self, key: str) -> list[dict[Watcher, None]]:
        lengths = self._lengths[: bisect_right(self._lengths, len(key))]
        return [self.watchers[prefix] for length in lengths if (prefix := key[:length]) in self.watchers]


class _SortedHistory:
    """A copy of the history, sorted by key. When a node fails, thousands of watches resume at the other nodes.
    Without this copy, each of them would read the whole history."""

    def __init__(self, runs: Sequence[Run]) -> None:
        changes = [change for number, transitions, _ in runs for change in _changes(number, transitions)]
        self._sorted = sorted(changes, key=_key_of)
        #: The changes since the copy was made.
        self.unsorted: list[Change] = []

    def missed_by(self, watcher: Watcher) -> list[Change]:
        name = watcher.prefix if watcher.key is None else watcher.key
        first = bisect_left(self._sorted, name, key=_key_of)
        end = bisect_left(self._sorted, True, first, key=lambda change: not watcher.wants(change.transition.key))
        found = self._sorted[first:end] + [each for each in self.unsorted if watcher.wants(each.transition.key)]
        return sorted((each for each in found if each.position > watcher.after), key=attrgetter("position"))


class Changes:
    """The history of changes and all watchers of one node."""

    def __init__(self, node: Replica, gaps: Counter, settings: Settings) -> None:
        self._node = node
        self._gaps = gaps
        self.watches = Watches(settings)
        #: Recent changes, oldest first.
        self._history: deque[Run] = deque()
        self._sorted_history: _SortedHistory | None = None
        self._history_changes = self._history_characters = 0
        #: The history contains every change after this position.
        self._kept_after: Position = (node.applied_index(), LAST_NUMBER)
        self._last: Position = self._kept_after
        self._by_key: dict[str, dict[Watcher, None]] = {}
        self._by_prefix = _Prefixes()
        #: Lets one watch resume per iteration of the event loop, because it may have missed the whole history.
        self.resuming = LoopBudget(1)
        #: Watchers that resume share their unread changes, so that each counts only once against the limit.
        self._unread_at: WeakValueDictionary[Position, Unread[Change]] = WeakValueDictionary()
        #: No node can still serve a value from before this log index, even if its release is unknown here.
        self.outlasted_index = 0
        #: Watched changes that wait for `_deliver`, oldest first, and the total length of their keys.
        self._undelivered: deque[Change] = deque()
        self._undelivered_characters = 0
        #: The first of these changes and the watchers that still lack it, if its delivery has begun.
        self._delivering: Unread[Change] | None = None
        self._receivers: dict[Watcher, None] = {}
        self._is_scheduled = False
        node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._on_closed)
        node.subscribe(UNAVAILABLE_TOPIC, self._end)

    def __len__(self) -> int:
        return self.watches.count

    def now(self) -> Position:
        """Returns the position after the last entry that this node has applied."""
        return (self._node.applied_index(), LAST_NUMBER)

    def watch(self, *, key: str | None, prefix: str, since: Position | None) -> Watcher:
        """Registers a watcher for one key, or for all keys with `prefix`. The caller must later call `leave`.

        The watch starts after the position `since`, or at the current position if `since` is None.

        Raises:
            ApiError: 429 if this node has too many watchers.
        """
        now = self.now()
        watcher = Watcher(self.watches, self._gaps, key, prefix, now if since is None else since)
        if since is not None and since < self._kept_after:
            watcher.report_gap(now, "history")
        elif since is not None and since < now:
            for change in self._missed_by(watcher):
                watcher.offer(self._unread(change))
            watcher.offered = max(since, self._last)
        if key is None:
            self._by_prefix.add(watcher)
        else:
            self._by_key.setdefault(key, {})[watcher] = None
        if self._node.closed is not None:
            watcher.end(self._node.closed)
        return watcher

    def _missed_by(self, watcher: Watcher) -> list[Change]:
        if self._sorted_history is None:
            self._sorted_history = _SortedHistory(self._history)
        return self._sorted_history.missed_by(watcher)

    def _unread(self, change: Change) -> Unread[Change]:
        unread = self._unread_at.get(change.position)
        if unread is None:
            size = CHANGE_BYTES + getsizeof(change.transition.key)
            unread = self._unread_at[change.position] = Unread(self.watches, change, size)
        return unread

    def begin(self, watcher: Watcher) -> None:
        """Starts the watcher at the current position. Call this only after a ReadIndex round has shown that this
        node is up to date. A node that is still replaying its log would report old changes to the watcher as new."""
        watcher.begin(self.now())

    def is_ahead(self, watcher: Watcher) -> bool:
        """Returns whether the watch starts at a position that this node has not applied.

        The position may come from a node that is further ahead, or from a log that no longer exists.
        """
        return watcher.after > self.now()

    def check_position(self, watcher: Watcher) -> None:
        """Restarts the watcher with a gap if its position is still ahead of this node.

        Call this after a ReadIndex round. By then, this node has applied every change that the client can have seen
        at another node. A position that is still ahead therefore does not exist in this log.
        """
        if self.is_ahead(watcher):
            self.begin(watcher)
            watcher.report_gap(watcher.after, "future")

    def leave(self, watcher: Watcher) -> None:
        watcher.close()
        self._receivers.pop(watcher, None)
        if watcher.key is None:
            self._by_prefix.remove(watcher)
        else:
            _remove(self._by_key, watcher.key, watcher)

    def _watchers(self) -> Iterator[Watcher]:
        return chain(*self._by_key.values(), *self._by_prefix.watchers.values())

    def _watchers_of(self, key: str) -> list[dict[Watcher, None]]:
        found = self._by_prefix.of(key)
        return [self._by_key[key], *found] if key in self._by_key else found

    def _on_transitions(self, transitions: Sequence[Transition]) -> None:
        index, number = self._last
        number = number + 1 if transitions[0].index == index else 0
        self._last = transitions[0].index, number + len(transitions) - 1
        characters = 0
        for transition in transitions:
            characters += len(transition.key)
        self._history.append((number, transitions, characters))
        self._history_changes += len(transitions)
        self._history_characters += characters
        self._forget_oldest()
        if self._sorted_history is not None:
            self._sorted_history.unsorted += _changes(number, transitions)
            if len(self._sorted_history.unsorted) > UNSORTED_MAX:
                self._sorted_history = None
        if self.watches.count:
            self._queue([each for each in _changes(number, transitions) if self._watchers_of(each.transition.key)])

    def _forget_oldest(self) -> None:
        """Trims the history to its limits. A run stays in memory until all its changes are too old."""
        while (past := self._history_changes - HISTORY_MAX) > 0 or self._history_characters > KEY_CHARACTERS_MAX:
            number, oldest, characters = self._history[0]
            if past > len(oldest) or self._history_characters > KEY_CHARACTERS_MAX:
                past = len(oldest)
            self._kept_after = oldest[0].index, number + past - 1
            if past < len(oldest):
                return
            self._history.popleft()
            self._history_changes -= len(oldest)
            self._history_characters -= characters

    def _queue(self, changes: Sequence[Change]) -> None:
        """Queues the changes for `_deliver`. If the queue overflows, all watchers get a gap instead."""
        if not changes:
            return
        self._undelivered.extend(changes)
        self._undelivered_characters += sum(map(len, map(_key_of, changes)))
        if len(self._undelivered) > UNDELIVERED_MAX or self._undelivered_characters > KEY_CHARACTERS_MAX:
            self._drop_undelivered()
            for watcher in self._watchers():
                watcher.report_gap(self._last, "slow")
        self._schedule()

    def _drop_undelivered(self) -> None:
        self._undelivered.clear()
        self._undelivered_characters = 0
        self._delivering, self._receivers = None, {}

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def _deliver(self) -> None:
        """Delivers one batch of queued changes, oldest first, and schedules the next batch."""
        self._is_scheduled = False
        for _ in range(DELIVERED_PER_SLICE_MAX):
            if not self._undelivered:
                break
            key = self._undelivered[0].transition.key
            if self._delivering is None:
                self._delivering = self._unread(self._undelivered[0])
                self._receivers = dict.fromkeys(reversed([*chain(*self._watchers_of(key))]))
            if self._receivers:
                self._receivers.popitem()[0].offer(self._delivering)
            if not self._receivers:
                self._delivering = None
                self._undelivered.popleft()
                self._undelivered_characters -= len(key)
        if self._undelivered:
            self._schedule()
        elif self._node.closed is not None:
            self._end(self._node.closed)

    def _on_restored(self, snapshot: SnapshotMeta) -> None:
        """Reports a gap after a snapshot was installed, because the changes that it covers are unknown."""
        self._history.clear()
        self._history_changes = self._history_characters = 0
        self._sorted_history = None
        self._drop_undelivered()
        self._last = self._kept_after = (snapshot.index, LAST_NUMBER)
        for watcher in self._watchers():
            if watcher.after < self._kept_after:
                watcher.report_gap(self._kept_after, "snapshot")

    def _on_closed(self, error: RaftError) -> None:
        """Ends all watches. If changes are still queued, `_deliver` ends the watches after it has delivered them."""
        if not self._undelivered:
            self._end(error)

    def _end(self, error: RaftError) -> None:
        for watcher in self._watchers():
            watcher.end(error)


def _changes(number: int, transitions: Sequence[Transition]) -> list[Change]:
    """Returns the changes of a run of transitions. `number` is the change number of the first transition."""
    return [Change((transition.index, ordinal), transition) for ordinal, transition in enumerate(transitions, number)]


def _remove(table: dict[str, dict[Watcher, None]], name: str, watcher: Watcher) -> None:
    del table[name][watcher]
    if not table[name]:
        del table[name]
