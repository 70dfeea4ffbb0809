"""Implements Redis's publish/subscribe commands. Subscriber counts include the clients of all nodes."""

import asyncio
from collections.abc import Callable
from typing import Any

from mufakat_server.services.cache.replicated.subscriptions import CHANNEL, PATTERN, SHARD
from mufakat_server.services.cache.request_limits import limits_of

from ..datatypes.containers import matches
from ..parts import local_redis
from ..pubsub.channels import NAMES_PER_TURN, SENTINEL_CHANNELS, check_name, is_local
from ..pubsub.deliveries import KEY_EVENTS_PREFIX
from ..pubsub.tracking_redirect import INVALIDATIONS
from ..resp.errors import misused_subcommand
from ..resp.replies import Push, RedisError, Replies, encode
from ..session import Session
from ..staging.changes import StagedChanges
from ..table import NO_KEYS, Arguments, connection, data

_KINDS = {
    b"subscribe": CHANNEL, b"psubscribe": PATTERN, b"ssubscribe": SHARD, b"unsubscribe": CHANNEL,
    b"punsubscribe": PATTERN, b"sunsubscribe": SHARD, b"publish": CHANNEL, b"spublish": SHARD,
}  # fmt: skip
_PUBSUB = {b"CHANNELS": -2, b"NUMSUB": -2, b"NUMPAT": 2, b"SHARDCHANNELS": -2, b"SHARDNUMSUB": -2, b"HELP": 2}


def _count(session: Session, kind: int) -> int:
    kinds = (SHARD,) if kind == SHARD else (CHANNEL, PATTERN)
    return sum(len(session.subscriptions.get(each, ())) for each in kinds)


async def _in_turns(
    change: Callable[[Session, bytes, Arguments], Replies], session: Session, word: bytes, names: Arguments
) -> Replies:
    """Runs a command with many names as several commands. Returns the confirmations that were not sent yet."""
    replies = change(session, word, names[:NAMES_PER_TURN])
    for at in range(NAMES_PER_TURN, len(names), NAMES_PER_TURN):
        session.output.send(encode(replies, session.protocol))
        await asyncio.sleep(0)
        replies = change(session, word, names[at : at + NAMES_PER_TURN])
    return replies


@connection("subscribe", -2, is_allowed_in_multi=False)
@connection("psubscribe", -2, is_allowed_in_multi=False)
@connection("ssubscribe", -2, is_allowed_in_multi=False)
def subscribe(session: Session, arguments: Arguments) -> Any:
    return _in_turns(_subscribe, session, arguments[0].lower(), arguments[1:])


def _subscribe(session: Session, word: bytes, names: Arguments) -> Replies:
    kind = _KINDS[word]
    for name in names:
        # For patterns, invalidations and keyspace notifications, access is checked per message.
        is_filtered = kind == PATTERN or name == INVALIDATIONS or name.startswith(KEY_EVENTS_PREFIX)
        if not is_filtered and not is_local(kind, name):
            session.call.check_key(name)
    count, known, replies = _count(session, kind), set(names) & session.subscriptions.get(kind, {}).keys(), Replies()
    local_redis(session.call.context).channels.add(session, kind, names)
    for name in names:
        count += name not in known
        known.add(name)
        replies.append(Push([word, name, count]))
    return replies


@connection("unsubscribe", -1, is_allowed_in_multi=False)
@connection("punsubscribe", -1, is_allowed_in_multi=False)
@connection("sunsubscribe", -1, is_allowed_in_multi=False)
def unsubscribe(session: Session, arguments: Arguments) -> Any:
    """Ends the named subscriptions, or all of their kind if the command names none."""
    word = arguments[0].lower()
    kind = _KINDS[word]
    names = arguments[1:] or [*session.subscriptions.get(kind, ())]
    if not names:
        return Push([word, None, _count(session, kind)])
    return _in_turns(_unsubscribe, session, word, names)


def _unsubscribe(session: Session, word: bytes, names: Arguments) -> Replies:
    kind = _KINDS[word]
    count, known, replies = _count(session, kind), set(names) & session.subscriptions.get(kind, {}).keys(), Replies()
    local_redis(session.call.context).channels.remove(session, kind, names)
    for name in names:
        count -= name in known
        known.discard(name)
        replies.append(Push([word, name, count]))
    return replies


@data("publish", 3, NO_KEYS, writes=True)
@data("spublish", 3, NO_KEYS, writes=True)
def publish(staged: StagedChanges, arguments: Arguments) -> Any:
    kind, (channel, payload) = _KINDS[arguments[0].lower()], arguments[1:]
    limits = limits_of(staged.context)
    check_name(channel, limits)
    # A message that fits into an ordinary request body is allowed even if values must be smaller.
    if len(payload) > limits.element_bytes:
        raise RedisError(f"ERR {limits.exceeded('value_bytes', f'the message has {len(payload)} bytes')}")
    if channel in SENTINEL_CHANNELS:
        raise RedisError("ERR this channel belongs to Sentinel, which announces failovers on it; use another channel")
    if staged.call is not None and staged.call.is_limited:
        staged.call.check_key(channel)
    staged.publish((kind, channel, payload))
    return staged.subscribers().count(kind, channel, staged.spend)


@data("pubsub", -2, NO_KEYS, subcommands=_PUBSUB)
def pubsub(staged: StagedChanges, arguments: Arguments) -> Any:
    subcommand, names = arguments[1].upper(), arguments[2:]
    if subcommand == b"HELP":
        return [name.decode() for name in _PUBSUB]
    staged.replica()
    kind = PATTERN if subcommand == b"NUMPAT" else SHARD if b"SHARD" in subcommand else CHANNEL
    tables, prefixes = staged.subscribers().tables(kind), staged.key_prefixes
    if subcommand.endswith(b"NUMSUB"):
        counts: list[bytes | int] = []
        for name in names:
            staged.spend_elements(1)
            counts += name, sum(rows.get(name, 0) for rows in tables if name.startswith(prefixes))
        return counts
    if len(names) > 1:
        raise misused_subcommand(arguments)
    # Copy the names, because the tables can change while `matches` pauses.
    visible = (name for rows in tables for name in tuple(rows) if name.startswith(prefixes))
    found = {name: None for name in visible if matches(staged, names[0] if names else b"*", name)}
    return len(found) if subcommand == b"NUMPAT" else [*found]
