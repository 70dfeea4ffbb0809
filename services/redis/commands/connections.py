"""Implements the connection and server commands, such as `HELLO`, `AUTH`, `CLIENT`, `INFO` and `CONFIG`."""

from collections.abc import Mapping
from typing import Any

from mufakat_server.services.cache.databases import DATABASES
from mufakat_server.services.cache.eviction import set_policy
from mufakat_server.services.cache.replicated.limits import LINE_OVERHEAD_BYTES
from mufakat_server.services.cache.replicated.policies import POLICIES
from mufakat_server.services.redis.channels import Channels
from mufakat_server.services.redis.commands.client_tracking import TRACKING_SUBCOMMANDS, forget
from mufakat_server.services.redis.commands.keyspace import count_keys
from mufakat_server.services.redis.errors import check_subcommand, text_of
from mufakat_server.services.redis.numbers import at_least, database_of, integer, options
from mufakat_server.services.redis.patterns import glob
from mufakat_server.services.redis.replies import OK, REDIS_VERSION, RedisError
from mufakat_server.services.redis.sentinel import Sentinel, run_id
from mufakat_server.services.redis.session import Session, Sessions
from mufakat_server.services.redis.staging import StagedChanges
from mufakat_server.services.redis.table import COMMANDS, NO_KEYS, Arguments, Command, connection, data
from mufakat_server.services.redis.waiters import Waiters
from mufakat_server.services.version import VERSION

CLIENT_NAME_BYTES_MAX = 256

_WRONG_PASSWORD = "WRONGPASS invalid username-password pair or user is disabled."
#: Do not change or extend this text: redis-py recognizes the error by comparing the whole message.
_NO_PASSWORD = (
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
    "configuration is correct?"
)

#: The arity of each subcommand.
_CLIENT = {
    b"CACHING": 3, b"GETNAME": 2, b"GETREDIR": -2, b"HELP": 2, b"ID": 2, b"INFO": 2, b"LIST": -2, b"NO-EVICT": 3,
    b"NO-TOUCH": 3, b"SETINFO": 4, b"SETNAME": 3, b"TRACKING": -3, b"TRACKINGINFO": -2,
}  # fmt: skip
_COMMAND = {b"COUNT": -2, b"DOCS": -2, b"GETKEYS": -3, b"HELP": 2, b"INFO": -2, b"LIST": -2}
_CONFIG_SUBCOMMANDS = {b"GET": -3, b"HELP": 2, b"RESETSTAT": -2, b"SET": -4}


def _help(name: str, subcommands: Mapping[bytes, int]) -> list[str]:
    """Returns the reply to the `HELP` subcommand: a list of all subcommands."""
    return [f"{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:", *map(bytes.decode, subcommands)]


@connection("ping", -1)
def ping(session: Session, arguments: Arguments) -> Any:
    if len(arguments) > 2:
        raise RedisError("ERR wrong number of arguments for 'ping' command")
    if session.is_subscribed:
        return [b"pong", *(arguments[1:] or [b""])]
    return arguments[1] if len(arguments) == 2 else "PONG"


@connection("quit", -1, right="public")
def quit_now(session: Session, arguments: Arguments) -> Any:
    session.is_ending = True
    return OK


@connection("reset", 1, right="public")
def reset(session: Session, arguments: Arguments) -> Any:
    session.call.context.parts[Channels].leave(session)
    forget(session)
    session.reset()
    return "RESET"


@data("select", 2, NO_KEYS)
def select_staged(staged: StagedChanges, arguments: Arguments) -> Any:
    staged.database = database_of(arguments[1])
    return OK


@connection("select", 2)
def select(session: Session, arguments: Arguments) -> Any:
    session.database = database_of(arguments[1])
    return OK


@connection("wait", 3)
def wait(session: Session, arguments: Arguments) -> Any:
    """Returns at once, because a majority already has every acknowledged write. The result is the number of other
    nodes in such a majority, for example 1 in a cluster of 3."""
    integer(arguments[1])
    at_least(0, arguments[2], "timeout is negative or not an integer")
    return len(session.call.node().status().core.voters) // 2


