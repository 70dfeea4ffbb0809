"""taskiq over a cluster: `pip install mufakat[taskiq]`.

    broker = MufakatBroker("http://a:8000,http://b:8000").with_result_backend(
        MufakatResultBackend("http://a:8000,http://b:8000")
    )

    sent ──> taken by a worker that has room ──its task ends──> acknowledged
               ^                   ├──the worker is shut down──> back at once
               └───────────────────┴──the worker vanishes──> back after `visibility`

The rule of the file: a task is acknowledged after its end, never before, unless it asks for that by `ack_type`. So it
may be done twice, and must allow for that.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Sequence
from functools import partial
from typing import Any, TypeVar
from weakref import WeakSet

from taskiq import AckableMessage, AsyncBroker, AsyncResultBackend, BrokerMessage, ResultGetError, TaskiqResult
from taskiq.depends.progress_tracker import TaskProgress

from mufakat._adapters import acknowledge, as_bytes, as_value, pause_after
from mufakat._encoding import NotFinite, check_finite
from mufakat.client import connect
from mufakat.errors import MufakatError
from mufakat.messages import Consumer, Message

#: How long a worker without work waits at one time; then it asks again.
WAIT_SECONDS = 60.0
#: How long a result is kept.
RESULT_SECONDS = 86_400.0

Returned = TypeVar("Returned")


class MufakatBroker(AsyncBroker):
    """A broker whose tasks outlive their workers.

    Labels of a task say how it is sent: `delay` (seconds), `priority` (0 to 9, higher first) and `queue_name`.

    Args:
        addresses: of any nodes, with commas between them or as a list.
        queue_name: of the queue that workers listen to.
        visibility: seconds after which a task comes to others if its worker vanishes. That is extended as long as the
            worker lives.
        prefetch: how many tasks a worker process asks for at one time. With 1 it takes a task only when it has room
            for it, so that none waits there while another worker is idle. More make short tasks faster.
        token: where the cluster asks for one.
    """

    def __init__(
        self,
        addresses: str | Sequence[str],
        *,
        queue_name: str = "taskiq",
        visibility: float = 30.0,
        prefetch: int = 1,
        token: str | None = None,
    ) -> None:
        super().__init__()
        self._client = connect(addresses, token=token)
        self._queue = self._client.queue(queue_name, visibility=visibility)
        self._visibility = visibility
        self._prefetch = prefetch
        #: What this worker was told to do and may not have ended.
        self._taken: WeakSet[Message[Any]] = WeakSet()

    async def kick(self, message: BrokerMessage) -> None:
        """Send a task."""
        labels = message.labels
        queue = self._client.queue(labels["queue_name"]) if "queue_name" in labels else self._queue
        # Not under the task's id: taskiq sends a task that failed again under the same one.
        await queue.send(
            as_value(message.message), delay=float(labels.get("delay", 0)), priority=int(labels.get("priority", 0))
        )

    async def listen(self) -> AsyncGenerator[AckableMessage, None]:
        """Tasks as this worker has room for them. Where no node can be reached, it waits for one.

        Raises:
            MufakatError: the cluster does not let this program take tasks.
        """
        consumer = Consumer(self._client, self._queue.name, self._visibility, 0)
        waiting: list[Message[Any]] = []
        try:
            while True:
                try:
                    waiting += await consumer.take_to_run(self._prefetch, WAIT_SECONDS)
                except MufakatError as error:
                    await pause_after(error, self._queue.name, self._client)
                while waiting:
                    message = waiting.pop(0)
                    self._taken.add(message)
                    yield AckableMessage(data=as_bytes(message.payload), ack=partial(acknowledge, message))
        finally:
            await _give_back(waiting)

    async def shutdown(self) -> None:
        """Give back what has not ended, and hang up."""
        try:
            await super().shutdown()
        finally:
            await _give_back([message for message in self._taken if not message.has_ended])
            await self._client.close()


async def _give_back(messages: Sequence[Message[Any]]) -> None:
    # One that cannot be given back comes back after its visibility.
    await asyncio.gather(*(message.give_back() for message in messages), return_exceptions=True)


class MufakatResultBackend(AsyncResultBackend[Returned]):
    """Keeps what tasks return in the cache. It must be something that JSON can say.

    Args:
        addresses: of any nodes, with commas between them or as a list.
        ttl: seconds for which a result is kept.
        token: where the cluster asks for one.
    """

    def __init__(
        self, addresses: str | Sequence[str], *, ttl: float = RESULT_SECONDS, token: str | None = None
    ) -> None:
        self._client = connect(addresses, token=token)
        self._results = self._client.cache(prefix="taskiq:result:")
        self._progress = self._client.cache(prefix="taskiq:progress:")
        self._ttl = ttl

    async def set_result(self, task_id: str, result: TaskiqResult[Returned]) -> None:
        """Keep what a task returned. A result with NaN or infinity is stored as an error."""
        try:
            # Pydantic would replace these numbers with None.
            check_finite(result.model_dump(include={"return_value"}))
        except NotFinite as error:
            result = result.model_copy(update={"is_err": True, "return_value": None, "error": ValueError(str(error))})
        await self._results.put(task_id, result.model_dump(mode="json"), ttl=self._ttl)

    async def is_result_ready(self, task_id: str) -> bool:
        """Whether the task has ended."""
        return await self._results.get(task_id) is not None

    async def get_result(self, task_id: str, with_logs: bool = False) -> TaskiqResult[Returned]:
        """What the task returned.

        Raises:
            ResultGetError: it has not ended, or too long ago.
        """
        value = await self._results.get(task_id)
        if value is None:
            raise ResultGetError
        return TaskiqResult[Returned].model_validate(value)

    async def set_progress(self, task_id: str, progress: TaskProgress[Any]) -> None:
        """Keep how far a task is. Raises `ValueError` if it contains NaN or infinity."""
        check_finite(progress.model_dump())
        await self._progress.put(task_id, progress.model_dump(mode="json"), ttl=self._ttl)

    async def get_progress(self, task_id: str) -> TaskProgress[Any] | None:
        """How far the task is; None where it has not said."""
        value = await self._progress.get(task_id)
        return None if value is None else TaskProgress[Any].model_validate(value)

    async def shutdown(self) -> None:
        """Hang up."""
        await self._client.close()
