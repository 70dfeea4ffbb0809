"""Runs commands that read and write in order, and replicates the changes of those that wait together as one entry.

    waiting ──run on one draft──> one commit ──applied──> answered
       ^                             │
       └── another node came first ──┘

Commands read this node's replica, which may lag behind. The commit compares the versions of all rows that they have
read, so an outcome is answered only if it is still right when the entry is applied; otherwise the commands run again.

A command waits if it reads a key that a commit under way changes; commands on other keys pass it. So the clients of
one node never compete. `services.redis.turns` keeps competing nodes from overtaking one of them again and again.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence, Set
from contextlib import suppress
from typing import Any

from msgspec import Struct

from mufakat_server.common.runtime import settle
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.services.api.answers import check
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.local.coherence import Coherence
from mufakat_server.services.cache.reading import Row, read_rows
from mufakat_server.services.cache.replicated.commands import KEYS_MAX, Change
from mufakat_server.services.cache.replicated.scripts import Scripts
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.redis.call import RedisCall
from mufakat_server.services.redis.late_replies import LateReplies
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.scripts.lua import Interpreter
from mufakat_server.services.redis.sender import Sender
from mufakat_server.services.redis.staging import CHANGED, StagedChanges, Unread
from mufakat_server.services.redis.turns import Turns

#: Maximum number of commits under way. The second one keeps the nodes busy; more would only make the entries smaller.
COMMITS_MAX = 2
#: Maximum number of further ones with large values. Small commits do not wait for them.
LARGE_COMMITS_MAX = 8
#: Maximum number of runs of one command. Each repetition means that another node has changed a key that it reads.
TRIES_MAX = 200
#: Limits of a batch: commands, bytes of the values that they change, bytes of the values that they read or write, and
#: steps of scripts. A larger command has a batch of its own.
COMMANDS_MAX = 500
CHANGED_BYTES_MAX = 32 << 10
VALUES_BYTES_MAX = 512 << 10
SCRIPT_STEPS_MAX = 100_000

_TOO_MANY_KEYS = RedisError(f"ERR at most {KEYS_MAX} keys can be used together; take fewer at a time")
_OVERTAKEN = RedisError("TRYAGAIN others changed these keys each time; nothing was done")

#: One command, transaction or script. It may run several times.
Run = Callable[[StagedChanges], Any]
#: Gets the versions that a command has read, the keys that it has changed, and the log index of the entry, 0 if there
#: is none.
OnDone = Callable[[Mapping[str, int], Set[str], int], None]


class _Request(Struct, eq=False):
    """Commands of one client, in order. A client has one request at a time."""

    runs: Sequence[Run]
    answered: asyncio.Future[list[Any]]
    #: A request with this function has a batch of its own.
    on_done: OnDone | None
    #: Replies and errors of the commands that have run, the versions that each has read, and its `StagedChanges.replaced`.
    outcomes: list[Any] = []
    versions: list[Mapping[str, int]] = []
    replaced: list[list[tuple[str, Change | None]]] = []
    #: The key for which it waits, because a commit changes it; empty if there is none.
    blocked_by: str = ""
    #: Whether a linearizable read has finished since it came.
    has_read: bool = False
    #: How often it has lost to another node.
    losses: int = 0


def _correct(request: _Request, late: LateReplies) -> None:
    request.outcomes = [
        late.corrected(outcome, [name for name, _ in replaced if name in versions])
        for outcome, versions, replaced in zip(request.outcomes, request.versions, request.replaced, strict=True)
    ]


class Batches:
    """See the module. There is one for all clients of a node."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = context.nodes[GROUP]
        self._coherence: Coherence = context.parts[Coherence]
        self._call = RedisCall(context, "")
        self._turns = Turns(self._node, context.waiter_prefix)
        self._senders = [Sender(context, self._call) for _ in range(COMMITS_MAX + LARGE_COMMITS_MAX)]
        self._idle = list(self._senders)
        #: Commits under way whose values are large.
        self._large = 0
        #: In the order in which they came.
        self._waiting: dict[_Request, None] = {}
        #: Requests that need a script which may have been loaded at another node.
        self._behind: list[_Request] = []
        #: The next commands get a batch each, because a batch of as many was refused.
        self._singles = 0
        self._interpreter = Interpreter(context.environment.random.getrandbits(31))
        #: Loaded scripts as long as a member of the group runs a release that does not replicate them.
        self._scripts = Scripts()

    def run(self, *runs: Run, on_done: OnDone | None = None) -> asyncio.Future[list[Any]]:
        """Run these commands in order, not as one. The result has the outcomes of the first commands, one at least:
        the others did not fit into a batch. An outcome is a reply or an exception: `RedisError`, or one that
        `Call.replicate` raises."""
        request = _Request(runs, asyncio.get_running_loop().create_future(), on_done)
        self._waiting[request] = None
        self._start()
        return request.answered

    async def read(self, names: Sequence[str]) -> StagedChanges:
        """A draft for a command that reads only these keys, each as by a read of its own.

        Raises:
            RaftError: see `Call.replicate`.
        """
        if self._context.starting:
            await self._context.wait_started(GROUP)
        rows = await read_rows(self._call, names)

        def find(name: str) -> Row | None:
            if name not in rows:
                raise Unread
            return rows[name]

        return self._stage(find)

    def _stage(self, find: Callable[[str], Row | None]) -> StagedChanges:
        settings = self._context.settings
        scripts = self._coherence.machine.scripts if self._senders[0].is_known else self._scripts
        return StagedChanges(
            find,
            now_ms=self._node.cluster_time_ms(),
            wall_ms=self._context.environment.wall_ms(),
            name_bytes_max=settings.name_bytes_max,
            value_bytes_max=settings.value_bytes_max,
            interpreter=self._interpreter,
            find_script=scripts.get,
        )

    def _start(self) -> None:
        """Let a sender begin. The task runs after all commands that arrive in this turn of the event loop."""
        if self._idle and self._small < COMMITS_MAX:
            self._context.background.start("run commands of Redis's clients", self._work(self._idle.pop()))

    @property
    def _small(self) -> int:
        """Commits under way whose values are small."""
        return len(self._senders) - len(self._idle) - self._large

    async def _work(self, sender: Sender) -> None:
        """Run and replicate commands until none is left that this sender can take."""
        batch: list[_Request] = []
        try:
            if self._context.starting:
                await self._wait_started()
            while self._small <= COMMITS_MAX:
                staged, batch = self._run(sender)
                if self._behind:
                    await self._catch_up()
                    continue
                if not batch:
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
                # The clients get their replies, and further commands may arrive.
                await asyncio.sleep(0)
        except BaseException:
            # The node stops, or this is a bug.
            for request in (*batch, *self._waiting):
                settle(request.answered, [OutcomeUnknown("this node stopped meanwhile")] * len(request.runs))
            self._waiting.clear()
            raise
        finally:
            self._idle.append(sender)

    async def _wait_started(self) -> None:
        """Wait until this node has caught up after its start. If that takes too long, fail all commands."""
        try:
            await self._context.wait_started(GROUP)
        except RaftError as error:
            for request in self._waiting:
                settle(request.answered, [error] * len(request.runs))
            self._waiting.clear()

    async def _catch_up(self) -> None:
        """Let this node apply what the group had committed when these requests came."""
        behind, self._behind = self._behind, []
        # Without a leader, the script is reported as missing. Clients then send it again.
        with suppress(RaftError):
            await self._call.linearizable()
        for request in behind:
            request.has_read = True

    def _run(self, sender: Sender) -> tuple[StagedChanges, list[_Request]]:
        """Run the first commands that wait, as many as fit into a batch."""
        machine, now_ms = self._coherence.machine, self._node.cluster_time_ms()
        changing = {name for each in self._senders if each is not sender for name in each.changing}

        def find(name: str) -> Row | None:
            line = machine.line(name)
            return None if line is None or (line.expires_at is not None and line.expires_at <= now_ms) else line

        staged, batch = self._stage(find), list[_Request]()
        for request in self._waiting:
            if request.blocked_by in changing or (batch and request.on_done is not None):
                continue
            is_full = self._run_one(request, staged, changing)
            if request.outcomes:
                batch.append(request)
            if is_full or request.on_done is not None:
                break
        return staged, batch

    def _run_one(self, request: _Request, staged: StagedChanges, changing: Set[str]) -> bool:
        """Run the commands of a request until one has to wait. Returns whether the batch is full."""
        request.blocked_by, request.outcomes, request.versions, request.replaced = "", [], [], []
        for run in request.runs:
            outcome = self._outcome(staged, run, request)
            if staged.misses_script and not request.has_read:
                self._behind.append(request)
                staged.reject()
                return False
            if changing and not changing.isdisjoint(staged.versions):
                request.blocked_by = next(name for name in staged.versions if name in changing)
                staged.reject()
                return False
            is_full = len(staged.names) > KEYS_MAX or staged.changed_bytes > CHANGED_BYTES_MAX
            if is_full and staged.commands:
                staged.reject()
                return True
            if len(staged.names) > KEYS_MAX:
                staged.reject()
                outcome = _TOO_MANY_KEYS
            request.outcomes.append(outcome)
            request.versions.append(staged.versions)
            request.replaced.append(staged.replaced)
            staged.accept()
            if (
                is_full
                or staged.commands >= (1 if self._singles else COMMANDS_MAX)
                or staged.values_bytes > VALUES_BYTES_MAX
                or staged.steps > SCRIPT_STEPS_MAX
            ):
                return True
        return False

    def _outcome(self, staged: StagedChanges, run: Run, request: _Request) -> Any:
        """The reply or the error of a command."""
        staged.begin()
        if request.losses > TRIES_MAX:
            return _OVERTAKEN
        try:
            return run(staged)
        except Exception as error:
            staged.undo()
            return error

    async def _replicate(self, sender: Sender, staged: StagedChanges, batch: list[_Request]) -> int | None:
        """The log index of the changes, 0 if no entry is necessary. None: the commands have to run again.

        Raises:
            ApiError, RaftError: the commands have failed.
        """
        if await self._turns.wait(staged.names):
            return None
        read = [versions for request in batch for versions in request.versions]
        versions = {name: version for each in read for name, version in each.items() if version != CHANGED}
        if not staged.changes and not (staged.loaded and sender.is_known):
            if all(map(self._is_current, batch)):
                return 0
            if not all(request.has_read for request in batch):
                # From then on this node holds the lines.
                await read_rows(self._call, versions)
                for request in batch:
                    request.has_read = True
                return None
        sent_ms = self._node.now_ms()
        answer = await sender.send(versions, staged)
        if answer["ok"]:
            index: int = answer["version"]
            # Before version 8 of the log the answer has no time. The commit was not applied before its draft.
            late = LateReplies(self._node, staged.changes, index, answer.get("time_ms", staged.now_ms))
            if await late.find_expired(self._node.now_ms() - sent_ms):
                for request in batch:
                    _correct(request, late)
            return index
        if answer["reason"] == "quota" and len(read) > 1:
            # Only some of the commands may be the cause.
            self._singles = len(read)
        elif answer["reason"] != "version_mismatch":
            check(answer)
        for request in batch:
            request.losses += 1
        return None

    def _is_current(self, request: _Request) -> bool:
        """Whether the outcomes of commands that change nothing can be answered now, without an entry. Only the log
        knows whether several keys had their values at the same moment."""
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

    def _settle(self, staged: StagedChanges, batch: list[_Request], index: int) -> None:
        """Answer the clients of a batch."""
        self._singles = max(0, self._singles - sum(len(request.outcomes) for request in batch))
        if not self._senders[0].is_known:
            for text in staged.loaded.values():
                self._scripts.load(text)
        for request in batch:
            if request.on_done is not None:
                request.on_done(request.versions[0], staged.changes.keys(), index)
            settle(request.answered, request.outcomes)
