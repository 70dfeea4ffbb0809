"""A Celery broker transport. In a clone: `pip install './clients/python[celery]'`. Example::

    import mufakat.celery

    app = Celery("tasks", broker="mufakat://a:8000,b:8000//")

Importing this module registers `mufakat://` with kombu, Celery's messaging library. Each task queue is a queue in the
cluster. The bindings of exchanges are shared by all programs. *Transient* messages (broadcasts, replies and results)
do not use queues, and are stored in the cluster's cache instead.

Tasks wait in the cluster, not in a worker. A task with an `eta` is delivered when it is due, and by default a worker
holds only the tasks that it runs. The header `mufakat_group` sets the message group of a task.

A task stays in its queue until it ends. If its worker crashes, it becomes a dead letter. With `task_acks_late`, it is
redelivered instead.
"""

import os
from collections import deque
from collections.abc import Callable, Coroutine, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import cached_property
from importlib import import_module
from importlib.util import find_spec
from itertools import count
from math import inf
from queue import Empty, SimpleQueue
from time import monotonic
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, virtual

import mufakat

from . import sync
from ._adapters.celery.address import client_of, with_token, without_token
from ._adapters.celery.envelope import message_in, payload_of
from ._adapters.celery.prefetch import Prefetcher, Waker, take_one
from ._adapters.celery.routing import Declarations, RoutingChannel
from ._adapters.celery.settling import Settler
from ._adapters.celery.task_messages import expires_in_worker
from ._adapters.celery.transient import Mailbox, TransientMessage, publish
from ._adapters.shared import acknowledge, group_in
from ._connection.link import Unreachable
from ._consuming.source import Source
from ._runtime.system_threads import check_no_eventlet
from .errors import MufakatError, OutcomeUnknown, Overloaded, Refused, Unavailable
from .messages import END_SECONDS, Message

TRANSPORT_ALIASES["mufakat"] = "mufakat.celery:Transport"
# A program may use kombu without Celery.
if find_spec("celery") is not None:
    import_module("._adapters.celery.worker_step", __package__)

#: The longest delay and TTL that the cluster accepts. Beyond that, the Celery worker enforces `eta` and expiry.
TASK_SECONDS_MAX = 366 * 86_400.0
#: The cluster's longest visibility timeout. With Redis, the option must exceed each `eta` and each task's duration.
#: Here it only tells when a silent worker counts as crashed, so a higher value can be lowered.
VISIBILITY_SECONDS_MAX = 12 * 3_600.0

#: A message is dropped unless its expiry is at least this long after its `eta`. Node clocks have this resolution.
SOON_SECONDS = 0.001
#: Expected maximum difference between the clocks of a sender and a node.
SKEW_SECONDS_MAX = 60.0

#: AMQP's `delivery_mode` for non-persistent messages.
TRANSIENT = 1
#: TTL of a non-persistent message, and of a message that an exchange routes to an exclusive queue.
TRANSIENT_SECONDS = 86_400.0

#: A received message. Both types have the same acknowledgement methods.
Taken = Message[Any] | TransientMessage
#: Settles a message, for example by ack or nack.
End = Callable[[Taken], Coroutine[Any, Any, object]]


class QoS(virtual.QoS):
    """Tracks the unacknowledged messages of a channel."""

    def unacknowledged(self) -> list[str]:
        """Returns the delivery tags, oldest first."""
        return [tag for tag in self._delivered if tag not in self._dirty]

    def restore_unacked_once(self, stderr: Any = None) -> None:
        """kombu calls this when a channel is closed, or at process exit if the channel is still open."""
        self.channel.stop_fetching()
        self.channel.on_closing()
        super().restore_unacked_once(stderr)


