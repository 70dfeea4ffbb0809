"""The blocking API, for programs without asyncio::

    with mufakat.sync.connect("http://a:8000,http://b:8000") as mk:
        with mk.lock("invoice:42") as held: ...

Each class wraps the class of the same name in `mufakat`, which documents the arguments. A background thread renews
locks and visibility timeouts, even while the program is busy. Your thread is not interrupted when it loses a lock,
so call `Held.ensure_held` before a side effect. `Worker` is not wrapped: its `run` is a coroutine, so use
`Client.run`.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Coroutine, Iterable, Mapping, Sequence
from concurrent.futures import Future
from threading import Event
from types import TracebackType
from typing import TYPE_CHECKING, Any, overload

import mufakat

from ._client.base import TIMEOUT_SECONDS
from ._locking.owners import closing_in_this_thread
from ._runtime.threads import Portal
from ._sync.batches import Batch as Batch
from ._sync.batches import BatchBlock
from ._sync.cache import Cache as Cache
from ._sync.jobs import Job as Job
from ._sync.locks import Held as Held
from ._sync.locks import Leadership as Leadership
from ._sync.locks import Lock as Lock
from ._sync.queues import DeadLetters as DeadLetters
from ._sync.queues import Message as Message
from ._sync.queues import Queue as Queue
from ._sync.queues import Queues as Queues
from ._sync.queues import current_message as current_message
from ._values.arguments import several
from ._working.blocking import run_blocking
from ._working.idle import JOBS_MAX, CallingThread, run_until_idle
from ._working.run import DRAIN_SECONDS
from .backoff import Backoff
from .batches import BATCH_KEEP_SECONDS, Finals
from .batches import BatchStatus as BatchStatus
from .batches import Member as Member
from .caches import Change as Change
from .caches import Versioned as Versioned
from .errors import LockLost as LockLost
from .errors import Unavailable as Unavailable
from .holds import Hold as Hold
from .jobs import JobStatus as JobStatus
from .locks import LockHolder as LockHolder
from .messages import RETRY
from .messages import Draft as Draft
from .middleware import Middleware as Middleware
from .middleware import Send as Send
from .outcomes import Outcome as Outcome
from .outcomes import Reject as Reject
from .outcomes import Snooze as Snooze
from .processes import Processes as Processes
from .queue_admin import DeadLetter as DeadLetter
from .queue_admin import GroupLimits as GroupLimits
from .queues import Dedup as Dedup
from .queues import Worker as Worker

if TYPE_CHECKING:
    # A union needs `TypeForm`. Older type checkers lack it, so a class has an overload of its own.
    from typing_extensions import TypeForm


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
        middleware: Iterable[Middleware] = (),
    ) -> None:
        self._client = mufakat.Client(
            addresses, token=token, timeout=timeout, name=name, ca=ca, middleware=middleware
        )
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
        value: str = "",
    ) -> Lock:
        """Returns a lock for use in a `with`."""
        lock = self._client.lock(
            key, ttl=ttl, wait=wait, shared=shared, period=period, slots=slots, take=take, value=value
        )
        return Lock(self._portal, lock)

    def locks(self, *keys: str, ttl: float = 30.0, wait: float | None = 10.0, shared: bool = False) -> Lock:
        """Returns several locks that a `with` acquires atomically."""
        return Lock(self._portal, self._client.locks(*keys, ttl=ttl, wait=wait, shared=shared))

    @overload
    def queue(self, name: str, *, visibility: float | None = None, retry: Backoff | None = RETRY) -> Queue[Any]: ...

    @overload
    def queue[Payload](
        self,
        name: str,
        *,
        type: type[Payload],
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queue[Payload]: ...

    @overload
    def queue[Payload](
        self,
        name: str,
        *,
        type: TypeForm[Payload],
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queue[Payload]: ...

    def queue(
        self, name: str, *, type: Any = Any, visibility: float | None = None, retry: Backoff | None = RETRY
    ) -> Queue[Any]:
        """Returns the queue with this name."""
        return Queue(self._portal, self._client.queue(name, type=type, visibility=visibility, retry=retry))

    @overload
    def queues(
        self,
        names: Iterable[str] | None = None,
        *,
        prefix: str | None = None,
        strict: bool = False,
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queues[Any]: ...

    @overload
    def queues[Payload](
        self,
        names: Iterable[str] | None = None,
        *,
        type: type[Payload],
        prefix: str | None = None,
        strict: bool = False,
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queues[Payload]: ...

    @overload
    def queues[Payload](
        self,
        names: Iterable[str] | None = None,
        *,
        type: TypeForm[Payload],
        prefix: str | None = None,
        strict: bool = False,
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queues[Payload]: ...

    def queues(
        self,
        names: Iterable[str] | None = None,
        *,
        type: Any = Any,
        prefix: str | None = None,
        strict: bool = False,
        visibility: float | None = None,
        retry: Backoff | None = RETRY,
    ) -> Queues[Any]:
        """Returns a set of queues to receive from: those in `names`, or all whose names start with `prefix`."""
        queues = self._client.queues(
            names, type=type, prefix=prefix, strict=strict, visibility=visibility, retry=retry
        )
        return Queues(self._portal, queues)

    def send_all(self, drafts: Iterable[Draft], *, key: str | None = None) -> list[str]:
        """Enqueues up to 1,000 results of `Queue.draft` atomically, and returns their ids."""
        # Consume the iterable in this thread, because a slow generator would block the event loop.
        made = [*several(drafts, "drafts")]
        return self._portal.run(self._client.send_all(made, key=key))

    def batch(
        self,
        *,
        then: Finals = (),
        on_failure: Finals = (),
        on_end: Finals = (),
        name: str | None = None,
        parent: Batch | str | None = None,
        keep: float | None = BATCH_KEEP_SECONDS,
    ) -> BatchBlock:
        """Returns a context manager that opens a batch, and closes it at the end; see `mufakat.Client.batch`."""
        above = parent.name if isinstance(parent, Batch) else parent
        block = self._client.batch(
            then=then, on_failure=on_failure, on_end=on_end, name=name, parent=above, keep=keep
        )
        return BatchBlock(self._portal, block)

    def get_batch(self, name: str) -> Batch:
        """Returns the existing batch with this name, without a request."""
        return Batch(self._portal, self._client.get_batch(name))

    def current_batch(self) -> Batch:
        """Returns the batch of the calling job. Raises `RuntimeError` if it has none."""
        return Batch(self._portal, self._client.current_batch())

    def cache(self, *, prefix: str = "", evictable: bool = False) -> Cache:
        """Returns the cache; see `mufakat.Client.cache`."""
        return Cache(self._portal, self._client.cache(prefix=prefix, evictable=evictable))

    def ask(
        self,
        operation: str,
        body: Mapping[str, Any] | None = None,
        *,
        changes: bool = True,
        wait: float = 0.0,
        key: str | None = None,
    ) -> dict[str, Any]:
        """Calls any operation of the HTTP API by its name, with the usual retries."""
        return self._portal.run(self._client.ask(operation, body, changes=changes, wait=wait, key=key))

    def begin[Value](self, work: Callable[[mufakat.Client], Coroutine[Any, Any, Value]]) -> Future[Value]:
        """Starts `work` with the underlying asyncio client, and returns a future for its result."""
        return self._portal.begin(work(self._client))

    def run(self, *, drain: float = DRAIN_SECONDS, stop: Event | None = None) -> None:
        """Runs all workers until Ctrl-C, then waits for running handlers. A second Ctrl-C skips the wait.

        `mufakat.Client.run` describes SIGTERM, `drain` and `stop`, which is a `threading.Event` here.
        """
        run_blocking(self._portal, self._client, drain, stop)

    def run_until_idle(self, *, max_jobs: int = JOBS_MAX) -> list[Outcome]:
        """For tests: runs the ready jobs in the calling thread, so that they see the test's database transaction.

        An `async` function runs in the client's event loop. See `mufakat.Client.run_until_idle`.
        """
        thread = CallingThread()
        return self._portal.run_with(
            lambda ask: run_until_idle(self._client, thread.woken_by(ask), max_jobs), thread.work
        )

    def close(self) -> None:
        """Releases held locks, finishes pending background requests, and disconnects.

        A lock whose block runs in another thread is lost. It is released only if that block ends within two seconds.
        """
        if not self._portal.is_stopped:
            try:
                with closing_in_this_thread():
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
    middleware: Iterable[Middleware] = (),
) -> Client:
    """Returns a client for use in a `with`; see `mufakat.connect`."""
    return Client(addresses, token=token, timeout=timeout, name=name, ca=ca, middleware=middleware)
