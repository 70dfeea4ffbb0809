"""Implements the commands that Sentinel clients use to find a node: `SENTINEL`, `ROLE` and subscriptions."""

from collections.abc import Callable
from typing import Any

from mufakat_server.services.redis.channels import Channels, check_channels, check_patterns
from mufakat_server.services.redis.replies import Push, RedisError, Replies
from mufakat_server.services.redis.sentinel import Sentinel, run_id
from mufakat_server.services.redis.session import Session
from mufakat_server.services.redis.table import Arguments, connection


@connection("sentinel", -2, is_queued=False)
def ask_sentinel(session: Session, arguments: Arguments) -> Any:
    sentinel, reached = session.call.context.parts[Sentinel], session.reached
    sentinel.look()
    subcommand = arguments[1].upper()
    if len(arguments) == 2:
        if subcommand == b"MASTERS":
            return [sentinel.master_row(name, reached) for name in sentinel.names]
        if subcommand == b"MYID":
            return run_id(sentinel.node_id)
    elif len(arguments) == 3:
        name = arguments[2].decode("utf-8", "replace")
        if subcommand == b"GET-MASTER-ADDR-BY-NAME":
            master = sentinel.master(name, reached)
            return None if master is None else [master.host.encode(), b"%d" % master.port]
        if subcommand == b"MASTER":
            return sentinel.master_row(name, reached)
        if subcommand in (b"REPLICAS", b"SLAVES"):
            return sentinel.replica_rows(name, reached)
        if subcommand == b"SENTINELS":
            return sentinel.sentinel_rows(reached)
        if subcommand == b"CKQUORUM":
            if sentinel.master(name, reached) is None:
                raise RedisError("NOQUORUM no node is known to be available")
            return "OK a node is available. Quorum and failover authorization can be reached"
    raise RedisError(
        "ERR SENTINEL supports only GET-MASTER-ADDR-BY-NAME, MASTER, MASTERS, REPLICAS, SENTINELS, CKQUORUM and "
        "MYID; the nodes elect their leader automatically"
    )


@connection("role", 1)
def role(session: Session, arguments: Arguments) -> Any:
    sentinel = session.call.context.parts[Sentinel]
    offset = session.call.node().status().applied_index
    if sentinel.serves():
        return [b"master", offset, []]
    master = sentinel.master("", session.reached)
    if master is None:
        return [b"slave", b"", 0, b"connect", offset]
    return [b"slave", master.host.encode(), master.port, b"connected", offset]


@connection("subscribe", -2, is_queued=False)
def subscribe(session: Session, arguments: Arguments) -> Any:
    check_channels(arguments[1:])
    session.call.context.parts[Channels].join(session)
    return _each(session, arguments, session.channels.add)


@connection("psubscribe", -2, is_queued=False)
def psubscribe(session: Session, arguments: Arguments) -> Any:
    check_patterns([*session.patterns.union(arguments[1:])])
    session.call.context.parts[Channels].join(session)
    return _each(session, arguments, session.patterns.add)


@connection("unsubscribe", -1, is_queued=False)
def unsubscribe(session: Session, arguments: Arguments) -> Any:
    return _end(session, arguments, session.channels)


@connection("punsubscribe", -1, is_queued=False)
def punsubscribe(session: Session, arguments: Arguments) -> Any:
    return _end(session, arguments, session.patterns)


def _end(session: Session, arguments: Arguments, subscribed: set[bytes]) -> Replies:
    """Unsubscribes from the given channels or patterns, or from all if the command names none."""
    named = arguments[1:] or sorted(subscribed)
    if not named:
        return Replies([Push([arguments[0].lower(), None, _count(session)])])
    replies = _each(session, [arguments[0], *named], subscribed.discard)
    if not _count(session):
        session.call.context.parts[Channels].leave(session)
    return replies


def _each(session: Session, arguments: Arguments, do: Callable[[bytes], None]) -> Replies:
    """Calls `do` for each channel. Returns one reply per channel, with the number of subscriptions after the call."""
    replies = Replies()
    for name in arguments[1:]:
        do(name)
        replies.append(Push([arguments[0].lower(), name, _count(session)]))
    return replies


def _count(session: Session) -> int:
    return len(session.channels) + len(session.patterns)
