"""A broker and a result backend for taskiq. In a clone: `pip install './clients/python[taskiq]'`. Example::

    broker = MufakatBroker("http://a:8000,http://b:8000").with_result_backend(
        MufakatResultBackend("http://a:8000,http://b:8000")
    )

A task passes through these states::

    sent ──> received by a worker with free capacity ──the task ends──> acknowledged
               ^                   ├──it cannot be decoded──> dead letter
               │                   ├──neither its result nor an error can be stored──> dead letter
               │                   ├──the worker does not know the task──> requeued after a backoff
               │                   ├──the worker shuts down──> requeued immediately
               └───────────────────┴──the worker dies──> requeued after `visibility`

A task is acknowledged only after it has finished, unless its `ack_type` requests otherwise. A task can therefore
run twice, and must tolerate that.

Use `MufakatScheduler` instead of `TaskiqScheduler` to run several schedulers at the same time.
"""

from collections.abc import AsyncGenerator, Sequence
from contextlib import suppress
from contextvars import ContextVar
from inspect import iscoroutinefunction
from typing import Any

from pydantic import BaseModel
from taskiq import (
    AckableMessage,
    AsyncBroker,
    AsyncResultBackend,
    BrokerMessage,
    ResultGetError,
    ScheduledTask,
    ScheduleSource,
    TaskiqMessage,
    TaskiqResult,
    TaskiqScheduler,
)
from taskiq.depends.progress_tracker import TaskProgress
from taskiq.labels import LabelType

from ._adapters.shared import (
    GROUP_LABEL,
    as_bytes,
    as_value,
    decoded,
    group_in,
    logger,
    not_a_group,
    pause_after,
    retry_unknown,
)
from ._adapters.taskiq.deliveries import Deliveries, give_back, unsaved
from ._adapters.taskiq.occurrences import Occurrence, Occurrences
from ._adapters.taskiq.send_once import send_once
from ._adapters.taskiq.threads import Threads
from ._values.encoding import check_finite
from ._values.forms import as_stored, from_stored
from ._working.loop_watch import LoopWatch
from .client import connect
from .errors import MufakatError, OutcomeUnknown, Overloaded, Refused, Unavailable
from .messages import Consumer, Message, reason_of

#: Duration of one long poll of an idle worker.
WAIT_SECONDS = 60.0
#: Default TTL of a result.
RESULT_SECONDS = 86_400.0
#: Maximum length of the cause in the error that replaces a result.
ERROR_CHARACTERS_MAX = 1_000


#: The occurrence (one due time of a schedule) that `MufakatScheduler` is sending. The broker reads it from here,
#: because taskiq passes only the message to the broker.
_sending: ContextVar[Occurrence | None] = ContextVar("sending", default=None)