class Channel(RoutingChannel):
    """The kombu channel of one consumer or producer."""

    QoS = QoS

    def __init__(self, connection: Transport, **options: Any) -> None:
        super().__init__(connection, **options)
        #: Keep our own reference. kombu sets `connection` to None on close, but tasks may finish later.
        self._transport = connection
        #: The errors of failed tasks by delivery tag, until Celery settles their messages.
        self._failures: dict[str, str] = {}
        #: The subscription. It starts with the next `drain_events`, so that many changes of the queues share one.
        self._prefetcher: Prefetcher | None = None
        #: The end of the previous subscription.
        self._unsubscribing: Future[None] | None = None
        #: The tags of the unacknowledged messages that the subscription does not count, because it did not get them.
        self._others: set[str] = set()
        #: Called before the unacknowledged messages are requeued.
        self.on_closing: Callable[[], None] = lambda: None

    @cached_property
    def _settler(self) -> Settler:
        return Settler(self._transport.site)

    def has_delivered(self) -> bool:
        """Delivers one buffered message and returns True. If the buffer is empty, requests more and returns False."""
        prefetcher = self._prefetcher or self._subscribe()
        if prefetcher is None:
            return False
        if taken := prefetcher.next():
            self._transport.deliver(taken)
            return True
        limit = self.qos.prefetch_count
        try:
            prefetcher.ask(max(limit - len(self._others), 0) if limit else None)
        except MufakatError:
            self.stop_fetching()
            raise
        return False

    def _subscribe(self) -> Prefetcher | None:
        transport = self._transport
        queues = [transport.prefix + each for each in self._active_queues if not transport.is_transient(each)]
        if queues:
            self._others = {tag for tag in self.qos.unacknowledged() if tag in transport.taken}
            source = Source(tuple(dict.fromkeys(queues)))
            self._prefetcher = Prefetcher(transport.site, source, transport.visibility, transport.wake)
        return self._prefetcher

    def stop_fetching(self) -> None:
        """Ends the subscription, and requeues the buffered messages."""
        prefetcher, self._prefetcher = self._prefetcher, None
        if prefetcher is not None and self._transport.is_own:
            self._unsubscribing = prefetcher.close()
            self._transport.wake()

    def close(self) -> None:
        # A forked child must not requeue the messages of its parent.
        if self._transport.is_own:
            super().close()
            # The process may exit next.
            ending = self._settler.pending.copy() if "_settler" in vars(self) else ()
            wait(filter(None, (*ending, self._unsubscribing)), END_SECONDS)

    # Messages

    def basic_consume(
        self, queue: str, no_ack: bool, callback: Callable[[Any], Any], consumer_tag: str, **options: Any
    ) -> None:
        is_transient = self._transport.is_transient(queue)

        def deliver(message: Any) -> Any:
            if no_ack:
                self._begin_end(message.delivery_tag, acknowledge)
            elif is_transient:
                self._others.add(message.delivery_tag)
            return callback(message)

        super().basic_consume(queue, no_ack, deliver, consumer_tag, **options)
        if is_transient:
            self._transport.listen(queue)
        else:
            self.stop_fetching()
            self._transport.wake()

    def basic_cancel(self, consumer_tag: str) -> None:
        queue = self._tag_to_queue.get(consumer_tag)
        super().basic_cancel(consumer_tag)
        if queue is None or queue in self._active_queues:
            return
        if self._transport.is_transient(queue):
            self._transport.stop_listening(queue)
        else:
            self.stop_fetching()

    def basic_get(self, queue: str, no_ack: bool = False, **options: Any) -> Any:
        message = super().basic_get(queue, no_ack, **options)
        if no_ack and message is not None:
            self._end(message.delivery_tag, acknowledge)
        elif message is not None:
            self._others.add(message.delivery_tag)
        return message

    def basic_qos(self, prefetch_size: int = 0, prefetch_count: int = 0, apply_global: bool = False) -> None:
        if 0 < prefetch_count < self.qos.prefetch_count:
            # A node keeps the credit that it has, so only a new subscription obeys a lower limit at once.
            self.stop_fetching()
        super().basic_qos(prefetch_size, prefetch_count, apply_global)
        self._transport.wake()

    def basic_ack(self, delivery_tag: str, multiple: bool = False) -> None:
        self._failures.pop(delivery_tag, None)
        self._end(delivery_tag, acknowledge)
        super().basic_ack(delivery_tag, multiple)

    def basic_reject(self, delivery_tag: str, requeue: bool = False) -> None:
        """Requeues the message, or moves it to the dead letters."""
        why = self._failures.pop(delivery_tag, None)
        self._end(delivery_tag, lambda taken: _requeue(taken, why) if requeue else taken.reject(reason=why))
        # Remove it from kombu's unacknowledged messages, so that it is not requeued again on close.
        self.qos.ack(delivery_tag)

    def note_failure(self, delivery_tag: str, reason: str) -> None:
        """Sets the reason for a later `basic_reject`."""
        if delivery_tag in self._transport.taken:
            self._failures[delivery_tag] = reason

    def settle(self, delivery_tag: str, end: Callable[[Message[Any]], Coroutine[Any, Any, object]]) -> None:
        """Settles a message of a queue with `end`, instead of a later ack or reject. Ignores a broadcast."""
        if (message := self.queued(delivery_tag)) is not None:
            self._end(delivery_tag, lambda _: end(message))

    def queued(self, delivery_tag: str) -> Message[Any] | None:
        """Returns the unsettled message of a queue. Returns None for a broadcast."""
        taken = self._transport.taken.get(delivery_tag)
        return taken if isinstance(taken, Message) else None

    def call_soon(self, function: Callable[[], None]) -> None:
        """Makes `drain_events` call the function instead of delivering a message. Any thread may call this."""
        self._transport.calls.append(function)
        self._transport.wake()

    def basic_recover(self, requeue: bool = False) -> None:
        """Requeues all unacknowledged messages. Their next delivery has the flag `redelivered`."""
        if not requeue:
            # kombu's own virtual transports, such as Redis, raise the same error.
            raise NotImplementedError("Does not support recover(requeue=False)")
        for tag in self.qos.unacknowledged():
            self.basic_reject(tag, requeue=True)

    def _restore(self, message: Any) -> None:
        """Requeues an unacknowledged message when the channel closes."""
        self._begin_end(message.delivery_tag, _interrupt)

    def _end(self, tag: str, end: End) -> None:
        ending = self._begin_end(tag, end)
        # After `close`, nothing else would wait for the request before the process exits.
        if ending is not None and (self.closed or not self._transport.is_in_loop):
            wait({ending}, END_SECONDS)

    def _begin_end(self, tag: str, end: End) -> Future[None] | None:
        taken = self._transport.taken.pop(tag, None)
        if tag in self._others:
            self._others.remove(tag)
            self._transport.wake()
        # The message may already have been requeued when its channel was closed.
        return None if taken is None else self._settler.add(end(taken))

    # Queues

    def _get(self, queue: str, timeout: float | None = None) -> dict[str, Any]:
        transport = self._transport
        taken: Taken | None
        if transport.is_transient(queue):
            taken = transport.take_transient(queue)
        else:
            taken = (self._prefetcher and self._prefetcher.next_of(transport.prefix + queue)) or transport.take(queue)
        if taken is None:
            raise Empty
        return transport.tagged(taken)

    def _put(self, queue: str, message: Mapping[str, Any], *, is_exclusive: bool = False, **options: Any) -> None:
        properties, group = message["properties"], group_in(message["headers"])
        declared = self._transport.declared
        mailbox = declared.mailbox_of(queue)
        eta, now = _eta(message), datetime.now(UTC)
        delay = 0.0 if eta is None else max((eta - now).total_seconds(), 0.0)
        ttl = int(properties["expiration"]) / 1000 if properties.get("expiration") else None
        # The exclusive queue of a crashed program is never deleted, so its messages must expire.
        is_temporary = is_exclusive or properties.get("delivery_mode") == TRANSIENT
        if ttl is not None and not mailbox and expires_in_worker(message):
            # Only a worker can tell the waiter that the task has expired, so the cluster must keep the task.
            if ttl < delay:
                eta, delay = now + timedelta(seconds=ttl), ttl
            ttl = ttl + TRANSIENT_SECONDS if is_temporary else None
        if ttl is not None and ttl - delay < SOON_SECONDS:
            # Drop the message, because it expires before it is due.
            return
        if mailbox:
            publish(declared.site, declared.prefix, mailbox, message, ttl)
            return
        if reply_to := properties.get("reply_to"):
            properties["reply_to"] = declared.reply_address(reply_to)
        if ttl is None and is_temporary:
            ttl = delay + TRANSIENT_SECONDS
        # Prefer to send the `eta` as a date, because a delay does not count down while the cluster is down. But a
        # node rejects a date that is beyond `ttl` or the maximum delay, and its clock may differ from ours. So send
        # a delay if the date is close to one of these limits.
        has_date = 0 < delay < min(ttl or inf, TASK_SECONDS_MAX) - SKEW_SECONDS_MAX
        self._transport.site.queue(self._transport.prefix + queue).send(
            payload_of(message),
            delay=0.0 if has_date else min(delay, TASK_SECONDS_MAX),
            at=eta if has_date else None,
            priority=self._get_message_priority(message),
            group=group,
            ttl=ttl if ttl is not None and ttl <= TASK_SECONDS_MAX else None,
        )


