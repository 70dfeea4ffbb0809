"""Wraps the state machine of a service with the features that every Raft group needs.

`ReplicatedMachine` decodes commands (`services.base.replicated.envelope`), encodes snapshots, and returns the stored
response for a repeated `Idempotency-Key`, marked with `"replayed": true`. Stored responses are replicated state, so
they survive failovers, restarts and snapshots. It also tracks the *log version*, a number that tells which commands
all members support. With log version 0, the group follows the rules of the oldest release (`services.compat`).
"""

from collections.abc import Callable, Iterable, Iterator
from itertools import chain
from typing import Any, Generic, NamedTuple, NoReturn, Protocol, TypeVar, cast

from mufakat_server.raft.errors import StateDropped
from mufakat_server.raft.events import Topic
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0, ApplyContext, PayloadOwner, StateMachine

from .chunks import Record, chunks_of, records_in
from .command import Command, CommandResult
from .envelope import BATCH_OP, join_commands, unpack_command
from .floor import FLOOR
from .idempotency import LIMITS, NOT_DONE, REUSED, IdempotencyTable, result_of, stored_topic
from .key_scopes import OUTDATED, TOKEN_SEPARATOR, is_outdated
from .limits import Limits, SetLimits, SetLimitsResult
from .room import Absent, Footprint, Room, SetRoom
from .versions import (
    KNOWN,
    PAYLOAD_FILES_SINCE,
    SCOPES_SINCE,
    RaiseVersion,
    RaiseVersionResult,
    UnknownCommand,
    UnknownVersion,
    newest,
)

#: Topic of the event that reports a new log version.
RAISED_TOPIC = Topic[int]("version.raised")
#: `ReplicatedMachine` applies these commands itself. The state machine of the service never sees them.
COMMON_COMMANDS = (SetLimits, SetRoom, RaiseVersion)


