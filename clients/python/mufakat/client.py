"""The asyncio client: `connect` creates it, and it provides locks, queues and the cache."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Iterable, Sequence
from contextlib import closing
from typing import TYPE_CHECKING, Any, overload

from ._client.base import TIMEOUT_SECONDS, ClientBase
from ._consuming.source import source_of
from ._queueing.sending import send_all
from ._runtime.awaiting import methods_must_be_awaited
from ._runtime.threads import Threads
from ._working.idle import JOBS_MAX, run_until_idle
from ._working.run import DRAIN_SECONDS, Run
from .backoff import Backoff
from .batches import BATCH_KEEP_SECONDS, Batch, BatchBlock, Finals, current_batch
from .caches import Cache
from .locks import Lock
from .messages import RETRY, Draft
from .middleware import Middleware
from .outcomes import Outcome
from .queues import Queue, Queues

if TYPE_CHECKING:
    # A union needs `TypeForm`. Older type checkers lack it, so a class has an overload of its own.
    from typing_extensions import TypeForm


@methods_must_be_awaited
class Client(ClientBase):
    """An asyncio client for a cluster. It connects on the first call. `connect` creates it.

    Many tasks of one event loop can share the client, and their concurrent requests are batched. After that loop is
    closed, another loop can use the client.

    Args:
        addresses, token, timeout, name, ca, middleware: see `connect`.
        parse_float: parses JSON numbers that have a decimal point or an exponent. The default is `float`.

    Attributes:
        name: identifies this client as a consumer, and is the prefix of its lock owner names.
    """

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
        """Returns the lock with this key. An `async with` acquires it, renews it, and releases it at the end::

            async with mk.lock("invoice:42", wait=5) as held:
                await save(invoice, token=held.token)

        Args:
            ttl: seconds after which the cluster frees the lock if this process dies. Renewal is automatic.
            wait: seconds to wait for the lock, or None to wait without a limit.
            shared: hold the lock together with other shared holders.
            period: a label such as `2026-12-20`, for work that must run once per period. Once an `async with` block
                has ended without an error, acquiring the lock with the same label raises `AlreadyDone`. With
                `shared` or `slots`, all holders that have started by then do the work. A lock remembers its last
                four labels that name a date, and the last of its other labels.
            slots: use the lock as a semaphore with this many slots. If callers pass different numbers, the lowest
                one among the holders and the caller applies.
            take: the number of slots to acquire atomically.
            value: text that other clients see in `Lock.watch`, such as the address of a leader. At most 4 KiB.

        Raises:
            ValueError: `ttl` is not positive and finite, or `take` exceeds `slots`.
        """
        return Lock(self, key, ttl=ttl, wait=wait, shared=shared, period=period, slots=slots, take=take, value=value)

    def locks(self, *keys: str, ttl: float = 30.0, wait: float | None = 10.0, shared: bool = False) -> Lock:
        """Returns several locks that an `async with` acquires atomically.

        Two callers that need the same locks cannot deadlock, regardless of the order of the keys. If one lock is
        lost, for example because it expired, the whole set counts as lost.

        Raises:
            ValueError: no key is given, or `ttl` is not positive and finite.
        """
        if not keys:
            raise ValueError("`locks` requires at least one key.")
        return Lock(self, *keys, ttl=ttl, wait=wait, shared=shared)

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
        """Returns the queue with this name. It needs no setup, because the cluster creates it on first use.

        Args:
            type: the type of its payloads, such as a dataclass or a union of tagged `msgspec.Struct` classes. A send
                of another value raises `TypeError`, and a received message of another type fails its attempt.
            visibility: seconds after which a received message is redelivered if this process dies. The timeout is
                extended automatically while the process works on the message. The default is the queue's setting.
            retry: the redelivery delays and the maximum number of attempts, for workers and `with message` blocks.
                By default and with None, the queue's settings apply.

        Raises:
            TypeError: no payload can have this `type`.
        """
        return Queue(self, name, visibility=visibility, retry=retry, type=type)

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
        """Returns a set of queues to receive from. Queues with ready messages take turns.

        Args:
            names: the names of up to 20,000 queues.
            prefix: instead of `names`, all queues whose names start with this text, including future ones. It skips
                a queue that is the `dead_letter_queue` of another queue.
            type: see `queue`.
            strict: an earlier queue of `names` always goes first.
            visibility: see `queue`.
            retry: see `queue`.

        Raises:
            TypeError: `names` is a single string, or both `names` and `prefix` are missing.
            ValueError: `names` or `prefix` is empty, or `prefix` is combined with `names` or `strict`.
        """
        return Queues(self, source_of(names, prefix, strict=strict), visibility, retry, type)

    async def send_all(self, drafts: Iterable[Draft], *, key: str | None = None) -> list[str]:
        """Enqueues several messages atomically: all of them or none. Each has its own queue and options::

            await client.send_all([mail.draft(welcome, group="acme"), mail.draft(reminder, delay=3_600)])

        Args:
            drafts: up to 1,000 results of `Queue.draft`. Together they must fit in one request, by default 1.25 MiB.
            key: an idempotency key for the whole call; see `Queue.send`.

        Returns:
            For each draft, the id of the new message, or of the existing message with the same `dedup_id`.

        Raises:
            ValueError: there are more than 1,000 drafts.
        """
        return await send_all(self, drafts, key)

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
        """Returns a context manager that opens a `Batch`, and closes it when all members are stored::

            async with mk.batch(then=merges.draft(document), on_failure=alerts.draft(document)) as batch:
                for page in pages:
                    await batch.send(scans, page)

        In a job, a retry continues the same batch, and adds each member once. So the batch stays open if the block
        raises. Outside a job, it is then cancelled, unless it existed before the block.

        Args:
            then: one or several results of `Queue.draft`. These *final jobs* start if all members are done.
            on_failure: final jobs that start if all members have ended, and one has failed.
            on_end: final jobs that start in both cases. A batch has at most 16 final jobs.
            name: if a batch has this name, the block continues it, and its final jobs stay as they are. In a job,
                the default comes from the message's queue and id. Otherwise it is random.
            parent: a batch or its name. The new batch is one of its members.
            keep: seconds for which each member and final job is remembered after its end. It must last until the
                results are read. With None, the settings of the queues apply.

        Raises:
            Refused: the batch exists, and was cancelled (`reason` is `batch_cancelled`).
            RuntimeError: a job opens batches without a `name` in several tasks or threads, or in another cluster.
            ValueError: a final job has a `delay`, an `at` or a `dedup_id`.
        """
        return BatchBlock(self, {"succeeded": then, "failed": on_failure, "ended": on_end}, name, parent, keep)

    def get_batch(self, name: str) -> Batch:
        """Returns the existing batch with this name, without a request."""
        return Batch(self, name)

    def current_batch(self) -> Batch:
        """Returns the batch of the calling job. A final job reads the results from it, and a member can add members.

        Raises:
            RuntimeError: the caller is not a member or a final job.
        """
        return current_batch(self)

    def cache(self, *, prefix: str = "", evictable: bool = False) -> Cache:
        """Returns the cache.

        Args:
            prefix: is prepended to every key.
            evictable: declares the values of `put`, `put_many` and `commit` *copies*, which a full cache may evict.
                Use it for values that the program can compute again. The results of `cached` and `get_or_set` are
                always copies.
        """
        return Cache(self, prefix, evictable=evictable)

    async def run(self, *, drain: float = DRAIN_SECONDS, stop: asyncio.Event | None = None) -> None:
        """Runs all workers registered on this client's queues, until `stop` is set or SIGTERM arrives.

        The workers then *drain*: they take no new message, running jobs may finish, and the rest is requeued. On
        cancellation, the messages of async functions are requeued immediately. Running threads finish first.

        SIGTERM is handled if the main thread calls `run`, and the program has no handler for it. After the drain,
        the program has five seconds to exit.

        Args:
            drain: seconds that running jobs get after `stop` or SIGTERM.
            stop: makes this call drain and return. It waits for threads even after the drain time.

        Raises:
            RuntimeError: no worker is registered.
            MufakatError: access to a queue was denied, or no node was reachable at the start.
            ChildProcessError: the child processes of a worker cannot start. The other jobs have drained.
            SystemExit: SIGTERM has arrived, and all workers of the process have drained. The code is 143.
        """
        await Run(self, self.workers, drain).run_until(stop)

    async def run_until_idle(self, *, max_jobs: int = JOBS_MAX) -> list[Outcome]:
        """For tests: runs the ready jobs of all workers one at a time, including those that the jobs send.

        It does not wait for a delayed message or a retry, and starts no child process. A function without `async`
        runs in a thread, because it must not block the event loop.

        Returns:
            The outcome of each job, in order. A failed job raises no error here; its outcome has the `error`.

        Raises:
            RuntimeError: no worker is registered, or further jobs are ready after `max_jobs`.
        """
        with closing(Threads(1, "mufakat runs a job")) as threads:
            return await run_until_idle(self, threads, max_jobs)


def connect(
    addresses: str | Sequence[str],
    *,
    token: str | None = None,
    timeout: float = TIMEOUT_SECONDS,
    name: str | None = None,
    ca: str | os.PathLike[str] | None = None,
    middleware: Iterable[Middleware] = (),
) -> Client:
    """Returns a client for a cluster. It connects on its first call, and the end of an `async with` closes it::

        async with mufakat.connect("http://a:8000,http://b:8000") as mk:
            await mk.queue("mail").send({"to": "arya@example.org"})

    Args:
        addresses: node addresses, as a list or comma-separated, such as `http://a:8000,http://b:8000`. Two or three
            are enough, because the client discovers the others.
        token: the access token, if the cluster requires one.
        timeout: seconds that a request may take, in addition to its `wait`.
        name: identifies this process as a lock owner or consumer. The default is the host name and process id.
        ca: the path of a CA file for `https://` addresses. The default is the file named by MUFAKAT_TLS_CA, or else
            the system's certificate authorities. Changes of the file apply to new connections.
        middleware: the `Middleware` objects that wrap each send and each job.

    Raises:
        ValueError: an address or the token is invalid, or the CA file has no certificate.
    """
    return Client(addresses, token=token, timeout=timeout, name=name, ca=ca, middleware=middleware)
