"""The same for programs without asyncio: every call returns when it is done.

    with mufakat.sync.connect("http://a:8000,http://b:8000") as mk:
        with mk.lock("invoice:42") as held: ...

The rule of the file: it says nothing that the classes of the same names in `mufakat` do not say; what the arguments
mean is told there. Locks are renewed and messages extended by a thread of the client's own, also while the program
computes. A lock that is lost cannot stop a thread: ask `Held.ensure_held` before an effect.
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
from mufakat._arguments import several
from mufakat._connection import TIMEOUT_SECONDS
from mufakat._sync_cache import Cache as Cache
from mufakat._sync_moves import Moving
from mufakat._sync_schedules import Scheduling
from mufakat._threads import Portal
from mufakat.backoff import Backoff
from mufakat.caches import Change as Change
from mufakat.errors import LockLost, Unavailable
from mufakat.locks import lost_error
from mufakat.messages import RETRY, Draft, Payload
from mufakat.queues import DeadLetter, Dedup, Worker

Value = TypeVar("Value")
Arguments = ParamSpec("Arguments")


class Held:
    """A lock that is held; see `mufakat.Held`."""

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
        """Whether somebody else may have the lock."""
        return self._held.lost

    @property
    def expires_in(self) -> float:
        """Seconds for which the lock is certainly held, if it is not renewed."""
        return self._held.expires_in

    def ensure_held(self) -> None:
        """Call it before an effect that must not happen twice.

        Raises:
            LockLost: somebody else may have the lock.
        """
        self._held.ensure_held()

    def safe(self) -> bool:
        """Whether the lock is certainly held at this moment."""
        return self._held.safe()

    def sleep_or_lost(self, seconds: float) -> bool:
        """Wait so long, or until the lock is lost: True then."""
        return self._portal.run(self._held.sleep_or_lost(seconds))

    def release(self, *, done: bool = False) -> bool:
        """Give the lock back. False where it had ended before. A process that was forked meanwhile leaves it to its
        parent."""
        if self._process != os.getpid():
            return not self.lost
        try:
            return self._portal.run(self._held.release(done=done))
        except BaseException:
            # Who is interrupted in this moment would have it renewed for ever.
            with suppress(Unavailable):
                self._portal.begin(self._held.release())
            raise


class Lock:
    """A lock, to be used in a `with`; see `mufakat.Lock`. Many threads may use it at once."""

    def __init__(self, portal: Portal, lock: mufakat.Lock) -> None:
        self.key: str = lock.key
        self._portal = portal
        self._lock = lock
        #: By the thread that is in it. One whose lock was lost may be in it still when the next one enters.
        self._entered: dict[Thread, Held] = {}

    def acquire(self) -> Held:
        """Take the lock. It is renewed until `Held.release` is called."""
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
            # Who is interrupted in the moment of the grant would have it renewed for ever, and not know.
            is_wanted = False
            with suppress(Unavailable):
                self._portal.begin(give_back())
            raise

    def lead(self) -> Leadership:
        """To be the only one who leads, for as long as the lock is held. It waits as long as it takes."""
        return Leadership(self._portal, self._lock.for_leading())

    def __enter__(self) -> Held:
        thread = current_thread()
        # Nothing is called from here on, so nothing can interrupt it.
        held = self._entered[thread] = self.acquire()
        return held

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        held = self._entered.pop(self._who_leaves())
        if not held.release(done=self._lock.period is not None and error is None) and error is None:
            raise lost_error(self.key)

    def _who_leaves(self) -> Thread:
        """Whose body ends now: this thread's own, or that of another one, which has ended where there are several."""
        if current_thread() in self._entered:
            return current_thread()
        return min(tuple(self._entered), key=Thread.is_alive)


class Leadership:
    """`with` it to wait until this process leads; ask `Held.safe` whether it still does."""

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
    """A message that this process works on; see `mufakat.Message`."""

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
        """Whether the program has said what became of it."""
        return self._message.has_ended

    @property
    def lost(self) -> bool:
        """Whether somebody else may have it, since it came back to the queue while it was worked on here; or it was
        cancelled."""
        return self._message.lost

    def ack(self, *, then: Iterable[Draft] = ()) -> bool:
        """Acknowledge the message. Returns False if it had already returned to the queue and will be redelivered.
        The messages in `then` are sent atomically with the acknowledgement."""
        return self._portal.run(self._message.ack(then=then))

    def nack(self, delay: float = 0.0, *, reason: str | None = None) -> bool:
        """Give it back, to be delivered again after so many seconds. `reason` is for who looks at the queue."""
        return self._portal.run(self._message.nack(delay, reason=reason))

    def give_back(self) -> bool:
        """Give it back at once, where nobody has begun it: this delivery does not count."""
        return self._portal.run(self._message.give_back())

    def reject(self, *, reason: str | None = None) -> bool:
        """Put it among the dead letters: nobody can do it. `reason` is for who looks at them."""
        return self._portal.run(self._message.reject(reason=reason))

    def extend(self, visibility: float) -> None:
        """Keep it for so many seconds more. Consumers do this by themselves."""
        self._portal.run(self._message.extend(visibility))

    def __enter__(self) -> Message[Payload]:
        self._message.on_entered()
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        # A process that was forked meanwhile leaves it to its parent.
        if not self.has_ended and not self.lost and self._process == os.getpid():
            self._portal.run(self._message.end_by(error))


