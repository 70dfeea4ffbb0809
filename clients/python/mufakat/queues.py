"""The queue API: sending, consuming and workers. `messages` handles delivered messages.

A delivered message stays in its queue, and no other consumer gets it while its visibility timeout is extended in
time. `_working` runs the workers.
"""

import asyncio
import logging
from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping
from datetime import UTC, datetime
from typing import Any, Literal, Protocol, overload

from ._client.base import ClientBase
from ._consuming.message import ack_many
from ._queueing.ends import ask_status
from ._queueing.sending import enqueue
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import check_ttl, concurrency_of, key_of, seconds, several_payloads, text
from ._values.conversion import check_type
from ._values.forms import BATCH_MAX, batches, checked_batches
from ._values.parts import check_parts
from ._values.payload_types import OF_THE_QUEUE, received_type, stored_payload
from ._working.annotations import ANNOTATION, check_annotation, check_importable, check_runs, payload_type
from ._working.handler import Handler
from ._working.run import DRAIN_SECONDS, Run
from .backoff import Backoff
from .errors import JobNotFound
from .jobs import KEEP_SECONDS, Job
from .messages import RETRY, Consumer, Draft, Message, Source
from .moves import Moving
from .processes import Processes
from .queue_admin import Administering, DeadLetters
from .schedules import Declaring, Scheduling

#: How long a `dedup_id` blocks duplicates: until the message is done, while it waits, for the `dedup_window`, or
#: while the job exists or is remembered.
Dedup = Literal["until_done", "until_started", "window", "kept"]

logger: logging.Logger = logging.getLogger("mufakat")


class WorkerFunction[Taken, **Arguments](Protocol):
    """A function that accepts the payload. The first overload only captures its parameters for `Worker`."""

    @overload
    def __call__(self, *args: Arguments.args, **options: Arguments.kwargs) -> Any: ...

    @overload
    def __call__(self, payload: Taken, /) -> Any: ...


