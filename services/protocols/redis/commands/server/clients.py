"""Implements Redis's `CLIENT`. It sees the connections of one node. A token with prefixes sees only its own."""

import asyncio
from collections.abc import Callable
from typing import Any

from mufakat_server.common.settings.parsers import join_address
from mufakat_server.services.base.node.slow_commands import may_see
from mufakat_server.services.cache.replicated.subscriptions import CHANNEL, PATTERN, SHARD

from ...parts import local_redis
from ...resp.errors import Unblocked, check_subcommand, help_of, misused_subcommand, syntax_error, text_of
from ...resp.numbers import at_least, check_option_count, choice, integer
from ...resp.replies import OK, RedisError
from ...session import Session
from ...table import Arguments, connection
from .client_tracking import TRACKING_SUBCOMMANDS, redirection

CLIENT_NAME_BYTES_MAX = 256
#: `CLIENT LIST` yields to the event loop after this many connections.
LISTED_PER_TURN = 200

#: The arity of each subcommand.
_CLIENT = {
    b"CACHING": 3, b"GETNAME": 2, b"GETREDIR": -2, b"HELP": 2, b"ID": 2, b"INFO": 2, b"KILL": -3, b"LIST": -2,
    b"NO-EVICT": 3, b"NO-TOUCH": 3, b"REPLY": 3, b"SETINFO": 4, b"SETNAME": 3, b"TRACKING": -3, b"TRACKINGINFO": -2,
    b"UNBLOCK": -3,
}  # fmt: skip
#: How many replies each mode of `CLIENT REPLY` drops, including the reply to that command.
_DROPPED = {b"ON": 0.0, b"SKIP": 2.0, b"OFF": float("inf")}

Filter = Callable[[Session], bool]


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
    session.last_command = f"client|{subcommand.decode().lower()}"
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
        return _described(session, session)
    if subcommand == b"LIST":
        return _list(session, rest)
    if subcommand in (b"KILL", b"UNBLOCK"):
        with session.administering(arguments):
            return _kill(session, rest) if subcommand == b"KILL" else _unblock(session, arguments)
    if subcommand == b"REPLY":
        if (dropped := _DROPPED.get(rest[0].upper())) is None:
            raise syntax_error()
        # `SKIP` does not end `OFF`.
        session.dropped_replies = dropped and max(dropped, session.dropped_replies)
        return OK
    if subcommand in (b"NO-EVICT", b"NO-TOUCH"):
        return OK
    if subcommand in TRACKING_SUBCOMMANDS:
        return TRACKING_SUBCOMMANDS[subcommand](session, rest)
    return help_of("CLIENT", _CLIENT)


def _visible(session: Session, *filters: Filter) -> list[Session]:
    """A killed connection stays in `Sessions` until its command has ended, but it no longer counts."""
    sessions = local_redis(session.call.context).sessions
    found = [each for each in sessions if not each.is_ending and may_see(session.call.token, each.call.token)]
    return [each for each in found if all(matches(each) for matches in filters)]


async def _list(session: Session, words: Arguments) -> bytes:
    if len(words) > 1 and words[0].upper() == b"ID":
        wanted = {integer(word, "Invalid client ID") for word in words[1:]}
        sessions = _visible(session, lambda each: each.id in wanted)
    elif len(words) == 2 and words[0].upper() == b"TYPE":
        sessions = _visible(session, _filter(session, b"TYPE", words[1]))
    elif words:
        raise syntax_error()
    else:
        sessions = _visible(session)
    lines = []
    for count, each in enumerate(sessions, 1):
        lines.append(_described(each, session))
        if count % LISTED_PER_TURN == 0:
            await asyncio.sleep(0)
    return b"".join(lines)


def _kill(session: Session, words: Arguments) -> Any:
    if len(words) == 1:
        victims = _visible(session, _filter(session, b"ADDR", words[0]))
        if not victims:
            raise RedisError("ERR No such client")
    elif len(words) % 2:
        raise syntax_error()
    else:
        check_option_count(len(words))
        options = {b"SKIPME": b"yes"} | dict(zip(map(bytes.upper, words[::2]), words[1::2], strict=True))
        victims = _visible(session, *(_filter(session, *option) for option in options.items()))
    for each in victims:
        each.is_ending = True
        if each is not session:
            each.connection.abort()
    return OK if len(words) == 1 else len(victims)


