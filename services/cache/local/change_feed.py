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
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Literal

from msgspec import Struct

from mufakat_server.common.loop_budget import LoopBudget
from mufakat_server.common.telemetry.metric_families import Counter
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.line import Transition
from ..replicated.store import TRANSITION_TOPIC

#: Number of changes that are kept for clients that resume a watch.
HISTORY_MAX = 10_000
#: Maximum number of unread changes per watcher.
BUFFER_MAX = 10_000
#: Maximum total length of the keys in the history, and in each watcher's buffer. Only keys over 4 KiB can reach it.
KEY_CHARACTERS_MAX = 48 << 20
#: Maximum number of watched changes that have not been distributed to their watchers yet.
UNDELIVERED_MAX = 100_000
#: Maximum deliveries (one change to one watcher) before yielding to the event loop. This takes 1 to 2 ms.
DELIVERED_PER_SLICE_MAX = 5_000
#: Maximum number of events that are encoded for clients before yielding to the event loop. This takes 1 to 2 ms.
EVENTS_PER_SLICE_MAX = 200
#: A batch of events ends when its keys have this total length, so that it fits into the buffer of a stream.
TAKEN_CHARACTERS_MAX = 64 << 10
#: Maximum number of watchers per node.
WATCHERS_MAX = 500

#: `(log index, number of the change within the entry)`.
Position = tuple[int, int]
#: A change number that sorts after all changes of an entry.
LAST_NUMBER = 2**63 - 1

GapReason = Literal["slow", "history", "snapshot", "future"]


class Change(Struct, frozen=True, gc=False):
    position: Position
    transition: Transition


class Gap(Struct, frozen=True):
    """Changes up to and including `position` may have been missed."""

    position: Position
    reason: GapReason


class Watcher:
    """One client's subscription and its unread changes. Created by `Changes.watch`."""

    def __init__(self, key: str | None, prefix: str, after: Position) -> None:
        self.key = key
        self.prefix = prefix
        #: The watch starts after this position. The client has the earlier changes or did not request them.
        self.after = after
        #: The position of the last change that was buffered, or `after` at first. `offer` ignores changes up to it.
        self.offered = after
        #: The error that ended the watch.
        self.ended: RaftError | None = None
        self._waiting: deque[Change] = deque()
        self._characters = 0
        self._gap: Gap | None = None
        self._news: asyncio.Future[None] | None = None

    def begin(self, after: Position) -> None:
        self.after = self.offered = after
        self._waiting.clear()
        self._characters = 0
        self._gap = None

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= BUFFER_MAX or self._characters >= KEY_CHARACTERS_MAX

    def wants(self, key: str) -> bool:
        return key == self.key if self.key is not None else key.startswith(self.prefix)

    def offer(self, change: Change) -> None:
        if change.position <= self.offered:
            # Skip a duplicate. The client already got this change, from the history or from another node.
            return
        self.offered = change.position
        self._waiting.append(change)
        self._characters += len(change.transition.key)
        self.wake()

    def report_gap(self, position: Position, reason: GapReason) -> None:
        """Discards the unread changes and reports a gap up to `position` instead."""
        self._waiting.clear()
        self._characters = 0
        self._gap = Gap(max(position, self.after), reason)
        self.offered = max(self.offered, position)
        self.wake()

    def end(self, error: RaftError) -> None:
        self.ended = error
        self.wake()

    def wake(self) -> None:
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    @property
    def size(self) -> int:
        return len(self._waiting)

    def take(self, limit: int) -> list[Change | Gap]:
        """Removes and returns the next unread items in order, up to the given number."""
        items: list[Change | Gap] = []
        if self._gap is not None:
            items.append(self._gap)
            self._gap = None
        characters = 0
        while self._waiting and len(items) < limit and characters < TAKEN_CHARACTERS_MAX:
            characters += len(self._waiting[0].transition.key)
            items.append(self._waiting.popleft())
        self._characters -= characters
        return items

    async def wait_for_changes(self, timeout_s: float) -> bool:
        """Waits until an item is available or the watch has ended. Returns False on timeout."""
        if self.ended or self._gap is not None or self._waiting:
            return True
        self._news = asyncio.get_running_loop().create_future()
        try:
            async with asyncio.timeout(timeout_s):
                await self._news
        except TimeoutError:
            return False
        finally:
            self._news = None
        return True