class MufakatBroker(AsyncBroker):
    """A taskiq broker that redelivers the tasks of failed workers.

    These task labels are supported: `delay` (seconds), `priority` (0 to 9, higher first), `queue_name` and
    `mufakat_group` (the message group).

    Args:
        addresses: node addresses, as a list or comma-separated.
        queue_name: the queue that workers consume.
        visibility: seconds after which a task is redelivered if its worker dies. The timeout is extended
            automatically while the worker is alive. By default, the queue's setting applies.
        prefetch: the number of tasks that a worker process requests at once. With 1, no task waits in a busy worker
            while another worker is idle. Higher values speed up short tasks, but these can then start faster than
            the queue's `per_second`.
        token: the access token, if the cluster requires one.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        queue_name: str = "taskiq",
        visibility: float | None = None,
        prefetch: int = 1,
        token: str | None = None,
    ) -> None:
        super().__init__()
        self._client = connect(addresses, token=token)
        self._queue = self._client.queue(queue_name, visibility=visibility)
        self._visibility = visibility
        self._prefetch = prefetch
        self._threads = Threads(self._queue)
        self._deliveries = Deliveries(self._client, self._threads.on_begun)

    async def kick(self, message: BrokerMessage) -> None:
        """Sends a task. A task of a `MufakatScheduler` is skipped if another scheduler has sent it."""
        labels = message.labels
        queue = self._client.queue(labels["queue_name"]) if "queue_name" in labels else self._queue
        payload = as_value(message.message)
        delay, priority = float(labels.get("delay", 0)), int(labels.get("priority", 0))
        group, occurrence = self._group_of(message), _sending.get()
        if occurrence is None or not occurrence.is_sent_by(message):
            # The task id is not used as the idempotency key, because taskiq retries a failed task with the same id.
            await queue.send(payload, delay=delay, priority=priority, group=group)
        else:
            draft = queue.draft(payload, delay=delay, priority=priority, group=group)
            await send_once(self._client, draft, occurrence.id, occurrence.spread_seconds)

    def _group_of(self, message: BrokerMessage) -> str | None:
        if GROUP_LABEL in message.labels:
            # taskiq has converted the label to text. All tasks with None would share the group "None".
            kind = (self.formatter.loads(message.message).labels_types or {}).get(GROUP_LABEL, LabelType.STR)
            if kind not in (LabelType.STR, LabelType.INT):
                raise not_a_group(message.labels[GROUP_LABEL])
        return group_in(message.labels)

    async def listen(self) -> AsyncGenerator[AckableMessage]:
        """Yields tasks as the worker requests them. Keeps retrying while no node is reachable.

        Raises:
            MufakatError: access to the queue was denied.
        """
        consumer = Consumer(self._client, self._queue.name, self._visibility, 0)
        waiting: list[Message[Any]] = []
        try:
            with LoopWatch(self._client) as watch:
                watch.follow(consumer)
                while True:
                    try:
                        await self._threads.wait_free()
                        waiting += await consumer.take_to_run(self._prefetch, WAIT_SECONDS)
                    except MufakatError as error:
                        await pause_after(error, self._queue.name, self._client)
                    watch.keep(*waiting)
                    for message in waiting:
                        message.stage = "buffered"
                    while waiting:
                        await watch.before_start(waiting[0])
                        message = waiting.pop(0)
                        if not message.lost and (data := self._data_of(message)) is not None:
                            message.stage = "running"
                            yield self._deliveries.ackable(message, data)
                        # A reference would keep a forgotten message from timing out.
                        del message
        finally:
            await give_back(*waiting)

    def _data_of(self, message: Message[Any]) -> bytes | None:
        """Returns the bytes of a task. If this worker cannot run it, settles the message and returns None.

        taskiq itself would skip such a task. From version 0.13 on, it also acknowledges it.
        """
        data = decoded(message, as_bytes, self._client)
        # A program may also listen without running tasks.
        if data is None or not (self.is_worker_process or self.local_task_registry):
            return data
        task = decoded(message, lambda _: self._parse(data), self._client)
        if task is None:
            return None
        if (known := self.find_task(task.task_name)) is None:
            self._client.background.start(retry_unknown(message, task.task_name), f"mufakat requeues {message!r}")
            return None
        if not iscoroutinefunction(known.original_func):
            self._threads.add(message)
        return data

    def _parse(self, data: bytes) -> TaskiqMessage:
        task = self.formatter.loads(data)
        task.parse_labels()
        return task

    async def shutdown(self) -> None:
        """Requeues unfinished tasks and disconnects."""
        try:
            await super().shutdown()
        finally:
            await self._deliveries.give_back()
            await self._client.close()


class MufakatScheduler(TaskiqScheduler):
    """A taskiq scheduler that can run in several processes. Together they send a task once per due time.

    The broker must be a `MufakatBroker`. It drops the duplicate tasks, so the schedulers need no leader.
    """

    def __init__(self, broker: AsyncBroker, sources: list[ScheduleSource]) -> None:
        if not isinstance(broker, MufakatBroker):
            raise TypeError(f"MufakatScheduler needs a MufakatBroker, not {type(broker).__name__}.")
        super().__init__(broker, sources)
        self._occurrences = Occurrences()

    async def on_ready(self, source: ScheduleSource, task: ScheduledTask) -> None:
        """Sends a task that is due, unless another scheduler has sent it."""
        token = _sending.set(self._occurrences.of(source, task))
        try:
            await super().on_ready(source, task)
        finally:
            _sending.reset(token)


class MufakatResultBackend[Returned](AsyncResultBackend[Returned]):
    """Stores task results in the cache, whose default policy does not evict them. A result is bytes, or JSON.

    Args:
        addresses: node addresses, as a list or comma-separated.
        ttl: seconds for which a result is kept.
        token: the access token, if the cluster requires one.
        prefix: a prefix for all cache keys. Set it if the token may only use keys with a certain prefix.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        ttl: float = RESULT_SECONDS,
        token: str | None = None,
        prefix: str = "",
    ) -> None:
        self._client = connect(addresses, token=token)
        self._results = self._client.cache(prefix=f"{prefix}taskiq:result:")
        self._progress = self._client.cache(prefix=f"{prefix}taskiq:progress:")
        self._ttl = ttl

    async def set_result(self, task_id: str, result: TaskiqResult[Returned]) -> None:
        """Stores the result of a task. If it has no JSON form, or the cache refuses it, stores an error instead.

        Raises:
            MufakatError: the cache is unavailable, or refuses the error too. `MufakatBroker` then makes the task a
                dead letter.
        """
        unsaved.set(None)
        try:
            await self._put_result_or_error(task_id, result)
        except Exception as error:
            unsaved.set(f"the task has run, but storing its result failed: {reason_of(error)}")
            raise

    async def _put_result_or_error(self, task_id: str, result: TaskiqResult[Returned]) -> None:
        try:
            await self._put_result(task_id, result)
        except OutcomeUnknown, Unavailable:
            raise
        except Exception as error:
            # A serializer runs the program's code, so it may raise any error.
            logger.error("the result of task %s is replaced by an error: %s", task_id, reason_of(error))
            failed = _failure(result, error)
            # The labels may be the cause.
            for each in (failed.model_copy(update={"labels": result.labels}), failed):
                with suppress(TypeError, ValueError, Overloaded, Refused):
                    return await self._put_result(task_id, each)
            # A cache that is full of protected values still has room for a copy.
            await self._put_result(task_id, failed, evictable=True)

    async def _put_result(self, task_id: str, result: TaskiqResult[Any], *, evictable: bool = False) -> None:
        await self._results.put(task_id, _fields_of(result, "return_value"), ttl=self._ttl, evictable=evictable)

    async def is_result_ready(self, task_id: str) -> bool:
        """Returns True if the result of the task is stored."""
        return await self._results.get(task_id) is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[Returned]:
        """Returns the result of a task.

        Raises:
            ResultGetError: the task has not finished, or its result has expired.
        """
        value = await self._results.get(task_id)
        if value is None:
            raise ResultGetError
        return TaskiqResult[Returned].model_validate(_restored(value, "return_value"))

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        """Stores the progress of a task. Raises `TypeError` or `ValueError` if it has no JSON form."""
        await self._progress.put(task_id, _fields_of(progress, "meta"), ttl=self._ttl, evictable=False)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        """Returns the progress of a task, or None if the task has not reported any."""
        value = await self._progress.get(task_id)
        return None if value is None else TaskProgress[Any].model_validate(_restored(value, "meta"))

    async def shutdown(self) -> None:
        """Disconnects from the cluster."""
        await self._client.close()


