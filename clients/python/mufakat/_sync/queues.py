"""The queue API of `mufakat.sync`. A `progress` function runs in the thread of the client."""

import builtins
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from datetime import datetime
from types import TracebackType
from typing import Any, cast, overload

import mufakat

from .._client.hooks import ask_observed
from .._queueing.sweeps import Progress
from .._runtime.tasks import finished
from .._runtime.threads import Portal
from .._values.arguments import key_of, several, several_payloads
from .._values.payload_types import OF_THE_QUEUE
from .._working.annotations import ANNOTATION
from .._working.current import MessagePortal, current_job
from ..backoff import Backoff
from ..holds import Scope
from ..jobs import KEEP_SECONDS
from ..messages import RETRY, Draft
from ..moves import Move
from ..processes import Processes
from ..queue_admin import DeadLetter, GroupLimits
from ..queues import Dedup, Worker, WorkerFunction
from ..schedules import Missed, Schedule, ScheduleDedup
from .calls import BlockingCalls
from .jobs import Job


class Message[Payload]:
    """A delivered message; see `mufakat.Message`."""

    def __init__(self, portal: MessagePortal, message: mufakat.Message[Payload]) -> None:
        self.id: str = message.id
        self.payload = message.payload
        self.delivery: int = message.delivery
        self.is_suspect: bool = message.is_suspect
        self.queue: str = message.queue
        self.headers: Mapping[str, Any] = message.headers
        self.group: str | None = message.group
        self.keep: float | None = message.keep
        self.batch: str | None = message.batch
        self.member: str | None = message.member
        self.source: str | None = message.source
        self.failure: str | None = message.failure
        self.notes: dict[str, Any] = message.notes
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

    @property
    def is_last_attempt(self) -> bool:
        """True if a failure now makes the message a dead letter."""
        return self._message.is_last_attempt

    @property
    def sent_at(self) -> datetime:
        """The time of the send, in UTC; see `mufakat.Message.sent_at`."""
        return self._message.sent_at

    def ack(self, *, result: Any = None, then: Iterable[Draft] = ()) -> bool:
        """Acknowledges the message, and sends the messages in `then` atomically; see `mufakat.Message.ack`."""
        return self._portal.run(self._message.ack(result=result, then=then))

    def progress(self, value: Any) -> None:
        """Reports how far the job is, without blocking; see `mufakat.Message.progress`."""
        self._message.progress(value)

    def nack(self, delay: float | None = None, *, reason: str | None = None, hold: Scope | None = None) -> bool:
        """Requeues the message after `delay` seconds, or after the queue's backoff; see `mufakat.Message.nack`."""
        return self._portal.run(self._message.nack(delay, reason=reason, hold=hold))

    def give_back(self, delay: float = 0.0) -> bool:
        """Requeues an unprocessed message after `delay` seconds. This delivery does not count as an attempt."""
        return self._portal.run(self._message.give_back(delay))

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
        self._message.is_in_block = False
        # A forked child must not settle the message of its parent.
        if not self.has_ended and self._message.is_held and self._process == os.getpid():
            self._portal.run(self._message.end_by(error))


def current_message() -> Message[Any]:
    """Returns the message of the calling job with blocking methods, under either client.

    It is meant for a function without `async`. Nothing may block the event loop, so there it returns the result of
    `mufakat.current_message`.

    Raises:
        RuntimeError: no worker has called this code.
    """
    message, portal = current_job()
    return cast(Message[Any], message) if portal.is_own_thread() else Message(portal, message)


class DeadLetters:
    """The dead letters of one queue; see `mufakat.DeadLetters`."""

    def __init__(self, portal: Portal, dead: mufakat.DeadLetters) -> None:
        self._portal = portal
        self._dead = dead

    def list(
        self, limit: int = 100, *, after: str = "", contains: str = "", group: str | None = None
    ) -> builtins.list[DeadLetter]:
        """Returns dead letters, oldest first. `after` is an id to start after; `contains` filters by payload text."""
        return self._portal.run(self._dead.list(limit, after=after, contains=contains, group=group))

    def redrive(
        self, ids: Iterable[str] | None = None, *, group: str | None = None, progress: Progress | None = None
    ) -> int:
        """Requeues the dead letters with these ids, or all of them, as if they were new. Returns their number."""
        chosen = None if ids is None else [*several(ids, "ids")]
        return self._portal.run(self._dead.redrive(chosen, group=group, progress=progress))


