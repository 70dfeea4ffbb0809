"""Runs the requests of several clients on one `StagedChanges`, and collects their encoded replies."""

from collections.abc import Callable, Iterable, Iterator
from enum import Enum, auto
from typing import Any

from msgspec import Struct

from mufakat_server.common.settings.tokens import Token
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.cache.replica import replica_of

from ..notifications.command_events import announce_command
from ..resp.errors import from_api
from ..resp.replies import NO_ARRAY, RedisError, encode, encode_in_pieces, encode_short
from ..staging.call import RedisCall
from ..staging.changes import BYTES_PER_STEP, CHANGED, SLICE_STEPS, StagedChanges
from ..staging.long_runs import Abandoned, NeedsLongRun
from ..staging.recreated_keys import end_dependent_fills
from ..staging.types import RowNotRead, TooMuchWork
from ..table import COMMANDS, Arguments, Command, find
from .lock_grants import EXAMINED_MAX, LOCK_COMMANDS, STATUSES, LockCommand, grants_of, is_unconditional
from .messages import STALLS_MAX, CommandRequest, Reply

#: Maximum number of commands in a batch. Their work is limited by `SLICE_STEPS`.
COMMANDS_MAX = 500
#: The cost of a command in a transaction, apart from its keys and values.
COMMAND_STEPS = 50
#: A long run splits a larger reply into pieces.
PIECE_BYTES = 256 << 10
#: The name of a command that only nodes send. It removes keys for `FLUSHDB`, without keyspace notifications.
FLUSH_KEYS = b"FLUSH KEYS"
#: Another such command. It takes a database and a key, and removes some of the due fields of that hash.
EXPIRE_FIELDS = b"EXPIRE FIELDS"
#: A command whose scripts run for longer than this without a pause is listed in `Batch.blocking`.
BLOCKING_S = 0.05

_STALLED = RedisError(
    f"ERR the command had no effect: it stalled a cache node {STALLS_MAX} times, so it is not run again. "
    "Split its work, or use shorter strings in its script"
)

log = SparseLog(get_logger("services.redis"))


class Verdict(Enum):
    #: The batch has the reply to the request, or to its first commands.
    RAN = auto()
    #: The request uses a reserved key.
    BLOCKED = auto()
    #: The request needs a long run.
    LONG = auto()
    #: The request needs another view of the keys.
    NOT_READ = auto()


class Job(Struct, eq=False):
    """A request at the node that runs it."""

    request: CommandRequest
    #: If set, the first command does not run and gets this reply.
    preset: Any = None
    #: True if the current attempt has stalled this node. An attempt is a run in a batch and the long run after it.
    has_stalled: bool = False


def is_for_origin(command: Command) -> bool:
    """Returns True if the origin must run or inspect this command of a transaction. The reply of the transaction is
    cut before and after each such command, so they are at the odd positions of `Reply.outcomes`."""
    return command.on_staged is None or command.is_audited or command.name == "select"


