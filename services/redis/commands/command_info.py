"""Implements Redis's `COMMAND`."""

from typing import Any

from mufakat_server.services.redis.errors import check_subcommand, help_of
from mufakat_server.services.redis.replies import RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import COMMANDS, Arguments, Command, connection

_COMMAND = {b"COUNT": -2, b"DOCS": -2, b"GETKEYS": -3, b"HELP": 2, b"INFO": -2, b"LIST": -2}


@connection("command", -1)
def command(session: Session, arguments: Arguments) -> Any:
    if len(arguments) == 1:
        return [_row(each) for each in COMMANDS.values()]
    check_subcommand(arguments, _COMMAND)
    subcommand = arguments[1].upper()
    if subcommand == b"COUNT":
        return len(COMMANDS)
    if subcommand == b"INFO":
        named = [COMMANDS.get(name.upper()) for name in arguments[2:]] or list(COMMANDS.values())
        return [None if each is None else _row(each) for each in named]
    if subcommand == b"DOCS":
        return {}
    if subcommand == b"LIST":
        return [each.name.encode() for each in COMMANDS.values()]
    if subcommand == b"GETKEYS":
        found = COMMANDS.get(arguments[2].upper())
        if found is None:
            raise RedisError("ERR Invalid command specified")
        keys = found.keys_of(arguments[2:])
        if not keys:
            raise RedisError("ERR The command has no key arguments")
        return keys
    return help_of("COMMAND", _COMMAND)


def _row(each: Command) -> list[Any]:
    flags = ["readonly" if each.right == "reader" else "write"] if each.on_staged is not None else ["fast"]
    return [each.name.encode(), each.arity, flags, *each.keys, [], [], [], []]
