"""Runs Redis writes on this node while a member of the group is too old for `ONE_WRITER_SINCE`.

One batch at a time runs on the local replica, which may be stale. Its conditional write fails if a key has changed,
and the batch runs again. Nodes of older releases work in the same way.
"""

import asyncio
from collections.abc import Callable
from functools import cache, partial

from msgspec.structs import replace

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.system.runtime import settle
from mufakat_server.raft.errors import NoQuorum, OutcomeUnknown, RaftError
from mufakat_server.services.base.api.answers import error_of
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.versions import ONE_WRITER_SINCE, later_defaults
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import DRAINING, ConditionalWrite, SetSubscriptions
from mufakat_server.services.cache.replicated.conditional_writes import FAILED_TOPIC, FailedEvent
from mufakat_server.services.cache.replicated.results import ConditionalWriteResult
from mufakat_server.services.cache.replicated.tables.kept_replies import Replied
from mufakat_server.services.cache.writing import write

from ..resp.replies import NO_ARRAY, RedisError
from ..staging.call import RedisCall
from ..staging.changes import StagedChanges
from ..staging.long_runs import LongRun
from ..views import Views
from .batch import COMMANDS_MAX, Batch, Job, Verdict
from .log_commands import conditional_write_of
from .pending import Pending

#: Maximum attempts: after conflicts, after conflicts of a long run, and after an unknown outcome.
TRIES_MAX, LONG_TRIES_MAX, SENDS_MAX = 200, 20, 4
#: A conditional write is one entry, which blocks every replica while it is applied. This limits its changed keys.
CHANGES_MAX = 20_000
#: If another node has lost a conflict, this node waits for this long, so that a distant node does not starve.
COURTESY_SECONDS = 0.01

_NOT_UPGRADED = "ERR some cache nodes do not support this command yet; upgrade all of them first"
_OVERTAKEN = "TRYAGAIN other clients kept changing these keys; the command had no effect"