def _filter(session: Session, option: bytes, value: bytes) -> Filter:
    text = text_of(value)
    if option == b"ID":
        number = at_least(1, value, "client-id should be greater than 0")
        return lambda each: each.id == number
    if option == b"TYPE":
        if text.lower() not in ("normal", "pubsub", "master", "replica", "slave"):
            raise RedisError(f"ERR Unknown client type '{text}'")
        return lambda each: text.lower() == ("pubsub" if each.subscriptions else "normal")
    if option == b"ADDR":
        return lambda each: each.connection.usage.address == text
    if option == b"LADDR":
        return lambda each: join_address(*each.reached) == text
    if option == b"USER":
        known = (token.name for token in session.call.context.tokens if may_see(session.call.token, token))
        if text != "default" and text not in known:
            raise RedisError(f"ERR No such user '{text}'")
        return lambda each: each.user == text
    if option == b"MAXAGE":
        if (age_s := integer(value, "maxage is not an integer or out of range")) < 1:
            raise RedisError("ERR maxage should be greater than 0")
        latest_s = asyncio.get_running_loop().time() - age_s
        return lambda each: each.connection.usage.opened_s <= latest_s
    if option == b"SKIPME":
        skips_self = choice(value, (b"YES", b"NO"))
        return lambda each: not (skips_self and each is session)
    raise syntax_error()


def _unblock(session: Session, arguments: Arguments) -> int:
    if len(arguments) > 4:
        raise misused_subcommand(arguments)
    reason = arguments[3].upper() if arguments[3:] else b"TIMEOUT"
    if reason not in (b"TIMEOUT", b"ERROR"):
        raise RedisError("ERR CLIENT UNBLOCK reason should be TIMEOUT or ERROR")
    number = integer(arguments[2])
    error = RedisError("UNBLOCKED client unblocked via CLIENT UNBLOCK") if reason == b"ERROR" else Unblocked()
    for each in _visible(session):
        if each.id == number and each.waiter is not None and each.waiter.error is None:
            each.waiter.end(error)
            return 1
    return 0


def _described(session: Session, viewer: Session) -> bytes:
    """Returns the line of a connection. Libraries reject fields that Redis does not have."""
    link, now_s = session.connection, asyncio.get_running_loop().time()
    names = session.name, session.library.get("LIB-NAME", b""), session.library.get("LIB-VER", b"")
    name, library, version = (session.redacted(each).decode() for each in names)
    sub, psub, ssub = (len(session.subscriptions.get(kind, ())) for kind in (CHANNEL, PATTERN, SHARD))
    states = {
        "O": session.output in session.monitors,
        "P": session.subscriptions,
        "x": session.queue is not None,
        "b": session.waiter,
        "t": session.tracked,
        "B": session.tracked and session.tracked.prefixes,
        "d": session.watch and session.watch.is_dirty,
    }
    flags = "".join(flag for flag, is_set in states.items() if is_set) or "N"
    memory, queued_bytes = link.memory(), session.queued_size.memory_bytes
    total_bytes = memory.input_bytes + memory.argument_bytes + memory.output_bytes + queued_bytes
    return (
        f"id={session.id} addr={link.usage.address} laddr={join_address(*session.reached)} fd={link.descriptor} "
        f"name={name} age={int(now_s - link.usage.opened_s)} "
        f"idle={0 if session is viewer else int(link.usage.idle_s(now_s))} flags={flags} db={session.database} "
        f"sub={sub} psub={psub} ssub={ssub} multi={-1 if session.queue is None else len(session.queue)} "
        f"watch={0 if session.watch is None else len(session.watch.versions)} qbuf={memory.input_bytes} qbuf-free=0 "
        f"argv-mem={memory.argument_bytes} multi-mem={queued_bytes} obl=0 oll={memory.waiting_replies} "
        f"omem={memory.output_bytes} tot-mem={total_bytes} events={'rw' if memory.output_bytes else 'r'} "
        f"cmd={session.last_command} user={session.user} redir={redirection(session, [])} "
        f"resp={session.protocol} lib-name={library} lib-ver={version}\n"
    ).encode()
