"""Runs the commands of a client on the changes of a batch, and decides which of them fit and which must wait."""

import asyncio
from collections.abc import Callable, Mapping, Sequence, Set
from typing import Any

from msgspec import Struct

from mufakat_server.raft.errors import RaftError
from mufakat_server.services.cache.replicated.commands import KEYS_MAX
from mufakat_server.services.redis.long_runs import NeedsLongRun
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.sender import ENTRY_STEPS_MAX, entry_steps
from mufakat_server.services.redis.staging import NotUpgraded, StagedChange, StagedChanges, TooMuchWork

#: Maximum number of retries of a command after conflicts with other nodes, and of a long run.
TRIES_MAX, LONG_TRIES_MAX = 200, 20
#: Limits of a batch: commands, bytes changed, bytes read or written, and CPU time (in steps of 0.1 us).
#: A command that changes more than `CHANGED_BYTES_MAX` gets its own batch.
COMMANDS_MAX = 500
CHANGED_BYTES_MAX = 32 << 10
VALUES_BYTES_MAX = 512 << 10
STEPS_MAX = 100_000

_TOO_MANY_KEYS = RedisError(f"ERR at most {KEYS_MAX} keys can be used together; use fewer keys")
_NOT_UPGRADED = RedisError("ERR this command works after all nodes of the cache have been upgraded")
_OVERTAKEN = RedisError("TRYAGAIN other clients kept changing these keys; the command had no effect")

#: One command, transaction or script. It may run several times.
Run = Callable[[StagedChanges], Any]
#: Callback with the versions that a command read, the keys that it changed, and the log index (0 without an entry).
OnDone = Callable[[Mapping[str, int], Set[str], int], None]


class Request(Struct, eq=False):
    """Consecutive commands of one client. A client has one request at a time."""

    runs: Sequence[Run]
    answered: asyncio.Future[list[Any]]
    #: Called when the request has succeeded. A request that has `on_done` gets its own batch.
    on_done: OnDone | None
    #: For each command that has run: its reply or error, the versions that it read, and its undo log.
    outcomes: list[Any] = []
    versions: list[Mapping[str, int]] = []
    replaced: list[list[tuple[str, StagedChange | None]]] = []
    #: The key that the request waits for because a pending commit changes it, or empty.
    blocked_by: str = ""
    #: True if a linearizable read has completed since the request arrived.
    has_read: bool = False
    #: True if the request has waited for this node to catch up with the log, and the error if that has failed.
    has_caught_up: bool = False
    catch_up_error: RaftError | None = None
    #: True if the request has waited for the log version that supports collections and messages.
    has_waited: bool = False
    #: Number of failed commits.
    losses: int = 0
    #: If the first command needs a long run: the keys that its attempts have used. Otherwise None.
    long_names: set[str] | None = None


class BatchBuilder:
    def __init__(self) -> None:
        #: Requests that must wait until this node has caught up with the log. They list keys, or they need a script
        #: that this node does not know and that may have been loaded at another node.
        self.behind: list[Request] = []
        #: Requests that must wait for the log version.
        self.early: list[Request] = []
        #: Number of upcoming commands that each get their own batch. Set when a batch exceeds a storage quota.
        self.singles = 0

    def add(self, request: Request, staged: StagedChanges, changing: Set[str], reserved: Set[str]) -> bool:
        """Runs the commands of a request until a command has to wait. Returns whether the batch is full.

        A command waits if it reads one of the `changing` keys, or writes one of the `reserved` keys.
        """
        request.blocked_by, request.outcomes, request.versions, request.replaced = "", [], [], []
        for run in request.runs:
            outcome = self._outcome(staged, run, request)
            if (staged.misses_script or staged.reads_replica) and not request.has_caught_up:
                self.behind.append(request)
                staged.reject()
                return False
            if outcome is _NOT_UPGRADED and not request.has_waited:
                self.early += [] if request.outcomes else [request]
                staged.reject()
                return False
            if changing and not changing.isdisjoint(staged.versions):
                request.blocked_by = next(name for name in staged.versions if name in changing)
                staged.reject()
                return False
            if reserved and (written := [name for name, _ in staged.replaced if name in reserved]):
                request.blocked_by = written[0]
                staged.reject()
                return False
            has_many_keys, is_long = len(staged.names) > KEYS_MAX, staged.long_run is not None
            is_full = has_many_keys or is_long or staged.changed_bytes > CHANGED_BYTES_MAX
            if isinstance(outcome, NeedsLongRun) and not request.outcomes:
                request.long_names, request.losses = {*staged.versions}, 0
                staged.reject()
                return False
            if (is_full and staged.commands) or isinstance(outcome, NeedsLongRun):
                staged.reject()
                return True
            # `KEYS_MAX` does not apply to scripts that use collections, because job queues remove many keys at once.
            # The cost of the entry limits those scripts.
            if has_many_keys and not staged.work_steps:
                staged.reject()
                outcome = _TOO_MANY_KEYS
            elif (has_many_keys or is_long) and entry_steps(staged) > ENTRY_STEPS_MAX:
                staged.reject()
                outcome = TooMuchWork()
            request.outcomes.append(outcome)
            request.versions.append(staged.versions)
            request.replaced.append(staged.replaced)
            staged.accept()
            if (
                is_full
                or staged.commands >= (1 if self.singles else COMMANDS_MAX)
                or staged.values_bytes > VALUES_BYTES_MAX
                or staged.steps > STEPS_MAX
            ):
                return True
        return False

    def _outcome(self, staged: StagedChanges, run: Run, request: Request) -> Any:
        """Runs one command and returns its reply or its error."""
        staged.begin()
        if request.losses > (TRIES_MAX if staged.long_run is None else LONG_TRIES_MAX):
            return _OVERTAKEN
        try:
            reply = run(staged)
            # Without a leader, a listing fails. A missing script is still reported, so that the client sends it.
            if staged.reads_replica and request.catch_up_error is not None:
                raise request.catch_up_error
            return reply
        except Exception as error:
            staged.undo()
            return _NOT_UPGRADED if isinstance(error, NotUpgraded) else error
