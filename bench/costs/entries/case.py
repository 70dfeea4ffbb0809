"""One case: a state that is as bad as the default limits allow, and the command that is expensive in it."""

import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import FrameType
from typing import Any

from mufakat_server.common.runtime import freeze_garbage
from mufakat_server.raft.proposals import SHARING_MAX
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.replicated.envelope import Command, encode_command, join_commands
from mufakat_server.services.replicated.machine import ReplicatedMachine, ServiceMachine
from mufakat_server.services.replicated.versions import KNOWN

#: Entries that may follow one until nothing is due any more: far more than any case needs.
FOLLOWING_MAX = 100_000
#: Those whose instructions are counted, which takes long: the others do the same.
COUNTED_MAX = 10


class Group:
    """The machine of one group, which is fed entries without a log or a network."""

    def __init__(self, make_inner: Callable[[], ServiceMachine]) -> None:
        self.machine = ReplicatedMachine(make_inner)
        self.machine.version = KNOWN
        self.index = 0
        self.time_ms = 1
        #: What the last entry brought along.
        self.context = ApplyContext(0, 0)

    def apply(self, *commands: Command, after_ms: int = 0, key: str | None = None) -> Any:
        """Apply one entry and return its answer. Several commands share the entry. `key`: the `Idempotency-Key`, to
        which the number of the command is added where there are several."""
        return self.apply_bytes(encode_entry(commands, key), after_ms)

    def apply_bytes(self, entry: bytes, after_ms: int = 0) -> Any:
        """Apply one encoded entry and return its answer."""
        return self.machine.apply(self._next(after_ms), entry)

    def advance(self, after_ms: int = 0) -> None:
        """Apply an entry that carries only the time."""
        self.machine.advance(self._next(after_ms))

    def settle(self) -> None:
        """Apply entries until nothing is due."""
        for _ in range(FOLLOWING_MAX):
            if not self.is_behind:
                return
            self.advance()
        raise AssertionError(f"something is still due after {FOLLOWING_MAX} entries")

    @property
    def is_behind(self) -> bool:
        """Whether something is due that no entry has done yet."""
        due_ms = self.machine.next_due_ms()
        return due_ms is not None and due_ms <= self.time_ms

    def _next(self, after_ms: int) -> ApplyContext:
        self.index += 1
        self.time_ms += after_ms
        self.context = ApplyContext(self.index, self.time_ms)
        return self.context


def encode_entry(commands: Sequence[Command], key: str | None = None) -> bytes:
    """The bytes of the entry that carries these commands."""
    if len(commands) == 1:
        return encode_command(commands[0], idempotency_key=key, fingerprint=b"" if key else None)
    assert len(commands) <= SHARING_MAX, "more commands than may share an entry"
    keys = [None if key is None else f"{key}-{number}" for number in range(len(commands))]
    encoded = [
        encode_command(command, idempotency_key=each, fingerprint=b"" if each else None)
        for command, each in zip(commands, keys, strict=True)
    ]
    return join_commands(encoded)


@dataclass(frozen=True, slots=True)
class Ready:
    """A group in its worst state, and what is to be applied next."""

    group: Group
    #: Several commands share the entry. None: the entry carries only the time.
    commands: tuple[Command, ...] = ()
    #: Cluster time that passes before the entry, milliseconds.
    after_ms: int = 0
    #: The `Idempotency-Key` of the request.
    key: str | None = None


@dataclass(slots=True)
class Cost:
    """The most expensive of the entries of a case: the one with the command, and those that had to follow."""

    seconds: float = 0.0
    instructions: int = 0
    #: Entries that followed until nothing was due.
    following: int = 0
    #: The work that the machine counted for the most expensive entry, its events included.
    work: int = 0


@dataclass(frozen=True, slots=True)
class Case:
    """A command, and the state in which it is most expensive."""

    #: What happens, in a few words for a table.
    what: str
    #: The classes of commands that this is the worst case of. Empty: the entry carries only the time.
    of: tuple[type[Command], ...]
    build: Callable[[], Ready] = field(repr=False)
    #: False: what takes time is one call of Python's own, such as a table that grows, so only `measure` shows it.
    is_counted: bool = True

    def measure(self) -> Cost:
        """CPU seconds of the entry, and of each that follows."""
        cost = Cost()

        def timed(apply: Callable[[], object]) -> None:
            began = time.process_time()
            apply()
            cost.seconds = max(cost.seconds, time.process_time() - began)

        self._run(timed, cost)
        return cost

    def count(self) -> Cost:
        """Instructions of Python code of the entry, and of the first that follow: the same in each run."""
        cost = Cost()

        def counted(apply: Callable[[], object]) -> None:
            cost.instructions = max(cost.instructions, count_instructions(apply))

        self._run(counted, cost, COUNTED_MAX)
        return cost

    def _run(
        self, observe: Callable[[Callable[[], object]], None], cost: Cost, following_max: int = FOLLOWING_MAX
    ) -> None:
        ready = self.build()
        group = ready.group
        # As at a node, which looks for garbage among what is new.
        freeze_garbage()
        if ready.commands:
            assert len(ready.commands) == 1 or all(map(group.machine.inner.may_share, ready.commands)), self.what
            entry = encode_entry(ready.commands, ready.key)
            observe(lambda: group.apply_bytes(entry, ready.after_ms))
        else:
            observe(lambda: group.advance(ready.after_ms))
        cost.work = group.context.work + len(group.context.events)
        while group.is_behind and cost.following < following_max:
            cost.following += 1
            observe(group.advance)
            cost.work = max(cost.work, group.context.work + len(group.context.events))


def count_instructions(call: Callable[[], object]) -> int:
    """How many instructions of Python code `call` executes. What a C function does counts as one."""
    count = 0

    def on_event(frame: FrameType, event: str, argument: object) -> Any:
        nonlocal count
        if event == "call":
            frame.f_trace_opcodes, frame.f_trace_lines = True, False
        elif event == "opcode":
            count += 1
        return on_event

    before = sys.gettrace()
    sys.settrace(on_event)
    try:
        call()
    finally:
        sys.settrace(before)
    return count