class OptimisticWriter:
    """`requeue` takes a request back, and chooses its path again."""

    def __init__(self, context: NodeContext, views: Views, requeue: Callable[[Pending], None]) -> None:
        self._context, self._requeue = context, requeue
        self._node = replica_of(context)
        self._views = views
        self._long_interpreter = self._views.new_interpreter()
        self._call = RedisCall(context, "")
        self._sender, self._number = context.new_waiter_id(), 0
        self._waiting: dict[Job, Pending] = {}
        self._is_working = False
        #: Consecutive conflicts of this node, and the number of commands that each get their own batch.
        self._losses = self._singles = 0
        self._has_seen_conflict = False
        #: The applied index at which the current batch began to run.
        self._ran_index = 0
        self._node.subscribe(FAILED_TOPIC, self._on_failed)

    def add(self, pending: Pending) -> None:
        self._waiting[Job(pending.request)] = pending
        if not self._is_working:
            self._is_working = True
            self._context.background.start("run Redis commands", self._work())

    def _on_failed(self, failure: FailedEvent) -> None:
        self._has_seen_conflict |= failure[1]["reason"] == "version_mismatch"

    async def _work(self) -> None:
        try:
            while self._waiting and self._node.machine.version < ONE_WRITER_SINCE:
                must_yield, self._has_seen_conflict = self._has_seen_conflict and not self._losses, False
                await asyncio.sleep(COURTESY_SECONDS if must_yield else 0)
                await self._try_batch()
            for job in tuple(self._waiting):
                self._requeue(self._waiting.pop(job))
        finally:
            self._is_working = False
            self._fail([*self._waiting], OutcomeUnknown("this node stopped"))

    def _fail(self, jobs: list[Job], error: Exception) -> None:
        self._losses = 0
        for job in jobs:
            if job in self._waiting:
                self._waiting.pop(job).fail(error)

    async def _try_batch(self) -> None:
        jobs = [*self._waiting]
        try:
            batch = await self._run(jobs, _needs_current_replica)
            if not batch.jobs:
                await self._call.linearizable()
                batch = await self._run(jobs, None)
            if jobs := batch.jobs:
                await self._replicate(batch)
        except (ApiError, RaftError, RedisError) as error:
            self._fail(jobs, error)

    async def _run(self, jobs: list[Job], is_blocked: Callable[[StagedChanges], bool] | None) -> Batch:
        self._ran_index = self._node.applied_index()
        batch = Batch(self._views.open(), 1 if self._singles else COMMANDS_MAX)
        for job in filter(self._waiting.__contains__, jobs):
            if not batch.takes(job):
                break
            job.preset = NO_ARRAY if self._waiting[job].is_withdrawn else None
            verdict = batch.add(job, is_blocked)
            if verdict is Verdict.LONG and not batch.jobs:
                now_ms = batch.staged.now_ms
                find = cache(partial(self._node.machine.inner.store.line_at, time_ms=now_ms))
                staged = self._views.open(find, now_ms)
                staged.long_run, staged.interpreter = LongRun(), self._long_interpreter
                batch = Batch(staged)
                verdict = await staged.long_run.run(partial(batch.add, job, is_blocked))
            if verdict is Verdict.UNSUPPORTED:
                self._context.background.start("wait for the log version", self._retry(self._waiting.pop(job)))
            if verdict is not Verdict.RAN:
                break
        return batch

    async def _retry(self, pending: Pending) -> None:
        try:
            await self._call.wait_for_version(SetSubscriptions.SINCE)
        finally:
            if self._views.is_upgraded:
                self._requeue(pending)
            else:
                settle(pending.answered, [RedisError(_NOT_UPGRADED)])

    async def _replicate(self, batch: Batch) -> None:
        staged = batch.staged
        if len(staged.changes) > CHANGES_MAX:
            raise RedisError(_NOT_UPGRADED)
        result = await self._send(batch)
        if result["ok"]:
            self._losses, self._singles = 0, max(0, self._singles - 1)
            # Old log formats have no `time_ms` in the result. Then use the time at which the commands ran.
            replied = Replied(result["version"], result.get("time_ms", staged.now_ms), [b"", *batch.pieces])
            for job, reply in zip(batch.jobs, batch.replies, strict=True):
                self._waiting.pop(job).answer(self._context, replied, reply)
        elif result["reason"] == "quota" and staged.commands > 1:
            self._singles = staged.commands
        elif result["reason"] != "version_mismatch":
            # Only the commands that have run fail. The rest of a pipeline is sent again.
            for job in batch.jobs:
                settle(self._waiting.pop(job).answered, [error_of(result)])
        elif self._losses >= (TRIES_MAX if staged.long_run is None else LONG_TRIES_MAX):
            raise RedisError(_OVERTAKEN)
        else:
            self._losses += 1

    async def _send(self, batch: Batch) -> ConditionalWriteResult:
        command = conditional_write_of(batch, self._node.id, "", 0)
        if not self._views.is_upgraded:
            for text in command.scripts:
                self._views.scripts.load(text)
            return await write(self._call, ConditionalWrite(command.versions, command.changes, command.node))
        self._number += 1
        defaults, fields_since = later_defaults(ConditionalWrite), ConditionalWrite.FIELDS_SINCE
        newer = {name: defaults[name] for name, since in fields_since.items() if since >= ONE_WRITER_SINCE}
        uses_reserve = command.purpose == DRAINING
        command = replace(command, sender=self._sender, number=self._number, uses_reserve=uses_reserve, **newer)
        if batch.missing:
            command = replace(command, absent_since=self._ran_index)
        if command.messages and not self._losses:
            # `PUBLISH` has counted the subscribers in this replica. A retry is current, and must not fail for ever.
            command = replace(command, subscriptions=self._node.machine.inner.store.subscriptions.version)
        unknown: OutcomeUnknown | None = None
        for _ in range(SENDS_MAX):
            try:
                return await write(self._call, command)
            except OutcomeUnknown as error:
                unknown = error
            except RaftError as error:
                # This attempt was not applied. But if an earlier attempt had an unknown outcome, report that instead.
                if unknown is None:
                    raise
                if isinstance(error, NoQuorum):
                    break
        assert unknown is not None, "it was sent"
        raise unknown


def _needs_current_replica(staged: StagedChanges) -> bool:
    """No version check covers a listing of keys, or a script that a client has just loaded through another node."""
    return staged.misses_script or staged.reads_replica
