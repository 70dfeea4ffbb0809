"""Implements `cache.watch`, which streams the changes of cache lines (keys with their values) to a client.

Each watch is one loop that sends its buffered changes and waits for more. A slow client blocks only its own loop.
The events are:

    ready     gives a position in the log; the watch reports all changes after that position
    write     a line was written; delete, expire, evict and invalidate report the removal of a line
    fill      a node read the line and may now cache it
    gap       changes were missed, so the client must read its keys again
    end       this node is stopping or has no leader; over a WebSocket, an error response follows
"""

import asyncio
import re
from collections.abc import AsyncGenerator

import msgspec
from msgspec import Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.errors import from_raft
from mufakat_server.services.base.api.operation import Event

from .answers import Changed, End, Missed, Ready
from .bodies import WatchQuery, key_of
from .local.change_feed import LAST_NUMBER, Change, Gap, Position, Watcher
from .local.parts import local_cache
from .replica import replica_of
from .replicated.directory import Directory, State

EVENTS_PER_WRITE_MAX = 200
#: Delay before a failed ReadIndex round is retried.
RETRY_S = 1.0

_POSITION = re.compile(r"(\d{1,19})(?:-(\d{1,19}))?")

#: Names of the events that report a changed line.
CAUSES = ("write", "fill", "delete", "expire", "evict", "invalidate")
EVENTS: dict[str, type[Struct]] = {"ready": Ready, **dict.fromkeys(CAUSES, Changed), "gap": Missed, "end": End}


async def watch_changes(call: Call, query: WatchQuery) -> AsyncGenerator[list[Event]]:
    """Yields batches of events. An empty batch is a heartbeat.

    Raises:
        ApiError: 400 for an invalid query. 429 if this node has too many watchers. 503, after all buffered events,
            if the node is stopping or has no leader.
    """
    context = call.context
    if (query.key is None) == (query.prefix is None):
        raise bad_request("Provide exactly one of `key` and `prefix`.")
    key = None if query.key is None else key_of(context, query.key)
    since = position_of(query.since)
    changes = local_cache(context).changes
    if since is not None:
        await changes.resuming.wait(1)
    watcher = changes.watch(key=key, prefix=query.prefix or "", since=since)
    checking = None
    if changes.is_ahead(watcher):
        checking = asyncio.create_task(_check_position(call, watcher), name="check a watcher's position")
    try:
        if since is None:
            while watcher.ended is None and not await _is_current(call):
                yield []
            changes.begin(watcher)
            await _wait_released(call, watcher.after)
        at = position_text(watcher.after)
        yield [Event("ready", Ready(position=at, node=context.node_id), at)]
        while watcher.has_news or watcher.ended is None:
            if watcher.has_news:
                yield await _next_events(call, watcher)
            else:
                await watcher.wait(call)
                if not watcher.has_news and watcher.ended is None:
                    yield []
        error = from_raft(watcher.ended)
        assert error is not None, "every Raft error maps to an API error"
        yield [Event("end", msgspec.convert({"reason": error.reason}, End))]
        raise error
    finally:
        changes.leave(watcher)
        if checking is not None:
            checking.cancel()


async def _next_events(call: Call, watcher: Watcher) -> list[Event]:
    """Takes changes only when they can be sent at once. Until then they count against `watch_bytes_max`."""
    limit = min(await call.wait_credit(), EVENTS_PER_WRITE_MAX)
    until = watcher.offered
    await _wait_released(call, until)
    await local_cache(call.context).changes.watches.sending.wait(min(watcher.size + 1, limit))
    await call.wait_writable()
    return [event_of(each) for each in watcher.take(limit, until)]


async def _wait_released(call: Call, position: Position) -> None:
    """Waits until no node serves a value from before `position`. A client may react with a read at any node."""
    node, changes = replica_of(call.context), local_cache(call.context).changes
    applied = node.applied_index()
    needed = min(position[0], applied)
    if needed > max(node.released_index(), changes.outlasted_index) and node.closed is None:
        try:
            async with asyncio.timeout(node.removal_unknown_ms() / 1000):
                await node.wait_released(needed)
        except TimeoutError:
            # After this time, a node that lacks one of the applied entries has no lease.
            changes.outlasted_index = max(changes.outlasted_index, applied)


async def _is_current(call: Call) -> bool:
    """Waits until this node has applied all committed entries. Returns False, after a delay, if ReadIndex fails."""
    node = call.node()
    try:
        await node.read_index(call.deadline_ms)
    except RaftError:
        # A stopping node is about to end its watchers, so no delay is needed.
        await asyncio.sleep(RETRY_S if node.closed is None else 0)
        return False
    return True


async def _check_position(call: Call, watcher: Watcher) -> None:
    """Sends a gap if the start position is beyond the end of the log. The watch would otherwise stay silent.

    The check needs a leader, and is retried until there is one. Until then no line changes, so waiting is safe.
    """
    while watcher.ended is None:
        if await _is_current(call):
            local_cache(call.context).changes.check_position(watcher)
            return


def position_of(text: str | None) -> Position | None:
    """Parses `since` into `(log index, change number)`. `124-0` means the first change of log entry 124, and `124`
    means the last change of that entry. Raises `ApiError` (400) if the text is invalid."""
    if text is None:
        return None
    found = _POSITION.fullmatch(text)
    if found is None:
        raise bad_request("`since` must be a version, or the id of an event such as 124-0.")
    index, number = found.groups()
    return (int(index), LAST_NUMBER if number is None else int(number))


def position_text(position: Position) -> str:
    return f"{position[0]}-{position[1]}"


def event_of(items: Change | Gap) -> Event:
    at = position_text(items.position)
    if isinstance(items, Gap):
        return Event("gap", Missed(reason=items.reason, position=at), at)
    transition = items.transition
    changed = Changed(
        key=transition.key,
        version=transition.version_after,
        previous_version=transition.version_before,
        states=_states(transition.after),
        previous_states=_states(transition.before),
    )
    return Event("delete" if transition.cause == "move" else transition.cause, changed, at)


def _states(directory: Directory) -> dict[str, State]:
    return dict(directory.holders)