class DeadLetters:
    """The dead letters of one queue; see `mufakat.DeadLetters`."""

    def __init__(self, portal: Portal, dead: mufakat.DeadLetters) -> None:
        self._portal = portal
        self._dead = dead

    def list(self, limit: int = 100, *, after: str = "", contains: str = "") -> list[DeadLetter]:
        """The oldest of them: those behind the id `after`, with the text `contains` in their payload."""
        return self._portal.run(self._dead.list(limit, after=after, contains=contains))

    def redrive(self, ids: Iterable[str] | None = None) -> int:
        """Put those with these ids, or all, back into the queue as if they were new. How many there were."""
        return self._portal.run(self._dead.redrive(None if ids is None else [*several(ids, "ids")]))


class Queue(Scheduling, Moving):
    """A queue; see `mufakat.Queue`."""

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
        """Put a message in; it is in the queue when this returns. Its id, or that of the message that has the
        `dedup_id` already."""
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
        """Put many messages in, in their order. Their ids."""
        # They may be made one by one, which is to hold up nothing but this thread.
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
        """A message for this queue, for `Message.ack` to put in."""
        return self._queue.draft(
            payload, delay=delay, at=at, priority=priority, ttl=ttl, group=group, dedup_id=dedup_id, dedup=dedup,
            headers=headers,
        )  # fmt: skip

    def cancel(self, *ids: str) -> dict[str, str]:
        """Nobody is to get the messages with these ids any more. What became of each."""
        return self._portal.run(self._queue.cancel(*ids))

    @overload
    def consume(self, *, concurrency: int = 1) -> Iterator[Message[Any]]: ...

    @overload
    def consume(self, *, type: type[Payload], concurrency: int = 1) -> Iterator[Message[Payload]]: ...

    def consume(self, *, type: Any = Any, concurrency: int = 1) -> Iterator[Message[Any]]:
        """Messages as they come, for as long as you like."""
        messages = self._portal.each(self._queue.consume(type=type, concurrency=concurrency))
        return (Message(self._portal, message) for message in messages)

    @overload
    def take(self, *, wait: float = 0.0) -> Message[Any] | None: ...

    @overload
    def take(self, *, type: type[Payload], wait: float = 0.0) -> Message[Payload] | None: ...

    def take(self, *, type: Any = Any, wait: float = 0.0) -> Message[Any] | None:
        """One message, which stays with this process also where nodes fail; None where there is none in time."""
        message = self._portal.run(self._queue.take(type=type, wait=wait))
        return None if message is None else Message(self._portal, message)

    @overload
    def take_many(self, count: int, *, wait: float = 0.0) -> list[Message[Any]]: ...

    @overload
    def take_many(self, count: int, *, type: type[Payload], wait: float = 0.0) -> list[Message[Payload]]: ...

    def take_many(self, count: int, *, type: Any = Any, wait: float = 0.0) -> list[Message[Any]]:
        """Up to so many messages as `take` gives one; as many as there are once there is one."""
        messages = self._portal.run(self._queue.take_many(count, type=type, wait=wait))
        return [Message(self._portal, message) for message in messages]

    @overload
    def worker(self, function: Callable[Arguments, Any], /) -> Worker[Arguments]: ...

    @overload
    def worker(
        self, function: None = None, /, *, type: Any = Any, retry: Backoff = RETRY, concurrency: int = 8
    ) -> Callable[[Callable[Arguments, Any]], Worker[Arguments]]: ...

    def worker(
        self, function: Any = None, /, *, type: Any = Any, retry: Backoff = RETRY, concurrency: int = 8
    ) -> Any:
        """Make a function the worker of this queue; `Client.run` runs it, each message in a thread."""
        make = self._queue.worker(type=type, retry=retry, concurrency=concurrency)
        return make if function is None else make(function)

    def configure(self, **settings: Any) -> None:
        """Change settings of the queue, by the names that they have in the `settings` of `stats`."""
        self._portal.run(self._queue.configure(**settings))

    def stats(self) -> dict[str, Any]:
        """How the queue stands: `ready`, `in_flight`, `delayed`, `dead` and more."""
        return self._portal.run(self._queue.stats())


class Client:
    """What an application asks a cluster through; see `mufakat.Client`. Many threads may use it at the same time, and
    processes that were forked from this one, too: each has connections of its own."""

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
        """By this the cluster knows who has messages of its queues. It begins the names of who holds its locks."""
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
        """A lock, to be used in a `with`."""
        lock = self._client.lock(key, ttl=ttl, wait=wait, shared=shared, period=period, slots=slots, take=take)
        return Lock(self._portal, lock)

    def locks(self, *keys: str, ttl: float = 30.0, wait: float | None = 10.0, shared: bool = False) -> Lock:
        """Several locks, to be used in a `with` like one: all are taken in one moment, or none."""
        return Lock(self._portal, self._client.locks(*keys, ttl=ttl, wait=wait, shared=shared))

    def queue(self, name: str, *, visibility: float = 30.0) -> Queue:
        """A queue."""
        return Queue(self._portal, self._client.queue(name, visibility=visibility))

    def cache(self, *, prefix: str = "") -> Cache:
        """The cache, or the part of it whose keys begin with `prefix`."""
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
        """Any operation of the reference, tried again as all calls are."""
        return self._portal.run(self._client.ask(operation, body, changes=changes, wait=wait, key=key))

    def begin(self, work: Callable[[mufakat.Client], Coroutine[Any, Any, Value]]) -> Future[Value]:
        """Run something with the asyncio client behind this one, without waiting for it."""
        return self._portal.begin(work(self._client))

    def run(self) -> None:
        """Run all workers that were made by this client's queues, until this is interrupted. What they have under way
        is finished then; who is interrupted once more does not wait for that."""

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
        """Give back the locks that are still held, say what else is left to be said, and hang up."""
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
    """A client of the cluster that these nodes belong to, to be used in a `with`; see `mufakat.connect`."""
    return Client(addresses, token=token, timeout=timeout, name=name, ca=ca)
