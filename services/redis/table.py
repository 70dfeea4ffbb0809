"""The table of all commands.

@data(...)         reads and writes keys on a `StagedChanges`: by itself, in a pipeline, in `MULTI` and in a script
@connection(...)   is about the connection, or about all keys; it may be a coroutine
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from typing import Any

from mufakat_server.services.api.operation import Right
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.unsupported import sentence_for

Arguments = list[bytes]
#: Where the keys stand among the arguments: the first, the last (-1: to the end) and the step. 0, 0, 0: nowhere.
Places = tuple[int, int, int]
ONE_KEY: Places = (1, 1, 1)
ALL_KEYS: Places = (1, -1, 1)
NO_KEYS: Places = (0, 0, 0)

OnStaged = Callable[[StagedChanges, Arguments], Any]
#: The first argument is the client's `Session`, which looks its commands up in this table.
OnSession = Callable[[Any, Arguments], Any]


@dataclass(slots=True)
class Command:
    """One row."""

    name: str
    #: Number of words, the name included; -n: n at least.
    arity: int
    right: Right
    keys: Places = NO_KEYS
    #: One of the two says what it does.
    on_staged: OnStaged | None = None
    on_session: OnSession | None = None
    #: Whether it can stand in `MULTI`.
    is_queued: bool = True
    #: The number of keys is its second argument. A script may use others besides.
    runs_script: bool = field(init=False)

    def __post_init__(self) -> None:
        self.runs_script = self.name.startswith("eval")

    @property
    def is_read(self) -> bool:
        """Whether it reads only the keys among its arguments, and changes nothing."""
        return self.on_staged is not None and self.right == "reader" and not self.runs_script

    def takes(self, count: int) -> bool:
        """Whether it can have so many words."""
        return count >= -self.arity if self.arity < 0 else count == self.arity

    def check(self, arguments: Arguments) -> None:
        """Raises: RedisError: there are too many words, or too few."""
        if not self.takes(len(arguments)):
            raise RedisError(f"ERR wrong number of arguments for '{self.name}' command")

    def keys_of(self, arguments: Arguments) -> Arguments:
        """The keys that it names."""
        first, last, step = self.keys
        if self.runs_script:
            return arguments[3 : 3 + int(arguments[2])] if arguments[2].isdigit() else []
        if not first:
            return []
        return arguments[first : len(arguments) if last < 0 else last + 1 : step]


#: By name, in capital letters.
COMMANDS: dict[bytes, Command] = {}


def data(name: str, arity: int, keys: Places = ONE_KEY, *, writes: bool = False) -> Callable[[OnStaged], OnStaged]:
    """See the module."""

    def add(run: OnStaged) -> OnStaged:
        COMMANDS[name.upper().encode()] = Command(name, arity, "client" if writes else "reader", keys, on_staged=run)
        return run

    return add


def connection(
    name: str, arity: int, *, right: Right = "reader", is_queued: bool = True
) -> Callable[[OnSession], OnSession]:
    """See the module."""

    def add(run: OnSession) -> OnSession:
        COMMANDS[name.upper().encode()] = Command(name, arity, right, on_session=run, is_queued=is_queued)
        return run

    return add


def find(arguments: Arguments) -> Command:
    """The command that is asked for, with as many words as it takes.

    Raises:
        RedisError: there is none, or it takes others.
    """
    command = COMMANDS.get(arguments[0].upper())
    if command is None:
        raise RedisError(missing_text(arguments))
    command.check(arguments)
    return command


def title_of(arguments: Arguments) -> str:
    """What the command is called in metrics and logs."""
    command = COMMANDS.get(arguments[0].upper()) if arguments else None
    return "unknown" if command is None else command.name


def missing_text(arguments: Arguments) -> str:
    """What is said to a command that is not here."""
    name = arguments[0][:128].decode("utf-8", "replace")
    told = sentence_for(name.upper())
    if told:
        return f"ERR {told}"
    beginning = " ".join(f"'{each[:128].decode('utf-8', 'replace')}'" for each in arguments[1:4])
    return f"ERR unknown command '{name}', with args beginning with: {beginning}"
