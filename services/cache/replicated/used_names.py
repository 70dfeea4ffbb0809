"""Tells which keys and tags a command uses. It must wait while another command has reserved them."""

from collections.abc import Sequence
from operator import itemgetter

from mufakat_server.services.base.replicated.command import Command

from .commands import (
    Barrier,
    ConditionalWrite,
    Delete,
    EditLine,
    Fill,
    FillMany,
    Incr,
    Invalidate,
    Joined,
    MarkUsed,
    Put,
    PutMany,
    RenewLeases,
    ReturnLeases,
    SetSubscriptions,
)

#: These commands change only their `written_names`, apart from evicting lines and removing dead or tagged ones. They
#: also leave the eviction policy and the clocks unchanged.
PREDICTABLE = frozenset({
    Barrier, ConditionalWrite, Delete, EditLine, Fill, FillMany, Incr, Invalidate, MarkUsed, Put, PutMany,
    RenewLeases, ReturnLeases, SetSubscriptions,
})  # fmt: skip


def tag_name(tag: str) -> str:
    """Returns the name of a tag in a set of keys. No key has the first character of the result."""
    return f"\2{tag}"


def read_names(command: Command | None) -> Sequence[str]:
    if isinstance(command, ConditionalWrite):
        return [key for key, _ in command.versions]
    if isinstance(command, FillMany):
        return command.keys
    return (command.key,) if isinstance(command, Fill) else ()


def written_names(command: Command | None) -> Sequence[str]:
    if isinstance(command, Put | Delete | Incr | EditLine):
        return (command.key,)
    if isinstance(command, ConditionalWrite | PutMany):
        return [each[0] for each in (command.changes if isinstance(command, ConditionalWrite) else command.items)]
    if isinstance(command, Joined):
        return command.keys
    return (tag_name(command.tag),) if isinstance(command, Invalidate) else ()


def count_keys(command: Command) -> int:
    """Returns the number of keys that the command uses. It determines how many dead lines the entry frees."""
    if isinstance(command, ConditionalWrite):
        return len({*map(itemgetter(0), command.changes), *map(itemgetter(0), command.versions)})
    if isinstance(command, PutMany):
        return len(command.items)
    if isinstance(command, FillMany):
        return len(command.keys)
    return 1 if isinstance(command, (Put, Fill, Delete, Incr, EditLine, Invalidate, Barrier)) else 0
