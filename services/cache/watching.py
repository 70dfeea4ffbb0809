"""Changes of lines, told as they come: `cache.watch`.

The rule of this file: one watch is one loop that words what waits for it, tells it, and waits for more. Only that
loop waits for its client.

    ready     from behind this position on changes are told
    write     or fill, delete, expire, evict, invalidate: a line changed
    gap       changes are missing: read anew what matters
    end       ask another node: this one stops or has no leader, as the refusal behind it tells a stream
"""

import asyncio
import re
from collections.abc import AsyncGenerator

import msgspec
from msgspec import Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.raft.errors import RaftError
from mufakat_server.services.api.call import Call
from mufakat_server.services.api.errors import from_raft
from mufakat_server.services.api.operation import Event
from mufakat_server.services.cache.answers import Changed, End, Missed, Ready
from mufakat_server.services.cache.bodies import WatchQuery, key_of
from mufakat_server.services.cache.local.changes import (
    EVENTS_PER_SLICE_MAX,
    LAST_NUMBER,
    Change,
    Changes,
    Gap,
    Position,
    Watcher,
)
from mufakat_server.services.cache.replicated.directory import Directory, State

#: Silence after which it is said that nothing happened.
HEARTBEAT_SECONDS = 10.0
#: Events that are told at one time.
EVENTS_PER_WRITE_MAX = 200
#: Pause before a leader is looked for again.
RETRY_S = 1.0

_POSITION = re.compile(r"(\d{1,19})(?:-(\d{1,19}))?")

#: What each event tells, by its name.
CAUSES = ("write", "fill", "delete", "expire", "evict", "invalidate")
EVENTS: dict[str, type[Struct]] = {"ready": Ready, **dict.fromkeys(CAUSES, Changed), "gap": Missed, "end": End}


async def watch_changes(call: Call, asked: WatchQuery) -> AsyncGenerator[list[Event], None]:
    """See `services.api.operation`.

    Raises:
        ApiError: 400; 429, too many watch at this node; 503, the node stops or has no leader, and everything was told
            before.
    """
    context = call.context
    if (asked.key is None) == (asked.prefix is None):
        raise bad_request("Give what to watch, as either `key` or `prefix`.")
    key = None if asked.key is None else key_of(context, asked.key)
    since = position_of(asked.since)
    changes = context.parts[Changes]
    # To look through the history takes a millisecond, and many may connect anew at once.
    await changes.turns.wait(0 if since is None else EVENTS_PER_SLICE_MAX)
    watcher = changes.watch(key=key, prefix=asked.prefix or "", since=since)
    checking = None
    if changes.is_ahead(watcher):
        checking = asyncio.create_task(_check_position(call, watcher), name="check a watcher's position")
    try:
        if since is None:
            while watcher.ended is None and not await _is_current(call):
                yield []
            changes.begin(watcher)
        at = position_text(watcher.after)
        yield [Event("ready", Ready(position=at, node=context.node_id), at)]
        while True:
            await changes.turns.wait(min(watcher.size, EVENTS_PER_WRITE_MAX))
            told = watcher.take(EVENTS_PER_WRITE_MAX)
            if told:
                yield [event_of(each) for each in told]
            elif watcher.ended is not None:
                break
            elif not await watcher.wait_news(HEARTBEAT_SECONDS):
                yield []
        refusal = from_raft(watcher.ended)
        assert refusal is not None, "Raft says why"
        yield [Event("end", msgspec.convert({"reason": refusal.reason}, End))]
        raise refusal
    finally:
        changes.leave(watcher)
        if checking is not None:
            checking.cancel()


async def _is_current(call: Call) -> bool:
    """Whether this node has applied all that was committed when it was asked. False, after a while: nobody knows."""
    node = call.node()
    try:
        await node.read_index()
    except RaftError:
        # A node that stops ends its watchers in a moment.
        await asyncio.sleep(RETRY_S if node.closed is None else 0)
        return False
    return True


async def _check_position(call: Call, watcher: Watcher) -> None:
    """Find out whether the position that the client names is yet to come here. The watch stands meanwhile: as long as
    no leader can tell, nothing comes that could be missed."""
    while watcher.ended is None:
        if await _is_current(call):
            call.context.parts[Changes].check_position(watcher)
            return


def position_of(text: str | None) -> Position | None:
    """The position behind which a client wants to go on; a version alone stands for all changes of that entry.

    Raises:
        ApiError: 400.
    """
    if text is None:
        return None
    found = _POSITION.fullmatch(text)
    if found is None:
        raise bad_request("`since` must be a version, or the id of an event such as 124-0.")
    index, number = found.groups()
    return (int(index), LAST_NUMBER if number is None else int(number))


def position_text(position: Position) -> str:
    return f"{position[0]}-{position[1]}"


def event_of(told: Change | Gap) -> Event:
    at = position_text(told.position)
    if isinstance(told, Gap):
        return Event("gap", Missed(reason=told.reason, position=at), at)
    transition = told.transition
    changed = Changed(
        key=transition.key,
        version=transition.version_after,
        previous_version=transition.version_before,
        states=_states(transition.after),
        previous_states=_states(transition.before),
    )
    return Event(transition.cause, changed, at)


def _states(directory: Directory) -> dict[str, State]:
    """By node; who is not named has none of it (I)."""
    return dict(directory.holders)
