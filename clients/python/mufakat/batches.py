"""Batches: groups of jobs, with final jobs that wait for them."""

from collections.abc import AsyncGenerator, Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime
from types import TracebackType
from typing import Any, Literal, overload

from ._client.base import ClientBase
from ._queueing.batch_names import MemberKeys, keys_for_adding, name_in, new_name
from ._queueing.ends import ask_status, result_of, wait_ended
from ._queueing.outbox import Outbox
from ._queueing.sending import enqueue
from ._runtime.awaiting import methods_must_be_awaited
from ._values.arguments import seconds, several_payloads, text
from ._values.conversion import check_type
from ._values.forms import BATCH_MAX, from_stored
from ._working.current import calling_job
from .errors import JobNotFound, MufakatError, Refused, ResultMissing
from .jobs import Job, JobState
from .messages import END_SECONDS, Draft, Message
from .queues import Queue

#: The default `keep` of members and final jobs. The cluster remembers an ended batch for the same time.
BATCH_KEEP_SECONDS = 86_400.0

BatchState = Literal["open", "running", "cancelling", "succeeded", "failed", "cancelled"]
When = Literal["succeeded", "failed", "ended"]
MemberFilter = Literal["unfinished", "done", "failed"]
Finals = Draft | Iterable[Draft]

_UNFINISHED = ("ready", "delayed", "in_flight", "running")


@dataclass(frozen=True, slots=True)
class BatchStatus:
    """The state of a batch, as `Batch.status` returns it.

    Attributes:
        state: `open`, `running` (closed, with unfinished members) or `cancelling`. After the end: `succeeded`,
            `failed` or `cancelled`.
        members, unfinished, done, failed: the counts of its members. A child batch is one member.
        parent: the name of its parent, or None.
        age: seconds since it was opened.
    """

    name: str
    state: BatchState
    has_ended: bool
    members: int
    unfinished: int
    done: int
    failed: int
    parent: str | None
    age: float


@dataclass(frozen=True, slots=True)
class Member:
    """A job or a child batch, as `Batch.members` yields it.

    Attributes:
        key: its key in the batch. For a child batch, the name.
        state: see `JobStatus`. A child batch is `running`, `done`, `failed` or `cancelled`.
        id: the id of the job, or None for a child batch.
        queue: its queue. None if the job is forgotten, or the token has no access to it. The following attributes
            are then None too.
        result, result_missing, failure: see `JobStatus`.
    """

    key: str
    state: JobState | Literal["running", "failed"]
    id: str | None
    queue: str | None
    result: Any
    result_missing: str | None
    failure: str | None


def _status_of(told: Mapping[str, Any]) -> BatchStatus:
    counts = {name: told["counts"][name] for name in ("members", "unfinished", "done", "failed")}
    return BatchStatus(told["name"], told["state"], told["ended"], **counts, parent=told["parent"], age=told["age_s"])


def _member_of(row: Mapping[str, Any]) -> Member:
    return Member(
        key=row["member"],
        state=row["state"],
        id=row.get("msg_id"),
        queue=row.get("queue"),
        result=from_stored(row.get("result")),
        result_missing=row.get("result_missing"),
        failure=row.get("failed", {}).get("reason"),
    )


