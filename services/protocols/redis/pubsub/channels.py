"""Delivers published messages to the subscribers of this node.

A message is part of a log entry, so all subscribers of the cluster get the messages in the same order. As in Redis, a
subscriber misses no message while it stays connected. If the node cannot guarantee this, it disconnects the
subscriber. That happens if the subscriber reads too slowly, or if the node installs a snapshot or has no leader.

A message waits until its entry is released (`raft.requests.withheld_responses`). So a subscriber reads no older value
at any node.

A `SUBSCRIBE` or `UNSUBSCRIBE` gets a *position* in the log, from a linearizable read that starts when the command
arrives. It takes effect between the messages up to that position and the later messages. Only its confirmation waits;
the client's next command runs at once.

The messages of Redis Sentinel bypass the log. They announce failovers, so they must work without a leader.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, islice
from operator import itemgetter
from typing import NamedTuple

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.telemetry.metrics import RequestKind
from mufakat_server.raft.errors import LinkBlocked, RaftError, StorageFailed
from mufakat_server.raft.events import CLOSED_TOPIC, RESTORED_TOPIC, UNAVAILABLE_TOPIC
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import MESSAGES_TOPIC, Message
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.cache.replicated.subscriptions import PATTERN, SHARD
from mufakat_server.services.cache.request_limits import RequestLimits, limits_of

from ..client_state.output import Unsent
from ..client_state.subscription_table import SubscriptionTable
from ..notifications.key_events import messages_of
from ..resp.glob_patterns import check_pattern
from ..resp.replies import RedisError
from ..session import Session
from .deliveries import KEY_EVENTS_PREFIX, SENTINEL_EVENT, Deliveries, Delivery

#: A channel or pattern may be as long as a key. This length is allowed even if keys must be shorter.
NAME_BYTES_ALLOWED = 1024
#: Maximum memory of the messages that were applied but not distributed yet, in addition to twice the maximum size of
#: a command; and the overhead of one message.
QUEUED_BYTES_MAX, MESSAGE_OVERHEAD_BYTES = 64 << 20, 200
#: Maximum work (in steps of about 0.1 us) and socket writes per iteration of the event loop.
STEPS_PER_TURN, WRITES_PER_TURN = 100_000, 200
#: Maximum subscriptions of a client that begin or end per iteration of the event loop.
NAMES_PER_TURN = 5_000

SWITCHED, DOWN, UP = b"+switch-master", b"+sdown", b"-sdown"
#: The three channels above, plus other Sentinel channels that client libraries subscribe to.
SENTINEL_CHANNELS = frozenset(
    b"""
    +switch-master switch-master +sdown -sdown +odown -odown +slave +sentinel +role-change +convert-to-slave
    +elected-leader +reset-master +slave-reconf-done +replica-reconf-done fix-slave-config failover-end
    failover-end-for-timeout
    """.split()
)
#: Patterns that match only those channels. node-redis uses them.
_SENTINEL_PATTERNS = SENTINEL_CHANNELS | {b"[-+]sdown", b"[-+]odown"}
#: Some libraries get Sentinel messages through `*`, so its subscribers stay connected while there is no leader.
ALL = b"*"

_MAY_PUBLISH = frozenset({b"PUBLISH", b"SPUBLISH", b"EVAL", b"EVALSHA", b"EXEC"})
_CHANNEL_OF, _PAYLOAD_OF = itemgetter(1), itemgetter(2)
_KEY_EVENTS = {"expire": b"expired", "delete": b"del", "invalidate": b"del", "evict": b"evicted"}

log = SparseLog(get_logger("services.redis"))


def is_local(kind: int, name: bytes) -> bool:
    """Returns True for a subscription to Sentinel messages only. It needs no leader."""
    return kind != SHARD and name in (_SENTINEL_PATTERNS if kind == PATTERN else SENTINEL_CHANNELS)


def check_name(name: bytes, limits: RequestLimits) -> None:
    """Raises `RedisError` if a channel or pattern is too long."""
    if len(name) > NAME_BYTES_ALLOWED:
        prefix_bytes = len(b"__keyspace@15__:") if name.startswith(KEY_EVENTS_PREFIX) else 0
        if len(name) - prefix_bytes > limits.key_bytes:
            raise RedisError(f"ERR {limits.exceeded('key_bytes', f'the channel or pattern has {len(name)} bytes')}")


class _Published(NamedTuple):
    """Messages of one log entry."""

    log_index: int
    size: int
    #: The remaining deliveries. They are found lazily, so they follow the changes that precede the entry.
    deliveries: Iterator[Delivery]


@dataclass(slots=True)
class _Position:
    """The log position of the subscription changes that arrived in one iteration of the event loop."""

    #: None while the read is in progress. 0 if no leader has confirmed a position.
    index: int | None = None
    #: Set once `PUBLISH` at every node counts the changes, or their replication has failed.
    counted: asyncio.Event = field(default_factory=asyncio.Event)


@dataclass(slots=True)
class _Change:
    """A `SUBSCRIBE` or `UNSUBSCRIBE` whose confirmation is held back."""

    session: Session
    kind: int
    names: Sequence[bytes]
    subscribes: bool
    position: _Position


class Channels:
    def __init__(self, context: NodeContext, subscription_table: SubscriptionTable) -> None:
        self._context = context
        self._node = replica_of(context)
        self._subscription_table = subscription_table
        #: The pending `_changes` are not applied here yet.
        self._deliveries = Deliveries(self._disconnect)
        #: Set when `PUBLISH` counts the latest change. None if it already does.
        self.counted: asyncio.Event | None = None
        #: The changes that have not taken effect, in order of arrival, and the position that a new change can share.
        self._changes: deque[_Change] = deque()
        self._next_position: _Position | None = None
        self._queue: deque[_Published] = deque()
        self._queued_bytes = 0
        #: This node may have missed messages up to this index, so a subscription cannot begin before it.
        self._missed_index = 1
        self._is_delivering = self._awaits_release = False
        #: Number of subscriptions to key events. This object listens for key changes only while there are any.
        self._key_subscriptions = 0
        #: A function that stops the listening. None while this object is not listening.
        self._ignore_keys: Callable[[], None] | None = None
        self._node.subscribe(MESSAGES_TOPIC, self._enqueue)
        self._node.subscribe(RESTORED_TOPIC, lambda _: self._on_missed("the node installed a snapshot"))
        self._node.subscribe(UNAVAILABLE_TOPIC, self._on_unavailable)
        self._node.subscribe(UNAVAILABLE_TOPIC, self._fail_positions)
        self._node.subscribe(CLOSED_TOPIC, self._fail_positions)

    def add(self, session: Session, kind: int, names: Sequence[bytes]) -> None:
        """Subscribes the client to all these names, or raises `RedisError` and subscribes it to none. The caller must
        reply without an `await`."""
        limits, own = limits_of(self._context), session.subscriptions.get(kind, {})
        new = [name for name in dict.fromkeys(names) if name not in own]
        for name in new:
            check_name(name, limits)
            if kind == PATTERN:
                check_pattern(name)
        if kind == PATTERN and len(own) + len(new) > limits.patterns:
            raise RedisError(f"ERR {limits.exceeded('patterns', 'the client has too many patterns')}")
        self._subscription_table.check_room(kind, new)
        self._subscription_table.reserve(new)
        for name in new:
            session.subscriptions.setdefault(kind, {})[name] = None
            self._count(kind, name, 1)
        self._change(session, kind, names, subscribes=True)

    def remove(self, session: Session, kind: int, names: Sequence[bytes]) -> None:
        """Ends the client's subscriptions to these names. The caller must reply without an `await`."""
        self._forget(session, kind, names)
        self._change(session, kind, names, subscribes=False)

    def leave(self, session: Session) -> None:
        """Removes all subscriptions of the client at once."""
        self._cancel_changes(session)
        for kind, names in tuple(session.subscriptions.items()):
            self._deliveries.update(session, kind, names, subscribes=False)
            self._forget(session, kind, tuple(names))
        self._deliveries.forget_backlog(session)
        self._listen_to_keys()

    def on_closed(self, session: Session) -> None:
        """Removes the subscriptions of a closed connection, in several turns if there are many."""
        self._cancel_changes(session)
        self._deliveries.forget_backlog(session)
        for kind, names in session.subscriptions.items():
            if len(names) > NAMES_PER_TURN:
                some = list(islice(names, NAMES_PER_TURN))
                self._deliveries.update(session, kind, some, subscribes=False)
                self._forget(session, kind, some)
                asyncio.get_running_loop().call_soon(self.on_closed, session)
                return
        self.leave(session)

    def announce(self, channel: bytes, text: bytes, *, is_internal: bool) -> None:
        """Sends a Sentinel message to the clients inside or outside the nodes' network. Sends it at once, because the
        node may be about to close its connections."""
        for _, session, encoded in self._deliveries.find((SENTINEL_EVENT, channel, text)):
            if session is not None and session.is_internal == is_internal:
                self._deliveries.send(session, [encoded])

    async def wait_counted(self, commands: Iterable[list[bytes]]) -> None:
        """Delays commands that may publish, so that they reach and count this node's unconfirmed subscribers."""
        if self.counted is not None and any(words and words[0].upper() in _MAY_PUBLISH for words in commands):
            await self.counted.wait()

    # Changes of subscriptions

    def _cancel_changes(self, session: Session) -> None:
        for change in self._changes if session.output.is_holding else ():
            if change.session is session:
                self._deliveries.update(session, change.kind, change.names, subscribes=False)
                change.names = ()

    def _forget(self, session: Session, kind: int, names: Iterable[bytes]) -> None:
        own = session.subscriptions.get(kind, {})
        for name in names:
            if name in own:
                del own[name]
                self._subscription_table.release([name])
                self._count(kind, name, -1)
        if not own:
            session.subscriptions.pop(kind, None)

    def _count(self, kind: int, name: bytes, more: int) -> None:
        if not is_local(kind, name):
            self._subscription_table.set(kind, name, self._subscription_table.own(kind).get(name, 0) + more)
        self._key_subscriptions += more * name.startswith(KEY_EVENTS_PREFIX)

    def _change(self, session: Session, kind: int, names: Sequence[bytes], *, subscribes: bool) -> None:
        if not session.output.is_holding and all(is_local(kind, name) for name in names):
            self._deliveries.update(session, kind, names, subscribes=subscribes)
            return
        if self._next_position is None:
            self._next_position, self._subscription_table.positioned = _Position(), asyncio.Event()
            self.counted = self._next_position.counted
            self._context.background.start("position subscriptions", self._find_position(self._next_position))
        session.output.hold()
        self._changes.append(_Change(session, kind, names, subscribes, self._next_position))
        self._listen_to_keys()

    async def _find_position(self, position: _Position) -> None:
        self._next_position, positioned, index = None, self._subscription_table.positioned, 0
        with suppress(RaftError):
            await self._context.wait_started(GROUP, ENDLESS)
            index = await self._node.read_index(ENDLESS)
        position.index = index
        positioned.set()
        self._wake()
        if index:
            await self._subscription_table.flush()
            self._wake()
        position.counted.set()
        if self.counted is position.counted:
            self.counted = None

    def _fail_positions(self, _: object) -> None:
        """Ends the changes that may wait behind an unreleased message. Pending reads have their own timeout."""
        for change in self._changes:
            if change.position.index is not None:
                change.position.index = 0
        self._wake()

    def _confirm(self, change: _Change, index: int) -> None:
        session, kind, names = change.session, change.kind, change.names
        needs_log = change.subscribes and any(name != ALL and not is_local(kind, name) for name in names)
        self._deliveries.update(session, kind, names, subscribes=change.subscribes)
        if needs_log and index < self._missed_index:
            # Libraries subscribe again after a reconnect, but not after an error.
            self._fail(session, "the node has no leader, or has missed messages")
        session.output.release()
        self._listen_to_keys()

    def _listen_to_keys(self) -> None:
        is_needed = self._key_subscriptions or (self._changes and self._ignore_keys is not None)
        if is_needed and self._ignore_keys is None:
            self._ignore_keys = self._node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        elif not is_needed and self._ignore_keys is not None:
            self._ignore_keys()
            self._ignore_keys = None

    # Messages

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        messages: list[Message] = []
        for transition in transitions:
            if event := _KEY_EVENTS.get(transition.cause):
                messages += messages_of(event, transition.key)
        if messages:
            self._enqueue(messages)

    def _enqueue(self, messages: Sequence[Message]) -> None:
        if GROUP in self._context.starting:
            # The node is replaying its log, so these messages are old.
            return
        tables, channels = self._deliveries.subscribers, list(map(_CHANNEL_OF, messages))
        may_match = self._changes or tables[PATTERN]
        if not may_match and all(table.keys().isdisjoint(channels) for table in tables.values() if table):
            return
        size = MESSAGE_OVERHEAD_BYTES * len(messages) + sum(map(len, chain(channels, map(_PAYLOAD_OF, messages))))
        deliveries = chain.from_iterable(map(self._deliveries.find, messages))
        self._queue.append(_Published(self._node.applied_index(), size, deliveries))
        self._queued_bytes += size
        if self._queued_bytes > QUEUED_BYTES_MAX + 2 * limits_of(self._context).command_bytes:
            self._on_missed("messages arrive faster than the node can deliver them")
            self._queue.clear()
            self._queued_bytes = 0
        self._wake()

    def _on_missed(self, why: str) -> None:
        self._missed_index = self._node.applied_index()
        self._disconnect_all(why)

    def _wake(self) -> None:
        if (self._queue or self._changes) and not self._is_delivering:
            self._is_delivering = True
            self._context.background.start("deliver messages", self._deliver())

    async def _deliver(self) -> None:
        """Delivers messages and confirms changes in log order, until the next of them has to wait."""
        try:
            while self._confirm_due() or await self._deliver_due():  # noqa: ASYNC110 - yields between units of work
                await asyncio.sleep(0)
        finally:
            self._is_delivering = False

    def _confirm_due(self) -> bool:
        """Confirms the next changes that no queued message precedes. Returns whether there were any."""
        left = WRITES_PER_TURN
        while left > 0 and self._changes:
            position = self._changes[0].position
            index, is_counted = position.index, position.counted.is_set()
            if index is None or (index and not is_counted) or (self._queue and self._queue[0].log_index <= index):
                break
            change = self._changes.popleft()
            left -= 1 + len(change.names)
            self._confirm(change, index)
        return left < WRITES_PER_TURN

    async def _deliver_due(self) -> bool:
        """Delivers the next released messages that no change precedes. Returns whether there were any."""
        if not self._queue:
            return False
        first_index, last_index = self._queue[0].log_index, self._node.released_index()
        if first_index > last_index and not self._awaits_release:
            self._awaits_release = True
            self._context.background.start("wait for a message's release", self._wait_released(first_index))
        if self._changes:
            last_index = min(last_index, self._changes[0].position.index or 0)
        for count, (session, messages) in enumerate(self._take(last_index).items(), 1):
            if session.subscriptions or session.output.is_holding:
                self._deliveries.send(session, messages)
            if count % WRITES_PER_TURN == 0:
                await asyncio.sleep(0)
        return first_index <= last_index

    async def _wait_released(self, index: int) -> None:
        await self._node.wait_released(index)
        self._awaits_release = False
        self._wake()

    def _take(self, last_index: int) -> dict[Session, list[bytes | Unsent]]:
        """Removes the next deliveries up to `last_index`, and returns them by subscriber."""
        taken: dict[Session, list[bytes | Unsent]] = {}
        left = STEPS_PER_TURN
        while self._queue and self._queue[0].log_index <= last_index:
            for steps, session, message in self._queue[0].deliveries:
                if session is not None:
                    taken.setdefault(session, []).append(message)
                left -= steps
                if left <= 0:
                    return taken
            self._queued_bytes -= self._queue.popleft().size
        return taken

    def _disconnect(self, session: Session, why: str) -> None:
        log.warning("a Redis subscriber was disconnected", reason=why, address=session.call.asked_from)
        self.on_closed(session)
        session.connection.abort()

    def _fail(self, session: Session, why: str) -> None:
        """Disconnects a subscriber that the cluster cannot serve. No command is running, so count a failure here."""
        session.call.context.metrics.requests[RequestKind("redis.subscribe", GROUP), 503].observe(0)
        self._disconnect(session, why)

    def _on_unavailable(self, error: RaftError) -> None:
        is_own_fault = isinstance(error, StorageFailed | LinkBlocked)
        self._disconnect_all("the node is unavailable", but=None if is_own_fault else ALL)

    def _disconnect_all(self, why: str, but: bytes | None = None) -> None:
        """Disconnects all subscribers, except those that use only Sentinel channels and the pattern `but`."""
        rows = [(kind, *row) for kind, table in self._deliveries.subscribers.items() for row in table.items()]
        others = [sessions for kind, name, sessions in rows if not is_local(kind, name) and name != but]
        for session in {session: None for sessions in others for session in sessions}:
            self._fail(session, why)