class Changes:
    """The history of changes and all watchers of one node."""

    def __init__(self, node: Replica, gaps: Counter) -> None:
        self._node = node
        self._gaps = gaps
        #: Recent changes. Each item is a *run* from one log entry: `(number of the first change, changes, total
        #: length of their keys)`.
        self._history: deque[tuple[int, Sequence[Transition], int]] = deque()
        self._history_changes = self._history_characters = 0
        #: The history contains every change after this position.
        self._kept_after: Position = (node.applied_index(), LAST_NUMBER)
        self._last: Position = self._kept_after
        self._by_key: dict[str, list[Watcher]] = {}
        self._by_prefix: dict[str, list[Watcher]] = {}
        #: The lengths of the prefixes in `_by_prefix`.
        self._prefix_lengths: frozenset[int] = frozenset()
        self._count = 0
        #: Limits the work that all watches together do in one iteration of the event loop.
        self.loop_budget = LoopBudget(EVENTS_PER_SLICE_MAX)
        #: Watched changes that wait for `_deliver`, oldest first.
        self._undelivered: deque[Change] = deque()
        self._is_scheduled = False
        node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._on_closed)
        node.subscribe(UNAVAILABLE_TOPIC, self._end)

    def __len__(self) -> int:
        return self._count

    def now(self) -> Position:
        """Returns the position after the last entry that this node has applied."""
        return (self._node.applied_index(), LAST_NUMBER)

    def watch(self, *, key: str | None, prefix: str, since: Position | None) -> Watcher:
        """Registers a watcher for one key, or for all keys with `prefix`. The caller must later call `leave`.

        The watch starts after the position `since`, or at the current position if `since` is None.

        Raises:
            ApiError: 429 if this node has too many watchers.
        """
        if len(self) >= WATCHERS_MAX:
            raise refused("quota", f"This node already has {WATCHERS_MAX} watchers; try another node.")
        now = self.now()
        watcher = Watcher(key, prefix, now if since is None else since)
        if since is not None and since < self._kept_after:
            self._report_gap(watcher, now, "history")
        elif since is not None and since < now:
            for number, transitions, _ in self._history:
                for change in _changes(number, transitions, watcher.wants):
                    self._offer(watcher, change)
            watcher.offered = max(since, self._last)
        self._join(watcher)
        if self._node.closed is not None:
            watcher.end(self._node.closed)
        return watcher

    def _join(self, watcher: Watcher) -> None:
        self._count += 1
        table, name = self._slot_of(watcher)
        table.setdefault(name, []).append(watcher)
        self._prefix_lengths = frozenset(map(len, self._by_prefix))

    def _slot_of(self, watcher: Watcher) -> tuple[dict[str, list[Watcher]], str]:
        return (self._by_prefix, watcher.prefix) if watcher.key is None else (self._by_key, watcher.key)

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
            self._report_gap(watcher, watcher.after, "future")

    def leave(self, watcher: Watcher) -> None:
        self._count -= 1
        table, name = self._slot_of(watcher)
        table[name].remove(watcher)
        if not table[name]:
            del table[name]
        self._prefix_lengths = frozenset(map(len, self._by_prefix))

    def _watchers(self) -> Iterator[Watcher]:
        for watchers in (*self._by_key.values(), *self._by_prefix.values()):
            yield from watchers

    def _watchers_of(self, key: str) -> Iterator[list[Watcher]]:
        """Yields the lists of watchers of `key`. Needs one lookup per prefix length, not one per watcher."""
        if key in self._by_key:
            yield self._by_key[key]
        for length in self._prefix_lengths:
            of_prefix = self._by_prefix.get(key[:length]) if length <= len(key) else None
            if of_prefix is not None:
                yield of_prefix

    def _is_watched(self, key: str) -> bool:
        return next(self._watchers_of(key), None) is not None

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
        if self._count:
            self._queue([*_changes(number, transitions, self._is_watched)])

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
        if len(self._undelivered) > UNDELIVERED_MAX:
            self._undelivered.clear()
            for watcher in self._watchers():
                self._report_gap(watcher, self._last, "slow")
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def _deliver(self) -> None:
        """Delivers one batch of queued changes, oldest first, and schedules the next batch."""
        self._is_scheduled = False
        delivered = 0
        while self._undelivered and delivered < DELIVERED_PER_SLICE_MAX:
            change = self._undelivered.popleft()
            delivered += 1
            for watchers in self._watchers_of(change.transition.key):
                delivered += len(watchers)
                for watcher in watchers:
                    self._offer(watcher, change)
        if self._undelivered:
            self._schedule()
        elif self._node.closed is not None:
            self._end(self._node.closed)

    def _offer(self, watcher: Watcher, change: Change) -> None:
        if watcher.is_full:
            self._report_gap(watcher, change.position, "slow")
        else:
            watcher.offer(change)

    def _on_restored(self, snapshot: SnapshotMeta) -> None:
        """Reports a gap after a snapshot was installed, because the changes that it covers are unknown."""
        self._history.clear()
        self._history_changes = self._history_characters = 0
        self._undelivered.clear()
        self._last = self._kept_after = (snapshot.index, LAST_NUMBER)
        for watcher in self._watchers():
            if watcher.after < self._kept_after:
                self._report_gap(watcher, self._kept_after, "snapshot")

    def _report_gap(self, watcher: Watcher, position: Position, reason: GapReason) -> None:
        self._gaps.add()
        watcher.report_gap(position, reason)

    def _on_closed(self, error: RaftError) -> None:
        """Ends all watches. If changes are still queued, `_deliver` ends the watches after it has delivered them."""
        if not self._undelivered:
            self._end(error)

    def _end(self, error: RaftError) -> None:
        for watcher in self._watchers():
            watcher.end(error)


def _changes(number: int, transitions: Sequence[Transition], is_watched: Callable[[str], bool]) -> Iterator[Change]:
    """Yields the watched changes of a run of transitions. `number` is the change number of the first transition."""
    for ordinal, transition in enumerate(transitions, number):
        if is_watched(transition.key):
            yield Change((transition.index, ordinal), transition)