@methods_must_be_awaited
class Receiving[Carried = Any]:
    """The methods that receive messages. `Queue` and `Queues` share them."""

    def __init__(
        self, client: ClientBase, source: Source, visibility: float | None, retry: Backoff | None, type: Any = Any
    ) -> None:
        check_type(type)
        self.client = client
        self._type = type
        self._source = source
        self._visibility = None if visibility is None else seconds(visibility, "visibility", above=True)
        self._retry = _retry_of(retry)
        self._taking: Consumer | None = None

    @overload
    def consume(self, *, concurrency: int = 1) -> AsyncGenerator[Message[Carried]]: ...

    @overload
    def consume[Payload](self, *, type: type[Payload], concurrency: int = 1) -> AsyncGenerator[Message[Payload]]: ...

    def consume(self, *, type: Any = OF_THE_QUEUE, concurrency: int = 1) -> AsyncGenerator[Message[Any]]:
        """Yields messages as they arrive, until the caller stops iterating::

            async for message in queue.consume():
                async with message:
                    await deliver(message.payload)

        Args:
            type: the payload type, if the queue has none. A message that does not match it fails its attempt.
            concurrency: the maximum number of messages that are received but not yet acked, nacked or rejected. To
                process them concurrently, start a task for each message or use `worker`. Otherwise they wait in
                this client, and can start faster than the queue's `per_second`.
        """
        return self._consume(received_type(type, self._type), concurrency_of(concurrency))

    async def _consume(self, type: Any, concurrency: int) -> AsyncGenerator[Message[Any]]:
        consumer = Consumer(self.client, self._source, self._visibility, concurrency, self._retry)
        try:
            while True:
                yield await consumer.next(type)
        finally:
            consumer.close()

    @overload
    async def take(self, *, wait: float = 0.0) -> Message[Carried] | None: ...

    @overload
    async def take[Payload](self, *, type: type[Payload], wait: float = 0.0) -> Message[Payload] | None: ...

    async def take(self, *, type: Any = OF_THE_QUEUE, wait: float = 0.0) -> Message[Any] | None:
        """Receives one message. Use this to fetch work on demand, or for work that cannot be interrupted.

        The message is not requeued if a node fails or the connection breaks. The drawback: if this process dies,
        the message is redelivered only after its visibility timeout.

        Args:
            type: the payload type, if the queue has none. A message that does not match it fails its attempt.
            wait: seconds to wait for a message.

        Returns:
            The message, or None if no message arrives in time.
        """
        messages = await self.take_many(1, type=type, wait=wait)
        return messages[0] if messages else None

    @overload
    async def take_many(self, count: int, *, wait: float = 0.0) -> list[Message[Carried]]: ...

    @overload
    async def take_many[Payload](
        self, count: int, *, type: type[Payload], wait: float = 0.0
    ) -> list[Message[Payload]]: ...

    async def take_many(self, count: int, *, type: Any = OF_THE_QUEUE, wait: float = 0.0) -> list[Message[Any]]:
        """Like `take`, but returns up to `count` messages as soon as at least one is available."""
        wait = seconds(wait, "wait")
        type = received_type(type, self._type)
        if self._taking is None or self._taking.calls is not self.client.calls:
            self._taking = Consumer(self.client, self._source, self._visibility, 0, self._retry)
        return await self._taking.take(type, count, wait)

    async def ack_many(self, messages: Iterable[Message[Any]]) -> list[bool]:
        """Acknowledges messages that this client has received, with one request for each 1,000 of them.

        Returns:
            The result of `Message.ack` for each message. Each message succeeds or fails separately.

        Raises:
            Overloaded, Unavailable, OutcomeUnknown: the client repeats the remaining acks in the background.
        """
        return await ack_many(self.client, messages)

    @overload
    def worker[**Arguments](self, function: WorkerFunction[Carried, Arguments], /) -> Worker[Arguments]: ...

    @overload
    def worker[**Arguments](
        self,
        function: None = None,
        /,
        *,
        type: Any = ANNOTATION,
        retry: Backoff | None = RETRY,
        concurrency: int = 8,
        timeout: float | None = None,
        processes: bool | Processes = False,
    ) -> Callable[[WorkerFunction[Carried, Arguments]], Worker[Arguments]]: ...

    def worker(
        self,
        function: Any = None,
        /,
        *,
        type: Any = ANNOTATION,
        retry: Backoff | None = RETRY,
        concurrency: int = 8,
        timeout: float | None = None,
        processes: bool | Processes = False,
    ) -> Any:
        """Registers a function as a worker. `Client.run` then calls it with the payload of each message::

            @queue.worker(retry=Backoff(max_attempts=5))
            async def send(mail: Mail) -> None: ...

            await client.run()

        The decorator also works without parentheses.

        Args:
            type: the type to convert each payload to, or `Any` for plain JSON. A message that does not match it
                fails its attempt. The default is the queue's type, or else the annotation of the function's first
                parameter.
            retry: the redelivery delays and the maximum number of attempts. With None, the queue's settings apply.
                The default is the `retry` of `Client.queue` or `Client.queues`.
            concurrency: the maximum number of concurrent calls.
            timeout: seconds after which an `async` function or a child process is stopped, and its attempt fails. A
                thread cannot be stopped, so its stack is logged, and its own outcome counts.
            processes: True runs each job in one of `concurrency` child processes, which import the function by its
                name. A `Processes` object also says when a child is replaced.

        Raises:
            TypeError: the function is a generator function, no payload can have its type, its annotation cannot be
                read or contradicts the queue's type, another worker of this client takes a different type from
                the queue, or a child process could not import the function.
        """
        concurrency_of(concurrency)
        retry = self._retry if retry is RETRY else _retry_of(retry)

        def make[**Arguments](function: Callable[Arguments, Any]) -> Worker[Arguments]:
            assert isinstance(self, Queue | Queues), "`Receiving` has no other subclass"
            worker = Worker(self, function, type, retry, concurrency, timeout, processes)
            for other in self.client.workers:
                worker._handler.check_beside(other)
            self.client.workers.append(worker._handler)
            return worker

        return make if function is None else make(function)


class Queues[Carried = Any](Receiving[Carried]):
    """A set of queues to receive from. Use `Client.queues` to create it.

    It has the methods `Queue.consume`, `Queue.take`, `Queue.take_many`, `Queue.ack_many` and `Queue.worker`.

    One `concurrency` covers all queues of the set. `Message.queue` names the queue of a message, and a worker
    function reads it as `current_message().queue`.
    """


