"""The machine around a service's own, which every group replicates.

`ReplicatedMachine` decodes the command of an entry (`services.replicated.envelope`), gives the first answer again
for a repeated `Idempotency-Key`, and frames snapshots. The table of answers is replicated state like any other: it
survives failovers, restarts and snapshots. An answer that is given again says so: `"replayed": true`.
"""

from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol, cast

from mufakat_server.common.wire import pack, unpack
from mufakat_server.raft.state_machine import FIRST_VERSION, VERSION_0, ApplyContext
from mufakat_server.services.replicated.envelope import SHARED, Command, unpack_command
from mufakat_server.services.replicated.idempotency import LIMITS, NOT_DONE, IdempotencyTable, answer_of
from mufakat_server.services.replicated.limits import Limits, SetLimits
from mufakat_server.services.replicated.versions import KNOWN, RaiseVersion, UnknownCommand, UnknownVersion, newest

if TYPE_CHECKING:
    from mufakat_server.raft.node import RaftNode

#: One record of a snapshot.
Row = list[Any]
#: A snapshot's chunks are closed once they hold this many bytes.
CHUNK_BYTES = 32 << 10
#: Begins a backup of a group of version 0: nothing in the state says so, as `fc3f489` has to read its snapshots.
VERSION_0_CHUNK = pack([pack({"version": VERSION_0})])
#: Told when the group's version has risen, with the new one.
RAISED_TOPIC = "version.raised"
#: Commands of every group, which no service's machine sees.
_COMMANDS = (SetLimits, RaiseVersion)


class ServiceMachine(Protocol):
    """What a service replicates; see `raft.state_machine.StateMachine` for the rules of `apply`."""

    @property
    def COMMANDS(self) -> tuple[type[Command], ...]: ...
    #: What the machine is bounded by. Read `in_force` at each use; `ReplicatedMachine` changes and keeps them.
    limits: Limits

    def apply(self, context: ApplyContext, command: Any) -> dict[str, Any]: ...

    def may_share(self, command: Any) -> bool:
        """Whether a command may share its entry with others, as things stand where it is proposed: it is to take
        little time, since an entry is carried out in one go."""

    def kept(self, answer: dict[str, Any]) -> dict[str, Any]:
        """What of an answer has to be remembered so that `repeat` can give it again."""

    def repeat(
        self, context: ApplyContext, command: Any, kept: dict[str, Any]
    ) -> dict[str, Any] | None:
        """The command comes again, with the same `Idempotency-Key`: carry nothing out, but say what was answered and
        what holds of it now. None: of what was answered nothing is known any more, so the command is carried out.
        Time has reached the entry's before."""

    def advance(self, context: ApplyContext, command: Any = None) -> None:
        """Let cluster time reach the entry's. Where a command follows, its client waits: do little besides."""

    def next_due_ms(self) -> int | None: ...

    def used(self) -> dict[str, int]:
        """How much of its limits is taken, by their names, where that is one number."""

    def snapshot(self) -> Iterator[list[Any]]: ...

    def restore(self, records: Iterable[list[Any]]) -> None:
        """Fill an empty machine with what `snapshot` gave."""

    def skip_numbers(self, count: int, floor: int = 0) -> None:
        """After a restore from a backup: give none of the next `count` numbers, and none below `floor`."""


class Version0Machine(ServiceMachine, Protocol):
    """The same by the rules of version 0."""

    def hand_over(self, context: ApplyContext, to: Any) -> None:
        """Let `to`, an empty machine of today, go on with all that is here. What these rules would have kept stays,
        also beyond a limit of today."""


class Version0Rules(NamedTuple):
    """The implementation of log version 0 for one service (`services.version0`)."""

    machine: Callable[[], Version0Machine]
    table: Callable[[Limits], IdempotencyTable]
    #: Applies a command that has an idempotency key.
    apply_once: Callable[..., dict[str, Any]]


