"""Implements Redis's `XINFO`."""

from collections.abc import Iterator
from typing import Any

from mufakat_server.services.cache.replicated.layouts import NEVER_ACTIVE, id_text

from ..datatypes.streams import ID_MAX, Group, Pending, Stream, listed
from ..resp.errors import misused_subcommand
from ..resp.numbers import integer
from ..resp.replies import RedisError
from ..staging.changes import StagedChanges
from ..table import Arguments, data
from .stream_groups import no_group

_XINFO = {b"STREAM": -3, b"GROUPS": 3, b"CONSUMERS": 4, b"HELP": 2}


@data("xinfo", -2, (2, 2, 1), subcommands=_XINFO)
def xinfo(staged: StagedChanges, arguments: Arguments) -> Any:
    subcommand = arguments[1].upper()
    if subcommand == b"HELP":
        return [name.decode() for name in _XINFO]
    stream = Stream(staged, arguments[2])
    if not stream.count:
        raise RedisError("ERR no such key")
    if subcommand == b"STREAM":
        return _stream(stream, arguments)
    if subcommand == b"GROUPS":
        return [
            {b"name": each.name, b"consumers": len(each.consumers()), b"pending": each.count(), **_progress(each)}
            for each in stream.groups()
        ]
    group = stream.group(arguments[3])
    if group is None:
        raise no_group(*arguments[2:])
    return [
        {
            b"name": name,
            b"pending": group.count(name),
            b"idle": max(0, staged.wall_ms - seen_ms),
            b"inactive": NEVER_ACTIVE if active_ms == NEVER_ACTIVE else max(0, staged.wall_ms - active_ms),
        }
        for name, (seen_ms, active_ms) in group.consumers().items()
    ]


def _progress(group: Group) -> dict[bytes, Any]:
    return {b"last-delivered-id": id_text(group.last_id), b"entries-read": group.read, b"lag": group.lag()}


def _stream(stream: Stream, arguments: Arguments) -> dict[bytes, Any]:
    words = [word.upper() for word in arguments[3:7]]
    if words not in ([], [b"FULL"]) and (len(words) != 3 or words[:2] != [b"FULL", b"COUNT"]):
        raise misused_subcommand(arguments)
    (start, stop), state = stream.positions(), stream.state
    found: dict[bytes, Any] = {
        b"length": stop - start,
        # Clients require these two fields, which describe Redis's own data structure.
        b"radix-tree-keys": 0,
        b"radix-tree-nodes": 0,
        b"last-generated-id": id_text(state.last_id),
        b"max-deleted-entry-id": id_text(state.deleted_id),
        b"entries-added": state.added,
        b"recorded-first-entry-id": id_text(stream.first_id),
    }
    if not words:
        first, last = (stream.entries(at, at + 1).popitem()[1] if start < stop else None for at in (start, stop - 1))
        return {**found, b"groups": len(stream.groups()), b"first-entry": first, b"last-entry": last}
    count = integer(arguments[5]) if len(words) == 3 else -1
    count = 10 if count < 0 else count or ID_MAX
    entries = [*stream.entries(start, min(stop, start + count)).values()]
    return {**found, b"entries": entries, b"groups": [_group(group, count) for group in stream.groups()]}


def _group(group: Group, count: int) -> dict[bytes, Any]:
    def pending(consumer: bytes | None) -> Iterator[tuple[bytes, Pending]]:
        return listed(group.stream.staged, group.pending(count=count, consumer=consumer))

    consumers = [
        {
            b"name": name,
            b"seen-time": seen_ms,
            b"active-time": active_ms,
            b"pel-count": group.count(name),
            b"pending": [[text, each.delivered_ms, each.deliveries] for text, each in pending(name)],
        }
        for name, (seen_ms, active_ms) in group.consumers().items()
    ]
    return {
        b"name": group.name,
        **_progress(group),
        b"pel-count": group.count(),
        b"pending": [[text, each.consumer, each.delivered_ms, each.deliveries] for text, each in pending(None)],
        b"consumers": consumers,
    }
