"""Implements Redis's `CONFIG` with a table of parameters."""

import re
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, NamedTuple

from mufakat_server.services.base.node.slow_commands import SlowCommands
from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.eviction_settings import set_policy
from mufakat_server.services.cache.replicated.commands import SetKeyEvents
from mufakat_server.services.cache.replicated.eviction_policies import POLICIES
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.cache.request_limits import limits_of

from ...notifications.key_events import flags_of, text_of_flags
from ...parts import local_redis
from ...resp.errors import check_subcommand, help_of, syntax_error, text_of
from ...resp.glob_patterns import glob
from ...resp.replies import OK, RedisError
from ...resp.values import NUMBER_MAX, NUMBER_MIN, whole_number
from ...session import Session
from ...table import Arguments, connection

_CONFIG_SUBCOMMANDS = {b"GET": -3, b"HELP": 2, b"RESETSTAT": -2, b"SET": -4}


class Parameter(NamedTuple):
    #: Returns the value in force. None hides a parameter that has no effect here.
    get: Callable[[Session], object] | None
    #: Converts a new value, or raises `ValueError` with the reason. None makes the parameter read-only.
    parse: Callable[[str], Any] | None = None
    #: Puts a converted value in force, and gets the words for the audit log. None ignores the value, which is allowed
    #: only if it cannot change any result.
    set: Callable[[Session, Any, Arguments], Awaitable[None]] | None = None


def _store(session: Session) -> LineStore:
    node = session.call.node()
    if not node.machine.has_state:
        raise node.why_no_leader()
    return node.machine.inner.store


def _integer(text: str, lowest: int = NUMBER_MIN) -> int:
    number = whole_number(text.encode())
    if number is None:
        raise ValueError("argument couldn't be parsed into an integer")
    if number < lowest:
        raise ValueError(f"argument must be between {lowest} and {NUMBER_MAX} inclusive")
    return number


def _size(text: str) -> None:
    if not re.fullmatch(r"[0-9]{1,20}[kmg]?b?", text.lower()):
        raise ValueError("argument must be a memory value")


def _policy(text: str) -> str:
    if text.lower() not in POLICIES:
        raise ValueError(f"argument(s) must be one of the following: {', '.join(POLICIES)}")
    return text.lower()


async def _set_policy(session: Session, name: str, words: Arguments) -> None:
    with session.administering(words, "the eviction policy of the whole cache"):
        await set_policy(session.call, name)


async def _set_key_events(session: Session, flags: str, words: Arguments) -> None:
    call = session.call
    is_in_force = flags == (await call.linearizable()).store.key_events
    # Libraries set the value that they need at each start. Any role may do that if an admin has set the same value.
    if is_in_force and not _is_admin(session):
        return
    with session.administering(words, "the keyspace notifications of all keys"):
        if not is_in_force:
            await call.replicate(SetKeyEvents(flags))


def _is_admin(session: Session) -> bool:
    token = session.call.token
    return token is None or (token.role == "admin" and not token.is_limited)


def _slow_log(session: Session) -> SlowCommands:
    slow = session.slow_log
    return slow


async def _set_slow_log(
    change: Callable[[SlowCommands, int], None], session: Session, number: int, words: Arguments
) -> None:
    with session.administering(words, "the slow log"):
        change(_slow_log(session), number)


#: These parameters only tune Redis's encodings in memory. Test suites and hosting scripts set them.
_ENCODING_COUNTS = """
    hash-max-listpack-entries hash-max-ziplist-entries list-compress-depth list-max-listpack-size
    list-max-ziplist-size set-max-intset-entries set-max-listpack-entries set-max-listpack-value
    stream-node-max-entries zset-max-listpack-entries zset-max-ziplist-entries
"""
_ENCODING_SIZES = """
    hash-max-listpack-value hash-max-ziplist-value hll-sparse-max-bytes stream-node-max-bytes
    zset-max-listpack-value zset-max-ziplist-value
"""

_PARAMETERS = {
    "appendonly": Parameter(lambda _: "yes"),
    "appendfsync": Parameter(lambda _: "always"),
    "save": Parameter(lambda _: ""),
    "databases": Parameter(lambda _: DATABASES),
    "timeout": Parameter(lambda _: 0),
    "notify-keyspace-events": Parameter(
        lambda session: text_of_flags(_store(session).key_events), flags_of, _set_key_events
    ),
    "maxclients": Parameter(lambda session: local_redis(session.call.context).statistics.clients_max),
    "maxmemory": Parameter(lambda session: _store(session).limits.in_force["bytes_max"]),
    "maxmemory-policy": Parameter(lambda session: _store(session).policy.redis_name, _policy, _set_policy),
    "slowlog-log-slower-than": Parameter(
        lambda session: _slow_log(session).threshold_us,
        partial(_integer, lowest=-1),
        partial(_set_slow_log, SlowCommands.set_threshold),
    ),
    "slowlog-max-len": Parameter(
        lambda session: _slow_log(session).entries_max,
        partial(_integer, lowest=0),
        partial(_set_slow_log, SlowCommands.set_entries_max),
    ),
    "mufakat-key-bytes-max": Parameter(lambda session: limits_of(session.call.context).key_bytes),
    "mufakat-value-bytes-max": Parameter(lambda session: limits_of(session.call.context).value_bytes),
    "mufakat-command-bytes-max": Parameter(lambda session: limits_of(session.call.context).command_bytes),
    **dict.fromkeys(_ENCODING_COUNTS.split(), Parameter(None, _integer)),
    **dict.fromkeys(_ENCODING_SIZES.split(), Parameter(None, _size)),
}


@connection("config", -2)
def config(session: Session, arguments: Arguments) -> Any:
    check_subcommand(arguments, _CONFIG_SUBCOMMANDS)
    subcommand = arguments[1].upper()
    if subcommand == b"GET":
        patterns = [glob(name.lower()) for name in arguments[2:]]
        return {
            name.encode(): str(parameter.get(session)).encode()
            for name, parameter in _PARAMETERS.items()
            if parameter.get is not None and any(pattern.fullmatch(name.encode()) for pattern in patterns)
        }
    if subcommand == b"RESETSTAT":
        with session.administering(arguments, "the statistics of all clients"):
            local_redis(session.call.context).statistics.reset()
        return OK
    if subcommand == b"HELP":
        return help_of("CONFIG", _CONFIG_SUBCOMMANDS)
    return _set(session, arguments)


async def _set(session: Session, arguments: Arguments) -> Any:
    """Checks all values before it sets the first one. Each parameter gets its own entry in the audit log."""
    if len(arguments) % 2:
        raise syntax_error()
    changes: dict[str, tuple[Any, Arguments]] = {}
    for at in range(2, len(arguments), 2):
        name, words = text_of(arguments[at]).lower(), [*arguments[:2], *arguments[at : at + 2]]
        parse = _PARAMETERS[name].parse if name in _PARAMETERS else None
        if parse is None:
            raise RedisError(
                f"ERR Unknown option or number of arguments for CONFIG SET - '{text_of(arguments[at])}'. See "
                "`mufakat config` for the cluster's settings"
            )
        try:
            if name in changes:
                raise ValueError("duplicate parameter")
            changes[name] = parse(text_of(words[3])), words
        except ValueError as error:
            raise RedisError(f"ERR CONFIG SET failed (possibly related to argument '{name}') - {error}") from None
    for name, (value, words) in changes.items():
        if (change := _PARAMETERS[name].set) is not None:
            await change(session, value, words)
    return OK