@connection("auth", -2, right="public")
def auth(session: Session, arguments: Arguments) -> Any:
    """The password is an access token. The user name is ignored."""
    if len(arguments) > 3:
        raise RedisError("ERR syntax error")
    if not session.has_tokens:
        if len(arguments) == 3 and arguments[1] == b"default":
            return OK
        raise RedisError(_NO_PASSWORD if len(arguments) == 2 else _WRONG_PASSWORD)
    _show_token(session, arguments[-1])
    return OK


def _show_token(session: Session, secret: bytes) -> None:
    token = session.call.context.tokens.find(secret.decode("utf-8", "replace"))
    if token is None:
        raise RedisError(_WRONG_PASSWORD)
    session.use_token(token)


@connection("hello", -1, right="public")
def hello(session: Session, arguments: Arguments) -> Any:
    protocol = session.protocol
    if len(arguments) > 1:
        protocol = integer(arguments[1], "Protocol version is not an integer or out of range")
        if protocol not in (2, 3):
            raise RedisError("NOPROTO unsupported protocol version")
    rest = arguments[2:]
    name = session.name
    while rest:
        option = rest.pop(0).upper()
        if option == b"AUTH" and len(rest) >= 2:
            if session.has_tokens:
                _show_token(session, rest[1])
            del rest[:2]
        elif option == b"SETNAME" and rest:
            name = _name_of_client(rest.pop(0))
        else:
            raise RedisError(f"ERR Syntax error in HELLO option '{option.decode('utf-8', 'replace')}'")
    if session.has_tokens and session.call.token is None:
        raise RedisError(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the HELLO <proto> AUTH "
            "<user> <pass> option can be used to authenticate the client and select the RESP protocol version at "
            "the same time"
        )
    session.protocol, session.name = protocol, name
    if protocol == 2:
        forget(session)
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": b"standalone",
        b"role": b"master" if session.call.context.parts[Sentinel].serves() else b"replica",
        b"modules": [],
    }


def _name_of_client(name: bytes) -> bytes:
    if len(name) > CLIENT_NAME_BYTES_MAX:
        raise RedisError(f"ERR Client names can have at most {CLIENT_NAME_BYTES_MAX} bytes")
    if not all(0x21 <= byte <= 0x7E for byte in name):
        raise RedisError("ERR Client names cannot contain spaces, newlines or special characters.")
    return name


@connection("client", -2)
def client(session: Session, arguments: Arguments) -> Any:
    check_subcommand(arguments, _CLIENT)
    subcommand, rest = arguments[1].upper(), arguments[2:]
    if subcommand == b"SETNAME":
        session.name = _name_of_client(rest[0])
        return OK
    if subcommand == b"GETNAME":
        return session.name or None
    if subcommand == b"ID":
        return session.id
    if subcommand == b"SETINFO":
        if rest[0].upper() not in (b"LIB-NAME", b"LIB-VER"):
            raise RedisError(f"ERR Unrecognized option '{text_of(rest[0])}'")
        session.library[rest[0].upper().decode()] = _name_of_client(rest[1])
        return OK
    if subcommand == b"INFO":
        return _described(session)
    if subcommand == b"LIST":
        return b"".join(map(_described, _listed(session, rest)))
    if subcommand in (b"NO-EVICT", b"NO-TOUCH"):
        return OK
    if subcommand in TRACKING_SUBCOMMANDS:
        return TRACKING_SUBCOMMANDS[subcommand](session, rest)
    return _help("CLIENT", _CLIENT)


