"""Queues: what is sent stays until somebody says that it is done. `messages` has what a program does with it.

The rule of the file: nobody else gets a message while a function works on it here. A coroutine can be stopped, and
its message goes back at once. A thread cannot: it is waited for, and its message stays here until then. Who does not
want to wait ends the process, and the thread with it.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Iterable, Mapping
from contextvars import copy_context
from dataclasses import dataclass, field
from datetime import UTC, datetime
from functools import partial
from inspect import isawaitable, iscoroutinefunction
from typing import Any, Generic, Literal, ParamSpec, overload

from mufakat._arguments import concurrency_of, key_of, seconds, several, text
from mufakat._connection import Connection
from mufakat._tasks import is_stopped_by
from mufakat._threads import Threads
from mufakat._values import BATCH_MAX, batches
from mufakat.backoff import Backoff
from mufakat.messages import END_SECONDS, RETRY, Consumer, Draft, Message, Payload, reason_of
from mufakat.moves import Moving
from mufakat.schedules import Scheduling

Arguments = ParamSpec("Arguments")
#: How long a `dedup_id` is taken.
Dedup = Literal["until_done", "window"]

#: Messages that a node shows at a time.
PAGE_MAX = 100

logger: logging.Logger = logging.getLogger("mufakat")


@dataclass(frozen=True, slots=True)
class DeadLetter:
    """A message that nobody could do.

    Attributes:
        age: seconds since it was sent.
        reason: why it was given up, as far as somebody said so.
        consumer: who had it last.
        headers: what was sent beside the payload.
    """

    id: str
    payload: Any
    deliveries: int
    age: float
    reason: str | None = None
    consumer: str | None = None
    headers: Mapping[str, Any] = field(default_factory=dict)


def _dead_letter(told: Mapping[str, Any]) -> DeadLetter:
    failed = told.get("failed", {})
    return DeadLetter(
        str(told["msg_id"]),
        told["payload"],
        int(told["deliveries"]),
        float(told["age_s"]),
        failed.get("reason"),
        failed.get("consumer"),
        told.get("headers", {}),
    )


class DeadLetters:
    """The dead letters of one queue."""

    def __init__(self, client: Connection, queue: str) -> None:
        self._client = client
        self._queue = queue

    async def list(self, limit: int = 100, *, after: str = "", contains: str = "") -> list[DeadLetter]:
        """The oldest of them.

        Args:
            after: the id of one of them: only later ones.
            contains: only those with this text in their payload as it was sent; case matters.
        """
        found: list[DeadLetter] = []
        body: dict[str, Any] = {"queue": self._queue, "state": "dead"}
        body |= {"contains": contains} if contains else {}
        while True:
            body |= {"after": after} if after else {}
            body["limit"] = min(limit - len(found), PAGE_MAX)
            page = await self._client.calls.ask("queue.peek", body, changes=False)
            found += map(_dead_letter, page["messages"])
            if len(found) >= limit or not page.get("next"):
                return found
            after = page["next"]

    async def redrive(self, ids: Iterable[str] | None = None) -> int:
        """Put those with these ids, or all, back into the queue as if they were new. How many there were.

        With tokens in use this needs one of the role `admin`.
        """
        body: dict[str, Any] = {"queue": self._queue}
        if ids is not None:
            body["msg_ids"] = [*several(ids, "ids")]
            if not body["msg_ids"]:
                return 0
        return int((await self._client.calls.ask("queue.redrive", body))["moved"])


class Queue(Scheduling, Moving):
    """A queue. `Client.queue` makes one.

    Attributes:
        name: of the queue.
        client: through which it is asked.
        dead: its dead letters: what was given up after too many tries.
    """

    def __init__(self, client: Connection, name: str, *, visibility: float) -> None:
        self.name: str = text(name, "name")
        self.dead: DeadLetters = DeadLetters(client, name)
        self.client = client
        self._visibility = seconds(visibility, "visibility", above=True)
        self._taking: Consumer | None = None

    async def send(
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
        """Put a message in; it is in the queue when this returns.

        Args:
            payload: anything that JSON can say: also dataclasses, dates and `msgspec.Struct`.
            key: names this message. Sent again with the same key within ten minutes, also by another process, it is
                put in once. It has 1 to 128 printable ASCII characters.
            delay: seconds until it is delivered.
            at: when it is delivered, instead of a `delay`: a `datetime` with a zone. If it is more than a minute in
                the past, the message is delivered immediately and a warning is logged.
            priority: 0 to 9, higher first.
            ttl: seconds after which nobody gets it, the `delay` included.
            group: messages of one group are delivered in their order, one after the other.
            dedup_id: names what is to be done. As long as it is taken, no other message with it is put in.
            dedup: how long that is: `until_done`, or for a `window` (the queue's `dedup_window`).
            headers: what else is known of it, by name; `Message.headers` has it.

        Returns:
            Its id, or that of the message that has the `dedup_id` already.
        """
        draft = self.draft(
            payload, delay=delay, at=at, priority=priority, ttl=ttl, group=group, dedup_id=dedup_id, dedup=dedup,
            headers=headers,
        )  # fmt: skip
        answer = await self.client.calls.ask("queue.push", draft.body, key=key_of(key))
        if "warning" in answer:
            logger.warning("queue %r: %s", self.name, answer["warning"])
        return str(answer["msg_id"])

    async def send_many(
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
        """Put many messages in, in their order. Up to 1,000 go as one step: all of them are in the queue, or none.

        Returns:
            Their ids.
        """
        ids: list[str] = []
        described = _described(delay, at, priority, ttl, group, headers)
        for batch in batches(several(payloads, "payloads")):
            body = {"queue": self.name, "messages": [{"payload": each, **described} for each in batch]}
            answer = await self.client.calls.ask("queue.enq_batch", body)
            if "warning" in answer and not ids:
                logger.warning("queue %r: %s", self.name, answer["warning"])
            ids += map(str, answer["msg_ids"])
        return ids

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
        """A message for this queue as `send` takes it. `Message.ack` puts it in, by the step that ends another."""
        described = _described(delay, at, priority, ttl, group, headers, dedup_id, dedup)
        return Draft({"queue": self.name, "payload": payload, **described})

    async def cancel(self, *ids: str) -> dict[str, str]:
        """Nobody is to get the messages with these ids any more.

        Returns:
            What became of each: `cancelled`; `in_flight`: somebody works on it, and is stopped like one who has lost
            it; `not_found`: it is done, or a dead letter.
        """
        told: dict[str, str] = {}
        asked = [*dict.fromkeys(text(each, "ids") for each in ids)]
        for first in range(0, len(asked), BATCH_MAX):
            batch = asked[first : first + BATCH_MAX]
            results = (await self.client.calls.ask("queue.cancel", {"msg_ids": batch}))["results"]
            told |= zip(batch, (str(each["state"]) for each in results), strict=True)
        return told

    @overload
    def consume(self, *, concurrency: int = 1) -> AsyncGenerator[Message[Any], None]: ...

    @overload
    def consume(self, *, type: type[Payload], concurrency: int = 1) -> AsyncGenerator[Message[Payload], None]: ...

    def consume(self, *, type: Any = Any, concurrency: int = 1) -> AsyncGenerator[Message[Any], None]:
        """Messages as they come, for as long as you like::

            async for message in queue.consume():
                async with message:
                    await deliver(message.payload)

        Args:
            type: what payloads are to become, such as a dataclass. One that does not fit goes to the dead letters.
            concurrency: messages that the program may have at one time. To work on several at once, begin a task for
                each, or make a `worker`.
        """
        return self._consume(type, concurrency_of(concurrency))

    async def _consume(self, type: Any, concurrency: int) -> AsyncGenerator[Message[Any], None]:
        consumer = Consumer(self.client, self.name, self._visibility, concurrency)
        try:
            while True:
                yield await consumer.next(type)
        finally:
            consumer.close()

    @overload
    async def take(self, *, wait: float = 0.0) -> Message[Any] | None: ...

    @overload
    async def take(self, *, type: type[Payload], wait: float = 0.0) -> Message[Payload] | None: ...

    async def take(self, *, type: Any = Any, wait: float = 0.0) -> Message[Any] | None:
        """One message, for whoever has room for one now and for work that cannot be stopped.

        It stays with this process also where nodes fail or are restarted. In return it comes to others only after its
        visibility where this process vanishes, and not at once.

        Args:
            type: what its payload is to become, such as a dataclass. One that does not fit goes to the dead letters.
            wait: seconds to wait for it.

        Returns:
            None where there is none in time.
        """
        messages = await self.take_many(1, type=type, wait=wait)
        return messages[0] if messages else None

    @overload
    async def take_many(self, count: int, *, wait: float = 0.0) -> list[Message[Any]]: ...

    @overload
    async def take_many(self, count: int, *, type: type[Payload], wait: float = 0.0) -> list[Message[Payload]]: ...

    async def take_many(self, count: int, *, type: Any = Any, wait: float = 0.0) -> list[Message[Any]]:
        """Up to so many messages as `take` gives one; as many as there are once there is one."""
        wait = seconds(wait, "wait")
        if self._taking is None or self._taking.calls is not self.client.calls:
            self._taking = Consumer(self.client, self.name, self._visibility, 0)
        return await self._taking.take(type, count, wait)

    @overload
    def worker(self, function: Callable[Arguments, Any], /) -> Worker[Arguments]: ...

    @overload
    def worker(
        self, function: None = None, /, *, type: Any = Any, retry: Backoff = RETRY, concurrency: int = 8
    ) -> Callable[[Callable[Arguments, Any]], Worker[Arguments]]: ...

    def worker(
        self, function: Any = None, /, *, type: Any = Any, retry: Backoff = RETRY, concurrency: int = 8
    ) -> Any:
        """Make a function the worker of this queue::

            @queue.worker(type=Mail, retry=Backoff(max_attempts=5))
            async def send(mail: Mail) -> None: ...

            await client.run()

        Args:
            type: of the function's argument.
            retry: when a message comes back whose function failed, and how often.
            concurrency: so many at one time.

        `@queue.worker` alone does, too.
        """
        concurrency_of(concurrency)

        def make(function: Callable[Arguments, Any]) -> Worker[Arguments]:
            worker = Worker(self, function, type, retry, concurrency)
            self.client.workers.append(worker.run)
            return worker

        return make if function is None else make(function)

    async def configure(self, **settings: Any) -> None:
        """Change settings of the queue, by the names that they have in the `settings` of `stats`. The others stay."""
        await self.client.calls.ask("queue.config", {"queue": self.name, **settings})

    async def stats(self) -> dict[str, Any]:
        """How the queue stands: `ready`, `in_flight`, `delayed`, `dead` and more."""
        return await self.client.calls.ask("queue.stats", {"queue": self.name}, changes=False)


def _described(
    delay: float,
    at: datetime | None,
    priority: int,
    ttl: float | None,
    group: str | None,
    headers: Mapping[str, Any] | None,
    dedup_id: str | None = None,
    dedup: Dedup = "until_done",
) -> dict[str, Any]:
    """What the cluster is told of a message beside its payload."""
    body: dict[str, Any] = {}
    if delay := seconds(delay, "delay"):
        body["delay"] = delay
    if at is not None:
        if delay:
            raise ValueError("`delay` and `at` exclude each other: give one of them.")
        body["not_before"] = _moment(at)
    if priority:
        body["priority"] = priority
    if group is not None:
        body["group"] = text(group, "group")
    if headers is not None:
        if not isinstance(headers, Mapping):
            raise TypeError(f'`headers` is {headers!r}, and must have names, such as {{"trace": "4bf9"}}.')
        body["headers"] = {text(name, "headers"): value for name, value in headers.items()}
    if dedup_id is None and dedup != "until_done":
        raise ValueError("`dedup` says how long a `dedup_id` is taken: give one.")
    if dedup_id is not None:
        body |= {"dedup_id": text(dedup_id, "dedup_id"), "dedup": dedup}
    if ttl is not None:
        body["ttl"] = seconds(ttl, "ttl", above=True)
        if body["ttl"] <= delay:
            raise ValueError(f"`ttl` is {ttl:g}, and must be longer than `delay`, which is {delay:g}.")
    return body


def _moment(at: datetime) -> str:
    """As the cluster reads it."""
    if not isinstance(at, datetime):
        raise TypeError(f"`at` is {at!r}, and must be a datetime.")
    if at.utcoffset() is None:
        raise ValueError(f"`at` is {at}, and must have a zone: `at.astimezone()` gives it that of this machine.")
    return at.astimezone(UTC).isoformat()


class Worker(Generic[Arguments]):
    """A function that is called with the payload of each message. `Queue.worker` makes one; called itself, it is the
    function still.

    A message is acknowledged once the function returns. Where it raises, the message comes back after a while, or
    goes to the dead letters after the last attempt. A function without `async` runs in a thread.
    """

    def __init__(
        self, queue: Queue, function: Callable[Arguments, Any], type: Any, retry: Backoff, concurrency: int
    ) -> None:
        self.queue = queue
        self.__name__: str = getattr(function, "__name__", "worker")
        self.__doc__ = function.__doc__
        self._function = function
        self._type = type
        self._retry = retry
        self._concurrency = concurrency

    def __call__(self, *args: Arguments.args, **options: Arguments.kwargs) -> Any:
        return self._function(*args, **options)

    async def run(self) -> None:
        """Work until this is cancelled. What coroutines have under way then goes back to the queue at once; what
        threads have is finished first.

        Raises:
            MufakatError: the queue may not be consumed, or no node could be reached at the beginning.
        """
        # The loop's own threads are few, and needed to find the nodes.
        threads = Threads(self._concurrency, self.__name__)
        try:
            async with asyncio.TaskGroup() as group:
                async for message in self.queue.consume(type=self._type, concurrency=self._concurrency):
                    group.create_task(self._work(message, threads), name=f"{self.__name__} {message.id}")
        except ExceptionGroup as errors:
            # What a function raises ends its message and not this, so it is the queue's alone.
            raise errors.exceptions[0] from None
        finally:
            threads.close()

    async def _call(self, payload: Any, threads: Threads) -> None:
        # That it takes one argument only its author knows.
        function: Callable[..., Any] = self._function
        if iscoroutinefunction(function):
            await function(payload)
        else:
            result = await self._call_in_thread(payload, threads)
            if isawaitable(result):
                # A decorator without `async` hides a function that has it.
                task = asyncio.current_task()
                if task is not None and task.cancelling():
                    # The thread was waited for, and this need not be.
                    task.cancel()
                await result

    async def _call_in_thread(self, payload: Any, threads: Threads) -> Any:
        """What the function returns, also where this is cancelled meanwhile: the task belongs to this message alone,
        and ends in a moment. Where it is cancelled once more, it waits no longer."""
        submitted = threads.submit(partial(copy_context().run, _call, self._function, payload))
        ending = asyncio.wrap_future(submitted)
        try:
            try:
                await asyncio.wait({ending})
            except asyncio.CancelledError:
                # Where the client was closed, nobody can be told how it ended.
                if submitted.cancel() or self.queue.client.calls.nodes.is_closed:
                    raise
                done, _ = await asyncio.wait({ending}, timeout=END_SECONDS)
                if not done:
                    logger.warning("%s was told to end, and does so once its thread has finished", self.__name__)
                    await asyncio.wait({ending})
        except asyncio.CancelledError:
            ending.cancel()
            raise
        return ending.result()

    async def _work(self, message: Message[Any], threads: Threads) -> None:
        async with message:
            try:
                await self._call(message.payload, threads)
            except (Exception, asyncio.CancelledError) as error:
                if is_stopped_by(error):
                    raise
                is_last = self._retry.is_last(message.delivery)
                logger.exception("%s failed on %r%s", self.__name__, message, " for the last time" * is_last)
                reason = reason_of(error)
                delay = self._retry.delay(message.delivery)
                end = message.reject(reason=reason) if is_last else message.nack(delay, reason=reason)
                await self.queue.client.see_through(end, END_SECONDS)


def _call(function: Callable[..., Any], payload: Any) -> Any:
    """Call it in a thread. A `StopIteration` would never arrive from there: a future cannot carry it."""
    try:
        return function(payload)
    except StopIteration as error:
        raise RuntimeError("The function raised StopIteration.") from error
