"""Implements Redis's `CONFIG`."""

from typing import Any

from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.eviction import set_policy
from mufakat_server.services.cache.replicated.policies import POLICIES
from mufakat_server.services.redis.errors import check_subcommand, help_of, text_of
from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments, connection

_CONFIG_SUBCOMMANDS = {b"GET": -3, b"HELP": 2, b"RESETSTAT": -2, b"SET": -4}
#: Values for `CONFIG GET` that clients and tools look up. `CONFIG SET` changes none of them.
_CONFIG = {
    "appendonly": "yes",
    "appendfsync": "always",
    "save": "",
    "databases": str(DATABASES),
    "timeout": "0",
    "notify-keyspace-events": "gxeKE",
}


@connection("config", -2)
def config(session: Session, arguments: Arguments) -> Any:
    check_subcommand(arguments, _CONFIG_SUBCOMMANDS)
    subcommand = arguments[1].upper()
    if subcommand == b"GET":
        machine = session.call.context.nodes[session.call.group].machine.inner
        values = {**_CONFIG, "maxmemory": str(machine.limits.in_force["bytes_max"])}
        values["maxmemory-policy"] = machine.policy.name
        patterns = [glob(name.lower()) for name in arguments[2:]]
        return {
            name.encode(): value.encode()
            for name, value in values.items()
            if any(pattern.fullmatch(name.encode()) for pattern in patterns)
        }
    if subcommand == b"RESETSTAT":
        return OK
    if subcommand == b"HELP":
        return help_of("CONFIG", _CONFIG_SUBCOMMANDS)
    if len(arguments) == 4 and arguments[2].lower() == b"maxmemory-policy":
        return _set_policy(session, arguments)
    if len(arguments) == 4 and arguments[2].lower() == b"notify-keyspace-events":
        if not set(arguments[3]) <= set(_CONFIG["notify-keyspace-events"].encode()):
            raise RedisError("ERR only the key events del, expired and evicted exist (gxeKE), and they are always on")
        return OK
    raise RedisError(
        f"ERR Unknown option or number of arguments for CONFIG SET - '{text_of(arguments[2])}'. See `mufakat config` "
        "for the cluster's settings"
    )


async def _set_policy(session: Session, arguments: Arguments) -> Any:
    call, name = session.call, text_of(arguments[3]).lower()
    if session.has_tokens:
        call.check_role("admin", arguments, is_audited=True)
    with call.audit_entry(arguments, database=session.database).recording():
        call.check_unlimited("the eviction policy of the whole cache")
        if name not in POLICIES:
            raise RedisError(
                "ERR CONFIG SET failed (possibly related to argument 'maxmemory-policy') - argument(s) must be one "
                f"of the following: {', '.join(POLICIES)}"
            )
        await set_policy(call, name)
    return OK