def _fields_of(model: BaseModel, name: str) -> dict[str, Any]:
    """Returns the JSON form of a model whose field `name` has a value of the program.

    pydantic alone would turn bytes into text, and NaN into None.
    """
    model = model.model_copy(update={name: as_stored(getattr(model, name), is_for_pydantic=True)})
    check_finite(model.model_dump(include={name}))
    return model.model_dump(mode="json")


def _failure(result: TaskiqResult[Any], cause: Exception) -> TaskiqResult[None]:
    """Returns a small error that replaces a result. The task's own error matters more to its waiter than `cause`."""
    text = f"The result cannot be stored: {_plain_text(cause)}" if result.error is None else _plain_text(result.error)
    return TaskiqResult(is_err=True, return_value=None, execution_time=result.execution_time, error=ValueError(text))


def _plain_text(error: BaseException) -> str:
    """Returns a text that JSON can carry. The text of the error may have a file name that is not UTF-8."""
    try:
        text = f"{type(error).__name__}: {error}"
    except Exception:
        # The error's `__str__` is the program's code, and may raise. The waiter must still get a result.
        text = reason_of(error)
    return text[:ERROR_CHARACTERS_MAX].encode(errors="backslashreplace").decode()


def _restored(fields: dict[str, Any], name: str) -> dict[str, Any]:
    return fields | {name: from_stored(fields.get(name))}
