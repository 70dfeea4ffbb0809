"""Delivers published messages to the subscribers of this node.

A message is part of a log entry, so all subscribers of the cluster get the messages in the same order. As in Redis, a
subscriber misses no message while it stays connected. If the node cannot guarantee this, it disconnects the
subscriber. That happens if the subscriber reads too slowly, or if the node installs a snapshot or has no leader.

A message waits until its entry is released (`raft.withheld`). So a subscriber reads no older value at any node.

A `SUBSCRIBE` or `UNSUBSCRIBE` gets a *position* in the log, from a linearizable read that starts when the command
arrives. It takes effect between the messages up to that position and the later messages. Only its confirmation waits;
the client's next command runs at once.

The messages of Redis Sentinel bypass the log. They announce failovers, so they must work without a leader.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass

from mufakat_server.common.logs import SparseLog, get_logger
from mufakat_server.common.metrics import RequestKind
from mufakat_server.raft.deadlines import ENDLESS
from mufakat_server.raft.driver import RESTORED_TOPIC
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.databases import key_in
from mufakat_server.services.cache.replicated.commands import Message
from mufakat_server.services.cache.replicated.line import Transition
from mufakat_server.services.cache.replicated.store import TRANSITION_TOPIC
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL, MESSAGES_TOPIC, PATTERN, SHARD
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.node.leaderless import LEADERLESS_TOPIC
from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.registry import Registry
from mufakat_server.services.redis.replies import Push, RedisError, encode
from mufakat_server.services.redis.session import Session

#: Maximum length of a channel or pattern, and maximum number of patterns per client.
NAME_BYTES_MAX, CLIENT_PATTERNS_MAX = 1024, 100
#: Maximum number and total length of a node's distinct patterns. Matching a message against them blocks the node.
PATTERNS_MAX, PATTERNS_BYTES_MAX = 1000, 48 << 10
#: Maximum bytes that wait for one subscriber (as in Redis), and for all subscribers of the node.
SUBSCRIBER_BYTES_MAX, SUBSCRIBERS_BYTES_MAX = 32 << 20, 256 << 20
#: Maximum memory of the messages that were applied but not distributed yet, and the overhead of one message.
QUEUED_BYTES_MAX, MESSAGE_OVERHEAD_BYTES = 64 << 20, 200
#: Maximum deliveries and socket writes per iteration of the event loop. Matching one pattern counts as a delivery.
#: A large delivery or write counts once more for each `COUNTED_BYTES` of its size.
DELIVERIES_PER_TURN, WRITES_PER_TURN, COUNTED_BYTES = 2_000, 200, 16 << 10
#: Matching a pattern also counts as (pattern length * channel length) / `COUNTED_PAIRS` further deliveries.
COUNTED_PAIRS = 2_000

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

#: Keyspace notifications (*key events*) are always on. So that a subscriber of `*` is not flooded with them, they
#: reach only the channels and patterns with this prefix.
KEY_EVENTS_PREFIX = b"__key"
_KEY_EVENT = -1
_KEY_EVENTS = {"expire": b"expired", "delete": b"del", "invalidate": b"del", "evict": b"evicted"}

log = SparseLog(get_logger("services.redis"))


def is_local(kind: int, name: bytes) -> bool:
    """Returns True for a subscription to Sentinel messages only. It needs no leader."""
    return kind != SHARD and name in (_SENTINEL_PATTERNS if kind == PATTERN else SENTINEL_CHANNELS)


@dataclass(slots=True)
class _Position:
    """The log position of the subscription changes that arrived in one iteration of the event loop."""

    #: None while the read is in progress. 0 if no leader has confirmed a position.
    index: int | None = None
    #: True once `PUBLISH` at every node counts the changes, or their replication has failed.
    is_counted: bool = False


@dataclass(slots=True)
class _Change:
    """A `SUBSCRIBE` or `UNSUBSCRIBE` whose confirmation is held back."""

    session: Session
    kind: int
    names: Sequence[bytes]
    subscribes: bool
    position: _Position


class Channels:
    def __init__(self, context: NodeContext, registry: Registry) -> None:
        self._context = context
        self._node = context.nodes[GROUP]
        self._registry = registry
        #: Kind -> channel or pattern -> subscribers. The pending `_changes` are not applied here yet.
        self._subscribers: dict[int, dict[bytes, dict[Session, None]]] = {CHANNEL: {}, PATTERN: {}, SHARD: {}}
        #: The changes that have not taken effect, in order of arrival, and the position that a new change can share.
        self._changes: deque[_Change] = deque()
        self._next_position: _Position | None = None
        #: `(log index, message)` in log order.
        self._queue: deque[tuple[int, Message]] = deque()
        self._queued_bytes = 0
        #: This node may have missed messages up to this index, so a subscription cannot begin before it.
        self._missed_index = 1
        self._is_delivering = self._awaits_release = False
        #: The unsent bytes of each subscriber, as last measured (omitted if 0), and their sum.
        self._backlogs: dict[Session, int] = {}
        self._backlog_bytes = 0
        #: Number of subscriptions to key events. This object listens for key changes only while there are any.
        self._key_subscriptions = 0
        #: A function that stops the listening. None while this object is not listening.
        self._ignore_keys: Callable[[], None] | None = None
        self._node.subscribe(MESSAGES_TOPIC, self._enqueue)
        self._node.subscribe(RESTORED_TOPIC, lambda _: self._on_missed("the node installed a snapshot"))
        self._node.subscribe(LEADERLESS_TOPIC, lambda _: self._disconnect_all("the node has no leader", but=ALL))
        self._node.subscribe(LEADERLESS_TOPIC, self._fail_positions)
        self._node.subscribe(CLOSED_TOPIC, self._fail_positions)

    def add(self, session: Session, kind: int, names: Sequence[bytes]) -> None:
        """Subscribes the client to all these names, or raises `RedisError` and subscribes it to none. The caller must
        reply without an `await`."""
        table, own = self._registry.own(kind), session.subscriptions.get(kind, {})
        new = [name for name in dict.fromkeys(names) if name not in own]
        if any(len(name) > NAME_BYTES_MAX for name in new):
            raise RedisError(f"ERR a channel or pattern can have at most {NAME_BYTES_MAX} bytes")
        if kind == PATTERN:
            if len(own) + len(new) > CLIENT_PATTERNS_MAX:
                raise RedisError(f"ERR a client can have at most {CLIENT_PATTERNS_MAX} patterns")
            if len(patterns := {*table, *new}) > PATTERNS_MAX or sum(map(len, patterns)) > PATTERNS_BYTES_MAX:
                raise RedisError(f"ERR a node allows {PATTERNS_MAX} patterns, {PATTERNS_BYTES_MAX} bytes in total")
        self._registry.reserve(new)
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
        for change in self._changes if session.connection.is_holding else ():
            if change.session is session:
                self._update(session, change.kind, change.names, subscribes=False)
                change.names = ()
        for kind, names in tuple(session.subscriptions.items()):
            self._update(session, kind, names, subscribes=False)
            self._forget(session, kind, tuple(names))
        self._backlog_bytes -= self._backlogs.pop(session, 0)
        self._listen_to_keys()

    def announce(self, channel: bytes, text: bytes) -> None:
        """Sends a Sentinel message at once, because the node may be about to close its connections."""
        for session, encoded in tuple(self._deliveries((CHANNEL, channel, text))):
            self._send(session, encoded)

    # Changes of subscriptions

    def _forget(self, session: Session, kind: int, names: Iterable[bytes]) -> None:
        own = session.subscriptions.get(kind, {})
        for name in names:
            if name in own:
                del own[name]
                self._registry.release([name])
                self._count(kind, name, -1)
        if not own:
            session.subscriptions.pop(kind, None)

    def _count(self, kind: int, name: bytes, more: int) -> None:
        if not is_local(kind, name):
            self._registry.set(kind, name, self._registry.own(kind).get(name, 0) + more)
        self._key_subscriptions += more * name.startswith(KEY_EVENTS_PREFIX)

    def _change(self, session: Session, kind: int, names: Sequence[bytes], *, subscribes: bool) -> None:
        if not session.connection.is_holding and all(is_local(kind, name) for name in names):
            self._update(session, kind, names, subscribes=subscribes)
            return
        if self._next_position is None:
            self._next_position, self._registry.positioned = _Position(), asyncio.Event()
            self._context.background.start("position subscriptions", self._find_position(self._next_position))
        session.connection.hold()
        self._changes.append(_Change(session, kind, names, subscribes, self._next_position))
        self._listen_to_keys()

    async def _find_position(self, position: _Position) -> None:
        self._next_position, positioned, index = None, self._registry.positioned, 0
        with suppress(RaftError):
            await self._context.wait_started(GROUP, ENDLESS)
            index = await self._node.read_index(ENDLESS)
        position.index = index
        positioned.set()
        self._wake()
        if index:
            await self._registry.flush()
            position.is_counted = True
            self._wake()

    def _fail_positions(self, _: object) -> None:
        """Ends the changes that may wait behind an unreleased message. Pending reads have their own timeout."""
        for change in self._changes:
            if change.position.index is not None:
                change.position.index = 0
        self._wake()

    def _confirm(self, change: _Change, index: int) -> None:
        session, kind, names = change.session, change.kind, change.names
        needs_log = change.subscribes and any(name != ALL and not is_local(kind, name) for name in names)
        self._update(session, kind, names, subscribes=change.subscribes)
        if needs_log and index < self._missed_index:
            # Libraries subscribe again after a reconnect, but not after an error.
            self._fail(session, "the node has no leader, or has missed messages")
        session.connection.release()
        self._listen_to_keys()

    def _update(self, session: Session, kind: int, names: Iterable[bytes], *, subscribes: bool) -> None:
        table = self._subscribers[kind]
        for name in names:
            if subscribes:
                table.setdefault(name, {})[session] = None
            elif session in table.get(name, ()):
                del table[name][session]
                if not table[name]:
                    del table[name]

    def _listen_to_keys(self) -> None:
        is_needed = self._key_subscriptions or (self._changes and self._ignore_keys is not None)
        if is_needed and self._ignore_keys is None:
            self._ignore_keys = self._node.subscribe(TRANSITION_TOPIC, self._on_transitions)
        elif not is_needed and self._ignore_keys is not None:
            self._ignore_keys()
            self._ignore_keys = None

    # Messages

    def _on_transitions(self, transitions: Iterable[Transition]) -> None:
        for transition in transitions:
            if event := _KEY_EVENTS.get(transition.cause):
                database, key = key_in(transition.key)
                by_key = _KEY_EVENT, b"__keyspace@%d__:%b" % (database, key), event
                self._enqueue([by_key, (_KEY_EVENT, b"__keyevent@%d__:%b" % (database, event), key)])

    def _enqueue(self, messages: Iterable[Message]) -> None:
        if GROUP in self._context.starting:
            # The node is replaying its log, so these messages are old.
            return
        for message in messages:
            kind, channel, _ = message
            subscribers = self._subscribers[SHARD if kind == SHARD else CHANNEL]
            if channel in subscribers or self._subscribers[PATTERN] or self._changes:
                self._queue.append((self._node.applier.applied_index, message))
                self._queued_bytes += _bytes_of(message)
        if self._queued_bytes > QUEUED_BYTES_MAX:
            self._on_missed("messages arrive faster than the node can deliver them")
            self._queue.clear()
            self._queued_bytes = 0
        self._wake()

    def _on_missed(self, why: str) -> None:
        self._missed_index = self._node.applier.applied_index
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
            index = position.index
            if index is None or (index and not position.is_counted) or (self._queue and self._queue[0][0] <= index):
                break
            change = self._changes.popleft()
            left -= 1 + len(change.names)
            self._confirm(change, index)
        return left < WRITES_PER_TURN

    async def _deliver_due(self) -> bool:
        """Delivers the next released messages that no change precedes. Returns whether there were any."""
        if not self._queue:
            return False
        first_index, last_index = self._queue[0][0], self._node.released.index
        if first_index > last_index and not self._awaits_release:
            self._awaits_release = True
            self._context.background.start("wait for a message's release", self._wait_released(first_index))
        if self._changes:
            last_index = min(last_index, self._changes[0].position.index or 0)
        left = WRITES_PER_TURN
        for session, parts in self._take(last_index).items():
            encoded = b"".join(parts)
            if session.subscriptions or session.connection.is_holding:
                self._send(session, encoded)
            left -= 1 + len(encoded) // COUNTED_BYTES
            if left <= 0:
                left = WRITES_PER_TURN
                await asyncio.sleep(0)
        return first_index <= last_index

    async def _wait_released(self, index: int) -> None:
        await self._node.released.wait(index)
        self._awaits_release = False
        self._wake()

    def _take(self, last_index: int) -> dict[Session, list[bytes]]:
        """Removes the next messages up to `last_index`, and returns them encoded for each subscriber."""
        taken: dict[Session, list[bytes]] = {}
        left = DELIVERIES_PER_TURN
        while left > 0 and self._queue and self._queue[0][0] <= last_index:
            _, message = self._queue.popleft()
            self._queued_bytes -= _bytes_of(message)
            patterns = self._subscribers[PATTERN]
            left -= 1 + len(patterns) + sum(map(len, patterns)) * len(message[1]) // COUNTED_PAIRS
            for session, encoded in self._deliveries(message):
                taken.setdefault(session, []).append(encoded)
                left -= 1 + len(encoded) // COUNTED_BYTES
        return taken

    def _deliveries(self, message: Message) -> Iterator[tuple[Session, bytes]]:
        kind, channel, payload = message
        word = b"smessage" if kind == SHARD else b"message"
        receivers = [([word], self._subscribers[SHARD if kind == SHARD else CHANNEL].get(channel))]
        if kind != SHARD:
            receivers += [
                ([b"pmessage", pattern], sessions)
                for pattern, sessions in self._subscribers[PATTERN].items()
                if (kind == CHANNEL or pattern.startswith(KEY_EVENTS_PREFIX)) and glob(pattern).fullmatch(channel)
            ]
        for head, sessions in receivers:
            encoded: dict[int, bytes] = {}
            for session in sessions or ():
                if session.call.is_limited and not _is_visible(message, session.call.key_prefixes):
                    continue
                if session.protocol not in encoded:
                    encoded[session.protocol] = encode(Push([*head, channel, payload]), session.protocol)
                yield session, encoded[session.protocol]

    def _send(self, session: Session, encoded: bytes) -> None:
        session.connection.send_ahead(encoded)
        if self._measure(session) > SUBSCRIBER_BYTES_MAX:
            self._disconnect(session, "it reads its messages too slowly")
        if self._backlog_bytes > SUBSCRIBERS_BYTES_MAX:
            slowest = max(tuple(self._backlogs), key=self._measure)
            if self._backlog_bytes > SUBSCRIBERS_BYTES_MAX:
                self._disconnect(slowest, "it is the slowest reader, and the node's buffers are full")

    def _measure(self, session: Session) -> int:
        """Records and returns the bytes that wait for a subscriber."""
        backlog = session.connection.unsent_bytes()
        self._backlog_bytes += backlog - self._backlogs.pop(session, 0)
        if backlog:
            self._backlogs[session] = backlog
        return backlog

    def _disconnect(self, session: Session, why: str) -> None:
        log.warning("a Redis subscriber was disconnected", reason=why, address=session.call.asked_from)
        self.leave(session)
        session.connection.abort()

    def _fail(self, session: Session, why: str) -> None:
        """Disconnects a subscriber that the cluster cannot serve. No command is running, so count a failure here."""
        session.call.context.metrics.requests[RequestKind("redis.subscribe", GROUP), 503].observe(0)
        self._disconnect(session, why)

    def _disconnect_all(self, why: str, but: bytes | None = None) -> None:
        """Disconnects all subscribers, except those that use only Sentinel channels and the pattern `but`."""
        rows = [(kind, *row) for kind, table in self._subscribers.items() for row in table.items()]
        others = [sessions for kind, name, sessions in rows if not is_local(kind, name) and name != but]
        for session in {session: None for sessions in others for session in sessions}:
            self._fail(session, why)


def _is_visible(message: Message, prefixes: tuple[bytes, ...]) -> bool:
    """Returns True if a client may receive the message. Its access token restricts it to these name prefixes."""
    kind, channel, payload = message
    if kind != _KEY_EVENT:
        return channel.startswith(prefixes) or channel in SENTINEL_CHANNELS
    key = channel.partition(b":")[2] if channel.startswith(b"__keyspace") else payload
    return key.startswith(prefixes)


def _bytes_of(message: Message) -> int:
    return MESSAGE_OVERHEAD_BYTES + len(message[1]) + len(message[2])
