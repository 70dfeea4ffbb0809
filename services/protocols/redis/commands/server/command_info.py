"""Implements Redis's `COMMAND`, which describes the supported commands."""

from typing import Any

from ...key_arguments import MOVABLE, SHARD_COMMANDS, fixed_positions, flags_of, keys_in
from ...resp.errors import check_subcommand, help_of, syntax_error
from ...resp.glob_patterns import glob
from ...resp.replies import RedisError
from ...session import Session
from ...table import COMMANDS, NO_KEYS, Arguments, Command, connection

#: Maximum number of arguments of `COMMAND`. It runs without pauses, so more would block the node.
WORDS_MAX = 20_000

_COMMAND = {b"COUNT": 2, b"DOCS": -2, b"GETKEYS": -3, b"GETKEYSANDFLAGS": -3, b"HELP": 2, b"INFO": -2, b"LIST": -2}


@connection("command", -1)
def command(session: Session, arguments: Arguments) -> Any:
    if len(arguments) == 1:
        return [*map(_row, COMMANDS.values())]
    check_subcommand(arguments, _COMMAND)
    if len(arguments) > WORDS_MAX:
        raise RedisError(f"ERR COMMAND takes at most {WORDS_MAX} arguments")
    subcommand, rest = arguments[1].upper(), arguments[2:]
    if subcommand == b"COUNT":
        return len(COMMANDS)
    if subcommand == b"INFO":
        rows = {name: _named_row(name) for name in {*map(bytes.upper, rest or COMMANDS)}}
        return [rows[name.upper()] for name in rest or COMMANDS]
    if subcommand == b"DOCS":
        return {}
    if subcommand == b"LIST":
        return _names(rest)
    if subcommand == b"GETKEYS":
        return _keys(rest)[1]
    if subcommand == b"GETKEYSANDFLAGS":
        found, keys = _keys(rest)
        first, others = flags_of(found, rest)
        return [[key, others if at else first] for at, key in enumerate(keys)]
    return help_of("COMMAND", _COMMAND)


def _row(each: Command, subcommand: bytes = b"") -> list[Any]:
    """Describes a command, or its subcommand in upper case. Categories, tips and key specifications are empty."""
    subcommands = each.subcommands or {}
    flags = ["readonly" if each.right == "reader" else "write"] if each.on_staged is not None else ["fast"]
    if each.name in MOVABLE:
        flags.append("movablekeys")
    name, arity = each.name.encode(), subcommands.get(subcommand, each.arity)
    if subcommand:
        name, subcommands = b"%b|%b" % (name, subcommand.lower()), {}
    nested = [_row(each, word) for word in subcommands]
    return [name, arity, flags, *fixed_positions(each, subcommand), [], [], [], nested]


def _named_row(name: bytes) -> list[Any] | None:
    """`name` is in upper case, such as `GET` or `XINFO|STREAM`."""
    name, bar, subcommand = name.partition(b"|")
    found = COMMANDS.get(name)
    return None if found is None or (bar and subcommand not in (found.subcommands or ())) else _row(found, subcommand)


def _names(words: Arguments) -> list[bytes]:
    names = [name.lower() for name in COMMANDS]
    names += [b"|".join((name, word)).lower() for name, each in COMMANDS.items() for word in each.subcommands or ()]
    if not words:
        return names
    kind = words[1].upper() if len(words) == 3 and words[0].upper() == b"FILTERBY" else None
    if kind == b"PATTERN":
        return [*filter(glob(words[2].lower()).fullmatch, names)]
    if kind == b"MODULE":
        return []
    raise RedisError("ERR ACL categories are not supported") if kind == b"ACLCAT" else syntax_error()


def _keys(words: Arguments) -> tuple[Command, Arguments]:
    found, subcommand = COMMANDS.get(words[0].upper()), b"".join(words[1:2]).upper()
    if found is None or (found.subcommands is not None and len(words) > 1 and subcommand not in found.subcommands):
        raise RedisError("ERR Invalid command specified")
    if found.name in SHARD_COMMANDS or (fixed_positions(found, subcommand) == NO_KEYS and found.name not in MOVABLE):
        raise RedisError("ERR The command has no key arguments")
    try:
        found.check(words)
    except RedisError:
        raise RedisError("ERR Invalid number of arguments specified for command") from None
    try:
        keys = keys_in(found, words)
    except ValueError:
        keys = []
    if not keys and not found.runs_script:
        raise RedisError("ERR Invalid arguments specified for command")
    return found, keys
