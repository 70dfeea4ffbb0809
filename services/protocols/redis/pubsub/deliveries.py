"""Finds the subscribers of a message on this node, writes the message to them, and limits their unread messages."""

from collections.abc import Callable, Iterable, Iterator
from itertools import groupby
from typing import cast
from weakref import finalize

from mufakat_server.services.cache.replicated.commands import KEY_EVENT, Message
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL, PATTERN, SHARD

from ..client_state.output import Unsent
from ..resp.glob_patterns import PatternIndex
from ..resp.replies import Encoded, Push, encode, encode_in_pieces
from ..session import Session

#: Maximum bytes that wait for one subscriber (as in Redis), and for all subscribers of the node.
SUBSCRIBER_BYTES_MAX, SUBSCRIBERS_BYTES_MAX = 32 << 20, 256 << 20
#: The subscribers share a message of this size or more. It counts only towards the node's limit, and only once.
SHARED_BYTES_MIN = 1 << 20
#: The work of one delivery in steps of about 0.1 us, and the bytes that count as one more step.
DELIVERY_STEPS, BYTES_PER_STEP = 30, 40

#: Some keyspace notifications (*key events*) are always on. So that a subscriber of `*` is not flooded, key events
#: reach only the channels and patterns with this prefix.
KEY_EVENTS_PREFIX = b"__key"
#: The kind of a message of Redis Sentinel.
SENTINEL_EVENT = -2

#: `(steps of work, subscriber, its message)`. The subscriber is None if the work has found none.
Delivery = tuple[int, Session | None, bytes | Unsent]


class Deliveries:
    """The subscriptions that are in effect. `disconnect` gets a subscriber that reads too slowly, and the reason."""

    def __init__(self, disconnect: Callable[[Session, str], None]) -> None:
        self._disconnect = disconnect
        #: Kind -> channel or pattern -> subscribers.
        self.subscribers: dict[int, dict[bytes, dict[Session, None]]] = {CHANNEL: {}, PATTERN: {}, SHARD: {}}
        self._patterns = PatternIndex()
        #: The unsent bytes of each subscriber that has a backlog, as last measured, without shared messages.
        self._backlogs: dict[Session, int] = {}
        #: Their sum, and the size of the shared messages.
        self._backlog_bytes = self._shared_bytes = 0

    def update(self, session: Session, kind: int, names: Iterable[bytes], *, subscribes: bool) -> None:
        table = self.subscribers[kind]
        for name in names:
            if subscribes:
                if kind == PATTERN and name not in table:
                    self._patterns.add(name)
                table.setdefault(name, {})[session] = None
            elif session in table.get(name, ()):
                del table[name][session]
                if not table[name]:
                    del table[name]
                    if kind == PATTERN:
                        self._patterns.discard(name)

    def forget_backlog(self, session: Session) -> None:
        self._backlog_bytes -= self._backlogs.pop(session, 0)

    def find(self, message: Message) -> Iterator[Delivery]:
        """Yields the deliveries of a message. The caller may pause between them."""
        kind, channel, payload = message
        shared = self._share(payload) if len(payload) >= SHARED_BYTES_MIN else None
        for steps, head, sessions in self._receivers(kind, channel):
            yield steps, None, b""
            if not sessions:
                continue
            push, encoded = Push([*head, channel, shared or payload]), {}
            for session in tuple(sessions):
                call, protocol = session.call, session.protocol
                if session not in sessions or (call.is_limited and not _is_visible(message, call.key_prefixes)):
                    continue
                if shared:
                    yield DELIVERY_STEPS, session, Unsent(encode_in_pieces(push, protocol), len(payload), "shared")
                    continue
                if protocol not in encoded:
                    encoded[protocol] = encode(push, protocol)
                yield DELIVERY_STEPS + len(encoded[protocol]) // BYTES_PER_STEP, session, encoded[protocol]

    def send(self, session: Session, messages: Iterable[bytes | Unsent]) -> None:
        for kind, run in groupby(messages, type):
            for output in [b"".join(cast(Iterable[bytes], run))] if kind is bytes else run:
                session.output.send_ahead(output)
        self._measure(session)
        if self._backlogs.get(session, 0) > SUBSCRIBER_BYTES_MAX:
            self._disconnect(session, "it reads its messages too slowly")
        if self._backlogs and self._backlog_bytes + self._shared_bytes > SUBSCRIBERS_BYTES_MAX:
            slowest = max(tuple(self._backlogs), key=self._measure)
            if self._backlog_bytes + self._shared_bytes > SUBSCRIBERS_BYTES_MAX:
                self._disconnect(slowest, "it is the slowest reader, and the node's buffers are full")

    def _receivers(self, kind: int, channel: bytes) -> Iterator[tuple[int, list[bytes], dict[Session, None] | None]]:
        """Yields `(steps of work, the first words of the push message, its subscribers)`."""
        if kind == SHARD:
            yield DELIVERY_STEPS, [b"smessage"], self.subscribers[SHARD].get(channel)
            return
        yield DELIVERY_STEPS, [b"message"], self.subscribers[CHANNEL].get(channel)
        for steps, pattern in self._patterns.search(channel) if self.subscribers[PATTERN] else ():
            if pattern is None or (kind == KEY_EVENT and not pattern.startswith(KEY_EVENTS_PREFIX)):
                yield steps, [], None
            else:
                yield steps, [b"pmessage", pattern], self.subscribers[PATTERN].get(pattern)

    def _share(self, payload: bytes) -> Encoded:
        """Wraps a payload without copying it, and counts its size until no connection refers to it."""
        shared = Encoded([b"$%d\r\n" % len(payload), payload, b"\r\n"])
        self._count_shared(len(payload))
        finalize(shared, self._count_shared, -len(payload))
        return shared

    def _count_shared(self, size: int) -> None:
        self._shared_bytes += size

    def _measure(self, session: Session) -> int:
        """Records the backlog of a subscriber. Returns its size, including shared messages."""
        output = session.output
        own, shared = output.unsent_bytes(), output.unsent_shared_bytes()
        self._backlog_bytes += own - self._backlogs.pop(session, 0)
        if own or shared:
            self._backlogs[session] = own
        return own + shared


def _is_visible(message: Message, prefixes: tuple[bytes, ...]) -> bool:
    """Returns True if a client may receive the message. Its access token restricts it to these name prefixes."""
    kind, channel, payload = message
    if kind != KEY_EVENT:
        return kind == SENTINEL_EVENT or channel.startswith(prefixes)
    key = channel.partition(b":")[2] if channel.startswith(b"__keyspace") else payload
    return key.startswith(prefixes)