class Receiving[Carried = Any]:
    """The methods that receive messages. `Queue` and `Queues` share them."""

    def __init__(self, portal: Portal, receiving: mufakat.Queue[Carried] | mufakat.Queues[Carried]) -> None:
        self._portal = portal
        self._receiving = receiving

    @overload
    def consume(self, *, concurrency: int = 1) -> Iterator[Message[Carried]]: ...

    @overload
    def consume[Payload](self, *, type: type[Payload], concurrency: int = 1) -> Iterator[Message[Payload]]: ...

    def consume(self, *, type: Any = OF_THE_QUEUE, concurrency: int = 1) -> Iterator[Message[Any]]:
        """Yields messages as they arrive, until the caller stops iterating."""
        messages = self._portal.each(self._receiving.consume(type=type, concurrency=concurrency))
        return (Message(self._portal, message) for message in messages)

    @overload
    def take(self, *, wait: float = 0.0) -> Message[Carried] | None: ...

    @overload
    def take[Payload](self, *, type: type[Payload], wait: float = 0.0) -> Message[Payload] | None: ...

    def take(self, *, type: Any = OF_THE_QUEUE, wait: float = 0.0) -> Message[Any] | None:
        """Returns one message, or None after `wait` seconds. A node failure does not requeue the message."""
        message = self._portal.run(self._receiving.take(type=type, wait=wait))
        return None if message is None else Message(self._portal, message)

    @overload
    def take_many(self, count: int, *, wait: float = 0.0) -> list[Message[Carried]]: ...

    @overload
    def take_many[Payload](self, count: int, *, type: type[Payload], wait: float = 0.0) -> list[Message[Payload]]: ...

    def take_many(self, count: int, *, type: Any = OF_THE_QUEUE, wait: float = 0.0) -> list[Message[Any]]:
        """Like `take`, but returns up to `count` messages as soon as at least one is available."""
        messages = self._portal.run(self._receiving.take_many(count, type=type, wait=wait))
        return [Message(self._portal, message) for message in messages]

    def ack_many(self, messages: Iterable[Message[Any]]) -> list[bool]:
        """Acknowledges several messages at once. Returns the result of `Message.ack` for each of them."""
        inner = [each._message if isinstance(each, Message) else each for each in several(messages, "messages")]
        return self._portal.run(self._receiving.ack_many(inner))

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
        """Registers a function as a worker. `Client.run` calls it for each message."""
        make = self._receiving.worker(
            type=type, retry=retry, concurrency=concurrency, timeout=timeout, processes=processes
        )
        return make if function is None else make(function)


class Queues[Carried = Any](Receiving[Carried]):
    """A set of queues to receive from; see `mufakat.Queues`."""


