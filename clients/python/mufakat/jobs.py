"""The status and the result of a job."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Literal, overload

from ._client.base import ClientBase
from ._queueing.ends import ask_status, result_of, wait_ended
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import text
from ._values.conversion import check_type
from ._values.forms import from_stored
from .errors import JobNotFound

#: The default `keep` of `Queue.submit`.
KEEP_SECONDS = 3_600.0

JobState = Literal[
    "ready", "delayed", "in_flight", "waiting", "done", "dead", "cancelled", "expired", "purged", "skipped"
]


@dataclass(frozen=True, slots=True)
class JobStatus:
    """The state of a job, as `Job.status` returns it.

    Attributes:
        queue: its queue. For a dead letter, the queue in which it has failed.
        state: `ready`, `delayed`, `in_flight`, or `waiting` for its batch. After the end: `done`, `dead`,
            `cancelled`, `expired`, `purged` or `skipped`.
        attempts: the number of deliveries. None for a job without `keep` that is in a dead-letter queue.
        age, started_ago, ended_ago: seconds since the send, the start of the last delivery, and the end.
        progress: the last value of `Message.progress`, or None.
        result: the result without a type, or None.
        result_missing: why the result of a `done` job was not stored, or None.
        failure: the reason of the last failed attempt, or None.
        batch, member: the name of its batch and its key there, or None.
    """

    id: str
    queue: str
    state: JobState
    has_ended: bool
    attempts: int | None
    age: float
    started_ago: float | None
    ended_ago: float | None
    progress: Any
    result: Any
    result_missing: str | None
    failure: str | None
    batch: str | None
    member: str | None


def _status_of(told: Mapping[str, Any]) -> JobStatus:
    return JobStatus(
        id=told["msg_id"],
        queue=told["queue"],
        state=told["state"],
        has_ended=told["ended"],
        attempts=told["attempts"],
        age=told["age_s"],
        started_ago=told["started_ago_s"],
        ended_ago=told["ended_ago_s"],
        progress=from_stored(told.get("progress")),
        result=from_stored(told.get("result")),
        result_missing=told.get("result_missing"),
        failure=told.get("failed", {}).get("reason"),
        batch=told.get("batch"),
        member=told.get("member"),
    )


@methods_must_be_awaited
class Job:
    """A message, seen by the program that wants its outcome. `Queue.submit` and `Queue.job` return one.

    Attributes:
        id: the id of the message. Any process can pass it to `Queue.job`.
    """

    def __init__(self, client: ClientBase, id: str, queue: str | None = None) -> None:
        self.id: str = text(id, "id")
        self._client = client
        #: If set, a job of another queue counts as unknown. Ids are easy to guess, and may come from a browser.
        self._queue = queue

    def __repr__(self) -> str:
        return f"<Job {self.id}>"

    async def status(self) -> JobStatus:
        """Returns the current state, progress and result.

        Raises:
            JobNotFound: the job does not exist, or has ended and is no longer remembered.
        """
        return _status_of(await self._ask(0.0))

    @overload
    async def result(self, *, timeout: float | None = None) -> Any: ...

    @overload
    async def result[Result](self, *, type: type[Result], timeout: float | None = None) -> Result: ...

    async def result(self, *, type: Any = Any, timeout: float | None = None) -> Any:
        """Waits for the end of the job, and returns what its worker has returned. The wait survives a failover.

        Args:
            type: the type to convert the result to. By default, it is plain JSON or bytes.
            timeout: seconds to wait, or None to wait without a limit.

        Raises:
            JobFailed: the job is dead, cancelled, expired, purged or skipped.
            JobTimeout: the job has not ended in time. It continues.
            JobNotFound: the job does not exist, or has ended and is no longer remembered.
            ResultMissing: the job is done, but its result was not stored.
            msgspec.ValidationError: the result does not match `type`.
        """
        check_type(type)
        subject = f"The job {self.id}"
        if self._queue is not None:
            # Do not wait for the job of another queue.
            await self._ask(0.0)
        return result_of(await wait_ended(self._ask, timeout, subject), type, subject)

    async def cancel(self) -> bool:
        """Cancels the job; see `Queue.cancel`. Returns False if it has already ended, or is unknown."""
        try:
            status = await self.status()
        except JobNotFound:
            return False
        if status.has_ended:
            return False
        answer = await self._client.calls.ask("queue.cancel", {"msg_ids": [self.id], "queue": status.queue})
        return answer["results"][0]["state"] in ("cancelled", "in_flight")

    async def _ask(self, wait: float) -> dict[str, Any]:
        told = await ask_status(self._client, "queue.job", {"msg_id": self.id}, wait)
        if self._queue not in (None, told["queue"], told.get("dead_letter_queue")):
            raise JobNotFound(f"The job {self.id} is not in the queue {self._queue!r}.", reason="not_found")
        return told
