"""The blocking API, for programs without asyncio::

    with mufakat.sync.connect("http://a:8000,http://b:8000") as mk:
        with mk.lock("invoice:42") as held: ...

Each class wraps the class of the same name in `mufakat`, which documents the arguments. A background thread renews
locks and visibility timeouts, even while the program is busy. Your thread is not interrupted when it loses a lock,
so call `Held.ensure_held` before a side effect.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import suppress
from datetime import datetime
from threading import Thread, current_thread
from types import TracebackType
from typing import Any, Generic, ParamSpec, TypeVar, overload

import mufakat

from ._arguments import several
from ._client_base import TIMEOUT_SECONDS
from ._sync.cache import Cache as Cache
from ._sync.moves import Moving
from ._sync.queue_admin import Administering
from ._sync.queue_admin import DeadLetters as DeadLetters
from ._sync.schedules import Scheduling
from ._threads import Portal
from .backoff import Backoff
from .caches import Change as Change
from .errors import LockLost, Unavailable
from .locks import lost_error
from .messages import RETRY, Draft, Payload
from .queue_admin import DeadLetter as DeadLetter
from .queues import Dedup, Worker

Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")


class Held:
    """A held lock; see `mufakat.Held`."""

    def __init__(self, portal: Portal, held: mufakat.Held) -> None:
        self.key: str = held.key
        self.token: int = held.token
        self.tokens: dict[str, int] = held.tokens
        self.owner: str = held.owner
        self._portal = portal
        self._held = held
        self._process = os.getpid()

    def __repr__(self) -> str:
        return repr(self._held)

    @property
    def lost(self) -> bool:
        """True if another owner may hold the lock."""
        return self._held.lost

    @property
    def expires_in(self) -> float:
        """Seconds for which the lock is certainly held without another renewal."""
        return self._held.expires_in

    def ensure_held(self) -> None:
        """Checks that the lock is still held. Call it before a side effect that must not happen twice.

        Raises:
            LockLost: another owner may hold the lock.
        """
        self._held.ensure_held()

    def safe(self) -> bool:
        """Returns True if the lock is certainly held at this moment."""
        return self._held.safe()

    def sleep_or_lost(self, seconds: float) -> bool:
        """Sleeps for `seconds`, or until the lock is lost. Returns True if the lock is lost."""
        return self._portal.run(self._held.sleep_or_lost(seconds))

    def release(self, *, done: bool = False) -> bool:
        """Releases the lock. Returns False if it was already lost. In a forked child, it releases nothing."""
        if self._process != os.getpid():
            return not self.lost
        try:
            return self._portal.run(self._held.release(done=done))
        except BaseException:
            # Ctrl-C may have cancelled the release. Repeat it in the background, or the lock is renewed forever.
            with suppress(Unavailable):
                self._portal.begin(self._held.release(done=done))
            raise


class Lock:
    """A lock for use in a `with`; see `mufakat.Lock`. Many threads can use the same object concurrently."""

    def __init__(self, portal: Portal, lock: mufakat.Lock) -> None:
        self.key: str = lock.key
        self._portal = portal
        self._lock = lock
        #: One `Held` per thread: a thread that lost the lock may still be inside its `with` when another enters.
        self._entered: dict[Thread, Held] = {}

    def acquire(self) -> Held:
        """Acquires the lock, and renews it until `Held.release` is called."""
        taken: list[mufakat.Held] = []
        is_wanted = True

        async def take() -> None:
            taken.append(await self._lock.acquire())
            if not is_wanted:
                await give_back()

        async def give_back() -> None:
            for held in taken:
                await held.release()

        try:
            self._portal.run(take())
            return Held(self._portal, taken[0])
        except BaseException:
            # The lock may have been granted just before a Ctrl-C. Release it, or it is renewed forever.
            is_wanted = False
            with suppress(Unavailable):
                self._portal.begin(give_back())
            raise

    def lead(self) -> Leadership:
        """Returns a context manager for leader election. It waits for the lock without a time limit."""
        return Leadership(self._portal, self._lock.for_leading())

    def __enter__(self) -> Held:
        thread = current_thread()
        # Do not call anything after `acquire`: a Ctrl-C during such a call would skip `__exit__` and leak the lock.
        held = self._entered[thread] = self.acquire()
        return held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held = self._entered.pop(self._exiting_caller())
        if not held.release(done=self._lock.period is not None and error is None) and error is None:
            raise lost_error(self.key)

    def _exiting_caller(self) -> Thread:
        """Returns the current thread if it entered the `with`. Otherwise picks one that did, dead threads first."""
        if current_thread() in self._entered:
            return current_thread()
        return min(tuple(self._entered), key=Thread.is_alive)


class Leadership:
    """A context manager that waits until this process is the leader. `Held.safe` tells whether it still is."""

    def __init__(self, portal: Portal, lock: mufakat.Lock) -> None:
        self._lock = Lock(portal, lock)

    def __enter__(self) -> Held:
        return self._lock.__enter__()

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        with suppress(LockLost):
            self._lock.__exit__(kind, error, trace)


class Message(Generic[Payload]):
    """A delivered message; see `mufakat.Message`."""

    def __init__(self, portal: Portal, message: mufakat.Message[Payload]) -> None:
        self.id: str = message.id
        self.payload = message.payload
        self.delivery: int = message.delivery
        self.is_suspect: bool = message.is_suspect
        self.queue: str = message.queue
        self.headers: Mapping[str, Any] = message.headers
        self._portal = portal
        self._message = message
        self._process = os.getpid()

    def __repr__(self) -> str:
        return repr(self._message)

    @property
    def has_ended(self) -> bool:
        """True once the program has settled the message by ack, nack or reject."""
        return self._message.has_ended

    @property
    def lost(self) -> bool:
        """True if the message was cancelled or requeued. After a requeue, another consumer may have it."""
        return self._message.lost

    def ack(self, *, then: Iterable[Draft] = ()) -> bool:
        """Acknowledges the message, and sends the messages in `then` atomically; see `mufakat.Message.ack`."""
        return self._portal.run(self._message.ack(then=then))

    def nack(self, delay: float = 0.0, *, reason: str | None = None) -> bool:
        """Requeues the message for redelivery after `delay` seconds. `reason` is stored for operators."""
        return self._portal.run(self._message.nack(delay, reason=reason))

    def give_back(self) -> bool:
        """Requeues an unprocessed message immediately. This delivery does not count as an attempt."""
        return self._portal.run(self._message.give_back())

    def reject(self, *, reason: str | None = None) -> bool:
        """Moves the message to the dead letters. `reason` is stored with it."""
        return self._portal.run(self._message.reject(reason=reason))

    def extend(self, visibility: float) -> None:
        """Hides the message for another `visibility` seconds. Consumers call this automatically."""
        self._portal.run(self._message.extend(visibility))

    def __enter__(self) -> Message[Payload]:
        self._message.on_entered()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A forked child must not settle the message of its parent.
        if not self.has_ended and not self.lost and self._process == os.getpid():
            self._portal.run(self._message.end_by(error))


class Queue(Administering, Scheduling, Moving):
    """A message queue; see `mufakat.Queue`."""

    def __init__(self, portal: Portal, queue: mufakat.Queue) -> None:
        self.name: str = queue.name
        self.dead: DeadLetters = DeadLetters(portal, queue.dead)
        self._portal = portal
        self._queue = queue

    def send(
        self,
        payload: Any,
        *,
        key: str | None = None,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: Dedup = "until_done",
        headers: Mapping[str, Any] | None = None,
    ) -> str:
        """Enqueues a message. Returns its id, or the id of the existing message with the same `dedup_id`."""
        sending = self._queue.send(
            payload,
            key=key,
            delay=delay,
            at=at,
            priority=priority,
            ttl=ttl,
            group=group,
            dedup_id=dedup_id,
            dedup=dedup,
            headers=headers,
        )
        return self._portal.run(sending)

    def send_many(
        self,
        payloads: Iterable[Any],
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
    ) -> list[str]:
        """Enqueues several messages in order and returns their ids."""
        # Consume the iterable in this thread, because a slow generator would block the event loop.
        made = [*several(payloads, "payloads")]
        sending = self._queue.send_many(
            made, delay=delay, at=at, priority=priority, ttl=ttl, group=group, headers=headers
        )
        return self._portal.run(sending)

    def draft(
        self,
        payload: Any,
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: Dedup = "until_done",
        headers: Mapping[str, Any] | None = None,
    ) -> Draft:
        """Prepares a message for `Message.ack(then=...)`, which enqueues it atomically with the ack."""
        return self._queue.draft(
            payload, delay=delay, at=at, priority=priority, ttl=ttl, group=group, dedup_id=dedup_id, dedup=dedup,
            headers=headers,
        )  # fmt: skip

    def cancel(self, *ids: str) -> dict[str, str]:
        """Cancels these messages. Maps each id to `cancelled`, `in_flight` or `not_found`."""
        return self._portal.run(self._queue.cancel(*ids))

    @overload
    def consume(self, *, concurrency: int = 1) -> Iterator[Message[Any]]: ...

    @overload
    def consume(self, *, type: type[Payload], concurrency: int = 1) -> Iterator[Message[Payload]]: ...

    def consume(self, *, type: Any = Any, concurrency: int = 1) -> Iterator[Message[Any]]:
        """Yields messages as they arrive, until the caller stops iterating."""
        messages = self._portal.each(self._queue.consume(type=type, concurrency=concurrency))
        return (Message(self._portal, message) for message in messages)

    @overload
    def take(self, *, wait: float = 0.0) -> Message[Any] | None: ...

    @overload
    def take(self, *, type: type[Payload], wait: float = 0.0) -> Message[Payload] | None: ...

    def take(self, *, type: Any = Any, wait: float = 0.0) -> Message[Any] | None:
        """Returns one message, or None after `wait` seconds. A node failure does not requeue the message."""
        message = self._portal.run(self._queue.take(type=type, wait=wait))
        return None if message is None else Message(self._portal, message)

    @overload
    def take_many(self, count: int, *, wait: float = 0.0) -> list[Message[Any]]: ...

    @overload
    def take_many(self, count: int, *, type: type[Payload], wait: float = 0.0) -> list[Message[Payload]]: ...

    def take_many(self, count: int, *, type: Any = Any, wait: float = 0.0) -> list[Message[Any]]:
        """Like `take`, but returns up to `count` messages as soon as at least one is available."""
        messages = self._portal.run(self._queue.take_many(count, type=type, wait=wait))
        return [Message(self._portal, message) for message in messages]

    @overload
    def worker(self, function: Callable[Arguments, Any], /) -> Worker[Arguments]: ...

    @overload
    def worker(
        self, function: None = None, /, *, type: Any = Any, retry: Backoff | None = RETRY, concurrency: int = 8
    ) -> Callable[[Callable[Arguments, Any]], Worker[Arguments]]: ...

    def worker(
        self, function: Any = None, /, *, type: Any = Any, retry: Backoff | None = RETRY, concurrency: int = 8
    ) -> Any:
        """Registers a function as a worker of this queue. `Client.run` calls it in a thread for each message."""
        make = self._queue.worker(type=type, retry=retry, concurrency=concurrency)
        return make if function is None else make(function)


class Client:
    """A blocking client; see `mufakat.Client`. It is thread-safe, and a forked child opens its own connections."""

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        token: str | None = None,
        timeout: float = TIMEOUT_SECONDS,
        name: str | None = None,
        ca: str | os.PathLike[str] | None = None,
    ) -> None:
        self._client = mufakat.Client(addresses, token=token, timeout=timeout, name=name, ca=ca)
        self._portal = Portal()

    @property
    def name(self) -> str:
        """The consumer name of this client. The owner names of its locks also start with it."""
        return self._client.name

    def lock(
        self,
        key: str,
        *,
        ttl: float = 30.0,
        wait: float | None = 10.0,
        shared: bool = False,
        period: str | None = None,
        slots: int | None = None,
        take: int = 1,
    ) -> Lock:
        """Returns a lock for use in a `with`."""
        lock = self._client.lock(key, ttl=ttl, wait=wait, shared=shared, period=period, slots=slots, take=take)
        return Lock(self._portal, lock)

    def locks(self, *keys: str, ttl: float = 30.0, wait: float | None = 10.0, shared: bool = False) -> Lock:
        """Returns several locks that a `with` acquires atomically."""
        return Lock(self._portal, self._client.locks(*keys, ttl=ttl, wait=wait, shared=shared))

    def queue(self, name: str, *, visibility: float | None = 30.0, retry: Backoff | None = RETRY) -> Queue:
        """Returns the queue with this name."""
        return Queue(self._portal, self._client.queue(name, visibility=visibility, retry=retry))

    def cache(self, *, prefix: str = "") -> Cache:
        """Returns the cache. `prefix` is prepended to every key."""
        return Cache(self._portal, self._client.cache(prefix=prefix))

    def ask(
        self,
        operation: str,
        body: Mapping[str, Any] | None = None,
        *,
        changes: bool = True,
        wait: float = 0.0,
        key: str | None = None,
    ) -> dict[str, Any]:
        """Calls any operation of the API reference, with the usual retries."""
        return self._portal.run(self._client.ask(operation, body, changes=changes, wait=wait, key=key))

    def begin(self, work: Callable[[mufakat.Client], Coroutine[Any, Any, Value]]) -> Future[Value]:
        """Starts `work` with the underlying asyncio client, and returns a future for its result."""
        return self._portal.begin(work(self._client))

    def run(self) -> None:
        """Runs all workers until Ctrl-C, then waits for running handlers. A second Ctrl-C skips the wait."""

        async def start() -> asyncio.Task[None]:
            return asyncio.create_task(self._client.run())

        async def see() -> None:
            await asyncio.wait({running})
            await running

        async def stop() -> None:
            running.cancel()
            await asyncio.wait({running})

        running = self._portal.run(start())
        try:
            self._portal.run(see())
        except BaseException:
            with suppress(Unavailable):
                self._portal.run(stop())
            raise

    def close(self) -> None:
        """Releases held locks, finishes pending background requests, and disconnects."""
        if not self._portal.is_stopped:
            try:
                self._portal.run(self._client.close())
            finally:
                self._portal.stop()

    def __enter__(self) -> Client:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def connect(
    addresses: str | Sequence[str],
    *,
    token: str | None = None,
    timeout: float = TIMEOUT_SECONDS,
    name: str | None = None,
    ca: str | os.PathLike[str] | None = None,
) -> Client:
    """Returns a client for use in a `with`; see `mufakat.connect`."""
    return Client(addresses, token=token, timeout=timeout, name=name, ca=ca)
