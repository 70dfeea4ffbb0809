"""Implements the cache's state machine, which applies commands deterministically.

A *line* is a key with its value. A command never sees an expired or invalidated line. The state is one `LineStore`,
and the rules are functions over it. Each of these modules uses only modules below it:

    writes, fills, large_commits    the commands of the JSON interfaces, reads, and commits of many entries
    conditional_writes              atomic changes of several keys
    expiry_and_invalidation         dead lines, which have expired or have an invalidated tag
    eviction, room                  the limits of a full store
    line_changes                    the change of one line, with its indexes and its event
"""

from collections.abc import Callable, Iterable, Iterator
from functools import partial
from typing import Any

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command, CommandResult, Handler
from mufakat_server.services.base.replicated.room import Footprint
from mufakat_server.services.base.replicated.versions import COPIES_SINCE, DECLARED_COPIES_SINCE

from . import eviction, fills, large_commits, room, snapshots, writes
from .commands import (
    SUBSCRIPTIONS_TOPIC,
    Barrier,
    BeginLarge,
    ConditionalWrite,
    DecideLarge,
    Delete,
    EditLine,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    Joined,
    MarkUsed,
    Offsets,
    Piece,
    Put,
    PutMany,
    RenewLeases,
    ReturnLeases,
    SetClocks,
    SetEviction,
    SetKeyEvents,
    SetSharing,
    SetSubscriptions,
    SettleLarge,
    StagePart,
    decode,
)
from .conditional_writes import ELEMENTS_PER_WORK, conditional_write, failed
from .expiry_and_invalidation import SWEPT_PER_ENTRY_MAX, invalidate, sweep, sweep_expired
from .results import WriteResult
from .store import LineStore
from .uploads import UPLOAD_FAILED


class CacheMachine:
    _store_class = LineStore

    def __init__(self, **limits: int) -> None:
        """`limits` is only for tests. Real limits come from the log, so that all replicas agree."""
        self.store = self._store_class(**limits)
        self.limits = self.store.limits
        self._handlers = _handlers_of(self.store)

    def command_types(self) -> Iterable[type[Command]]:
        return (*self._handlers, Joined)

    def apply(self, context: ApplyContext, command: Command) -> CommandResult:
        """Applies one command and returns its result."""
        store = self.store
        if store.uploads.by_name:
            store.uploads.expire(context.time_ms)
        if type(command) is Joined:
            data = store.uploads.take(command.name)
            if data is None:
                return UPLOAD_FAILED.copy()
            joined = decode(data)
            assert joined is not None, "only commands of the cache are uploaded"
            return self.apply(context, joined)
        sweep(store, context, command)
        if store.large is not None and large_commits.must_wait(store, command, context.time_ms):
            return failed(context, large_commits.RESERVED.copy())
        return self._handlers[type(command)](context, command)

    def on_raised(self, before: int, version: int) -> None:
        """Adapts the state to a higher log version."""
        if before < COPIES_SINCE <= version:
            eviction.adopt_default_policy(self.store)
        if before < DECLARED_COPIES_SINCE <= version:
            eviction.protect_new_writes(self.store)

    def can_batch(self, command: Command) -> bool:
        """Commands never share a log entry, because the version of a value is the index of its entry."""
        return False

    def to_store(self, result: CommandResult) -> CommandResult:
        """Returns the part of a result to store for an idempotency key. The cache stores all of it."""
        return result

    def repeat(self, context: ApplyContext, command: Command, stored: CommandResult) -> CommandResult:
        """Returns the stored result of a retried command."""
        if type(command) is Joined:
            self.store.uploads.by_name.pop(command.name, None)
        return stored

    def advance(self, context: ApplyContext, command: Command | None = None) -> None:
        """Advances cluster time and frees expired and invalidated lines. If `command` is given, frees only as many
        lines as applying that command would."""
        store = self.store
        sweep(store, context, command)
        if store.uploads.by_name:
            store.uploads.expire(context.time_ms)

    def next_due_ms(self) -> int | None:
        store = self.store
        if store.is_frozen:
            return store.fill_leases.next_due_ms()
        if store.tags.to_sweep or eviction.is_over(store):
            return store.time_ms
        lines, leases = store.deadlines.next_due_ms(), store.fill_leases.next_due_ms()
        if lines is not None:
            lines -= store.outages_ms
        if store.outages_ms and (lock := store.late_locks.first()) is not None:
            lines = lock[0] if lines is None else min(lines, lock[0])
        if store.uploads.by_name:
            return min(each for each in (lines, leases, store.uploads.next_due_ms()) if each is not None)
        if lines is None or leases is None:
            return leases if lines is None else lines
        return min(lines, leases)

    def used(self) -> dict[str, int]:
        found = self.store.statistics()
        leases = found.fill_leases + self.store.fill_leases.extra_weight
        return {"lines_max": found.lines, "bytes_max": found.bytes, "fill_leases_max": leases}

    def footprint(self) -> Footprint:
        return room.footprint(self.store)

    def snapshot(self, version: int = 0) -> Iterator[list[Any]]:
        return snapshots.snapshot(self.store, version)

    def restore(self, records: Iterable[list[Any]]) -> None:
        snapshots.restore(self.store, records)

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Does nothing. Other services advance their counters here, so that a restored backup reuses no id or token.
        The cache's versions and lease tokens are log indexes, and the restore already advances the log index."""