@methods_must_be_awaited
class Batch:
    """A group of jobs, its *members*. `Client.batch`, `Client.get_batch` and `Client.current_batch` provide one.

    Attributes:
        name: identifies the batch. Any process can pass it to `Client.get_batch`.
        is_new: True if the block of `Client.batch` has created the batch, and False if the batch existed.
    """

    def __init__(self, client: ClientBase, name: str, keep: float | None = BATCH_KEEP_SECONDS) -> None:
        self.name: str = text(name, "name")
        self.is_new: bool = False
        self._client = client
        self._keep = keep
        #: Set while the block that has opened the batch is running.
        self._block: tuple[Outbox, MemberKeys] | None = None

    def __repr__(self) -> str:
        return f"<Batch {self.name!r}>"

    async def send[Payload](
        self,
        queue: Queue[Payload],
        payload: Payload,
        *,
        member: str | None = None,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> None:
        """Adds a member. The options are those of `Queue.send`.

        In the block of `Client.batch`, members are sent in the background, and are stored when the block ends. A
        later call or the end of the block raises their errors. Elsewhere, the member is stored when this call
        returns. A running member can thus add members to its own closed batch.

        Args:
            member: its key in the batch. A known key adds nothing. The default depends on the queue, the payload
                and the number of equal members before it. Give a key if a retry could change the payload.
            keep: the default is the `keep` of `Client.batch`. For `Client.current_batch`, it is that of the calling
                job, and for `Client.get_batch` a day.

        Raises:
            Refused: the batch is closed (`reason` is `batch_closed`) or cancelled (`batch_cancelled`).
        """
        options = {"delay": delay, "at": at, "priority": priority, "ttl": ttl, "group": group, "headers": headers}
        await self._add(queue, (payload,), None if member is None else text(member, "member"), keep, options)

    async def send_many[Payload](
        self,
        queue: Queue[Payload],
        payloads: Iterable[Payload],
        *,
        delay: float = 0.0,
        at: datetime | None = None,
        priority: int = 0,
        ttl: float | None = None,
        group: str | None = None,
        headers: Mapping[str, Any] | None = None,
        keep: float | None = None,
    ) -> None:
        """Like `send` for each payload, in order. One request carries up to 1,000 members."""
        options = {"delay": delay, "at": at, "priority": priority, "ttl": ttl, "group": group, "headers": headers}
        await self._add(queue, several_payloads(payloads), None, keep, options)

    async def _add(
        self,
        queue: Queue[Any],
        payloads: Iterable[Any],
        member: str | None,
        keep: float | None,
        options: Mapping[str, Any],
    ) -> None:
        if not isinstance(queue, Queue):
            raise TypeError(f"`queue` is {queue!r}, but must be a result of this client's `queue(name)`.")
        job, block = calling_job(), self._block
        outbox, keys = block or (Outbox(self._client), keys_for_adding(job, self.name))
        common = {"batch": self.name} if block else {"batch": self.name, **_added_by(job)}
        try:
            for payload in payloads:
                body = queue.draft(payload, keep=self._keep if keep is None else keep, **options).body
                key = keys.next(queue.name, payload) if member is None else member
                await outbox.put({**body, **common, "member": key})
            # The block may have ended while another task was sending.
            if block is None or block is not self._block:
                await outbox.flush()
        finally:
            if block is None:
                outbox.abandon()

    async def status(self) -> BatchStatus:
        """Returns the current state and counts.

        Raises:
            JobNotFound: the batch does not exist, or is no longer remembered.
        """
        return _status_of(await self._ask(0.0))

    async def wait(self, *, timeout: float | None = None) -> BatchStatus:
        """Waits until the batch has succeeded, has failed or is cancelled. Its final jobs may still have to run.

        Args:
            timeout: seconds to wait, or None to wait without a limit.

        Raises:
            JobTimeout: the batch has not ended in time. It continues.
            JobNotFound: the batch does not exist, or is no longer remembered.
            RuntimeError: the block of `Client.batch` is still running, so the batch cannot end.
        """
        if self._block is not None:
            raise RuntimeError("A batch ends only after its `with` block. Call `wait` after that block.")
        return _status_of(await wait_ended(self._ask, timeout, f"The batch {self.name!r}"))

    async def cancel(self) -> None:
        """Cancels the members, child batches and final jobs, and refuses new members. `wait` waits for the end.

        Raises:
            Refused: the batch does not exist (`reason` is `no_such_batch`).
        """
        if self._block is not None:
            # Otherwise the refusal of the unsent members would fail the block. Its end raises any earlier error.
            with suppress(MufakatError):
                await self._block[0].flush()
        await self._client.calls.ask("queue.batch.cancel", {"name": self.name})

    async def finals(self, when: When | None = None) -> list[Job]:
        """Returns the final jobs, in the order `then`, `on_failure`, `on_end`.

        Args:
            when: return only the jobs of `then` (`succeeded`), `on_failure` (`failed`) or `on_end` (`ended`).

        Raises:
            JobNotFound: the batch does not exist, or is no longer remembered.
        """
        if when not in (None, "succeeded", "failed", "ended"):
            raise ValueError(f"`when` is {when!r}, but must be `succeeded`, `failed` or `ended`.")
        rows = (await self._ask(0.0))["final"]
        return [Job(self._client, row["msg_id"]) for row in rows if when in (None, row["when"])]

    async def members(self, *, only: MemberFilter | None = None) -> AsyncGenerator[Member]:
        """Yields the members in the order of their sends. It reads them page by page.

        Args:
            only: yield only the members that are `unfinished`, `done` or `failed`.

        Raises:
            JobNotFound: the batch does not exist, or is no longer remembered.
        """
        async for rows in self._pages(only):
            for row in rows:
                yield _member_of(row)

    @overload
    def results(self) -> AsyncGenerator[Any]: ...

    @overload
    def results[Result](self, *, type: type[Result]) -> AsyncGenerator[Result]: ...

    async def results(self, *, type: Any = Any) -> AsyncGenerator[Any]:
        """Yields the result of each member in the order of their sends, and raises if one has none. It does not wait.

        A child batch that is done is skipped. For a batch with failed members, use `members`.

        Args:
            type: see `Job.result`.

        Raises:
            JobFailed: a member has failed.
            JobNotFound: the batch or a member is no longer remembered.
            ResultMissing: a member is unfinished, or its result was not stored.
        """
        check_type(type)
        async for rows in self._pages(None):
            for row in rows:
                if "msg_id" in row or row["state"] != "done":
                    yield self._result_of(row, type)

    def _result_of(self, row: Mapping[str, Any], kind: Any) -> Any:
        subject = f"The member {row.get('msg_id', row['member'])} of the batch {self.name!r}"
        if row["state"] in _UNFINISHED:
            raise ResultMissing(f"{subject} has not ended. Call `wait` first.", reason="unfinished", facts=row)
        if row["state"] == "done" and "queue" not in row:
            advice = "Give the batch a longer `keep`, and the token access to the member's queue."
            raise JobNotFound(f"{subject} is done, but its result is unknown. {advice}", reason="not_found")
        return result_of(row, kind, subject)

    async def _pages(self, only: MemberFilter | None) -> AsyncGenerator[list[dict[str, Any]]]:
        body: dict[str, Any] = {"name": self.name, "limit": BATCH_MAX} | ({"only": only} if only else {})
        while True:
            page = await ask_status(self._client, "queue.batch", body, 0.0)
            yield page["members"]
            if page["next"] is None:
                return
            body["after"] = page["next"]

    async def _ask(self, wait: float) -> dict[str, Any]:
        return await ask_status(self._client, "queue.batch", {"name": self.name, "limit": 0}, wait)


class BatchBlock:
    """Opens a batch at the start of an `async with`, and closes it at the end. `Client.batch` creates it."""

    def __init__(
        self,
        client: ClientBase,
        finals: Mapping[When, Finals],
        name: str | None,
        parent: Batch | str | None,
        keep: float | None,
    ) -> None:
        self._client = client
        self._job = job = calling_job()
        keep = None if keep is None else seconds(keep, "keep", above=True)
        final = [_final_of(draft, when, keep) for when, given in finals.items() for draft in _drafts_in(given)]
        self._body: dict[str, Any] = {"final": final}
        if parent is not None:
            self._body["parent"] = parent.name if isinstance(parent, Batch) else text(parent, "parent")
            self._body |= _added_by(job)
        if name is None and job is not None:
            name = name_in(job, client)
        elif name is None:
            name = new_name(final[0]["queue"] if final else self._body.get("parent", "jobs"))
        self._batch = Batch(client, name, keep)
        self._is_used = False

    async def __aenter__(self) -> Batch:
        if self._is_used:
            raise RuntimeError("The result of `batch()` serves one `with` block. Call `batch()` again.")
        self._is_used, batch = True, self._batch
        body = {"name": batch.name, **self._body}
        if body["final"]:
            answer = await enqueue(self._client, "queue.batch.open", body, None)
        else:
            answer = await self._client.calls.ask("queue.batch.open", body)
        if answer.get("state") in ("cancelling", "cancelled"):
            # Its known members would be accepted, so the block could seem to succeed.
            raise Refused(f"The batch {batch.name!r} exists, and was cancelled.", reason="batch_cancelled")
        batch.is_new, batch._block = not answer.get("duplicate"), (Outbox(self._client), MemberKeys())
        return batch

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        assert self._batch._block is not None, "`__aenter__` was called"
        (outbox, _), self._batch._block = self._batch._block, None
        if outbox.is_inherited:
            return
        is_closed = False
        try:
            if error is None:
                if self._job is not None:
                    # A `send` without `await` would be missing from the closed batch.
                    self._job.check_awaited()
                await outbox.flush()
                await self._client.calls.ask("queue.batch.close", {"name": self._batch.name})
                is_closed = True
        finally:
            outbox.abandon()
            if not is_closed:
                await self._give_up()

    async def _give_up(self) -> None:
        """The retry of a job continues its batch. A batch that existed may belong to another process."""
        if self._batch.is_new and self._job is None:
            cancelling = self._client.calls.ask_until_answered("queue.batch.cancel", {"name": self._batch.name})
            await self._client.see_through(cancelling, END_SECONDS)


def current_batch(client: ClientBase) -> Batch:
    """See `Client.current_batch`."""
    job = calling_job()
    if job is None or job.batch is None:
        raise RuntimeError("`current_batch` works only in a job that is a member or a final job of a batch.")
    return Batch(client, job.batch, job.keep)


def _added_by(job: Message[Any] | None) -> dict[str, Any]:
    """The receipt of a running member lets it add to a closed batch."""
    return {} if job is None or job.batch is None else {"added_by": job._named}


def _drafts_in(given: Finals) -> list[Draft]:
    drafts = [*given] if isinstance(given, Iterable) else [given]
    for each in drafts:
        if not isinstance(each, Draft):
            raise TypeError(f"A final job is a {type(each).__name__}, but must be `queue.draft(payload)`.")
    return drafts


def _final_of(draft: Draft, when: When, keep: float | None) -> dict[str, Any]:
    if draft.body.keys() & {"delay", "not_before", "dedup_id"}:
        raise ValueError("A final job starts at the end of its batch, so it cannot have `delay`, `at` or `dedup_id`.")
    return {"when": when, "keep": keep, **draft.body}
