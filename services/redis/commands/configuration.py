"""Implements Redis's `CONFIG` with a table of parameters."""

import re
from collections.abc import Awaitable, Callable
from inspect import isawaitable
from typing import Any, NamedTuple

from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.eviction import set_policy
from mufakat_server.services.cache.replicated.policies import POLICIES
from mufakat_server.services.cache.replicated.store import LineStore
from mufakat_server.services.cache.request_limits import limits_of
from mufakat_server.services.redis.errors import check_subcommand, help_of, syntax_error, text_of
from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments, connection

_CONFIG_SUBCOMMANDS = {b"GET": -3, b"HELP": 2, b"RESETSTAT": -2, b"SET": -4}


class Parameter(NamedTuple):
    #: Returns the value in force. None hides a parameter that has no effect here.
    get: Callable[[Session], object] | None
    #: Converts a new value, or raises `ValueError` with the reason. None makes the parameter read-only.
    parse: Callable[[str], Any] | None = None
    #: Puts a converted value in force. None ignores it.
    set: Callable[[Session, Any], Awaitable[object] | None] | None = None
    #: What a change affects. Only an admin without prefixes may make it.
    affects: str = ""


def _store(session: Session) -> LineStore:
    store: LineStore = session.call.node().machine.inner
    return store


def _integer(text: str) -> int:
    if not re.fullmatch(r"-?[0-9]{1,19}", text):
        raise ValueError("argument couldn't be parsed into an integer")
    return int(text)


def _size(text: str) -> None:
    if not re.fullmatch(r"[0-9]{1,20}[kmg]?b?", text.lower()):
        raise ValueError("argument must be a memory value")


def _policy(text: str) -> str:
    if text.lower() not in POLICIES:
        raise ValueError(f"argument(s) must be one of the following: {', '.join(POLICIES)}")
    return text.lower()


def _key_events(text: str) -> None:
    if not set(text) <= set("gxeKE"):
        raise ValueError("only the key events del, expired and evicted exist (gxeKE), and they are always on")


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
    "notify-keyspace-events": Parameter(lambda _: "gxeKE", _key_events),
    "maxmemory": Parameter(lambda session: _store(session).limits.in_force["bytes_max"]),
    "maxmemory-policy": Parameter(
        lambda session: _store(session).policy.name,
        _policy,
        lambda session, name: set_policy(session.call, name),
        "the eviction policy of the whole cache",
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
        parameter, call = _PARAMETERS[name], session.call
        if parameter.set is not None:
            if session.has_tokens:
                call.check_role("admin", words, is_audited=True)
            with call.audit_entry(words, database=session.database).recording():
                call.check_unlimited(parameter.affects)
                if isawaitable(done := parameter.set(session, value)):
                    await done
    return OK
