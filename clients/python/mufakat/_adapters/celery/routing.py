"""The part of a kombu channel that declares queues and exchanges, and routes messages to queues.

kombu's base class keeps bindings in the memory of one connection. This channel keeps them in the cluster
(`_celery_bindings`). A message without an exchange needs no binding: its routing key is the queue name.
"""

import re
import warnings
from collections.abc import Callable, Container, Coroutine, Mapping
from concurrent.futures import Future, wait
from contextlib import suppress
from math import inf
from secrets import token_hex
from time import monotonic, sleep
from typing import Any

from kombu.exceptions import ChannelError, OperationalError
from kombu.transport import base, virtual

from ... import sync
from ...errors import MufakatError, Refused
from ...messages import END_SECONDS
from ..shared import logger
from . import bindings as _celery_bindings
from .binding_store import Binding
from .bindings import Bindings
from .task_messages import configured_type_of, is_task
from .transient import CACHE_REPLY_SUFFIX, is_generated, may_be_result_queue, publish

#: Minimum interval between warnings about unroutable messages, per connection and exchange.
WARNING_SECONDS = 60.0
#: If no binding matches a Celery task, the sender polls for one: for this long, and at this interval.
BINDING_WAIT_SECONDS, BINDING_POLL_SECONDS = 1.0, 0.05

#: Exchanges for the replies of workers to control commands; see `kombu.pidbox.Mailbox`.
_REPLIES = re.compile(r"reply\..*\.pidbox")
#: The exchange of Celery's events. Its bindings stay in local memory. A worker sends a heartbeat event from its
#: event loop every two seconds, and looking up bindings in an unavailable cluster would block that loop.
_EVENTS = "celeryev"
#: The exchanges that exist without a declaration, and their types.
_PREDECLARED = {"amq.direct": "direct", "amq.topic": "topic", "amq.fanout": "fanout"}


class Declarations:
    """The queues and bindings that one connection has declared.

    Args:
        prefix: precedes the name of each queue in the cluster.
        consumed: the queues that the connection currently consumes from.
    """

    def __init__(self, site: sync.Client, prefix: str, consumed: Container[str]) -> None:
        self.site = site
        self.prefix = prefix
        self.bindings = Bindings(prefix, consumed)
        #: Identifies this connection in the bindings of its exclusive queues.
        self.owner = token_hex(6)
        #: Maps each declared queue to the lease of its bindings: the seconds after which they expire unless renewed.
        #: The cluster does not know a declared queue until the queue gets its first message.
        self.queues: dict[str, float] = {}
        #: Queues that are deleted when this connection closes.
        self.exclusive: set[str] = set()
        #: Celery's result queues. They have `auto_delete`, and no binding. A task queue always has a binding.
        self.results: set[str] = set()
        #: Maps each broadcast queue to its fanout exchange.
        self.fanouts: dict[str, str] = {}
        #: The time of the last warning about an unroutable message, by exchange.
        self.warned_s: dict[str, float] = {}
        self._keeping: Future[None] | None = None

    def is_transient(self, queue: str) -> bool:
        """Returns True for a broadcast or reply queue, whose messages are stored in Mufakat's cache instead."""
        return queue in self.fanouts or self.is_reply_queue(queue)

    def is_reply_queue(self, queue: str) -> bool:
        return queue in self.results or is_generated(queue)

    def mailbox_of(self, routing_key: str) -> str | None:
        """Returns the reply queue that gets a message through the cache, or None for a real queue."""
        name = routing_key.removesuffix(CACHE_REPLY_SUFFIX)
        return name if self.is_reply_queue(name) or (name != routing_key and may_be_result_queue(name)) else None

    def reply_address(self, queue: str) -> str:
        """Returns the `reply_to` of a request. Celery does not always declare its result queue before it sends."""
        is_result = queue in self.results or (queue not in self.queues and may_be_result_queue(queue))
        return queue + CACHE_REPLY_SUFFIX if is_result else queue

    def stats(self, queue: str) -> Mapping[str, Any]:
        return self.site.queue(self.prefix + queue).stats()

    def delete(self, queue: str) -> None:
        self.site.queue(self.prefix + queue).delete(force=True)

    def may_warn(self, exchange: str) -> bool:
        return monotonic() - self.warned_s.get(exchange, -inf) >= WARNING_SECONDS

    def run[Value](self, method: Callable[..., Coroutine[Any, Any, Value]], *arguments: object) -> Value:
        """Calls a method of `bindings` in the client's event loop, and waits for the result."""
        return self.site.begin(lambda client: method(client, *arguments)).result()

    def bind(self, exchange: str, binding: Binding, seconds: float) -> None:
        self.run(self.bindings.add, exchange, binding, seconds)
        if self._keeping is None:
            self._keeping = self.site.begin(self.bindings.keep)

    def close(self) -> None:
        """Stops renewing leases, and deletes the exclusive queues and their bindings."""
        # Errors, such as a missing permission, can be ignored: leases expire, and empty queues vanish after a day.
        if self._keeping is not None:
            self._keeping.cancel()
            self._keeping = None
            with suppress(MufakatError):
                wait({self.site.begin(self.bindings.release)}, END_SECONDS)
        for queue in self.exclusive:
            if not self.is_transient(queue):
                with suppress(MufakatError):
                    self.delete(queue)
        self.exclusive.clear()


