"""Runs the Redis writes of all nodes in one order, during one term of this leader.

A request is in one of these states:

    ready ──runs in a batch──> appended ──applied──> done; its origin finds the reply in the entry
     │ ^ ^───────── lost <────────┘ the entry failed
     │ └──> blocked: it uses a key of the long write
     └────> long: it waits for its turn as the long write, or is the long write

A batch runs within a Raft turn and is appended at once, so it sees exactly the time of its entry. It has requests
of one origin, which thus gets the written lines in state M. A batch fails if an unapplied command of another
protocol changes one of its keys. The writer then reserves them, waits until the log is applied, and runs it again.
"""

from collections import deque
from contextlib import suppress
from functools import partial
from typing import Any

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.services.base.api.answers import error_of
from mufakat_server.services.base.api.errors import refused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.commands import Edit, SettleLarge
from mufakat_server.services.cache.replicated.results import WriteResult

from ..resp.errors import from_api
from ..resp.replies import NO_ARRAY, OK, RedisError
from ..staging.long_runs import NeedsLongRun
from ..staging.types import Listing
from ..views import Views
from .batch import COMMANDS_MAX, Batch, Job, Verdict
from .log_commands import conditional_write_of
from .long_write import LongWrite, Phase
from .messages import SECTION_BYTES, CommandRequest, ForwardedRequests
from .reservations import Reservations
from .stalls import StallRecords
from .unapplied import Appended, Origin, Unapplied

#: For this many entries after a full cache has rejected a batch, the origins take turns with one batch at a time. A
#: batch on top of a rejected one fails too, so producers that retry would otherwise starve the workers.
SERIAL_ENTRIES = 32
#: The requests of a larger batch become long writes.
BATCH_BYTES_MAX = 7 << 20
#: Followers learn at once that a batch with more work is committed, and apply it while the leader runs the next one.
#: Otherwise, they would learn it with the next entry, and would apply it before they confirm that entry.
HEAVY_STEPS = 30_000
#: While requests wait, the log gets an entry at this interval. Their origins give up if the log stands still.
PROGRESS_MS = 250

_KILLED = RedisError("ERR Script killed by user with SCRIPT KILL; it had no effect")

log = SparseLog(get_logger("services.redis"))

Waiting = tuple[Origin, Job]


