"""Implements Redis's `CLIENT`."""

from typing import Any

from mufakat_server.services.redis.commands.client_tracking import TRACKING_SUBCOMMANDS
from mufakat_server.services.redis.errors import check_subcommand, help_of, text_of
from mufakat_server.services.redis.numbers import integer
from mufakat_server.services.redis.replies import OK, RedisError
from mufakat_server.services.redis.session import Session, Sessions
from mufakat_server.services.redis.table import Arguments, connection

CLIENT_NAME_BYTES_MAX = 256

#: The arity of each subcommand.
_CLIENT = {
    b"CACHING": 3, b"GETNAME": 2, b"GETREDIR": -2, b"HELP": 2, b"ID": 2, b"INFO": 2, b"LIST": -2, b"NO-EVICT": 3,
    b"NO-TOUCH": 3, b"SETINFO": 4, b"SETNAME": 3, b"TRACKING": -3, b"TRACKINGINFO": -2,
}  # fmt: skip


def checked_name(name: bytes) -> bytes:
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
        session.name = checked_name(rest[0])
        return OK
    if subcommand == b"GETNAME":
        return session.name or None
    if subcommand == b"ID":
        return session.id
    if subcommand == b"SETINFO":
        if rest[0].upper() not in (b"LIB-NAME", b"LIB-VER"):
            raise RedisError(f"ERR Unrecognized option '{text_of(rest[0])}'")
        session.library[rest[0].upper().decode()] = checked_name(rest[1])
        return OK
    if subcommand == b"INFO":
        return _described(session)
    if subcommand == b"LIST":
        return b"".join(map(_described, _listed(session, rest)))
    if subcommand in (b"NO-EVICT", b"NO-TOUCH"):
        return OK
    if subcommand in TRACKING_SUBCOMMANDS:
        return TRACKING_SUBCOMMANDS[subcommand](session, rest)
    return help_of("CLIENT", _CLIENT)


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