class Batch:
    def __init__(self, staged: StagedChanges, commands_max: int = COMMANDS_MAX) -> None:
        self.staged = staged
        self._commands_max = 1 if staged.long_run is not None else commands_max
        self.jobs: list[Job] = []
        self.replies: list[Reply] = []
        #: The further pieces of a long run's reply.
        self.pieces: list[bytes] = []
        #: The conditions of the write: the versions that each command has read, and `ConditionalWrite.missing`.
        self._versions: list[dict[str, int]] = []
        self.missing: list[tuple[str, int]] = []
        #: `(job, position of the command, milliseconds)`, also for commands that were undone.
        self.blocking: list[tuple[Job, int, int]] = []
        self._is_full = False
        self._clients: dict[tuple[Any, ...], RedisCall] = {}
        #: The lock commands of the current transaction, and whether it returns more than statuses.
        self._lock_commands: list[LockCommand] = []
        self._has_data = False

    def versions(self) -> Iterator[tuple[str, int]]:
        return (item for versions in self._versions for item in versions.items() if item[1] != CHANGED)

    def takes(self, job: Job) -> bool:
        """A tracking client gets its own entry, because it recognizes its own changes by their log index."""
        return not self._is_full and not (self.jobs and (job.request.is_tracked or self.jobs[0].request.is_tracked))

    def add(self, job: Job, is_blocked: Callable[[StagedChanges], bool] | None = None) -> Verdict:
        """Runs the commands of a request until the batch is full or a command cannot run now."""
        request, staged, reply = job.request, self.staged, Reply(job.request.number)
        call = self._clients.get((request.address, request.token)) or self._client_of(request)
        obstacle: Verdict | None = None
        for position in range(1 if request.is_transaction or job.preset is not None else len(request.commands)):
            staged.begin()
            staged.call, staged.database = call, request.database
            try:
                outcomes = self._run(job, position)
                if staged.recreated:
                    end_dependent_fills(staged)
                if is_blocked is not None and is_blocked(staged):
                    obstacle = Verdict.BLOCKED
            except NeedsLongRun:
                obstacle = Verdict.LONG
            except RowNotRead:
                obstacle = Verdict.NOT_READ
            if staged.blocked_s > BLOCKING_S:
                self.blocking.append((job, position, round(1000 * staged.blocked_s)))
            if obstacle is None:
                self._accept(request, position, reply, outcomes)
            else:
                staged.reject()
            self._is_full = staged.commands >= self._commands_max or staged.steps > SLICE_STEPS
            if obstacle is not None or self._is_full:
                break
        if obstacle is not None and not reply.outcomes:
            return obstacle
        self.jobs.append(job)
        self.replies.append(reply)
        return Verdict.RAN

    def _client_of(self, request: CommandRequest) -> RedisCall:
        call = self._clients[request.address, request.token] = RedisCall(self.staged.context, request.address)
        if request.token is not None:
            role, name, prefixes = request.token
            call.use_token(Token(role, "", name, prefixes))
        return call

    def _accept(self, request: CommandRequest, position: int, reply: Reply, outcomes: list[bytes | int]) -> None:
        staged = self.staged
        changed = staged.accept()
        reply.outcomes += outcomes
        reply.changes += len(changed)
        if request.is_tracked:
            reply.tracked = staged.versions, [*changed]
        if not staged.versions:
            return
        self._versions.append(staged.versions)
        if request.watched and (changed or staged.messages):
            self.missing += [(name, request.watched_index) for name, found in request.watched.items() if not found]
        if request.is_transaction and changed:
            for command in self._lock_commands:
                reply.expiring += grants_of(staged, command, position, request.watched or (), self._has_data)
        elif changed and (words := request.commands[position])[0].upper() in LOCK_COMMANDS:
            reply.expiring += grants_of(staged, LockCommand(words, changed, outcomes[0]), position)

    def _run(self, job: Job, position: int) -> list[bytes | int]:
        request, staged = job.request, self.staged
        if job.preset is not None:
            return [encode(job.preset, request.protocol)]
        if request.stalls and staged.long_run is None:
            job.has_stalled = False
            if [*request.stalls.values()].count(position) >= STALLS_MAX:
                return [encode(_STALLED, request.protocol)]
        try:
            if request.is_transaction:
                return self._run_transaction(request)
            reply = _run_command(staged, request.commands[position])
            if encoded := encode_short(reply, request.protocol):
                if len(encoded) >= BYTES_PER_STEP:
                    staged.spend(len(encoded) // BYTES_PER_STEP)
                return [encoded]
            return [self._outcome(encode_in_pieces(reply, request.protocol))]
        except NeedsLongRun, RowNotRead, Abandoned:
            raise
        except Exception as error:
            staged.undo()
            self.pieces.clear()
            if not isinstance(error, RedisError):
                log.error("a command failed", repr(type(error)), exc_info=error)
            return [encode(error if isinstance(error, RedisError) else from_api(refused("internal")), 2)]

    def _run_transaction(self, request: CommandRequest) -> list[bytes | int]:
        """A failed command changes nothing, and the others still run."""
        staged, store = self.staged, replica_of(self.staged.context).machine.inner.store
        lock_commands = self._lock_commands = []
        for name, version in (request.watched or {}).items():
            if staged.version(name) != version:
                return [encode(NO_ARRAY, request.protocol)]
            if not version and store.may_have_existed(name, request.watched_index):
                # Only the origin knows for certain. It sends the transaction again if the key was not written.
                return []
        outcomes: list[bytes | int] = []
        encoded = [b"*%d\r\n" % len(request.commands)]
        size, self._has_data = len(encoded[0]), False
        for words in request.commands:
            staged.spend(COMMAND_STEPS)
            command, mark = find(words), staged.mark(1)
            try:
                reply = None if command.on_staged is None else command.on_staged(staged, words)
                if staged.key_events:
                    announce_command(staged, words, reply)
            except TooMuchWork:
                raise
            except RedisError as error:
                staged.undo(mark)
                reply = error
            if is_for_origin(command):
                own = encode(reply, request.protocol)
                outcomes += self._outcome(encoded), own
                encoded, size = [], size + len(own)
                continue
            start, first = size, len(encoded)
            for piece in encode_in_pieces(reply, request.protocol):
                staged.spend(len(piece) // BYTES_PER_STEP)
                encoded.append(piece)
                size += len(piece)
            self._has_data |= encoded[first] not in STATUSES
            is_examined = words[0].upper() in LOCK_COMMANDS and len(lock_commands) < EXAMINED_MAX
            if is_examined and (request.watched or not is_unconditional(words)):
                lock_commands.append(LockCommand(words, staged.changed_since(mark), encoded[first], start, size))
        return [*outcomes, self._outcome(encoded)]

    def _outcome(self, encoded: Iterable[bytes]) -> bytes | int:
        """Returns an item of `Reply.outcomes`."""
        buffer, before, long_run = bytearray(), len(self.pieces), self.staged.long_run
        for piece in encoded:
            self.staged.spend(1 + len(piece) // BYTES_PER_STEP)
            buffer += piece
            if long_run is not None and len(buffer) >= PIECE_BYTES:
                self.pieces.append(bytes(buffer))
                buffer.clear()
                long_run.pause()
        if len(self.pieces) == before:
            return bytes(buffer)
        self.pieces += [bytes(buffer)] if buffer else []
        return len(self.pieces) - before


def _run_command(staged: StagedChanges, words: Arguments) -> Any:
    if words[0] == FLUSH_KEYS:
        for key in words[1:]:
            staged.remove(key, is_deletion=False)
        return None
    if words[0] == EXPIRE_FIELDS:
        staged.database = int(words[1])
        staged.stored(words[2], is_sweep=True)
        return None
    # `find` raises the error for a command that only a newer release at the origin knows.
    command = COMMANDS.get(words[0].upper()) or find(words)
    assert command.on_staged is not None, "the command runs on keys"
    reply = command.on_staged(staged, words)
    if staged.key_events:
        announce_command(staged, words, reply)
    return reply