def _listed(session: Session, words: Arguments) -> list[Session]:
    """Returns the sessions that `CLIENT LIST` shows. `words` is its filter: `ID id ...`, `TYPE type`, or empty."""
    sessions = list(session.call.context.parts[Sessions])
    if session.call.is_limited:
        sessions = [each for each in sessions if each.connection.usage.user == session.connection.usage.user]
    if len(words) > 1 and words[0].upper() == b"ID":
        wanted = {integer(word, "Invalid client ID") for word in words[1:]}
        return [each for each in sessions if each.id in wanted]
    if len(words) == 2 and words[0].upper() == b"TYPE":
        kind = words[1].lower()
        if kind not in (b"normal", b"pubsub", b"master", b"replica", b"slave"):
            raise RedisError(f"ERR Unknown client type '{text_of(words[1])}'")
        return [each for each in sessions if kind == (b"pubsub" if each.subscriptions else b"normal")]
    if words:
        raise RedisError("ERR syntax error")
    return sessions


def _described(session: Session) -> bytes:
    library, version = (session.library.get(name, b"").decode() for name in ("LIB-NAME", "LIB-VER"))
    return (
        f"id={session.id} addr={session.call.asked_from} name={session.name.decode()} db={session.database} "
        f"resp={session.protocol} lib-name={library} lib-ver={version}\n"
    ).encode()


@data("memory", -2, (2, 2, 1), subcommands={b"USAGE": -3})
def memory(staged: StagedChanges, arguments: Arguments) -> Any:
    """Returns how many bytes of the cache's memory limit a key uses. The key's invalidation tags are not included."""
    integer(options(arguments[3:], valued="SAMPLES").get("SAMPLES", b"0"))
    stored = staged.stored(arguments[2])
    return None if stored is None else LINE_OVERHEAD_BYTES + len(arguments[2]) + len(stored)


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
    return _help("COMMAND", _COMMAND)


def _row(each: Command) -> list[Any]:
    flags = ["readonly" if each.right == "reader" else "write"] if each.on_staged is not None else ["fast"]
    return [each.name.encode(), each.arity, flags, *each.keys, [], [], [], []]


@connection("info", -1)
def info(session: Session, arguments: Arguments) -> Any:
    """Returns the fields that monitoring tools and clients use: version, role and usage."""
    context = session.call.context
    clients = context.metrics.redis_connections.rows().get((), 0)
    store = context.nodes[session.call.group].machine.inner
    found = store.statistics()
    counts = [count_keys(store, database, session.call.key_prefixes) for database in range(DATABASES)]
    sentinel = context.parts[Sentinel]
    sections: dict[str, dict[str, Any]] = {
        "Server": {
            "redis_version": REDIS_VERSION,
            "redis_mode": "standalone",
            "run_id": run_id(context.node_id).decode(),
            "mufakat_version": VERSION,
            "mufakat_node": context.node_id,
            "tcp_port": context.settings.redis_port,
        },
        "Clients": {"connected_clients": int(clients), "blocked_clients": len(context.parts[Waiters])},
        "Memory": {
            "used_memory": found.bytes,
            "maxmemory": store.limits.in_force["bytes_max"],
            "maxmemory_policy": store.policy.name,
            "mufakat_evicts": store.policy.evicts,
        },
        "Persistence": {"loading": 0, "aof_enabled": 1},
        "Stats": {"evicted_keys": found.evicted, "expired_keys": found.expired},
        "Replication": {"role": "master" if sentinel.serves() else "slave", "connected_slaves": 0},
        "Keyspace": {f"db{number}": f"keys={keys},expires=0,avg_ttl=0" for number, keys in enumerate(counts) if keys},
    }
    wanted = {name.decode("latin-1").lower() for name in arguments[1:]} - {"all", "default", "everything"}
    shown = {name: rows for name, rows in sections.items() if not wanted or name.lower() in wanted}
    texts = (
        f"# {name}\r\n" + "".join(f"{key}:{value}\r\n" for key, value in rows.items()) for name, rows in shown.items()
    )
    return "\r\n".join(texts).encode()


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
        return _help("CONFIG", _CONFIG_SUBCOMMANDS)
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
