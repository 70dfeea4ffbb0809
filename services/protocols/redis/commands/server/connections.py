"""Implements the commands that set up a connection, such as `HELLO`, `AUTH` and `SELECT`."""

import asyncio
from typing import Any

from ...parts import local_redis
from ...resp.errors import check_subcommand, help_of
from ...resp.numbers import at_least, database_of, integer
from ...resp.replies import OK, REDIS_VERSION, RedisError
from ...session import Session
from ...staging.changes import StagedChanges
from ...table import NO_KEYS, Arguments, connection, data
from .client_tracking import forget, on_resp2
from .clients import checked_name
from .discovery import is_master_for

#: `WAITAOF` checks at this interval whether this node's disk has caught up with those of the majority.
DURABLE_POLL_S = 0.005

_ACL = {b"HELP": 2, b"WHOAMI": 2}
_WRONG_PASSWORD = "WRONGPASS invalid username-password pair or user is disabled."
#: Do not change or extend this text: redis-py recognizes the error by comparing the whole message.
_NO_PASSWORD = (
    "ERR AUTH <password> called without any password configured for the default user. Are you sure your "
    "configuration is correct?"
)


@connection("ping", -1)
def ping(session: Session, arguments: Arguments) -> Any:
    if len(arguments) > 2:
        raise RedisError("ERR wrong number of arguments for 'ping' command")
    if session.is_in_subscribed_mode:
        return [b"pong", *(arguments[1:] or [b""])]
    return arguments[1] if len(arguments) == 2 else "PONG"


@connection("quit", -1, right="public")
def quit_now(session: Session, arguments: Arguments) -> Any:
    session.is_ending = True
    return OK


@connection("reset", 1, right="public")
def reset(session: Session, arguments: Arguments) -> Any:
    local_redis(session.call.context).channels.leave(session)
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
    return len(session.call.node().configuration.voters) // 2


@connection("waitaof", 4)
async def wait_for_disks(session: Session, arguments: Arguments) -> Any:
    """Works like `WAIT`, because the majority has each write on disk. This node may be outside that majority, so
    the command waits for the local disk if the client asks for it."""
    if (needs_local := integer(arguments[1])) not in (0, 1):
        raise RedisError("ERR value is out of range, value must between 0 and 1")
    at_least(0, arguments[2], "value is out of range, must be positive")
    if (timeout_ms := integer(arguments[3], "timeout is not an integer or out of range")) < 0:
        raise RedisError("ERR timeout is negative")
    call, node, clock = session.call, session.call.node(), asyncio.get_running_loop().time
    deadline_s = clock() + (timeout_ms / 1000 or float("inf"))
    await call.linearizable()
    index = node.applied_index()
    while needs_local and node.status().durable_index < index and clock() < deadline_s:
        if node.closed is not None or call.is_gone or session.is_ending:
            break
        await asyncio.sleep(DURABLE_POLL_S)
    return [int(node.status().durable_index >= index), len(node.configuration.voters) // 2]


@connection("acl", -2)
def acl(session: Session, arguments: Arguments) -> Any:
    """Access tokens take the place of Redis's users, so the other subcommands do not exist."""
    check_subcommand(arguments, _ACL)
    return help_of("ACL", _ACL) if arguments[1].upper() == b"HELP" else session.user.encode()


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
            name = checked_name(rest.pop(0))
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
        on_resp2(session)
    return {
        b"server": b"redis",
        b"version": REDIS_VERSION.encode(),
        b"proto": protocol,
        b"id": session.id,
        b"mode": b"standalone",
        b"role": b"master" if is_master_for(session) else b"replica",
        b"modules": [],
    }
