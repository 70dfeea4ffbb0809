"""The small state machine that the simulated nodes replicate. It has registers with optional TTLs, and stores the
results of commands, so that a retried command is applied only once."""

from collections.abc import Iterable
from typing import Any

import msgpack

from mufakat_server.raft.state_machine import ApplyContext

#: Number of results stored for retries. The oldest is evicted first, long after its client has given up.
ANSWERS_MAX = 2000


def encode(number: int, key: str, value: str, ttl_ms: int = 0) -> bytes:
    """Encodes a command that sets a register. `number` must be unique. A `ttl_ms` of 0 means no expiry."""
    return msgpack.packb([number, key, value, ttl_ms])


class SimMachine:
    """`registers` maps a key to [value, expiry time or 0]. `answers` maps a command's number to its result."""

    #: No simulated command shares its entry.
    join = None

    def __init__(self) -> None:
        self.registers: dict[str, list[Any]] = {}
        self.answers: dict[int, Any] = {}
        self.time_ms = 0

    def apply(self, context: ApplyContext, command: bytes) -> Any:
        """Sets a register, and returns the index and time of the command and the register's previous value."""
        self.advance(context)
        number, key, value, ttl_ms = msgpack.unpackb(command)
        if number in self.answers:
            return self.answers[number]
        before, _ = self.registers.get(key, (None, 0))
        self.registers[key] = [value, context.time_ms + ttl_ms if ttl_ms else 0]
        answer = self.answers[number] = [context.index, context.time_ms, before]
        if len(self.answers) > ANSWERS_MAX:
            del self.answers[next(iter(self.answers))]
        return answer

    def advance(self, context: ApplyContext) -> None:
        self.time_ms = context.time_ms
        for key in [key for key, (_, ends_ms) in self.registers.items() if ends_ms and ends_ms <= context.time_ms]:
            del self.registers[key]

    def next_due_ms(self) -> int | None:
        return min((ends_ms for _, ends_ms in self.registers.values() if ends_ms), default=None)

    def snapshot(self) -> tuple[bytes, ...]:
        return (msgpack.packb([self.time_ms, self.registers, self.answers]),)

    def restore(self, chunks: Iterable[bytes]) -> None:
        self.time_ms, self.registers, self.answers = msgpack.unpackb(b"".join(chunks), strict_map_key=False)


class NothingCached:
    """A `Withheld` tracker for nodes that cache nothing. A response waits only for the leases of earlier terms."""

    def begin(self) -> None:
        pass

    def end(self) -> None:
        pass

    def waiting(self, is_done: Any) -> dict[str, int]:
        return {}
