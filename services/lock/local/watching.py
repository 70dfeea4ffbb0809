"""Implements `lock.watch`, which streams the holders of one lock to a client.

Each event has all current holders, so a client never needs an earlier event. The position of an event is a hash of
these holders. A client that resumes at another node therefore gets an event only if they have changed.
"""

import asyncio
from collections import deque
from collections.abc import AsyncGenerator
from contextlib import suppress
from hashlib import blake2b

from mufakat_server.common.wire import pack
from mufakat_server.raft.errors import NotKnownToAll, RaftError
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import from_raft, refused
from mufakat_server.services.base.api.operation import Event
from mufakat_server.services.base.replicated.replica import Replica

from ..answers import Holders, WatchedHolder
from ..replicated.machine import LockMachine
from ..replicated.queries import Holding
from ..replicated.records import MODES

#: Maximum number of watches per node.
WATCHES_MAX = 10_000
#: Maximum number of unsent events of a watch. Above it, the oldest is dropped.
BUFFERED_MAX = 1_000
#: Idle time after which a heartbeat is sent.
HEARTBEAT_SECONDS = 10.0


class Watch:
    def __init__(self) -> None:
        self.unsent: deque[Holding] = deque(maxlen=BUFFERED_MAX)
        self.woken = asyncio.Event()
        #: The reason why this node can no longer report changes.
        self.error: RaftError | None = None


class LockWatches:
    """The watches of one node."""

    def __init__(self, node: Replica[LockMachine]) -> None:
        self._node = node
        self._by_key: dict[str, list[Watch]] = {}
        self.count = 0
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(CLOSED_TOPIC, self._end_all)
        node.subscribe(UNAVAILABLE_TOPIC, self._end_all)

    async def events(self, call: Call[LockMachine], key: str, since: str | None) -> AsyncGenerator[list[Event], None]:
        """Yields batches of events. An empty batch is a heartbeat.

        Raises:
            ApiError: 429 if this node has too many watches. 503, after all buffered events, if it stops or loses
                its leader.
            RaftError: see `RaftReplica.read_index`.
        """
        machine = await call.linearizable()
        if self._node.closed is not None:
            raise self._node.closed
        if self._node.machine.version == VERSION_0:
            # The upgrade from this version replaces the state machine without an event.
            raise NotKnownToAll()
        if self.count >= WATCHES_MAX:
            raise refused("quota", f"This node has {WATCHES_MAX} lock watches; try another node or retry later.")
        watch = Watch()
        watch.unsent.append(machine.holding(key))
        machine.observe(self._by_key, self._on_changed)
        # A watch may outlive this state machine, and must not keep it in memory.
        del machine
        self._by_key.setdefault(key, []).append(watch)
        self.count += 1
        try:
            yield []
            while watch.unsent or watch.error is None:
                if not watch.unsent:
                    if not await _wait(watch):
                        yield []
                elif (event := _event_of(key, watch.unsent.popleft())).position != since:
                    since = event.position
                    yield [event]
                    await asyncio.sleep(0)
            raise from_raft(watch.error) or watch.error
        finally:
            self.count -= 1
            self._by_key[key].remove(watch)
            if not self._by_key[key]:
                del self._by_key[key]

    def _on_changed(self, key: str, holding: Holding) -> None:
        for watch in self._by_key.get(key, ()):
            watch.unsent.append(holding)
            watch.woken.set()

    def _on_restored(self, _: object) -> None:
        """A snapshot replaces the state machine, and may skip changes."""
        machine = self._node.machine.inner
        machine.observe(self._by_key, self._on_changed)
        for key in self._by_key:
            self._on_changed(key, machine.holding(key))

    def _end_all(self, error: RaftError) -> None:
        for watches in self._by_key.values():
            for watch in watches:
                watch.error = error
                watch.woken.set()


async def _wait(watch: Watch) -> bool:
    """Returns False if nothing has happened for `HEARTBEAT_SECONDS`."""
    watch.woken.clear()
    with suppress(TimeoutError):
        async with asyncio.timeout(HEARTBEAT_SECONDS):
            await watch.woken.wait()
    return watch.woken.is_set()


def _event_of(key: str, holding: Holding) -> Event:
    holds, count = holding
    rows = [WatchedHolder(hold.owner, MODES[hold.exclusive], hold.token, hold.value) for hold in holds]
    position = blake2b(pack([count, [(hold.token, hold.value) for hold in holds]]), digest_size=8).hexdigest()
    return Event("holders", Holders(key=key, holders=rows, holder_count=count), position)
