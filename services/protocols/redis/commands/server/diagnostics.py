"""Implements the commands that show what the clients of this node do: `SLOWLOG` and `MONITOR`."""

from typing import Any

from ...monitoring.monitors import MONITORS_MAX
from ...resp.errors import check_subcommand, help_of, misused_subcommand
from ...resp.numbers import at_least
from ...resp.replies import OK, RedisError
from ...session import Session
from ...table import Arguments, connection

_SLOWLOG = {b"GET": -2, b"HELP": 2, b"LEN": 2, b"RESET": 2}


@connection("slowlog", -2)
def slowlog(session: Session, arguments: Arguments) -> Any:
    check_subcommand(arguments, _SLOWLOG)
    slow = session.slow_log
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return help_of("SLOWLOG", _SLOWLOG)
    if subcommand == b"RESET":
        with session.administering(arguments, "the slow log of all clients"):
            slow.clear()
        return OK
    entries = slow.visible_to(session.call.token)
    if subcommand == b"LEN":
        return len(entries)
    if len(arguments) > 3:
        raise misused_subcommand(arguments)
    count = at_least(-1, arguments[2], "count should be greater than or equal to -1") if arguments[2:] else 10
    return [
        [each.id, each.time_s, each.duration_us, list(each.words), each.address.encode(), each.client_name]
        for each in (entries if count < 0 else entries[:count])
    ]


@connection("monitor", 1, is_allowed_in_multi=False)
def monitor(session: Session, arguments: Arguments) -> Any:
    with session.administering(arguments):
        if len(session.monitors) >= MONITORS_MAX:
            raise RedisError(f"ERR a node can have at most {MONITORS_MAX} monitors; close one first")
        session.monitors[session.output] = session.call
    return OK