class ServiceMachine(Protocol):
    """The state machine of one service. See `raft.state_machine.StateMachine` for the rules of `apply`."""

    #: `ReplicatedMachine` changes these limits and saves them in snapshots. Do not cache their values.
    limits: Limits

    def command_types(self) -> Iterable[type[Command]]: ...

    def apply(self, context: ApplyContext, command: Any) -> CommandResult: ...

    def on_raised(self, before: int, version: int) -> None:
        """Adapts the state to the rules of a new log version."""

    def can_batch(self, command: Any) -> bool:
        """Returns True if the command may be batched with others in one log entry. The proposing node calls this.
        Only cheap commands qualify, because the whole entry is applied without a pause."""

    def to_store(self, result: Any) -> CommandResult:
        """Returns the part of a result that must be stored so that `repeat` can rebuild it."""

    def repeat(self, context: ApplyContext, command: Any, stored: Any) -> CommandResult | None:
        """Handles a retry with the same `Idempotency-Key`, without applying the command again.

        Returns the stored result, updated to the current state. Returns None if the stored result no longer
        applies; the command is then applied as a new one. `advance` has already been called for this entry.
        """

    def advance(self, context: ApplyContext, command: Any = None) -> None:
        """Runs the timers due at the entry's time. Before a `command`, runs only a few, to keep its latency low."""

    def next_due_ms(self) -> int | None: ...

    def used(self) -> dict[str, int]:
        """Returns the current usage by limit name. Omits limits that apply per item, such as per key."""

    def footprint(self) -> Footprint: ...

    def snapshot(self, version: int = 0) -> Iterator[Record]:
        """Copies the state, and returns its records in the format of this log version."""

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Fills an empty state machine with the records of `snapshot`."""

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """Advances the counters for ids and tokens by `count`, and at least to `floor`. This avoids reusing numbers
        that clients got from log entries which `mufakat restore` or `mufakat recover` has lost."""


#: The syntax for type parameters cannot declare covariance, so this is a `TypeVar`.
MachineT = TypeVar("MachineT", bound=ServiceMachine, default=ServiceMachine, covariant=True)


class Version0State(Protocol):
    """A state machine or an idempotency table with the rules of log version 0."""

    def hand_over(self, context: ApplyContext, to: Any) -> None:
        """Moves all state into `to`, its empty counterpart with the current rules. Data is moved even if it exceeds
        a limit of the current rules."""


class Version0Machine(ServiceMachine, Version0State, Protocol):
    """The state machine of a service with the rules of log version 0."""


class Version0Rules(NamedTuple):
    """The implementation of log version 0 for one service (`services.compat`)."""

    machine: Callable[[], Version0Machine]
    table: Callable[[Limits], IdempotencyTable]
    #: Applies a command that has an idempotency key.
    apply_once: Callable[..., CommandResult]


class _Dropped:
    """Takes the place of a dropped state. Every read fails, so that no reader can mistake it for an empty state."""

    #: The node keeps running its payload tasks and proposing commands.
    payloads = None

    def can_batch(self, command: object) -> bool:
        return False

    def __getattr__(self, name: str) -> NoReturn:
        raise StateDropped()


class ReplicatedMachine(StateMachine, Generic[MachineT]):
    """Implements `raft.state_machine.StateMachine` around the state machine of one service.

    Args:
        known: the highest log version that this release and the commands of `make_inner` support.
        version0: the rules of log version 0, or None if this service has none.
        begins: the version that the group's log began with.
    """

    floor = FLOOR
    join = staticmethod(join_commands)

    def __init__(
        self,
        make_inner: Callable[[], MachineT],
        known: int = KNOWN,
        *,
        version0: Version0Rules | None = None,
        begins: int = FIRST_VERSION,
    ) -> None:
        self._make_inner = make_inner
        self._version0 = version0
        self.known = known
        self.begins = begins
        #: The log version, which all members support (`services.base.replicated.versions`). Replicated; never
        #: decreases.
        self.version = begins
        #: The service's state machine. `restore` replaces `inner` and `idempotency`, so keep no references to them.
        #: Outside of requests, `apply` events and chores, check `has_state` before reading them.
        self.inner: MachineT
        self.idempotency: IdempotencyTable
        self.idempotency, self.inner = self._empty_state(begins)
        self.has_state = True
        commands: tuple[type[Command], ...] = (*self.inner.command_types(), *COMMON_COMMANDS)
        self._commands = {cls.OP: cls for cls in commands}
        assert len(self._commands) == len(commands), "two commands share an OP"
        assert known >= max(newest(each) for each in commands), "a command is newer than the supported version"

    @property
    def limits(self) -> Limits:
        """All limits of the group, including those of the service."""
        return self.inner.limits

    @property
    def payloads(self) -> PayloadOwner | None:
        """The attribute `payloads` of the service's state machine, if it has one and the log version allows it."""
        return getattr(self.inner, "payloads", None) if self.version >= PAYLOAD_FILES_SINCE else None

    def used(self) -> dict[str, int]:
        return {**self.inner.used(), **self.idempotency.used()}

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        context.version = self.version
        op, values, key, fingerprint = unpack_command(command)
        if op == BATCH_OP:
            return self._apply_each(context, values)
        try:
            decoded = self._commands[op](*values)
        except (KeyError, TypeError) as error:
            raise UnknownCommand(f"entry {context.index} holds the command {op!r}: {error!r}") from error
        if self.idempotency.bytes:
            self.idempotency.forget_old(context.time_ms)
        if self.idempotency.archive.bytes and not context.part:
            self.idempotency.archive.clean_up(context)
        if key is not None:
            if self.version == VERSION_0 and self._version0 is not None:
                apply_once = self._version0.apply_once
                return apply_once(context, self.inner, self.idempotency, self._settle, decoded, key, fingerprint)
            again = self._repeat(context, decoded, key, fingerprint)
            is_replayed = again is not None and "replayed" in again
            if TOKEN_SEPARATOR in key and not is_replayed and self.version >= SCOPES_SINCE and is_outdated(key):
                return {"ok": False, "reason": OUTDATED}
            if again is not None:
                return again
        if type(decoded) in COMMON_COMMANDS:
            result = self._change(context, decoded)
        else:
            result = self.inner.apply(context, decoded)
            if context.decided:
                self._settle(context)
        if key is not None:
            self._keep(context, decoded, key, fingerprint, result)
        return result

    def _apply_each(self, context: ApplyContext, commands: list[bytes]) -> list[CommandResult]:
        """Applies the commands of a batched entry and returns their results."""
        results = []
        for part, command in enumerate(commands):
            context.part = part
            results.append(self.apply(context, command))
        return results

    def _repeat(self, context: ApplyContext, command: Any, key: str, fingerprint: bytes) -> CommandResult | None:
        """Returns the result for a key that was used before, or None if the command must be applied."""
        # Run the due timers first, because they may change the stored response: the original request may be waiting
        # for a lock and time out now. If an entry has several commands, only the first (`part` 0) runs the timers.
        if not context.part:
            self.inner.advance(context, None if type(command) in COMMON_COMMANDS else command)
            self._settle(context)
        row = self.idempotency.find(key, context.time_ms)
        if row is None:
            return None
        self.idempotency.hits += 1
        if row.fingerprint != fingerprint:
            return {"ok": False, "reason": REUSED}
        stored = result_of(row)
        result = stored if type(command) in COMMON_COMMANDS else self.inner.repeat(context, command, stored)
        self._settle(context)
        if result is None:
            self.idempotency.discard(key, row, context.time_ms)
            return None
        return {**result, "replayed": True}

    def _keep(self, context: ApplyContext, command: Any, key: str, fingerprint: bytes, result: CommandResult) -> None:
        waiter = result.get("waiter") or getattr(command, "waiter", "") or None
        if result.get("reason") in NOT_DONE or (result.get("waiting") and waiter is None):
            # Nothing was done and a retry may succeed, so leave the key unused.
            return
        stored = self.inner.to_store(result)
        self.idempotency.keep(context, key, fingerprint, stored, waiter=waiter)
        if command.WAKES_RETRIES:
            context.events.append((stored_topic(key), None))

    def advance(self, context: ApplyContext) -> None:
        context.version = self.version
        self.inner.advance(context)
        self._settle(context)
        if self.idempotency.archive.bytes:
            self.idempotency.archive.clean_up(context)

    def next_due_ms(self) -> int | None:
        due_ms, archive = self.inner.next_due_ms(), self.idempotency.archive
        if not archive.bytes:
            return due_ms
        return archive.next_due_ms() if due_ms is None else min(due_ms, archive.next_due_ms())

    def snapshot(self) -> Iterator[bytes]:
        """The records are: `{"version": version}` (only above `FIRST_VERSION`; with what `SetRoom` has set), the
        limits (only if any were set), the number of stored responses, those responses, and the service's records."""
        count, stored = self.idempotency.snapshot()
        head: list[Any] = [{"version": self.version}] if self.version > FIRST_VERSION else []
        if room := self.limits.room:
            head[0]["room"] = list(room)
        if self.limits.short_node or self.limits.absent:
            head[0] |= {"short_node": self.limits.short_node, "absent": [*map(list, self.limits.absent)]}
        if limits := self.limits.row():
            head.append(limits)
        return chunks_of([*head, count], chain(stored, self.inner.snapshot(self.version)))

    def drop(self) -> list[object]:
        roots: list[object] = [self.idempotency, self.inner]
        self.has_state = False
        self.idempotency = self.inner = cast(Any, _Dropped())
        return roots

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Builds a new state from a snapshot, and then replaces the current state with it. This may run on another
        thread if no entry is applied in the meantime.

        Raises:
            UnknownVersion: the snapshot has a newer log version than this release supports.
        """
        records = records_in(chunks)
        count, version, head = next(records), self.begins, {}
        if isinstance(count, dict):
            version, head = self._checked(count["version"], "the snapshot has"), count
            count = next(records)
        idempotency, inner = self._empty_state(version)
        _set_room(inner.limits, Room(*head.get("room", ())), head.get("short_node", ""), head.get("absent", ()))
        if not isinstance(count, int):
            inner.limits.restore(count)
            count = next(records)
        idempotency.restore(next(records) for _ in range(count))
        inner.restore(records)
        self.idempotency, self.inner, self.version = idempotency, inner, version
        self.has_state = True

    def begin_version0(self) -> None:
        """Switches to log version 0. Call this before the first entry if the group's log began with that version."""
        self.begins = self.version = VERSION_0
        self.idempotency, self.inner = self._empty_state(VERSION_0)

    def leave_version0(self, context: ApplyContext | None = None) -> None:
        """Converts all state from version 0 to the current rules. `context` is None if no entry is being applied."""
        if self.version != VERSION_0:
            return
        before, answers = self.inner, self.idempotency
        self.idempotency, self.inner = self._empty_state(FIRST_VERSION)
        self.version = FIRST_VERSION
        context = context or ApplyContext(0, 0)
        cast(Version0State, before).hand_over(context, self.inner)
        cast(Version0State, answers).hand_over(context, self.idempotency)
        self.limits.raise_to_fit(self.idempotency.used())

    def _empty_state(self, version: int) -> tuple[IdempotencyTable, MachineT]:
        """Returns an empty idempotency table and an empty state machine for a log version."""
        make_inner = self._make_inner
        make_table: Callable[[Limits], IdempotencyTable] = IdempotencyTable
        if version == VERSION_0:
            assert self._version0 is not None, "a log of this group may begin with version 0"
            # The version 0 machine of a service is a subclass of its current machine.
            make_inner, make_table = cast(Callable[[], MachineT], self._version0.machine), self._version0.table
        inner = make_inner()
        inner.limits.declare(LIMITS)
        return make_table(inner.limits), inner

    def _change(self, context: ApplyContext, command: Any) -> CommandResult:
        """Applies one of `COMMON_COMMANDS`."""
        self.advance(context)
        if type(command) is SetLimits:
            return self._set_limits(context, command)
        if type(command) is SetRoom:
            _set_room(self.limits, Room(command.memory_bytes, command.disk_bytes), command.short_node, command.absent)
            return {"ok": True}
        return self._raise_version(context, command)

    def _set_limits(self, context: ApplyContext, command: SetLimits) -> SetLimitsResult:
        try:
            return {"ok": True, "limits": self.limits.set(command.limits)}
        except KeyError as error:
            raise UnknownCommand(f"entry {context.index} sets a limit that is not known: {error}") from error

    def _raise_version(self, context: ApplyContext, command: RaiseVersion) -> RaiseVersionResult:
        version = self._checked(command.version, f"entry {context.index} begins")
        if version > self.version:
            self.leave_version0(context)
            before, self.version = self.version, version
            self.inner.on_raised(before, version)
            context.events.append((RAISED_TOPIC, version))
        return {"ok": True, "version": self.version}

    def _checked(self, version: int, where: str) -> int:
        if version > self.known:
            raise UnknownVersion(where, version, self.known)
        return version

    def _settle(self, context: ApplyContext) -> None:
        """Updates or removes the stored responses of the waiting requests that this entry has ended."""
        for waiter, result in context.decided:
            self.idempotency.settle(waiter, result)
        context.decided.clear()


def _set_room(limits: Limits, room: Room, short_node: str, absent: Iterable[Any]) -> None:
    limits.room = None if room == Room() else room
    limits.short_node, limits.absent = short_node, tuple([Absent(*each) for each in absent])