class Queue[Carried = Any](Receiving[Carried]):
    """A message queue; see `mufakat.Queue`."""

    def __init__(self, portal: Portal, queue: mufakat.Queue[Carried]) -> None:
        super().__init__(portal, queue)
        self.name: str = queue.name
        self.dead: DeadLetters = DeadLetters(portal, queue.dead)
        self._queue = queue
        self._calls = BlockingCalls(portal, queue.client)

    def send(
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
        """Enqueues a message. Returns its id, or the id of the existing message with the same `dedup_id`."""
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
        client = self._queue.client
        key = key_of(key) or client.unbound_calls.new_key()
        if not client.middleware:
            return self._queue._sent_id(self._calls.ask("queue.push", draft.body, key=key))

        async def ask(operation: str, body: Mapping[str, Any]) -> dict[str, Any]:
            return self._calls.ask(operation, body, key=key)

        return self._queue._sent_id(finished(ask_observed(client.middleware, ask, "queue.push", draft.body)))

    def submit(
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
        """Like `send`, but the job is remembered after its end, by default for an hour. Returns its `Job`."""
        sent = self.send(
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
        )
        return Job(self._portal, mufakat.Job(self._queue.client, sent))

    def job(self, id: str) -> Job:
        """Returns the job with this id, without a request. A job that is in another queue counts as unknown."""
        return Job(self._portal, self._queue.job(id))

    def find_job(self, dedup_id: str) -> Job | None:
        """Returns the job that reserves this `dedup_id`, or None."""
        job = self._portal.run(self._queue.find_job(dedup_id))
        return None if job is None else Job(self._portal, job)

    def send_many(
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
        """Enqueues several messages in order and returns their ids."""
        # Consume the iterable in this thread, because a slow generator would block the event loop.
        made = [*several_payloads(payloads)]
        sending = self._queue.send_many(
            made, delay=delay, at=at, priority=priority, ttl=ttl, group=group, headers=headers, keep=keep
        )
        return self._portal.run(sending)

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
        """Prepares a message for `Client.send_all` or `Message.ack(then=...)`, which send atomically."""
        return self._queue.draft(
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

    def cancel(self, *ids: str) -> dict[str, str]:
        """Cancels these messages of this queue. Maps each id to `cancelled`, `in_flight` or `not_found`."""
        return self._portal.run(self._queue.cancel(*ids))

    # Administration

    def configure(self, **settings: Any) -> None:
        """Changes the given settings of the queue. The names are the same as in the `settings` field of `stats`."""
        self._portal.run(self._queue.configure(**settings))

    def configure_group(
        self,
        group: str,
        *,
        concurrency: int | None = None,
        per_second: float | None = None,
        burst: int | None = None,
        paused: bool | None = None,
    ) -> None:
        """Sets limits for one message group, instead of the queue's `group_` settings. None changes nothing."""
        self._portal.run(
            self._queue.configure_group(
                group, concurrency=concurrency, per_second=per_second, burst=burst, paused=paused
            )
        )

    def reset_group(self, group: str) -> None:
        """Removes the limits of `configure_group` and any hold from a message group."""
        self._portal.run(self._queue.reset_group(group))

    def exceptions(self) -> list[GroupLimits]:
        """Returns the message groups that have their own limits or a hold, sorted by name."""
        return self._portal.run(self._queue.exceptions())

    def purge(
        self,
        state: str | None = None,
        *,
        group: str | None = None,
        as_of: str | None = None,
        progress: Progress | None = None,
    ) -> int:
        """Removes the messages in `state`, or the ready, delayed and dead ones, of the queue or of one message
        `group`. Returns their number."""
        return self._portal.run(self._queue.purge(state, group=group, as_of=as_of, progress=progress))

    def delete(self, *, force: bool = False, as_of: str | None = None, progress: Progress | None = None) -> int:
        """Deletes the queue with its messages and settings. Returns the number of messages."""
        return self._portal.run(self._queue.delete(force=force, as_of=as_of, progress=progress))

    def stats(self, *, group: str | None = None) -> dict[str, Any]:
        """Returns the statistics of the queue, or of one message group; see `mufakat.Queue.stats`."""
        return self._portal.run(self._queue.stats(group=group))

    def largest_groups(self, limit: int = 20) -> list[dict[str, Any]]:
        """Returns the statistics of the message groups with the most ready messages, largest first."""
        return self._portal.run(self._queue.largest_groups(limit))

    # Schedules

    def schedule(
        self,
        name: str,
        *,
        payload: Carried,
        cron: str | None = None,
        zone: str = "UTC",
        every: float | None = None,
        missed: Missed = "last",
        delay: float = 0.0,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        dedup_id: str | None = None,
        dedup: ScheduleDedup = "until_done",
    ) -> datetime:
        """Schedules a recurring message, which continues after this program exits. Returns the next due time."""
        scheduling = self._queue.schedule(
            name,
            payload=payload,
            cron=cron,
            zone=zone,
            every=every,
            missed=missed,
            delay=delay,
            priority=priority,
            ttl=ttl,
            group=group,
            dedup_id=dedup_id,
            dedup=dedup,
        )
        return self._portal.run(scheduling)

    def pause_schedule(self, name: str) -> None:
        """Stops a schedule of this queue until `resume_schedule`."""
        self._portal.run(self._queue.pause_schedule(name))

    def resume_schedule(self, name: str) -> datetime | None:
        """Continues a paused schedule, and returns its next due time. The runs of the pause are skipped."""
        return self._portal.run(self._queue.resume_schedule(name))

    def unschedule(self, name: str) -> bool:
        """Deletes a schedule of this queue. Returns False if the queue has no schedule with this name."""
        return self._portal.run(self._queue.unschedule(name))

    def schedules(self) -> list[Schedule]:
        """Returns the schedules of this queue, sorted by name."""
        return self._portal.run(self._queue.schedules())

    # Moves

    def move(self, to: str | None = None, *, per_second: int | None = None, group: str | None = None) -> str:
        """Starts a background job (a "move") that transfers the ready messages to the queue `to`, and returns its id.
        Without `to`, each message returns to the queue in which it became a dead letter."""
        return self._portal.run(self._queue.move(to, per_second=per_second, group=group))

    def moves(self) -> list[Move]:
        """Returns the last ten moves from this queue, newest first."""
        return self._portal.run(self._queue.moves())

    def cancel_move(self, move_id: str) -> bool:
        """Cancels a move, whichever queue it takes messages from. Returns False if the move is not running."""
        return self._portal.run(self._queue.cancel_move(move_id))