class ReplicatedMachine:
    """Implements `raft.state_machine.StateMachine` around the machine of one service.

    Args:
        known: which version of the log this release knows, and the commands of `make_inner` are of.
        version0: the rules of log version 0; None if no log of this group begins with that version.
        begins: the version that the group's log began with.
    """

    def __init__(
        self,
        make_inner: Callable[[], ServiceMachine],
        known: int = KNOWN,
        *,
        version0: Version0Rules | None = None,
        begins: int = FIRST_VERSION,
    ) -> None:
        self._make_inner = make_inner
        self._version0 = version0
        self.known = known
        #: The version that the group's log began with.
        self.begins = begins
        #: What all members of the group know (`services.replicated.versions`). Replicated; it only rises.
        self.version = begins
        #: The service's machine. Another object after a snapshot was restored, and so is the table: look both up at
        #: each use.
        self.inner: ServiceMachine
        self.idempotency: IdempotencyTable
        self.idempotency, self.inner = self._made(begins)
        commands: tuple[type[Command], ...] = (*self.inner.COMMANDS, *_COMMANDS)
        self._commands = {cls.OP: cls for cls in commands}
        assert len(self._commands) == len(commands), "two commands share an OP"
        assert known >= max(newest[each] for each in commands), "a command is newer than the version that is known"

    @property
    def limits(self) -> Limits:
        """The group's limits, the service's own among them."""
        return self.inner.limits

    def used(self) -> dict[str, int]:
        """How much of the limits is taken; see `ServiceMachine.used`."""
        return {**self.inner.used(), **self.idempotency.used()}

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        context.version = self.version
        op, values, key, fingerprint = unpack_command(command)
        if op == SHARED:
            return self._apply_each(context, values)
        try:
            decoded = self._commands[op](*values)
        except (KeyError, TypeError) as error:
            raise UnknownCommand(f"entry {context.index} holds the command {op!r}: {error!r}") from error
        if self.idempotency.bytes:
            self.idempotency.forget_old(context.time_ms)
        if key is not None:
            if self.version == VERSION_0 and self._version0 is not None:
                apply_once = self._version0.apply_once
                return apply_once(context, self.inner, self.idempotency, self._settle, decoded, key, fingerprint)
            again = self._repeat(context, decoded, key, fingerprint)
            if again is not None:
                return again
        if type(decoded) in _COMMANDS:
            answer = self._change(context, decoded)
        else:
            answer = self.inner.apply(context, decoded)
            if context.decided:
                self._settle(context)
        if key is not None:
            self._keep(context, decoded, key, fingerprint, answer)
        return answer

    def _apply_each(self, context: ApplyContext, commands: list[bytes]) -> list[dict[str, Any]]:
        """Carry out the commands that share an entry; their answers."""
        answers = []
        for part, command in enumerate(commands):
            context.part = part
            answers.append(self.apply(context, command))
        return answers

    def _repeat(
        self, context: ApplyContext, command: Any, key: str, fingerprint: bytes
    ) -> dict[str, Any] | None:
        """The answer to a key that was used before; None where it is new."""
        # Time first: it may decide the very wait that this request repeats.
        if not context.part:
            self.inner.advance(context, None if type(command) in _COMMANDS else command)
            self._settle(context)
        row = self.idempotency.find(key, context.time_ms)
        if row is None:
            return None
        self.idempotency.hits += 1
        if row.fingerprint != fingerprint:
            return {"ok": False, "reason": "idempotency_key_reused"}
        kept = answer_of(row)
        answer = kept if type(command) in _COMMANDS else self.inner.repeat(context, command, kept)
        self._settle(context)
        if answer is None:
            self.idempotency.forget(key)
            return None
        return {**answer, "replayed": True}

    def _keep(
        self, context: ApplyContext, command: Any, key: str, fingerprint: bytes, answer: dict[str, Any]
    ) -> None:
        """This is the answer to the key from now on."""
        waiter = answer.get("waiter") or getattr(command, "waiter", "") or None
        if answer.get("reason") in NOT_DONE or (answer.get("waiting") and waiter is None):
            # Nothing was done, and another try may fare better: the key is still unused.
            return
        kept = self.inner.kept(answer)
        self.idempotency.keep(key, fingerprint, kept, waiter=waiter, time_ms=context.time_ms)

    def advance(self, context: ApplyContext) -> None:
        context.version = self.version
        self.inner.advance(context)
        self._settle(context)

    def next_due_ms(self) -> int | None:
        return self.inner.next_due_ms()

    def snapshot(self) -> Iterator[bytes]:
        tables = (self.idempotency.snapshot(), self.inner.snapshot())
        return self._encode(self.version, self.limits.row(), tables)

    def restore(self, chunks: Iterable[bytes]) -> None:
        """Build the restored machine beside the present one, which serves until it is whole. May run on another
        thread, as long as nothing is applied meanwhile.

        Raises:
            UnknownVersion: the group's version is above what is known here.
        """
        records = (unpack(record) for chunk in chunks for record in unpack(chunk))
        count, version = next(records), self.begins
        if isinstance(count, dict):
            count, version = next(records), self._checked(count["version"], "the snapshot has")
        idempotency, inner = self._made(version)
        if not isinstance(count, int):
            inner.limits.restore(count)
            count = next(records)
        idempotency.restore(next(records) for _ in range(count))
        inner.restore(records)
        self.idempotency, self.inner, self.version = idempotency, inner, version

    def begin_version0(self) -> None:
        """Before the first entry: the log of the group that this replica joins began with version 0."""
        self.begins = self.version = VERSION_0
        self.idempotency, self.inner = self._made(VERSION_0)

    def leave_version0(self, context: ApplyContext | None = None) -> None:
        """Go on by the rules of today, with all that is there. `context`: of the entry that says so, if one does."""
        if self.version != VERSION_0:
            return
        before, answers = self.inner, self.idempotency
        self.idempotency, self.inner = self._made(FIRST_VERSION)
        self.version = FIRST_VERSION
        cast(Version0Machine, before).hand_over(context or ApplyContext(0, 0), self.inner)
        self.idempotency.take_over(answers)
        self.limits.make_room(self.idempotency.used())

    def _made(self, version: int) -> tuple[IdempotencyTable, ServiceMachine]:
        """An empty state of that version."""
        make_inner = self._make_inner
        make_table: Callable[[Limits], IdempotencyTable] = IdempotencyTable
        if version == VERSION_0:
            assert self._version0 is not None, "a log of this group may begin with version 0"
            make_inner, make_table = self._version0.machine, self._version0.table
        inner = make_inner()
        inner.limits.declare(LIMITS)
        return make_table(inner.limits), inner

    def _change(self, context: ApplyContext, command: Any) -> dict[str, Any]:
        """Carry out a command of every group."""
        self.advance(context)
        if type(command) is SetLimits:
            return self._set_limits(context, command)
        return self._raise_version(context, command)

    def _set_limits(self, context: ApplyContext, command: SetLimits) -> dict[str, Any]:
        try:
            return {"ok": True, "limits": self.limits.set(command.limits)}
        except KeyError as error:
            raise UnknownCommand(f"entry {context.index} sets a limit that is not known: {error}") from error

    def _raise_version(self, context: ApplyContext, command: RaiseVersion) -> dict[str, Any]:
        version = self._checked(command.version, f"entry {context.index} begins")
        if version > self.version:
            self.leave_version0(context)
            self.version = version
            context.events.append((RAISED_TOPIC, version))
        return {"ok": True, "version": self.version}

    def _checked(self, version: int, where: str) -> int:
        if version > self.known:
            raise UnknownVersion(where, version, self.known)
        return version

    def _settle(self, context: ApplyContext) -> None:
        """What became of waiters is the answer to repeat from now on, or takes it back."""
        for waiter, answer in context.decided:
            self.idempotency.settle(waiter, answer)
        context.decided.clear()

    @staticmethod
    def _encode(
        version: int, limits: Row, tables: tuple[tuple[int, Iterator[Row]], Iterator[Row]]
    ) -> Iterator[bytes]:
        """Chunks of about `CHUNK_BYTES`, each a list of packed records: one at a time, so that the bytes are
        counted and not guessed, and no step of the iterator takes long.

        The records: `{"version": version}` where it was raised; the limits that were set, as one list, where any was;
        the number of kept answers; these; the machine's own."""
        (count, saved), inner = tables
        chunk = [pack({"version": version})] if version > FIRST_VERSION else []
        chunk += [pack(limits), pack(count)] if limits else [pack(count)]
        size = 0
        for table in (saved, inner):
            for record in table:
                packed = pack(record)
                chunk.append(packed)
                size += len(packed)
                if size >= CHUNK_BYTES:
                    yield pack(chunk)
                    chunk, size = [], 0
        if chunk:
            yield pack(chunk)


def machine_of(node: "RaftNode") -> ReplicatedMachine:
    """The machine of a node's replica: all groups have one of this kind."""
    machine = node.machine
    assert isinstance(machine, ReplicatedMachine)
    return machine
