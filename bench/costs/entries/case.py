"""Defines and measures a case, which is an expensive command together with its worst-case state."""

import sys
import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from types import FrameType
from typing import Any

from mufakat_server.common.system.runtime import freeze_garbage
from mufakat_server.raft.requests.proposals import SHARING_MAX
from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.envelope import encode_command, join_commands
from mufakat_server.services.base.replicated.machine import ReplicatedMachine, ServiceMachine
from mufakat_server.services.base.replicated.versions import KNOWN

#: Limit on the follow-up entries that finish deferred work. No case comes close to it.
FOLLOWING_MAX = 100_000


class Group:
    """The state machine of one Raft group, driven directly without a log or a network."""

    def __init__(self, make_inner: Callable[[], ServiceMachine]) -> None:
        self.machine = ReplicatedMachine(make_inner)
        self.machine.version = KNOWN
        self.index = 0
        self.time_ms = 1
        #: Context of the last applied entry.
        self.context = ApplyContext(0, 0)

    def apply(self, *commands: Command, after_ms: int = 0, key: str | None = None) -> Any:
        """Applies one entry and returns its result. With several commands, the idempotency `key` gets an index
        suffix."""
        return self.apply_bytes(encode_entry(commands, key), after_ms)

    def apply_bytes(self, entry: bytes, after_ms: int = 0) -> Any:
        return self.machine.apply(self._next(after_ms), entry)

    def advance(self, after_ms: int = 0) -> None:
        """Applies an entry that only advances the time."""
        self.machine.advance(self._next(after_ms))

    def settle(self) -> None:
        """Applies entries until no deferred work is due."""
        for _ in range(FOLLOWING_MAX):
            if not self.is_behind:
                return
            self.advance()
        raise AssertionError(f"something is still due after {FOLLOWING_MAX} entries")

    @property
    def is_behind(self) -> bool:
        """True if deferred work is due and no entry has done it yet."""
        due_ms = self.machine.next_due_ms()
        return due_ms is not None and due_ms <= self.time_ms

    def _next(self, after_ms: int) -> ApplyContext:
        self.index += 1
        self.time_ms += after_ms
        self.context = ApplyContext(self.index, self.time_ms)
        return self.context


def encode_entry(commands: Sequence[Command], key: str | None = None) -> bytes:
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
    """A state machine in its worst-case state, and the entry to apply next."""

    group: Group
    #: Commands of the entry. If empty, the entry only advances the time.
    commands: tuple[Command, ...] = ()
    #: Cluster time that passes before the entry.
    after_ms: int = 0
    #: The `Idempotency-Key` of the request.
    key: str | None = None


@dataclass(slots=True)
class Cost:
    """The maximum cost over the entries of a case, including the follow-up entries."""

    seconds: float = 0.0
    instructions: int = 0
    #: Number of follow-up entries that were needed to finish all deferred work.
    following: int = 0
    #: Work units, including events, that the state machine counted for the most expensive entry.
    work: int = 0


@dataclass(frozen=True, slots=True)
class Case:
    """A command, and the state in which it is most expensive."""

    #: Short description for the result table.
    what: str
    #: Command classes that this case covers. Empty if the entry only advances the time.
    of: tuple[type[Command], ...]
    build: Callable[[], Ready] = field(repr=False)
    #: False if the cost lies in a single C call, such as a dict resize. Only `measure` shows such a cost.
    is_counted: bool = True
    #: The case may take this many times `INSTRUCTIONS_MAX`.
    allowance: int = 1

    def measure(self) -> Cost:
        """Measures the CPU time of the entry and of all follow-up entries."""
        cost = Cost()

        def timed(apply: Callable[[], object]) -> None:
            began = time.process_time()
            apply()
            cost.seconds = max(cost.seconds, time.process_time() - began)

        self._run(timed, cost)
        return cost

    def count(self, following_max: int) -> Cost:
        """Counts the bytecode instructions of the entry and of the first follow-up entries. Counting is slow."""
        cost = Cost()

        def counted(apply: Callable[[], object]) -> None:
            cost.instructions = max(cost.instructions, count_instructions(apply))

        self._run(counted, cost, following_max)
        return cost

    def _run(
        self, observe: Callable[[Callable[[], object]], None], cost: Cost, following_max: int = FOLLOWING_MAX
    ) -> None:
        ready = self.build()
        group = ready.group
        # Like a real node, let the garbage collector scan only new objects.
        freeze_garbage()
        if ready.commands:
            assert len(ready.commands) == 1 or all(map(group.machine.inner.can_batch, ready.commands)), self.what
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
    """Returns the number of bytecode instructions that `call` executes. A call of a C function counts as 1."""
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
