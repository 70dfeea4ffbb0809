"""Implements `XREAD` and `XREADGROUP`, which read several streams and can wait for new entries.

They return fewer entries than requested if the reply would exceed a request limit.
"""

from dataclasses import dataclass
from functools import partial
from typing import Any

from mufakat_server.services.cache.replicated.layouts import STREAM, id_text

from ..blocking import blocks
from ..client_state.waiters import Demand, Wait
from ..datatypes.containers import ReplyRoom
from ..datatypes.streams import (
    ID_MAX,
    Group,
    Pending,
    Stream,
    count_after,
    count_unread,
    entry_of,
    has_consumer,
    id_of,
)
from ..resp.errors import syntax_error, text_of
from ..resp.numbers import check_option_count, integer
from ..resp.replies import NO_ARRAY, ByStream, RedisError
from ..staging.changes import StagedChanges
from ..staging.intents import room_for_deliveries
from ..staging.pacing import paced
from ..table import NO_KEYS, Arguments, data


@dataclass(slots=True)
class _Options:
    keys: Arguments
    ids: Arguments
    count: int = ID_MAX
    timeout_ms: int | None = None
    group: bytes | None = None
    consumer: bytes = b""
    acknowledges: bool = True


def _options(arguments: Arguments) -> _Options:
    name, given, at = arguments[0].upper(), _Options([], []), 1
    while not given.keys:
        check_option_count(at)
        word, left = arguments[at].upper() if at < len(arguments) else b"", len(arguments) - at - 1
        if word in (b"GROUP", b"NOACK") and name == b"XREAD" and (word == b"NOACK" or left > 1):
            raise RedisError(
                f"ERR The {word.decode()} option is only supported by XREADGROUP. You called XREAD instead."
            )
        if word == b"COUNT" and left:
            given.count = max(0, integer(arguments[at + 1])) or ID_MAX
        elif word == b"BLOCK" and left:
            given.timeout_ms = integer(arguments[at + 1], "timeout is not an integer or out of range")
            if given.timeout_ms < 0:
                raise RedisError("ERR timeout is negative")
        elif word == b"GROUP" and left > 1:
            given.group, given.consumer = arguments[at + 1 : at + 3]
        elif word == b"NOACK":
            given.acknowledges = False
        elif word != b"STREAMS" or not left:
            raise syntax_error()
        elif left % 2:
            raise RedisError(
                f"ERR Unbalanced '{name.decode().lower()}' list of streams: for each stream key an ID or "
                f"'{'$' if name == b'XREAD' else '>'}' must be specified."
            )
        else:
            given.keys, given.ids = arguments[at + 1 : -left // 2], arguments[-left // 2 :]
        at += 3 if word == b"GROUP" else 1 if word == b"NOACK" else 2
    if name == b"XREADGROUP" and given.group is None:
        raise RedisError("ERR Missing GROUP option for XREADGROUP")
    return given


def _after(staged: StagedChanges, key: bytes, word: bytes) -> int:
    if word == b">":
        raise RedisError(
            "ERR The > ID can be specified only when calling XREADGROUP using the GROUP <group> <consumer> option."
        )
    if word == b"+":
        # Any entry will do, as long as it is the last one.
        return 0
    return Stream(staged, key).state.last_id if word == b"$" else id_of(word)


def _wait(staged: StagedChanges, arguments: Arguments) -> Wait | None:
    given = _options(arguments)
    if given.timeout_ms is None or (given.group is not None and set(given.ids) != {b">"}):
        return None
    names = [staged.name(key) for key in given.keys]
    if given.group is not None:
        supply = partial(count_unread, given.group)
        # The first attempt creates the consumer, which others must see while it waits.
        is_new = not all(has_consumer(staged.stored(key), given.group, given.consumer) for key in given.keys)
        demands = [Demand(name, STREAM, given.group, supply) for name in names]
        return Wait(arguments, given.timeout_ms, demands, tries_first=is_new)
    if b"$" in given.ids:
        staged.replica()
    # A blocked command runs again when it is woken. Resolve `$` to an id now, or that run would skip the new entries.
    numbers = [_after(staged, key, word) for key, word in zip(given.keys, given.ids, strict=True)]
    # If a key is given twice, wait for entries after the lower of its two ids.
    lowest = dict(sorted(zip(names, numbers, strict=True), reverse=True))
    demands = [Demand(name, STREAM, None, partial(count_after, number), number) for name, number in lowest.items()]
    ids = [word if word == b"+" else id_text(number) for word, number in zip(given.ids, numbers, strict=True)]
    return Wait([*arguments[: -len(ids)], *ids], given.timeout_ms, demands)


@blocks(_wait, "xread")
@data("xread", -4, NO_KEYS)
def xread(staged: StagedChanges, arguments: Arguments) -> Any:
    given, found, room = _options(arguments), ByStream(), ReplyRoom(staged)
    for key, word in zip(given.keys, given.ids, strict=True):
        stream = Stream(staged, key)
        after = stream.last_entry_id - 1 if word == b"+" else _after(staged, key, word)
        if entries := stream.entries_after(after, given.count, room):
            found.append((key, [*entries.values()]))
        else:
            staged.skip(key)
    return found or NO_ARRAY


@blocks(_wait, "xreadgroup")
@data("xreadgroup", -7, NO_KEYS, writes=True)
def xreadgroup(staged: StagedChanges, arguments: Arguments) -> Any:
    given, found, room = _options(arguments), ByStream(), ReplyRoom(staged)
    assert given.group is not None, "the options were checked"
    for key, word in zip(given.keys, given.ids, strict=True):
        group = Stream(staged, key).group(given.group)
        if group is None:
            raise RedisError(
                f"NOGROUP No such key '{text_of(key)}' or consumer group '{text_of(given.group)}' in XREADGROUP with "
                "GROUP option"
            )
        if word in (b"$", b"+"):
            raise RedisError(
                f"ERR The {word.decode()} ID is meaningless in the context of XREADGROUP: you want to read the "
                "history of this consumer by specifying a proper ID, or use the > ID to get new messages. The "
                f"{word.decode()} ID would just return an empty result set."
            )
        if word != b">":
            found.append((key, _deliver_again(group, given, id_of(word), room)))
        elif entries := _deliver(group, given, room):
            found.append((key, entries))
        else:
            staged.skip(key)
    return found or NO_ARRAY


def _deliver(group: Group, given: _Options, room: ReplyRoom) -> list[Any]:
    staged = group.stream.staged
    pending_bytes = group.pending_bytes(given.consumer)
    count = min(given.count, max(1, room_for_deliveries(staged.context) // pending_bytes))
    entries = group.stream.entries_after(group.last_id, count, room, pending_bytes)
    group.touch(given.consumer, delivers=bool(entries), is_active=bool(entries) and given.acknowledges)
    if entries:
        staged.intent.drains = True
        group.advance(paced(staged, entries))
        if given.acknowledges:
            before = dict(group.pending(next(iter(entries)), group.last_id))
            group.assign(dict.fromkeys(paced(staged, entries), Pending(given.consumer, staged.wall_ms, 1)), before)
    return [*entries.values()]


def _deliver_again(group: Group, given: _Options, after: int, room: ReplyRoom) -> list[Any]:
    """Redelivers the consumer's pending entries. An entry that was deleted is returned as its id without fields."""
    staged, again = group.stream.staged, {}
    entries: list[Any] = []
    pending = group.pending(after + 1, count=given.count, consumer=given.consumer)
    for number, each, packed in group.with_entries(pending):
        entry, size = ([id_text(number), NO_ARRAY], 0) if packed is None else entry_of(staged, number, packed)
        if not room.take(size + group.pending_bytes(given.consumer)):
            if entries:
                break
            # An empty list would tell the client that this stream has no pending entries.
            staged.spend_bytes(size)
        entries.append(entry)
        if packed is not None:
            again[number] = Pending(given.consumer, staged.wall_ms, each.deliveries + 1)
    group.touch(given.consumer, delivers=bool(entries))
    # The consumer stays the same, so the new records can stand for the old ones.
    group.assign(again, again)
    return entries