class Transport(virtual.Transport):
    """The kombu transport for `mufakat://`. It adds three options: `visibility_timeout` (in seconds), `token`, and
    `name_prefix` (a prefix for the names of all queues and keys in the cluster)."""

    Channel = Channel

    can_parse_url = True
    driver_type = "mufakat"
    driver_name = "mufakat"
    connection_errors: tuple[type[Exception], ...] = (
        *virtual.Transport.connection_errors,
        Unavailable,
        OutcomeUnknown,
        Overloaded,
    )
    channel_errors: tuple[type[Exception], ...] = (*virtual.Transport.channel_errors, Refused)
    implements: Any = virtual.Transport.implements.extend(
        asynchronous=True, exchange_type=frozenset(["direct", "topic", "fanout"])
    )

    def __init__(self, client: Any, **options: Any) -> None:
        # Refuse early, before a worker has started anything that it must shut down.
        check_no_eventlet()
        super().__init__(client, **options)
        self._address, token = without_token(client.hostname or "")
        more = dict(client.transport_options)
        self._token: str = token or client.password or more.get("token") or ""
        # Move the token into `password`, because kombu and Celery print all other attributes of a connection.
        client.hostname, client.password = self._address, self._token or None
        client.transport_options = {name: value for name, value in more.items() if name != "token"}
        visibility = more.get("visibility_timeout")
        #: With None, the setting of each queue applies.
        self.visibility: float | None = None if visibility is None else min(float(visibility), VISIBILITY_SECONDS_MAX)
        self.prefix: str = more.get("name_prefix", "")
        #: Unacknowledged messages by delivery tag.
        self.taken: dict[str, Taken] = {}
        #: Makes delivery tags unique. A message id repeats in a redelivery, or in a broadcast to several queues.
        self._tag_numbers = count(1)
        #: The readers of transient messages, by `(queue, its fanout exchange or None)`.
        self._mailboxes: dict[tuple[str, str | None], Mailbox] = {}
        self._listening: dict[str, Future[None]] = {}
        self._transients: SimpleQueue[TransientMessage] = SimpleQueue()
        #: The functions of `Channel.call_soon`.
        self.calls: deque[Callable[[], None]] = deque()
        self._waker: Waker | None = None
        #: The event loop of the Celery worker, if there is one.
        self._loop: Any = None
        self._process = os.getpid()
        #: The index of the channel that delivers next.
        self._next_channel = 0

    @property
    def is_own(self) -> bool:
        """True if this process created the transport, False if it was inherited through a fork."""
        return self._process == os.getpid()

    @cached_property
    def site(self) -> sync.Client:
        return client_of(self._address, self._token)

    @cached_property
    def declared(self) -> Declarations:
        return Declarations(self.site, self.prefix, self._callbacks)

    def as_uri(self, uri: str, include_password: bool = False, mask: str = "**") -> str:
        """Returns the broker URL for display. The token is masked unless `include_password` is set."""
        address, token = without_token(uri)
        token = token or self._token
        return with_token(address, token if include_password else mask) if token else address

    def establish_connection(self) -> Any:
        """Checks that a node can be reached. Otherwise Celery would report a connection even for a wrong address.

        Raises:
            Unavailable: no node can be reached.
            Refused: the nodes deny access to this client.
        """
        self.site.begin(_reach).result()
        return super().establish_connection()

    def close_connection(self, connection: Any) -> None:
        """Requeues unacknowledged messages, and deletes the exclusive queues."""
        if not self.is_own:
            return
        super().close_connection(connection)
        for queue in tuple(self._listening):
            self.stop_listening(queue)
        # Skip `declared` if it was never used. Accessing it would create a client, which can send a request.
        if "declared" in vars(self):
            self.declared.close()
        if self._waker is not None:
            if self._loop is not None and self._waker.fileno() in self._loop.readers:
                self._loop.remove_reader(self._waker)
            self._waker.close()
            self._waker = None

    #: kombu calls this after a fork, and Celery calls it when it reconnects.
    _collect = close_connection

    # Receiving

    @property
    def is_in_loop(self) -> bool:
        """True if the transport runs in Celery's event loop and therefore must not block."""
        return self._loop is not None

    def register_with_event_loop(self, connection: Any, loop: Any) -> None:
        """Makes the event loop of a Celery worker call `on_readable` when there is work."""
        self._loop = loop
        loop.add_reader(self._open_waker(), self.on_readable, connection)

    def on_readable(self, connection: Any, loop: Any = None) -> None:
        """Delivers one message per call, so that a worker that runs tasks in its loop can shut down between them."""
        with suppress(TimeoutError):
            self.drain_events(connection, timeout=0)
            self.wake()

    def drain_events(self, connection: Any, timeout: float | None = None) -> None:
        """Delivers one message. Raises `TimeoutError` if no message arrives in time."""
        waker = self._open_waker()
        until_s = None if timeout is None else monotonic() + timeout
        while not self._has_delivered():
            waker.wait(None if until_s is None else max(until_s - monotonic(), 0))

    def wake(self) -> None:
        """Wakes `drain_events` or the worker's event loop."""
        if self._waker is not None:
            self._waker.notify()

    def take(self, queue: str) -> Message[Any] | None:
        return self.site.begin(lambda client: take_one(client, self.prefix + queue, self.visibility)).result()

    def deliver(self, taken: Taken) -> None:
        queue = taken.queue if isinstance(taken, TransientMessage) else taken.queue.removeprefix(self.prefix)
        self._deliver(self.tagged(taken), queue)

    def tagged(self, taken: Taken) -> dict[str, Any]:
        """Converts a received message to kombu's format, and registers its delivery tag."""
        raw: dict[str, Any] = message_in(taken.payload)
        tag = f"{taken.id}-{next(self._tag_numbers)}"
        raw["properties"]["delivery_tag"] = tag
        raw["properties"]["delivery_info"]["redelivered"] = taken.delivery > 1
        self.taken[tag] = taken
        return raw

    def _has_delivered(self) -> bool:
        if self.calls:
            self.calls.popleft()()
            return True
        for listening in self._listening.values():
            if listening.done():
                listening.result()
        with suppress(Empty):
            transient = self._transients.get_nowait()
            if transient.queue in self._listening:
                self.deliver(transient)
                return True
            self.site.begin(lambda _: transient.give_back())
        # The channels take turns, because each ack refills the buffer of a busy one.
        channels = deque(self.channels)
        channels.rotate(-self._next_channel)
        for channel in channels:
            self._next_channel = (self._next_channel + 1) % len(channels)
            if channel.has_delivered():
                return True
        return False

    def _open_waker(self) -> Waker:
        if self._waker is None:
            self._waker = Waker()
        return self._waker

    # Transient messages

    def is_transient(self, queue: str) -> bool:
        """Returns True for a broadcast or reply queue, which gets its messages through the cache."""
        return self.declared.is_transient(queue)

    def listen(self, queue: str) -> None:
        if queue not in self._listening:

            def on_message(transient: TransientMessage) -> None:
                self._transients.put(transient)
                self.wake()

            self._listening[queue] = self.site.begin(lambda client: self._mailbox(queue, client).listen(on_message))
            self._listening[queue].add_done_callback(lambda _: self.wake())

    def stop_listening(self, queue: str) -> None:
        if queue in self._listening:
            self._listening.pop(queue).cancel()

    def take_transient(self, queue: str) -> TransientMessage | None:
        """Returns a stored reply, or None. Does not wait for one."""
        return self.site.begin(lambda client: self._mailbox(queue, client).take()).result()

    def _mailbox(self, queue: str, client: mufakat.Client) -> Mailbox:
        source = queue, self.declared.fanouts.get(queue)
        if source not in self._mailboxes:
            self._mailboxes[source] = Mailbox(client, self.prefix, *source)
        return self._mailboxes[source]


async def _requeue(taken: Taken, reason: str | None) -> None:
    """Celery and kombu expect no backoff, which a nack without a delay would have."""
    await (taken.nack(0, reason=reason) if isinstance(taken, Message) else taken.nack())


async def _interrupt(taken: Taken) -> None:
    """The program has received the message, so its work may be half done."""
    await (taken.interrupt() if isinstance(taken, Message) else taken.give_back())


async def _reach(client: mufakat.Client) -> None:
    try:
        await client.calls.nodes.find("queue")
    except Unreachable as error:
        raise Unavailable(f"No node can be reached ({error})") from None


def _eta(message: Mapping[str, Any]) -> datetime | None:
    """Returns the due time of a Celery task, or None if the task has no `eta`."""
    try:
        due = datetime.fromisoformat(message["headers"].get("eta"))
    except TypeError, ValueError:
        # A kombu program may use a header with this name for something else.
        return None
    if due.tzinfo is not None:
        return due
    # A Celery worker reads a naive `eta` as UTC, whatever its settings are.
    return due.replace(tzinfo=UTC) if "task" in message["headers"] else None
