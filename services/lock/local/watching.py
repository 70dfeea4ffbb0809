"""Implements `lock.watch`, which streams the holders of one lock to a client.

Each event has all current holders, so a client never needs an earlier event. The position of an event is a hash of
these holders. A client that resumes at another node therefore gets an event only if they have changed.
"""

from collections.abc import AsyncGenerator
from hashlib import blake2b
from operator import attrgetter
from sys import getsizeof

from mufakat_server.common.settings.config import Settings
from mufakat_server.common.wire import pack
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import from_raft
from mufakat_server.services.base.api.operation import Event
from mufakat_server.services.base.api.watches import Unread, Watch, Watches
from mufakat_server.services.base.replicated.replica import Replica

from ..answers import Holders, WatchedHolder
from ..replicated.machine import LockMachine
from ..replicated.queries import Holding
from ..replicated.records import MODES

#: Maximum number of unsent events of a watch. Above it, the watch skips to the current holders.
BUFFERED_MAX = 1_000
#: Memory of an unsent event, and of each of its holds, without their texts. Both are rounded up.
HOLDING_BYTES, HOLD_BYTES = 200, 400

_TEXTS = [attrgetter(field) for field in ("key", "owner", "period", "value")]


class LockWatch(Watch[Holding]):
    __slots__ = ("_is_skipping", "current", "position")

    def __init__(self, watches: Watches, key: str, since: str | None, current: Holding) -> None:
        super().__init__(watches, key, since)
        #: The latest holders. Their holds are part of the state machine, so they need no memory of their own.
        self.current = current
        #: The position of the client's last event.
        self.position = since
        #: True if `current` is the next event, instead of the unread changes.
        self._is_skipping = False

    @property
    def has_news(self) -> bool:
        return self._is_skipping or self.size > 0

    def offer(self, change: Unread[Holding]) -> None:
        self.current = change.item
        if self.size >= BUFFERED_MAX:
            self.on_overflow()
        elif not self._is_skipping:
            self.add(change)

    def on_overflow(self) -> None:
        self.clear()
        self._is_skipping = True

    def take(self, key: str) -> list[Event]:
        """Returns the next event, or none if the client already knows its holders."""
        event = _event_of(key, self.current if self._is_skipping else self.pop())
        self._is_skipping = False
        previous, self.position = self.position, event.position
        return [] if event.position == previous else [event]


class LockWatches:
    """The watches of one node."""

    def __init__(self, node: Replica[LockMachine], settings: Settings) -> None:
        self._node = node
        self._by_key: dict[str, dict[LockWatch, None]] = {}
        self.all = Watches(settings)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._end_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._end_all)

    async def events(self, call: Call[LockMachine], key: str, since: str | None) -> AsyncGenerator[list[Event]]:
        """Yields batches of events. An empty batch is a heartbeat.

        Raises:
            ApiError: 429 if this node has too many watches. 503, after all buffered events, if it stops or loses
                its leader.
            RaftError: see `RaftReplica.read_index`.
        """
        machine = await call.linearizable()
        if self._node.closed is not None:
            raise self._node.closed
        watch = LockWatch(self.all, key, since, machine.holding(key))
        watch.offer(self._unread(watch.current))
        machine.observe(self._by_key, self._on_changed)
        # A watch may outlive this state machine, and must not keep it in memory.
        del machine
        self._by_key.setdefault(key, {})[watch] = None
        try:
            yield []
            while watch.has_news or watch.ended is None:
                if watch.has_news:
                    # Take an event only when it can be sent at once. Until then it counts against `watch_bytes_max`.
                    await call.wait_credit()
                    await self.all.sending.wait(1 + len(watch.current[0]))
                    await call.wait_writable()
                    if events := watch.take(key):
                        yield events
                else:
                    await watch.wait(call)
                    if not watch.has_news and watch.ended is None:
                        yield []
            raise from_raft(watch.ended) or watch.ended
        finally:
            watch.close()
            del self._by_key[key][watch]
            if not self._by_key[key]:
                del self._by_key[key]

    def _unread(self, holding: Holding) -> Unread[Holding]:
        holds, _ = holding
        texts = sum(sum(map(getsizeof, map(text_of, holds))) for text_of in _TEXTS)
        return Unread(self.all, holding, HOLDING_BYTES + HOLD_BYTES * len(holds) + texts)

    def _on_changed(self, key: str, holding: Holding) -> None:
        change = self._unread(holding)
        for watch in self._by_key.get(key, ()):
            watch.offer(change)

    def _on_restored(self, _: object) -> None:
        """A snapshot replaces the state machine, and may skip changes."""
        machine = self._node.machine.inner
        machine.observe(self._by_key, self._on_changed)
        for key in self._by_key:
            self._on_changed(key, machine.holding(key))

    def _end_all(self, error: RaftError) -> None:
        for watches in self._by_key.values():
            for watch in watches:
                watch.end(error)


def _event_of(key: str, holding: Holding) -> Event:
    holds, count = holding
    rows = [WatchedHolder(hold.owner, MODES[hold.exclusive], hold.token, hold.value) for hold in holds]
    position = blake2b(pack([count, [(hold.token, hold.value) for hold in holds]]), digest_size=8).hexdigest()
    return Event("holders", Holders(key=key, holders=rows, holder_count=count), position)
