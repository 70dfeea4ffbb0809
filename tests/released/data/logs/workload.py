"""The interface between the workloads and `record`."""

from collections.abc import Iterator
from random import Random
from typing import Any, ClassVar, Final, Literal, NamedTuple

Answer = dict[str, Any]

#: The wall clock of the nodes at the beginning of a log.
WALL_MS = 1_800_000_000_000
#: The step of a script that takes a snapshot.
SNAPSHOT: Final = "snapshot"
#: The point in a `Case` at which the log version rises.
RISE: Final = "rise"


class Request(NamedTuple):
    """A command, given by its `OP` and fields. `record` drops fields and commands that the log version lacks."""

    op: str
    fields: dict[str, Any]
    #: The idempotency key of a request in a script.
    key: str | None = None


def request(op: str, /, **fields: Any) -> Request:
    return Request(op, fields)


#: One step of a script: a command, a list of commands for one entry, a time jump in milliseconds, or a snapshot.
Step = Request | list[Request] | int | Literal["snapshot"]
#: The steps for one rule, before and after the `RISE` to its log version.
Case = Iterator[Step | Literal["rise"]]


def features_of(machine: Any) -> Any:
    """Returns the object with the moves, schedules and sweeps of a queue group. Until 0.5.0, that is the store."""
    return getattr(machine.inner, "features", machine.inner.store)


class Workload:
    """Generates the commands of one service. As with real clients, later commands depend on earlier results."""

    #: Values for `set_limits` that are low enough to be reached.
    LIMITS: ClassVar[dict[str, tuple[int, ...]]]

    def __init__(self, random: Random, machine: Any) -> None:
        self.random = random
        #: The `ReplicatedMachine` of the release, for commands that a node derives from the state.
        self.machine = machine

    def chance(self, one_in: int) -> bool:
        return self.random.randrange(one_in) == 0

    def one_of[T](self, *values: T) -> T:
        return self.random.choice(values)

    def next(self) -> Request:
        """Returns a random command."""
        raise NotImplementedError

    def retry(self, first: Request) -> Request:
        """Returns the command that a node proposes when a client retries `first` with the same idempotency key."""
        return first

    def on_answer(self, asked: Request, answer: Answer) -> None:
        """Remembers tokens, receipts and similar values for later commands."""
        raise NotImplementedError

    def script(self) -> Iterator[Step]:
        """Yields cases that random commands rarely reach, and cases that exceed the work limit of one entry."""
        raise NotImplementedError

    def script_of_version_9(self) -> Iterator[Step]:
        """Yields the cases for the commands and rules that log version 9 added to this service."""
        yield from ()
