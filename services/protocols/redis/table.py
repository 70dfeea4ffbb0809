"""Defines the table of Redis commands, and the decorators `data` and `connection` that register a command."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from sys import maxsize
from typing import Any

from mufakat_server.services.base.api.operation import Right

from .resp.errors import WrongArity, check_subcommand, text_of, wrong_arguments
from .resp.replies import RedisError
from .staging.changes import StagedChanges
from .unsupported import CLUSTER_COMMANDS, NO_CLUSTER, unsupported_message

Arguments = list[bytes]
#: Positions of the keys among the arguments: first, last (-1 is the last argument) and step, as in `COMMAND INFO`.
KeyPositions = tuple[int, int, int]
ONE_KEY: KeyPositions = (1, 1, 1)
TWO_KEYS: KeyPositions = (1, 2, 1)
ALL_KEYS: KeyPositions = (1, -1, 1)
NO_KEYS: KeyPositions = (0, 0, 0)

OnStaged = Callable[[StagedChanges, Arguments], Any]
#: The first argument is the client's `Session`. Its type is `Any` here, to avoid a circular import.
OnSession = Callable[[Any, Arguments], Any]


@dataclass(slots=True)
class Command:
    name: str
    #: Number of words, including the command name. -n means at least n.
    arity: int
    right: Right
    keys: KeyPositions = NO_KEYS
    #: The implementations. `on_staged` works on keys, through a buffer of staged changes. `on_session` gets the
    #: client's session. If both are set, `on_staged` runs in transactions and scripts, and `on_session` elsewhere.
    on_staged: OnStaged | None = None
    on_session: OnSession | None = None
    is_allowed_in_multi: bool = True
    #: The arity of each subcommand, if the command has some.
    subcommands: Mapping[bytes, int] | None = None
    #: The name of the module that defines the command, such as `hashes`. The docs group the commands by it.
    family: str = ""
    #: True if the command affects whole databases. It is audited, and a token with prefixes needs the role `admin`.
    is_audited: bool = False
    #: True for `EVAL` and its variants. Their second argument counts the keys, but a script may use other keys too.
    runs_script: bool = field(init=False)
    #: True if the command changes nothing and reads only the keys in its arguments.
    is_read: bool = field(init=False)
    #: The allowed numbers of words.
    counts: range = field(init=False)

    def __post_init__(self) -> None:
        self.runs_script = self.name.startswith("eval")
        self.is_read = self.on_staged is not None and self.right == "reader" and not self.runs_script
        self.counts = range(abs(self.arity), maxsize if self.arity < 0 else self.arity + 1)

    def check(self, arguments: Arguments) -> None:
        if len(arguments) not in self.counts:
            raise wrong_arguments(arguments[0], WrongArity)
        if self.subcommands is not None:
            check_subcommand(arguments, self.subcommands)

    def keys_of(self, arguments: Arguments) -> Arguments:
        first, last, step = self.keys
        if self.runs_script:
            return arguments[3 : 3 + int(arguments[2])] if arguments[2].isdigit() else []
        if not first:
            return []
        return arguments[first : len(arguments) + last + 1 if last < 0 else last + 1 : step]


#: By upper-case name.
COMMANDS: dict[bytes, Command] = {}


def data(
    name: str,
    arity: int,
    keys: KeyPositions = ONE_KEY,
    *,
    writes: bool = False,
    audited_right: Right | None = None,
    subcommands: Mapping[bytes, int] | None = None,
) -> Callable[[OnStaged], OnStaged]:
    """Registers a command that works on keys. Such a command also works in pipelines, `MULTI` and scripts.
    `audited_right` is the role for a command that affects whole databases, like `FLUSHDB`. If such a command also
    has an `on_session` function, that function must be a coroutine, because the session always awaits it."""

    def add(run: OnStaged) -> OnStaged:
        right: Right = audited_right or ("client" if writes else "reader")
        COMMANDS[name.upper().encode()] = Command(
            name,
            arity,
            right,
            keys,
            run,
            subcommands=subcommands,
            family=_family_of(run),
            is_audited=audited_right is not None,
        )
        return run

    return add


def connection(
    name: str, arity: int, *, right: Right = "reader", is_allowed_in_multi: bool = True
) -> Callable[[OnSession], OnSession]:
    """Registers a command that works on the connection or on the whole keyspace. The function may be a coroutine.
    If `data` has registered the same name, the function is used only outside transactions and scripts."""

    def add(run: OnSession) -> OnSession:
        command = Command(name, arity, right, is_allowed_in_multi=is_allowed_in_multi, family=_family_of(run))
        COMMANDS.setdefault(name.upper().encode(), command).on_session = run
        return run

    return add


def _family_of(run: OnStaged | OnSession) -> str:
    return run.__module__.rpartition(".")[2]


def find(arguments: Arguments) -> Command:
    """Looks up a command. Raises `RedisError` if it is unknown or has the wrong number of arguments."""
    command = COMMANDS.get(arguments[0].upper())
    if command is None:
        raise RedisError(unknown_command_text(arguments))
    command.check(arguments)
    return command


def metric_name_of(arguments: Arguments) -> str:
    """Returns the command's name for metrics and logs."""
    command = COMMANDS.get(arguments[0].upper()) if arguments else None
    return "unknown" if command is None else command.name


def unknown_command_text(arguments: Arguments) -> str:
    """Returns the error text for an unsupported or unknown command. The text starts as in Redis and ends with our
    hint, because clients match the start of the text to fall back to another command."""
    name = text_of(arguments[0])
    if name.upper() in CLUSTER_COMMANDS:
        return NO_CLUSTER
    beginning = "".join(f"'{text_of(each)}' " for each in arguments[1:4])
    return f"ERR unknown command '{name}', with args beginning with: {beginning}{unsupported_message(name.upper())}"