class Writer:
    """Create it once the leader has applied the entries of all earlier terms."""

    def __init__(self, context: NodeContext, views: Views, stalls: StallRecords) -> None:
        self._stalls = stalls
        self._context = context
        self._node = replica_of(context)
        self._log = self._node.leader_log
        self._store = self._node.machine.inner.store
        self._views = views
        self._long_interpreter = self._views.new_interpreter()
        self._reservations = Reservations(self._node)
        self._unapplied = Unapplied(self._node)
        self._origins: dict[tuple[str, str, bool], Origin] = {}
        self._serial_until_index = 0
        self._blocked: list[Waiting] = []
        self._long: deque[Waiting] = deque()
        self._long_write: LongWrite | None = None
        #: The lost requests run again once `_resume_index` is applied. No batch runs until then.
        self._lost: list[Waiting] = []
        self._resume_index = 0
        #: The last entry of a large commit that this class has appended or has inherited from a long write.
        self._large_index = 0
        self._has_gate = False
        self._set_gate()

    def accept(self, node: str, message: ForwardedRequests) -> None:
        for request in message.requests:
            key = node, message.boot, request.size() > SECTION_BYTES
            origin = self._origins.get(key) or self._origins.setdefault(key, Origin(*key, deque()))
            origin.seen_index = message.seen_index
            is_kill = self._long_write is not None and _is_kill(request)
            origin.ready.append(Job(request, self._kill_script(request) if is_kill else None))
        if withdrawn := {(node, message.boot, number) for number in message.withdrawn}:
            ready = [(origin, job) for origin in self._origins.values() for job in origin.ready]
            appended = [(each.origin, job) for each in self._unapplied.batches for job in each.batch.jobs]
            for origin, job in (*ready, *appended, *self._blocked, *self._lost, *self._long):
                if (origin.node, origin.boot, job.request.number) in withdrawn:
                    job.preset = NO_ARRAY
            _requeue(self._blocked)

    def close(self) -> None:
        """Drops all requests. Their origins send them to the next leader, unless their entries are committed."""
        if self._long_write is not None:
            self._long_write.cancel()
        self._unapplied.clear()
        self._log.set_gate(None)
        self._log.review_held()

    def on_turn(self) -> bool:
        """Does the work that is possible now. Returns False if nothing is left."""
        applied_index, batches = self._node.applied_index(), self._unapplied.batches
        while batches and batches[-1].index <= applied_index:
            self._unapplied.remove_oldest()
        if self._long_write is not None:
            self._follow(self._long_write)
        if self._log.is_open():
            with suppress(ProposalRefused):
                self._append(applied_index)
        if self._log.is_review_due():
            self._review_held()
        is_busy = bool(batches or self._long or self._lost or self._blocked or self._has_gate)
        return is_busy or any(origin.ready for origin in self._origins.values())

    def _append(self, applied_index: int) -> None:
        is_large_open = self._is_large_open()
        if self._blocked and not is_large_open:
            _requeue(self._blocked)
        if applied_index >= self._resume_index:
            if self._lost:
                _requeue(self._lost)
            is_serial = applied_index < self._serial_until_index
            for origin in self._next_in_turn() if is_serial else self._origins.values():
                if origin.is_due:
                    self._run_batch(origin, is_large_open)
            if self._reservations.contested or (self._has_gate and not is_large_open):
                self._reservations.contested.clear()
                self._review_held()
            if self._long and not is_large_open:
                self._long_write = LongWrite(
                    self._context, self._views, self._stalls, self._reservations, *self._long.popleft()
                )
                self._long_write.start(self._long_interpreter, partial(self._on_bug, self._long_write))
                self._set_gate()
        if self._long_write is not None:
            if self._log.next_time_ms() - self._log.last_time_ms() >= PROGRESS_MS:
                self._log.advance_time()
        elif self._store.large is not None and applied_index >= self._large_index:
            asker = self._store.large.progress.node
            self._large_index = self._log.append(encode_command(SettleLarge()), asker)

    def _next_in_turn(self) -> list[Origin]:
        """Returns the ready origin that has waited longest, unless a batch is not applied yet."""
        for key, origin in () if self._unapplied.batches else self._origins.items():
            if origin.ready:
                self._origins[key] = self._origins.pop(key)
                return [origin]
        return []

    def _is_large_open(self) -> bool:
        is_unapplied = self._node.applied_index() < self._large_index
        return is_unapplied or self._long_write is not None or self._store.large is not None

    def _set_gate(self) -> None:
        self._has_gate = bool(self._reservations.contested) or self._is_large_open()
        self._log.set_gate(self._reservations.holds if self._has_gate else None)

    def _review_held(self) -> None:
        self._set_gate()
        self._reservations.held.clear()
        self._log.review_held()

    # Batches

    def _run_batch(self, origin: Origin, is_large_open: bool) -> None:
        time_ms = self._log.next_time_ms()
        staged = self._views.open(partial(self._unapplied.line, time_ms), time_ms)
        staged.on_listing, staged.will_be_pinned = _list_in_long_run, self._unapplied.pins
        batch = Batch(staged, 1 if origin.singles else COMMANDS_MAX)
        cpu_s = self._context.environment.cpu_s()
        data, edits = self._fill(batch, origin, is_large_open)
        if batch.blocking and (records := self._stalls).has_worked(cpu_s):
            for blocking in batch.blocking:
                records.on_blocked(origin.boot, *blocking)
        if data is None or len(data) > BATCH_BYTES_MAX:
            self._long += [(origin, job) for job in batch.jobs]
        elif batch.jobs:
            try:
                index = self._log.append(data, origin.node)
            except ProposalRefused:
                origin.ready.extendleft(reversed(batch.jobs))
                raise
            self._unapplied.add(Appended(index, origin, batch), edits)
            if only_read := staged.versions.keys() - staged.changes.keys():
                coherence = local_cache(self._context).coherence
                coherence.uses.record(map(coherence.store.row, sorted(only_read)))
            if staged.steps > HEAVY_STEPS:
                self._log.announce_commit()
            origin.singles = max(0, origin.singles - 1)
        if origin.is_due:
            self._node.wake()

    def _fill(self, batch: Batch, origin: Origin, is_large_open: bool) -> tuple[bytes | None, tuple[Edit, ...]]:
        """Runs ready requests, and returns their log entry and its edits. There is no entry after a bug, which must
        not end the leader: the origin would send the same request to the next one. As long writes, only the faulty
        commands fail."""
        try:
            while origin.ready and batch.takes(origin.ready[0]) and not (origin.is_large and batch.jobs):
                job, verdict = origin.ready.popleft(), Verdict.LONG
                try:
                    verdict = batch.add(job, self._reservations.blocks if is_large_open else None)
                finally:
                    if verdict is not Verdict.RAN:
                        (self._blocked if verdict is Verdict.BLOCKED else self._long).append((origin, job))
            staged = batch.staged
            if staged.invalidations is not None:
                staged.invalidations.remove_covered()
            # A worker that waits for hundreds of keys would otherwise write all their names for each job.
            unchecked = self._unapplied.stable_keys(staged) if staged.skipped and not is_large_open else ()
            write = conditional_write_of(batch, origin.node, origin.boot, origin.seen_index, unchecked)
            return encode_command(write), write.edits
        except Exception as error:
            log.error("a command failed", repr(type(error)), exc_info=error)
            return None, ()

    def on_failed(self, index: int, result: WriteResult) -> None:
        """Handles an entry that has just been applied without an effect."""
        if self._long_write is not None and index == self._long_write.last_index:
            self._long_write.failure = result
        appended = next((each for each in self._unapplied.batches if each.index == index), None)
        if appended is None:
            return
        origin, batch = appended.origin, appended.batch
        if result["reason"] == "quota":
            self._serial_until_index = index + SERIAL_ENTRIES
        if result["reason"] == "quota" and batch.staged.commands == 1:
            batch.jobs[0].preset = from_api(error_of(result))
        elif result["reason"] == "quota":
            origin.singles += batch.staged.commands
        elif result["reason"] == "version_mismatch":
            for name, _ in batch.versions():
                self._reservations.contested.update((name, *self._reservations.tag_names(name)))
            self._set_gate()
        # The cache is overfull if the reason is "overloaded". It evicts nothing before the long write is decided.
        waiting = self._blocked if result["reason"] == "overloaded" else self._lost
        waiting += [(origin, job) for job in batch.jobs]
        self._resume_index = self._log.last_index()

    # The long write

    def _follow(self, write: LongWrite) -> None:
        if write.failure is not None:
            self._abort(write, from_api(error_of(write.failure)) if write.failure["reason"] == "quota" else None)
        elif write.phase is Phase.DECIDING and write.last_index <= self._node.applied_index():
            self._end(write)
        else:
            write.on_turn()

    def _end(self, write: LongWrite) -> None:
        self._long_write, self._large_index = None, write.last_index
        self._reservations.end_long_write()

    def _abort(self, write: LongWrite, error: RedisError | None) -> None:
        """Ends a long write that has had no effect. Without `error`, it runs again."""
        write.cancel()
        # The script may still be unwinding its stack when the next one starts.
        self._long_interpreter = self._views.new_interpreter()
        write.job.preset = error
        write.origin.ready.appendleft(write.job)
        self._end(write)
        self._node.wake()

    def _on_bug(self, write: LongWrite, error: Exception) -> None:
        log.error("a command failed", repr(type(error)), exc_info=error)
        if write is self._long_write:
            self._abort(write, from_api(refused("internal")))

    def _kill_script(self, request: CommandRequest) -> Any:
        """Implements `SCRIPT KILL`. Returns None if no script runs; the ordinary command then reports that."""
        write = self._long_write
        if write is None or write.phase is not Phase.RUNNING or not write.job.request.runs_script():
            return None
        if request.token is not None and request.token[2] != ("",) and request.token != write.job.request.token:
            return RedisError("NOPERM a token with prefixes can kill only its own scripts")
        self._abort(write, _KILLED)
        return OK


def _requeue(waiting: list[Waiting]) -> None:
    """Moves requests ahead of the ready ones, in their order."""
    while waiting:
        origin, job = waiting.pop()
        origin.ready.appendleft(job)


def _list_in_long_run(listing: Listing) -> None:
    """Version checks cannot show that an unapplied entry creates a key. So a listing needs a reservation."""
    raise NeedsLongRun


def _is_kill(request: CommandRequest) -> bool:
    words = () if request.is_transaction else request.commands[0]
    return len(words) == 2 and words[0].upper() == b"SCRIPT" and words[1].upper() == b"KILL"