def _handlers_of(store: LineStore) -> dict[type[Command], Handler]:
    def bound[CommandT: Command, Result: CommandResult](
        rule: Callable[[LineStore, ApplyContext, CommandT], Result],
    ) -> Callable[[ApplyContext, CommandT], Result]:
        """A bare `partial` would hide the type of the command from `handled_by`."""
        return partial(rule, store)

    return dict(
        (
            Put.handled_by(bound(writes.put)),
            PutMany.handled_by(bound(writes.put_many)),
            Delete.handled_by(bound(writes.delete)),
            Incr.handled_by(bound(writes.incr)),
            EditLine.handled_by(bound(writes.edit)),
            ConditionalWrite.handled_by(bound(conditional_write)),
            Invalidate.handled_by(bound(invalidate)),
            Fill.handled_by(bound(fills.fill)),
            FillMany.handled_by(bound(fills.fill_many)),
            SetSharing.handled_by(bound(fills.set_sharing)),
            ReturnLeases.handled_by(bound(fills.return_leases)),
            RenewLeases.handled_by(bound(fills.renew_leases)),
            Barrier.handled_by(bound(fills.barrier)),
            BeginLarge.handled_by(bound(large_commits.begin_large)),
            StagePart.handled_by(bound(large_commits.stage_part)),
            DecideLarge.handled_by(bound(large_commits.decide_large)),
            SettleLarge.handled_by(bound(large_commits.settle_large)),
            SetEviction.handled_by(bound(eviction.set_eviction)),
            MarkUsed.handled_by(bound(eviction.mark_used)),
            Piece.handled_by(bound(_piece)),
            SetClocks.handled_by(bound(_set_clocks)),
            SetSubscriptions.handled_by(bound(_set_subscriptions)),
            SetKeyEvents.handled_by(bound(_set_key_events)),
        )
    )


def _piece(store: LineStore, context: ApplyContext, command: Piece) -> WriteResult:
    return {"ok": True} if store.uploads.add(command, context.time_ms) else UPLOAD_FAILED.copy()


def _set_clocks(store: LineStore, context: ApplyContext, command: SetClocks) -> CommandResult:
    store.outages_ms += command.outage_ms
    store.offsets = {each[0]: Offsets(*each[1:]) for each in command.offsets}
    if command.outage_ms:
        # Lines that the large commit has read may have expired before its time.
        large_commits.discard_undecided(store)
        sweep_expired(store, context, SWEPT_PER_ENTRY_MAX)
    return {"ok": True}


def _set_subscriptions(store: LineStore, context: ApplyContext, command: SetSubscriptions) -> CommandResult:
    context.spend(len(command.items) // ELEMENTS_PER_WORK)
    store.subscriptions.set(context.index, command.node, command.items)
    context.events.append((SUBSCRIPTIONS_TOPIC, command))
    return {"ok": True}


def _set_key_events(store: LineStore, context: ApplyContext, command: SetKeyEvents) -> CommandResult:
    store.key_events = command.flags
    return {"ok": True}