@methods_must_be_awaited
class Queue[Carried = Any](Receiving[Carried], Administering, Scheduling[Carried], Moving):
    """A message queue. Use `Client.queue` to create it.

    Attributes:
        name: the name of the queue.
        client: the client that sends its requests.
        dead: the `DeadLetters`, which are messages that were rejected or failed too often.
    """

    def __init__(
        self,
        client: ClientBase,
        name: str,
        *,
        visibility: float | None,
        retry: Backoff | None = RETRY,
        type: Any = Any,
    ) -> None:
        self.name: str = text(name, "name")
        self.dead: DeadLetters = DeadLetters(client, name)
        super().__init__(client, Source((name,)), visibility, retry, type)

    async def send(
        self,
        payload: Carried,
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
        keep: float | None = None,
    ) -> str:
        """Enqueues a message. The message is stored when this call returns.

        Args:
            payload: bytes, or a value with a JSON form, including dataclasses, dates and pydantic models.
            key: an idempotency key of 1 to 128 printable ASCII characters. Calls with the same key within ten
                minutes enqueue only one message, even from different processes.
            delay: seconds until the message is delivered.
            at: the delivery time as a timezone-aware `datetime`, instead of `delay`. If it is more than a minute in
                the past, the message is delivered immediately and a warning is logged.
            priority: 0 to 9. Higher priorities are delivered first.
            ttl: seconds until the message expires, including the `delay`. It is then removed, or becomes a dead
                letter if its job has started. A running job continues.
            group: the message group. Its messages are delivered in order, by default one at a time.
            dedup_id: a deduplication id. While it is in use, no other message with this id is enqueued.
            dedup: how long the `dedup_id` is in use: `until_done`, `until_started` (only while the message waits,
                so that a change during its run causes one more run), `window` for the queue's `dedup_window`,
                or `kept` while the job exists or is remembered.
            headers: metadata, which the consumer gets as `Message.headers`.
            keep: seconds for which the job and its result are remembered after its end. The default is the queue's
                setting.

        Returns:
            The id of the new message, or of the existing message with the same `dedup_id`.

        Raises:
            TypeError: the payload does not have the queue's type. Nothing was sent.
        """
        draft = self.draft(
            payload,
            delay=delay,
            at=at,
            priority=priority,
            ttl=ttl,
            group=group,
            dedup_id=dedup_id,
            dedup=dedup,
            headers=headers,
            keep=keep,
        )
        return self._sent_id(await enqueue(self.client, "queue.push", draft.body, key_of(key)))

    async def submit(
        self,
        payload: Carried,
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
        keep: float = KEEP_SECONDS,
    ) -> Job:
        """Like `send`, but the job is remembered after its end, by default for an hour.

        It returns a `Job`::

            job = await reports.submit(Report(year=2026))
            print(await job.result(timeout=30))
        """
        return Job(
            self.client,
            await self.send(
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
                keep=keep,
            ),
        )

    def job(self, id: str) -> Job:
        """Returns the job with this id, without a request. A job that is in another queue counts as unknown."""
        return Job(self.client, id, self.name)

    async def find_job(self, dedup_id: str) -> Job | None:
        """Returns the job that reserves this `dedup_id`, or None. With `dedup="kept"`, an ended job does so too."""
        try:
            told = await ask_status(
                self.client, "queue.job", {"queue": self.name, "dedup_id": text(dedup_id, "dedup_id")}, 0.0
            )
        except JobNotFound:
            return None
        return Job(self.client, told["msg_id"])

    def _sent_id(self, answer: Mapping[str, Any]) -> str:
        if "warning" in answer:
            logger.warning("queue %r: %s", self.name, answer["warning"])
        return str(answer["msg_id"])

    async def send_many(
        self,
        payloads: Iterable[Carried],
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> list[str]:
        """Enqueues several messages in order and returns their ids.

        Each batch of up to 1,000 messages or 512 KiB is enqueued atomically. The values of a list are all checked
        before the first is sent, but an iterator is read batch by batch.

        Raises:
            TypeError: `payloads` is one value, such as a string, a dict or a model.
        """
        ids: list[str] = []
        common = _option_fields(delay, at, priority, ttl, group, headers, keep)
        stored = (stored_payload(each, self._type, self.name) for each in several_payloads(payloads))
        for batch in await checked_batches(stored) if isinstance(payloads, Collection) else batches(stored):
            body = {"queue": self.name, "messages": [{"payload": each, **common} for each in batch]}
            answer = await enqueue(self.client, "queue.enq_batch", body, None)
            if "warning" in answer and not ids:
                logger.warning("queue %r: %s", self.name, answer["warning"])
            ids += map(str, answer["msg_ids"])
        return ids

    def draft(
        self,
        payload: Carried,
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: Dedup = "until_done",
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> Draft:
        """Prepares a message for `Client.send_all` or `Message.ack(then=...)`, which send atomically; see `send`."""
        common = _option_fields(delay, at, priority, ttl, group, headers, keep, dedup_id, dedup)
        return Draft({"queue": self.name, "payload": stored_payload(payload, self._type, self.name), **common})

    async def cancel(self, *ids: str) -> dict[str, str]:
        """Cancels the messages of this queue with these ids, so that they are no longer delivered.

        Returns:
            The result for each id: `cancelled`, `in_flight` (a consumer has the message; at its next extension,
                `Message.lost` becomes true and an async handler is stopped) or `not_found` (the message is already
                done, is a dead letter, or is in another queue).
        """
        states: dict[str, str] = {}
        asked = [*dict.fromkeys(text(each, "ids") for each in ids)]
        for first in range(0, len(asked), BATCH_MAX):
            batch = asked[first : first + BATCH_MAX]
            answer = await self.client.calls.ask("queue.cancel", {"msg_ids": batch, "queue": self.name})
            found = (str(each["state"]) for each in answer["results"])
            states |= zip(batch, ("not_found" if each == "dead" else each for each in found), strict=True)
        return states


def _retry_of(retry: Backoff | None) -> Backoff | None:
    if isinstance(retry, int | float | str):
        raise TypeError(f"`retry` is {retry!r}, but must be None or a backoff such as `Backoff(max_attempts=5)`.")
    return retry


def _processes_of(processes: bool | Processes) -> Processes | None:
    if not isinstance(processes, bool | Processes):
        raise TypeError(
            f"`processes` is {processes!r}, but must be True or a `Processes`. `concurrency` is their number."
        )
    return Processes() if processes is True else processes or None


def _option_fields(
    delay: float,
    at: datetime | None,
    priority: int,
    ttl: float | None,
    group: str | None,
    headers: Mapping[str, Any] | None,
    keep: float | None,
    dedup_id: str | None = None,
    dedup: Dedup = "until_done",
) -> dict[str, Any]:
    """Validates the options of a message, and returns them as request fields."""
    body: dict[str, Any] = {}
    if delay := seconds(delay, "delay"):
        body["delay"] = delay
    if at is not None:
        if delay:
            raise ValueError("`delay` and `at` cannot be combined; pass only one of them.")
        body["not_before"] = _moment(at)
    if priority:
        body["priority"] = priority
    if group is not None:
        body["group"] = text(group, "group")
    if headers is not None:
        if not isinstance(headers, Mapping):
            raise TypeError(f'`headers` is {headers!r}, but must be a mapping such as {{"trace": "4bf9"}}.')
        body["headers"] = {text(name, "headers"): value for name, value in headers.items()}
        check_parts(body["headers"])
    if keep is not None:
        body["keep"] = seconds(keep, "keep", above=True)
    if dedup_id is None and dedup != "until_done":
        raise ValueError("`dedup` requires a `dedup_id`.")
    if dedup_id is not None:
        body |= {"dedup_id": text(dedup_id, "dedup_id"), "dedup": dedup}
    if ttl is not None:
        body["ttl"] = seconds(ttl, "ttl", above=True)
        check_ttl(body["ttl"], delay)
    return body


def _moment(at: datetime) -> str:
    if not isinstance(at, datetime):
        raise TypeError(f"`at` is {at!r}, but must be a datetime.")
    if at.utcoffset() is None:
        raise ValueError(f"`at` is {at}, but must have a time zone; `at.astimezone()` adds the local one.")
    return at.astimezone(UTC).isoformat()


@methods_must_be_awaited
class Worker[**Arguments](Declaring):
    """Calls a function with the payload of each message. `Queue.worker` or `Queues.worker` creates it.

    A message is acknowledged when the function returns. If the job has a `keep`, the return value is its result. If
    the function raises, the message is redelivered after a delay, or becomes a dead letter after the last attempt.
    Raising `Hold` also delays other messages. A function without `async` runs in a thread, unless the worker has
    `processes`. Calling the worker object calls the function directly.
    """

    def __init__(
        self,
        queue: Queue | Queues,
        function: Callable[Arguments, Any],
        type: Any,
        retry: Backoff | None,
        concurrency: int,
        timeout: float | None = None,
        processes: bool | Processes = False,
    ) -> None:
        #: The `Queue` or `Queues` that has created this worker.
        self.queue: Queue | Queues = queue
        self.__name__: str = getattr(function, "__name__", "worker")
        self.__doc__ = function.__doc__
        inner = function._handlers if isinstance(function, Worker) else ()
        if isinstance(function, Worker):
            # The function has one decorator for each of several queues.
            function = function._handler.function
        check_runs(function, self.__name__)
        if type is ANNOTATION and queue._type is Any:
            type = payload_type(function, self.__name__)
        else:
            type = received_type(OF_THE_QUEUE if type is ANNOTATION else type, queue._type)
        if queue._type is not Any:
            check_annotation(function, self.__name__, type)
        if (children := _processes_of(processes)) is not None:
            check_importable(function, self.__name__)
        self._handler: Handler = Handler(
            self.__name__, function, queue._source, queue._visibility, type, retry, concurrency, timeout, children
        )
        self._client, self._handlers = queue.client, (self._handler, *inner)

    def __call__(self, *args: Arguments.args, **options: Arguments.kwargs) -> Any:
        return self._handler.function(*args, **options)

    async def run(self, *, drain: float = DRAIN_SECONDS, stop: asyncio.Event | None = None) -> None:
        """Like `Client.run`, for this worker only. With `mufakat.sync`, use `Client.run` instead."""
        await Run(self.queue.client, [self._handler], drain).run_until(stop)
