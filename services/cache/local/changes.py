"""What changed in the cache lately, in the order of the log, and who at this node wants to hear of it.

The rule of this file: hearing of a transition costs the apply a few look-ups, however many watch, and never waits for
anybody. What somebody wants is handed out later, so much at a time (`_deliver`). Changes are kept twice, bounded both
times: the latest of all keys, so that a watcher can go on where it was, and for each watcher what it has not taken
yet. A watcher that is too slow loses what it has not taken and is told so (`Gap`), as one that asks for more than is
kept, or for what never was, or whose node was brought up to date by a snapshot.

A change has a *position*, `index-number`: the log index of its entry, and its place among that entry's changes. Every
node counts alike, so that a watcher can go on at another node.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Literal

from msgspec import Struct

from mufakat_server.common.loop_budget import Turns
from mufakat_server.common.metric_families import Counter
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import CLOSED_TOPIC, RaftNode
from mufakat_server.services.api.errors import refused
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC

#: Changes that are kept for those who go on where they were.
HISTORY_MAX = 10_000
#: Changes that wait for one watcher.
BUFFER_MAX = 10_000
#: Changes that somebody wants and nobody was handed yet.
UNDELIVERED_MAX = 100_000
#: Changes that are handed out before others run, one to each watcher that wants it: a millisecond or two.
DELIVERED_PER_SLICE_MAX = 5_000
#: Events of all streams that are worded before others run: a millisecond or two.
EVENTS_PER_SLICE_MAX = 200
#: Watchers at one node.
WATCHERS_MAX = 500

#: `(index, number)`.
Position = tuple[int, int]
#: Behind every change of its entry.
LAST_NUMBER = 2**63 - 1

#: Why changes were missed.
GapReason = Literal["slow", "history", "snapshot", "future"]


class Change(Struct, frozen=True, gc=False):
    """One transition at its position."""

    position: Position
    transition: Transition


class Gap(Struct, frozen=True):
    """Changes up to and including `position` may be missing here."""

    position: Position
    reason: GapReason


class Watcher:
    """One client's wish and what waits for it. Made by `Changes.watch`."""

    def __init__(self, key: str | None, prefix: str, after: Position) -> None:
        self.key = key
        self.prefix = prefix
        #: Nothing up to here is of interest: the client has it, or has not asked for it.
        self.after = after
        #: Changes up to here were offered, or are not of interest.
        self.offered = after
        #: Why nothing more comes.
        self.ended: RaftError | None = None
        self._waiting: deque[Change] = deque()
        self._gap: Gap | None = None
        self._news: asyncio.Future[None] | None = None

    def begin(self, after: Position) -> None:
        """Nothing up to there is of interest."""
        self.after = self.offered = after
        self._waiting.clear()
        self._gap = None

    @property
    def is_full(self) -> bool:
        return len(self._waiting) >= BUFFER_MAX

    def wants(self, key: str) -> bool:
        return key == self.key if self.key is not None else key.startswith(self.prefix)

    def offer(self, change: Change) -> None:
        """A change that it wants."""
        if change.position <= self.offered:
            # It was in the history, or the client saw it at a node that was ahead of this one.
            return
        self.offered = change.position
        self._waiting.append(change)
        self.wake()

    def lose(self, position: Position, reason: GapReason) -> None:
        """What waits is given up: the client hears of a gap that reaches up to `position`."""
        self._waiting.clear()
        self._gap = Gap(max(position, self.after), reason)
        self.wake()

    def end(self, why: RaftError) -> None:
        self.ended = why
        self.wake()

    def wake(self) -> None:
        if self._news is not None and not self._news.done():
            self._news.set_result(None)

    @property
    def size(self) -> int:
        """How much there is to be told."""
        return len(self._waiting)

    def take(self, most: int) -> list[Change | Gap]:
        """What the client is to be told next, in order, at most so many."""
        told: list[Change | Gap] = []
        if self._gap is not None:
            told.append(self._gap)
            self._gap = None
        while self._waiting and len(told) < most:
            told.append(self._waiting.popleft())
        return told

    async def wait_news(self, timeout_s: float) -> bool:
        """Return once there is something to take, or nothing more to come; False where the time was over before."""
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
    """The latest changes at this node and all its watchers."""

    def __init__(self, node: RaftNode, gaps: Counter) -> None:
        self._node = node
        self._gaps = gaps
        #: Runs of changes, each as the number of its first and the transitions.
        self._history: deque[tuple[int, Sequence[Transition]]] = deque()
        self._history_changes = 0
        #: The history holds every change behind this position.
        self._kept_after: Position = (node.status().applied_index, LAST_NUMBER)
        self._last: Position = self._kept_after
        self._by_key: dict[str, list[Watcher]] = {}
        self._by_prefix: dict[str, list[Watcher]] = {}
        #: How long those prefixes are.
        self._prefix_lengths: frozenset[int] = frozenset()
        self._count = 0
        #: What all streams together may do before others run.
        self.turns = Turns(EVENTS_PER_SLICE_MAX)
        #: Changes that somebody wants, oldest first.
        self._undelivered: deque[Change] = deque()
        self._is_scheduled = False
        node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._on_closed)
        node.subscribe(LEADERLESS_TOPIC, self._end)

    def __len__(self) -> int:
        """Watchers."""
        return self._count

    def now(self) -> Position:
        """Behind everything that this node has applied."""
        return (self._node.status().applied_index, LAST_NUMBER)

    def watch(self, *, key: str | None, prefix: str, since: Position | None) -> Watcher:
        """A watcher of one key, or of all that begin with `prefix`, of what comes from now on or from behind `since`.
        Leave it with `leave`.

        Raises:
            ApiError: 429, too many watch at this node.
        """
        if len(self) >= WATCHERS_MAX:
            raise refused("quota", f"{WATCHERS_MAX} clients watch at this node already; ask another node.")
        now = self.now()
        watcher = Watcher(key, prefix, now if since is None else since)
        if since is not None and since < self._kept_after:
            self._lose(watcher, now, "history")
        elif since is not None and since < now:
            for number, transitions in self._history:
                for change in _changes(number, transitions, watcher.wants):
                    self._offer(watcher, change)
            watcher.offered = max(since, self._last)
        self._join(watcher)
        if self._node.closed is not None:
            watcher.end(self._node.closed)
        return watcher

    def _join(self, watcher: Watcher) -> None:
        self._count += 1
        table, name = self._place_of(watcher)
        table.setdefault(name, []).append(watcher)
        self._prefix_lengths = frozenset(map(len, self._by_prefix))

    def _place_of(self, watcher: Watcher) -> tuple[dict[str, list[Watcher]], str]:
        return (self._by_prefix, watcher.prefix) if watcher.key is None else (self._by_key, watcher.key)

    def begin(self, watcher: Watcher) -> None:
        """Tell the watcher what comes from now on. To be called after a ReadIndex: until then a node that has just
        started applies what is long past."""
        watcher.begin(self.now())

    def is_ahead(self, watcher: Watcher) -> bool:
        """Whether the client names a position that this node has not applied: it may have it from another node, or
        from a history that is no more."""
        return watcher.after > self.now()

    def check_position(self, watcher: Watcher) -> None:
        """To be called after a ReadIndex, behind which this node has applied everything that any node had told when
        the watcher came: a position that is still ahead belongs to another history, and would never come."""
        if self.is_ahead(watcher):
            self.begin(watcher)
            self._lose(watcher, watcher.after, "future")

    def leave(self, watcher: Watcher) -> None:
        self._count -= 1
        table, name = self._place_of(watcher)
        table[name].remove(watcher)
        if not table[name]:
            del table[name]
        self._prefix_lengths = frozenset(map(len, self._by_prefix))

    def _watchers(self) -> Iterator[Watcher]:
        for watchers in (*self._by_key.values(), *self._by_prefix.values()):
            yield from watchers

    def _wanting(self, key: str) -> Iterator[list[Watcher]]:
        """Those who want to hear of `key`: a look-up for each length that a prefix has, not for each watcher."""
        if key in self._by_key:
            yield self._by_key[key]
        for length in self._prefix_lengths:
            of_prefix = self._by_prefix.get(key[:length]) if length <= len(key) else None
            if of_prefix is not None:
                yield of_prefix

    def _is_wanted(self, key: str) -> bool:
        return next(self._wanting(key), None) is not None

    def _on_transitions(self, transitions: Sequence[Transition]) -> None:
        index, number = self._last
        number = number + 1 if transitions[0].index == index else 0
        self._last = transitions[0].index, number + len(transitions) - 1
        self._history.append((number, transitions))
        self._history_changes += len(transitions)
        self._forget_oldest()
        if self._count:
            self._hand_out([*_changes(number, transitions, self._is_wanted)])

    def _forget_oldest(self) -> None:
        """Keep the latest changes. A run is held until all of it is past."""
        while (past := self._history_changes - HISTORY_MAX) > 0:
            number, oldest = self._history[0]
            self._kept_after = oldest[0].index, number + min(past, len(oldest)) - 1
            if past < len(oldest):
                return
            self._history.popleft()
            self._history_changes -= len(oldest)

    def _hand_out(self, changes: Sequence[Change]) -> None:
        """To those who want them, soon."""
        if not changes:
            return
        self._undelivered.extend(changes)
        if len(self._undelivered) > UNDELIVERED_MAX:
            self._undelivered.clear()
            for watcher in self._watchers():
                self._lose(watcher, self._last, "slow")
        self._schedule()

    def _schedule(self) -> None:
        if not self._is_scheduled:
            self._is_scheduled = True
            asyncio.get_running_loop().call_soon(self._deliver)

    def _deliver(self) -> None:
        """Hand out what waits, oldest first. What is too much for now is handed out after others had their turn."""
        self._is_scheduled = False
        delivered = 0
        while self._undelivered and delivered < DELIVERED_PER_SLICE_MAX:
            change = self._undelivered.popleft()
            delivered += 1
            for watchers in self._wanting(change.transition.key):
                delivered += len(watchers)
                for watcher in watchers:
                    self._offer(watcher, change)
        if self._undelivered:
            self._schedule()
        elif self._node.closed is not None:
            self._end(self._node.closed)

    def _offer(self, watcher: Watcher, change: Change) -> None:
        if watcher.is_full:
            self._lose(watcher, change.position, "slow")
        else:
            watcher.offer(change)

    def _on_restored(self, snapshot: SnapshotMeta) -> None:
        """A snapshot replaced the machine: what changed on the way is not known here."""
        self._history.clear()
        self._history_changes = 0
        self._undelivered.clear()
        self._last = self._kept_after = (snapshot.index, LAST_NUMBER)
        for watcher in self._watchers():
            if watcher.after < self._kept_after:
                self._lose(watcher, self._kept_after, "snapshot")

    def _lose(self, watcher: Watcher, position: Position, reason: GapReason) -> None:
        self._gaps.add()
        watcher.lose(position, reason)

    def _on_closed(self, why: RaftError) -> None:
        """A node that stops ends its streams, behind what was applied before."""
        if not self._undelivered:
            self._end(why)

    def _end(self, why: RaftError) -> None:
        for watcher in self._watchers():
            watcher.end(why)


def _changes(
    number: int, transitions: Sequence[Transition], is_wanted: Callable[[str], bool]
) -> Iterator[Change]:
    """What is wanted of a run of one entry; its first transition is the entry's change of that number."""
    for place, transition in enumerate(transitions, number):
        if is_wanted(transition.key):
            yield Change((transition.index, place), transition)
