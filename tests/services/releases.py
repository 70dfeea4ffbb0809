"""A fake next release for upgrade tests. Its lock state machine has a command that the current release lacks."""

from typing import Any, ClassVar

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import Command
from mufakat_server.services.base.replicated.machine import ReplicatedMachine
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.lock.replicated.commands import Acquire
from mufakat_server.services.lock.replicated.machine import LockMachine

NEXT = KNOWN + 1


class Take(Command, frozen=True):
    """Acquires a lock without expiry. Only the next release supports this command."""

    OP: ClassVar[str] = "take"
    SINCE: ClassVar[int] = NEXT

    key: str
    owner: str = "taker"


class Note(Command, frozen=True):
    """An existing command to which later releases add fields."""

    OP: ClassVar[str] = "note"
    FIELDS_SINCE: ClassVar[dict[str, int]] = {"more": NEXT, "most": NEXT + 1}

    text: str
    more: int = 0
    most: str | None = None


class EarlierNote(Command, frozen=True):
    """`Note` as the current release defines it."""

    OP: ClassVar[str] = "note"

    text: str


class NextLockMachine(LockMachine):
    """Supports `Take` by treating it as `Acquire`."""

    def command_types(self):
        return (*super().command_types(), Take)

    def apply(self, context: ApplyContext, command: Any) -> dict[str, Any]:
        return super().apply(context, _asked(command))

    def advance(self, context: ApplyContext, command: Any = None) -> None:
        super().advance(context, _asked(command))

    def repeat(self, context: ApplyContext, command: Any, kept: dict[str, Any]) -> dict[str, Any] | None:
        return super().repeat(context, _asked(command), kept)


def _asked(command: Any) -> Any:
    return Acquire(command.key, command.owner) if type(command) is Take else command


def todays() -> ReplicatedMachine:
    return ReplicatedMachine(LockMachine)


def nexts() -> ReplicatedMachine:
    return ReplicatedMachine(NextLockMachine, NEXT)