class RoutingChannel(virtual.Channel):  # type: ignore[misc]  # kombu has no type annotations
    """Implements the methods of a channel for queues, exchanges and bindings."""

    supports_fanout = True

    @property
    def _declared(self) -> Declarations:
        declared: Declarations = self.connection.declared
        return declared

    # Queues

    def prepare_queue_arguments(self, arguments: Mapping[str, Any], **options: Any) -> Any:
        """Converts `Queue(expires=...)` to `x-expires`. The base class would drop it."""
        return base.to_rabbitmq_queue_arguments(arguments, **options)

    def queue_declare(
        self, queue: str | None = None, passive: bool = False, exclusive: bool = False, **options: Any
    ) -> Any:
        declared = self._declared
        if queue and queue not in declared.queues and options.get("auto_delete") and may_be_result_queue(queue):
            declared.results.add(queue)
        result = super().queue_declare(queue, passive, **options)
        if not passive:
            expires_ms = (options.get("arguments") or {}).get("x-expires")
            is_temporary = exclusive or options.get("auto_delete") or expires_ms or is_generated(result.queue)
            seconds = _celery_bindings.LEASE_SECONDS + float(expires_ms or 0) / 1000
            declared.queues[result.queue] = seconds if is_temporary else inf
            if exclusive:
                declared.exclusive.add(result.queue)
        return result

    def queue_delete(self, queue: str, if_unused: bool = False, if_empty: bool = False, **options: Any) -> None:
        """Deletes a queue and its bindings. As in kombu, does nothing if `if_unused` or `if_empty` is not met."""
        declared = self._declared
        stats = declared.stats(queue)
        # Consumers of other connections are only visible through their messages in flight.
        is_used = queue in self.connection._callbacks or stats["in_flight"]
        has_messages = stats["ready"] or stats["delayed"] or stats["in_flight"]
        if (if_unused and is_used) or (if_empty and has_messages):
            return
        try:
            declared.delete(queue)
        except Refused as error:
            # Only an admin may delete a queue. Ignore that error for an empty queue, which vanishes after a day.
            if error.reason != "forbidden" or has_messages:
                raise
        declared.run(declared.bindings.remove_queue, queue)
        declared.queues.pop(queue, None)
        declared.exclusive.discard(queue)
        declared.results.discard(queue)
        self._leave_fanout(queue)

    def after_reply_message_received(self, queue: str) -> None:
        """Does nothing, because replies are not stored in a real queue."""

    def _has_queue(self, queue: str, **options: Any) -> bool:
        declared = self._declared
        if queue in declared.queues or declared.is_transient(queue):
            return True
        return bool(declared.stats(queue)["exists"]) or declared.run(declared.bindings.has_queue, queue)

    def _size(self, queue: str) -> int:
        # Return 0 for a transient queue. Celery requests the reply queue's size for each task, but ignores it.
        return 0 if self._declared.is_transient(queue) else int(self._declared.stats(queue)["ready"])

    def _purge(self, queue: str) -> int:
        """Deletes all ready and delayed messages, and returns their number."""
        stored = self._declared.site.queue(self._declared.prefix + queue)
        try:
            return stored.purge("ready") + stored.purge("delayed")
        except Refused as error:
            # A declared queue does not exist in the cluster before its first message.
            if error.reason != "not_found":
                raise
            return 0

    # Exchanges and bindings

    def exchange_declare(
        self, exchange: str | None = None, *arguments: Any, passive: bool = False, **options: Any
    ) -> None:
        if passive and exchange:
            self._type_of(exchange)
        else:
            super().exchange_declare(exchange, *arguments, passive=passive, **options)

    def exchange_delete(self, exchange: str, if_unused: bool = False, nowait: bool = False) -> None:
        """Deletes an exchange and its bindings. Unlike the base class, keeps the queues, as AMQP requires."""
        declared = self._declared
        if if_unused and self._bindings_of(exchange):
            return
        declared.run(declared.bindings.remove_exchange, exchange)
        for queue in [queue for queue, source in declared.fanouts.items() if source == exchange]:
            self._leave_fanout(queue)
        self.state.exchanges.pop(exchange, None)

    def queue_bind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: Any = None, **options: Any
    ) -> None:
        declared, exchange, key = self._declared, exchange or "amq.direct", routing_key or ""
        kind = self._type_of(exchange)
        declared.results.discard(queue)
        if kind == "fanout":
            declared.fanouts[queue] = exchange
            # Store a binding only to tell the exchange's type to senders that have not declared the exchange.
            # Celery's control commands (`.pidbox`) do not need that, because their senders always declare it.
            if not exchange.endswith(".pidbox"):
                declared.bind(exchange, Binding(kind), _celery_bindings.LEASE_SECONDS)
        elif exchange == _EVENTS:
            super().queue_bind(queue, exchange, routing_key, arguments, **options)
        elif not _REPLIES.fullmatch(exchange):
            seconds = declared.queues.get(queue, _celery_bindings.LEASE_SECONDS if is_generated(queue) else inf)
            is_plain = seconds == inf and kind == "direct" and exchange == key == queue
            binding = Binding(kind, key, queue, declared.owner if queue in declared.exclusive else "", is_plain)
            declared.bind(exchange, binding, _celery_bindings.PLAIN_LEASE_SECONDS if is_plain else seconds)

    def queue_unbind(
        self, queue: str, exchange: str | None = None, routing_key: str = "", arguments: Any = None, **options: Any
    ) -> None:
        declared, exchange = self._declared, exchange or "amq.direct"
        if declared.fanouts.get(queue) == exchange:
            self._leave_fanout(queue)
        elif exchange == _EVENTS:
            super().queue_unbind(queue, exchange, routing_key, arguments, **options)
        else:
            declared.run(declared.bindings.unbind, exchange, routing_key or "", queue)

    def get_table(self, exchange: str) -> Any:
        """Returns `(key, pattern, queue)` for each binding of the exchange."""
        if exchange == _EVENTS:
            return super().get_table(exchange)
        rows = {self._row_of(exchange, each) for each in self._bindings_of(exchange) if each.queue}
        return [*rows, *(("", None, queue) for queue, source in self._declared.fanouts.items() if source == exchange)]

    def _queue_bind(self, exchange: str, routing_key: str, pattern: str | None, queue: str) -> None:
        """Does nothing. The base class calls this for Celery's event exchange, whose bindings are kept locally."""

    def _leave_fanout(self, queue: str) -> None:
        if self._declared.fanouts.pop(queue, None) is not None:
            self.connection.stop_listening(queue)

    def _bindings_of(self, exchange: str) -> list[Binding]:
        return self._declared.run(self._declared.bindings.of, exchange)

    def _row_of(self, exchange: str, binding: Binding) -> Any:
        return self.exchange_types[binding.type].prepare_bind(binding.queue, exchange, binding.key, None)

    def _type_of(self, exchange: str) -> str:
        """Returns the type of the exchange. Raises a 404 `ChannelError` if it is undeclared and has no binding."""
        if exchange in self.state.exchanges:
            return str(self.typeof(exchange).type)
        if exchange in _PREDECLARED:
            return _PREDECLARED[exchange]
        if bindings := self._bindings_of(exchange):
            return bindings[0].type
        raise ChannelError(f"NOT_FOUND - no exchange {exchange!r}", (40, 10), "Channel.exchange_declare", "404")

    def _is_direct(self, exchange: str) -> bool:
        """Like kombu and Celery, takes an unknown exchange for a direct one."""
        try:
            return self._type_of(exchange) == "direct"
        except ChannelError:
            return configured_type_of(exchange) in (None, "direct")

    # Routing

    def basic_publish(self, message: dict[str, Any], exchange: str, routing_key: str, **options: Any) -> None:
        if not exchange or exchange == _EVENTS or self.typeof(exchange).type == "fanout":
            super().basic_publish(message, exchange, routing_key, **options)
            return
        self._inplace_augment_message(message, exchange, routing_key)
        if _REPLIES.fullmatch(exchange):
            # Derive the reply queue's name from the routing key, so that control commands need no stored binding.
            self._put(f"{routing_key}.{exchange}", message)
            return
        begun_s = monotonic()
        while not self._route(message, exchange, routing_key or ""):
            # A worker told to consume a new queue replies before binding it, so poll briefly for a task's binding.
            # Skip that after a recent warning about dropped messages, or each unroutable task would be slow to send.
            waits = is_task(message) and self._declared.may_warn(exchange) and not self.deadletter_queue
            if not waits or monotonic() - begun_s >= BINDING_WAIT_SECONDS:
                self._on_unroutable(message, exchange, routing_key)
                return
            sleep(BINDING_POLL_SECONDS)

    def _route(self, message: dict[str, Any], exchange: str, key: str) -> bool:
        """Sends one copy to each queue with a matching binding. Returns False if no binding matches."""
        bindings = self._bindings_of(exchange)
        matching = {
            binding.queue: binding
            for binding in bindings
            if self.exchange_types[binding.type].lookup([self._row_of(exchange, binding)], exchange, key, None)
        }
        for queue, binding in matching.items():
            if binding.type == "fanout":
                self._put_fanout(exchange, message, key)
            else:
                self._put(queue, message, is_exclusive=bool(binding.owner))
        return bool(matching)

    def _put_fanout(self, exchange: str, message: Mapping[str, Any], routing_key: str, **options: Any) -> None:
        publish(self._declared.site, self._declared.prefix, exchange, message)

    def _on_unroutable(self, message: dict[str, Any], exchange: str, key: str) -> None:
        """Raises for a task that is meant for one worker. Drops other messages, as Redis and RabbitMQ do, because
        an error would break a publisher that has no subscriber."""
        # As in kombu's other transports, the option `deadletter_queue` does not apply to a topic exchange.
        if self.deadletter_queue is not None and self.typeof(exchange).type == "direct":
            text = virtual.base.UNDELIVERABLE_FMT.format(exchange=exchange, routing_key=key)
            warnings.warn(virtual.base.UndeliverableWarning(text), stacklevel=1)
            self._put(self.deadletter_queue, message)
        elif is_task(message) and self._is_direct(exchange):
            # Celery documents this error for a failed send. After a `ChannelError`, kombu would reconnect and retry.
            raise OperationalError(
                f"The task was not sent, because no queue is bound to exchange {exchange!r} with routing key "
                f"{key!r}. Start a worker that binds such a queue, or send the task with `queue=`."
            )
        elif self._declared.may_warn(exchange):
            self._declared.warned_s[exchange] = monotonic()
            logger.warning("dropped a message: no queue is bound to exchange %r with routing key %r", exchange, key)
