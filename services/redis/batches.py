"""Runs the Redis commands of all clients of a node in batches, and replicates each batch as one log entry.

    waiting ──run, with buffered writes──> one commit ──applied──> reply
       ^                                      │
       └──── another node changed a key ──────┘

This is optimistic concurrency control. Commands read this node's replica, which may be stale, and buffer their
writes in a `StagedChanges`. The *commit* is a log entry with these writes and the versions of all keys that were
read. If a version has changed, the commit fails and the commands run again.

A command waits if it reads a key that a pending commit of this node changes. Clients of the same node therefore
never conflict. Commands on other keys need not wait. `RetryPriority` prevents starvation between nodes.

A command that is too slow for a batch gets a *long run*: it runs alone, and pauses regularly so that it does not
block the node. After a conflict, it *claims* its keys: it asks the other nodes not to change them.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from typing import Any

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.runtime import settle
from mufakat_server.raft.deadlines import ENDLESS
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.services.api.answers import check
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.reading import Row, read_rows, wait_released
from mufakat_server.services.cache.replicated.commands import Listed, SetSubscriptions
from mufakat_server.services.cache.replicated.key_changes import ANY_KEY
from mufakat_server.services.cache.replicated.scripts import Scripts
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.redis.batch_builder import CHANGED_BYTES_MAX, BatchBuilder, OnDone, Request, Run
from mufakat_server.services.redis.call import RedisCall
from mufakat_server.services.redis.late_replies import LateReplies
from mufakat_server.services.redis.long_runs import LongRun, NeedsLongRun
from mufakat_server.services.redis.retry_priority import RetryPriority
from mufakat_server.services.redis.scripts.lua import Interpreter
from mufakat_server.services.redis.sender import Sender
from mufakat_server.services.redis.staging import CHANGED, RowNotRead, StagedChanges

#: Maximum number of small commits in progress. Two keep the nodes busy; more would only make the batches smaller.
COMMITS_MAX = 2
#: Maximum number of large commits (above `CHANGED_BYTES_MAX`) in progress, in addition to the small commits.
LARGE_COMMITS_MAX = 8


class _Conflict(Exception):
    """A key has changed after a long run read it."""


def _live_line(store: LineStore, now_ms: int, name: str) -> Row | None:
    line = store.line(name)
    return None if line is None or (line.expires_at is not None and not store.is_live(line, now_ms)) else line


def _listed(staged: StagedChanges, request: Request) -> Listed | None:
    """Returns `Commit.listed`. A read-only command needs no check if all its reads are from one state."""
    if not staged.listed:
        return None
    index, last_index = staged.listed_indexes
    is_one_state = staged.long_run is None or (
        index == last_index and all(0 < version <= index for version in staged.versions.values())
    )
    needs_check = staged.changes or staged.messages or not is_one_state
    return index, staged.listed if needs_check and request.checks_listing else ()


def _correct(request: Request, late: LateReplies) -> None:
    request.outcomes = [
        late.corrected(outcome, [name for name, _ in replaced if name in versions])
        for outcome, versions, replaced in zip(request.outcomes, request.versions, request.replaced, strict=True)
    ]


class Batches:
    """Batches the Redis commands of all clients of a node. Each of its `Sender`s replicates one commit at a time."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = context.nodes[GROUP]
        self._coherence: Coherence = context.parts[Coherence]
        self._call = RedisCall(context, "")
        self._priority = RetryPriority(self._node, context.waiter_prefix, self._start_if_waiting)
        self._senders = [Sender(context, self._call) for _ in range(COMMITS_MAX + LARGE_COMMITS_MAX)]
        self._idle = list(self._senders)
        #: Number of large commits in progress.
        self._large = 0
        self._waiting: dict[Request, None] = {}
        self._builder = BatchBuilder()
        seed, clock = context.environment.random.getrandbits(31), context.environment.stopwatch_s
        #: A paused Lua script occupies its interpreter, so long runs have a separate interpreter.
        self._interpreter, self._long_interpreter = Interpreter(seed, clock), Interpreter(seed + 1, clock)
        #: The request whose long run is in progress. There is at most one.
        self._long_request: Request | None = None
        #: Lets only one long run of `read` proceed at a time.
        self._long_read = asyncio.Lock()
        #: Local script cache, used while a group member runs a release that does not replicate scripts.
        self._scripts = Scripts()

    def run(self, *runs: Run, on_done: OnDone | None = None) -> asyncio.Future[list[Any]]:
        """Runs the commands in order, but not atomically. Returns a future with their outcomes.

        An outcome is a reply, a `RedisError` or an error of `Call.replicate`. The list has at least one outcome. If
        it is shorter than `runs`, the remaining commands did not fit into the batch and did not run.
        """
        request = Request(runs, asyncio.get_running_loop().create_future(), on_done)
        self._waiting[request] = None
        self._start()
        return request.answered

    async def read(self, names: Sequence[str], run: Run) -> tuple[Any, Mapping[str, int]]:
        """Reads the keys atomically, and runs a command that reads only these keys. Returns its reply and the
        versions that it read. Raises its error, `RowNotRead`, or an error of `Call.replicate`."""
        if self._context.starting:
            await self._context.wait_started(GROUP, ENDLESS)
        rows = await read_rows(self._call, names)

        def find(name: str) -> Row | None:
            if name not in rows:
                raise RowNotRead
            return rows[name]

        staged = self._stage(find, is_partial=True)
        try:
            return run(staged), staged.versions
        except NeedsLongRun:
            staged.begin()
        async with self._long_read:
            staged.long_run = LongRun()
            return await staged.long_run.run(partial(run, staged)), staged.versions

    def peek(self, call: RedisCall, database: int, *, is_current: bool) -> StagedChanges:
        """Returns a view of this node's replica. Writes to the view are never committed. Set `is_current` only right
        after a linearizable read. Without `is_current`, commands such as `KEYS` raise `RowNotRead`."""
        staged = self._stage(None, is_partial=not is_current)
        staged.call, staged.database = call, database
        return staged

    def _stage(self, find: Callable[[str], Row | None] | None, *, is_partial: bool = False) -> StagedChanges:
        """Returns a new `StagedChanges`. Without `find`, it reads this node's replica."""
        machine, now_ms, is_known = self._coherence.machine, self._node.cluster_time_ms(), self._senders[0].is_known
        return StagedChanges(
            self._context,
            find or partial(_live_line, machine, now_ms),
            now_ms=now_ms,
            interpreter=self._interpreter,
            find_script=(machine.scripts if is_known else self._scripts).get,
            is_upgraded=is_known,
            is_partial=is_partial,
        )

    def _start(self) -> None:
        """Starts an idle sender. Its task runs after all commands of this event loop iteration have arrived."""
        if self._idle and self._small < COMMITS_MAX:
            self._context.background.start("run Redis commands", self._work(self._idle.pop()))

    def _start_if_waiting(self) -> None:
        if self._waiting:
            self._start()

    @property
    def _small(self) -> int:
        """The number of small commits in progress."""
        return len(self._senders) - len(self._idle) - self._large

    async def _work(self, sender: Sender) -> None:
        """Runs and replicates batches until no waiting command can run or too many commits are in progress."""
        batch: list[Request] = []
        try:
            if self._context.starting:
                await self._wait_started()
            while self._small <= COMMITS_MAX:
                staged, batch = self._run(sender)
                is_long = bool(batch) and batch[0].long_names is not None
                if is_long:
                    staged, batch = await self._run_long(sender, batch[0])
                while self._builder.early:
                    request = self._builder.early.pop()
                    del self._waiting[request]
                    self._context.background.start("wait for the log version", self._wait_upgraded(request))
                if self._builder.behind and not is_long:
                    await self._catch_up()
                    continue
                if not batch:
                    if is_long:
                        continue
                    return
                for request in batch:
                    del self._waiting[request]
                is_large = staged.changed_bytes > CHANGED_BYTES_MAX
                self._large += is_large
                if self._waiting:
                    self._start()
                try:
                    index = await self._replicate(sender, staged, batch)
                except Exception as error:
                    for request in batch:
                        settle(request.answered, [error] * len(request.outcomes))
                else:
                    if index is None:
                        self._waiting = {**dict.fromkeys(batch), **self._waiting}
                    else:
                        self._settle(staged, batch, index)
                finally:
                    self._large -= is_large
                batch = []
                # Yield, so that the clients get their replies and more commands can arrive.
                await asyncio.sleep(0)
        except BaseException:
            # The node is stopping, or there is a bug.
            for request in (*batch, *self._waiting):
                settle(request.answered, [OutcomeUnknown("this node stopped")] * len(request.runs))
            self._waiting.clear()
            raise
        finally:
            self._idle.append(sender)

    async def _wait_started(self) -> None:
        """Waits until this node has caught up after its start. Fails all waiting commands if that takes too long."""
        try:
            await self._context.wait_started(GROUP, ENDLESS)
        except RaftError as error:
            for request in self._waiting:
                settle(request.answered, [error] * len(request.runs))
            self._waiting.clear()

    async def _catch_up(self) -> None:
        """Waits until the replica is current, for the requests that must not run on stale data (such as `KEYS`)."""
        behind, self._builder.behind = self._builder.behind, []
        failure = None
        try:
            await self._call.linearizable()
        except RaftError as error:
            failure = error
        for request in behind:
            request.has_caught_up, request.catch_up_error = True, failure

    async def _wait_upgraded(self, request: Request) -> None:
        try:
            await self._call.wait_for_version(SetSubscriptions.SINCE)
        except BaseException:
            settle(request.answered, [OutcomeUnknown("this node stopped")])
            raise
        request.has_waited = True
        self._waiting[request] = None
        self._start()

    def _run(self, sender: Sender) -> tuple[StagedChanges, list[Request]]:
        """Runs as many waiting commands as fit into one batch."""
        # `busy`: the keys that pending commits change. `reserved`: the keys of long runs, here or on another node.
        # Other commands must not use reserved keys, or they could make the long run wait or restart forever.
        busy = {name for each in self._senders if each is not sender for name in each.changing}
        reserved = self._priority.claimed()
        if self._long_request is not None:
            reserved |= self._long_request.long_names or set()
        changing = busy | reserved if reserved else busy
        staged, batch = self._stage(None), list[Request]()
        for request in self._waiting:
            if request.phantoms and request.checks_listing and (busy or self._long_request is not None):
                # Any other commit of this node could make the request's list of keys outdated again.
                break
            if request.long_names is None:
                if request.blocked_by in changing or (batch and request.on_done is not None):
                    continue
                is_full = self._builder.add(request, staged, changing, reserved)
                if request.outcomes:
                    batch.append(request)
                if request.long_names is None and (is_full or request.on_done is not None):
                    break
            if request.long_names is not None:
                if self._long_request is None and busy.isdisjoint(request.long_names):
                    return staged, batch or [request]
                for names in (busy, reserved, changing):
                    names |= request.long_names
        return staged, batch

    async def _run_long(self, sender: Sender, request: Request) -> tuple[StagedChanges, list[Request]]:
        """Runs a request's first command as a long run. The returned batch is empty if there is nothing to commit."""
        names, rows = request.long_names, dict[str, Row | None]()
        assert names is not None, "the request needs a long run"

        def find(name: str) -> Row | None:
            if name not in rows:
                names.add(name)
                rows[name] = _live_line(self._coherence.machine, staged.now_ms, name)
            return rows[name]

        def check() -> None:
            for name, row in rows.items():
                line = _live_line(self._coherence.machine, staged.now_ms, name)
                if (line and line.version) != (row and row.version):
                    raise _Conflict

        # Count this run as a large commit. Otherwise it would count against `COMMITS_MAX` and delay other commands.
        self._long_request = request
        self._large += 1
        self._start()
        staged = self._stage(find)
        try:
            if request.losses:
                await sender.claim(names | {ANY_KEY} if request.phantoms and request.checks_listing else names)
            await self._priority.wait(names)
            staged = self._stage(find)
            staged.interpreter, staged.long_run = self._long_interpreter, LongRun(check)
            await staged.long_run.run(partial(self._builder.add, request, staged, frozenset(), frozenset()))
        except _Conflict:
            request.losses += 1
            return staged, []
        except (ApiError, RaftError) as error:
            del self._waiting[request]
            settle(request.answered, [error])
            return staged, []
        finally:
            self._long_request = None
            self._large -= 1
        if not request.outcomes and self._builder.behind:
            await self._catch_up()
            return staged, []
        return staged, [request] if request.outcomes else []

    async def _replicate(self, sender: Sender, staged: StagedChanges, batch: list[Request]) -> int | None:
        """Commits a batch. Returns its log index, 0 if it needed no entry, or None if the commands must run again.

        Raises:
            ApiError, RaftError: the commands have failed.
        """
        subscriptions = self._coherence.machine.subscriptions.version
        if await self._priority.wait(staged.names):
            return None
        read = [versions for request in batch for versions in request.versions]
        versions = {name: version for each in read for name, version in each.items() if version != CHANGED}
        # A long run that has claimed keys must commit even if it wrote nothing, because a commit ends the claim.
        has_claims = staged.long_run is not None and batch[0].losses
        listed = _listed(staged, batch[0])
        needs_entry = staged.changes or staged.messages or has_claims or (listed is not None and listed[1])
        if not (needs_entry or (staged.loaded and sender.is_known)):
            if all(map(self._is_current, batch)):
                if listed is not None:
                    await wait_released(self._call, listed[0])
                return 0
            if max(map(len, read)) == 1 and not all(request.has_read for request in batch):
                # Read the keys linearizably, so that this node caches them. The retry may then need no log entry.
                await read_rows(self._call, versions)
                for request in batch:
                    request.has_read = True
                return None
        sent_ms = self._node.now_ms()
        # `PUBLISH` returns a subscriber count from this node's replica, so the commit checks that it is not stale.
        # A retry skips the check: the replica has caught up, and frequent new subscriptions could fail every try.
        checks_count = staged.messages and not all(request.losses for request in batch)
        answer = await sender.send(versions, staged, subscriptions if checks_count else None, listed)
        if answer["ok"]:
            index: int = answer["version"]
            # Old log formats have no `time_ms` in the result. Then use the time at which the commands ran.
            late = LateReplies(self._node, staged.changes, index, answer.get("time_ms", staged.now_ms))
            if await late.find_expired(self._node.now_ms() - sent_ms):
                for request in batch:
                    _correct(request, late)
            return index
        if answer["reason"] == "quota" and len(read) > 1:
            # Perhaps only some of the commands exceed the quota, so retry them one by one.
            self._builder.singles = len(read)
        elif answer["reason"] != "version_mismatch":
            check(answer)
        for request in batch:
            request.losses += 1
            request.phantoms += answer.get("key") == ANY_KEY
        return None

    def _is_current(self, request: Request) -> bool:
        """Returns whether the replies of read-only commands are current, so that they need no log entry.

        A command that read several keys always needs an entry. Only the entry's version check proves that all the
        values existed at the same time.
        """
        for versions in request.versions:
            if len(versions) > 1:
                return False
            for name, version in versions.items():
                line = self._coherence.may_serve(name) if version else None
                if version and (line is None or line.version != version):
                    return False
                if not version and not (request.has_read and self._coherence.is_surely_absent(name)):
                    return False
        return True

    def _settle(self, staged: StagedChanges, batch: list[Request], index: int) -> None:
        self._builder.singles = max(0, self._builder.singles - sum(len(request.outcomes) for request in batch))
        if not self._senders[0].is_known:
            for text in staged.loaded.values():
                self._scripts.load(text)
        for request in batch:
            if request.on_done is not None:
                request.on_done(request.versions[0], staged.changes.keys(), index)
            settle(request.answered, request.outcomes)
