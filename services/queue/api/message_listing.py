"""Builds the pages of `queue.peek`, and lists the sources of a dead-letter queue (`queue.sources`)."""

from heapq import nsmallest
from typing import Annotated

from msgspec import UNSET, Meta, Struct

from mufakat_server.common.api_error import bad_request
from mufakat_server.common.names import Name, check_name
from mufakat_server.raft.payload_refs import bytes_of
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.call import Call

from ..local.consuming import try_hold
from ..local.loading import ENVELOPE_BYTES, unreadable_error
from ..local.parts import local_queues
from ..replicated.inspection import queries
from ..replicated.inspection.descriptions import FoundPage, Page, PeekedMessage, StateName
from ..replicated.machine import QueueMachine
from ..replicated.model.limits import LIST_MAX
from ..replicated.storage.preconditions import mark_of
from ..replicated.storage.store import QueueStore
from . import bodies
from .answers import Peeked
from .missing import NoQueue, describe_missing, is_known


class NotPeeked(NoQueue, kw_only=True):
    """The queue does not exist. The other fields are those of an empty page, for clients that poll."""

    queue: str
    state: StateName | None
    messages: list[PeekedMessage]
    next: None = None


class SourcesQuery(Struct, forbid_unknown_fields=True):
    queue: Name
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100


class SourceRow(Struct):
    source: str
    count: int


class Sources(Answer, kw_only=True):
    """The queues with the most dead letters in this queue, largest first. `count` includes those that are delayed or
    in flight. `source_count` is the number of all sources, and `mark` is as in `queue.stats`."""

    sources: list[SourceRow]
    source_count: int
    mark: str


def sources_of(store: QueueStore, query: SourcesQuery) -> Sources:
    found = [(-count, source) for (source, queue), count in store.by_source.items() if queue == query.queue]
    rows = [SourceRow(source, -count) for count, source in nsmallest(query.limit, found)]
    return Sources(sources=rows, source_count=len(found), mark=mark_of(store))


async def page_of(call: Call[QueueMachine], query: bodies.PeekQuery) -> Peeked | NotPeeked:
    """Raises ApiError 400 for an invalid query. Raises like `Call.wait_hold`."""
    while isinstance(page := await _try_page(call, query), int):
        await call.wait_hold(page)
    return page


async def _try_page(call: Call[QueueMachine], query: bodies.PeekQuery) -> Peeked | NotPeeked | int:
    """Returns the page, or the bytes that it needs if the node's budget has no room to read its payloads."""
    name_bytes_max, text = call.context.settings.name_bytes_max, query.search or query.contains
    name = check_name(bodies.queue_of(query), "queue", name_bytes_max, is_new=False)
    if query.search and query.contains:
        raise bad_request("The parameters `search` and `contains` cannot be combined; use only one of them.")
    after, group = bodies.cursor_after(query), bodies.only_group(query.group, name_bytes_max)
    source = bodies.only_source(query.source, name_bytes_max)
    store = (await call.linearizable()).store
    if not is_known(store, name) and (query.msg_id is None or query.queue is not UNSET):
        state = query.state if query.msg_id is None else None
        return NotPeeked(detail=describe_missing(name), queue=name, state=state, messages=[])
    now_ms, wall_ms = call.node().cluster_time_ms(), call.context.host_state.wall_clock.now_ms()

    def find(message_id: str) -> FoundPage | None:
        found = queries.find(store, bodies.message_id_of(message_id), now_ms, wall_ms=wall_ms)
        if found is None or (query.queue is not UNSET and found.queue != name):
            return None
        message = found.messages[0]
        return found if group in ("", message.group) and source in ("", message.source) else None

    if query.msg_id is not None:
        if (found := find(query.msg_id)) is None:
            return Peeked(queue=name, state=None, messages=[], next=None)
        if missing := _hold(call, found.queue, found):
            return missing
        await _load(call, found)
        return Peeked(queue=found.queue, state=found.state, messages=found.messages, next=None)
    found, in_reasons = find(query.search), bool(query.search)
    page = queries.peek(
        store, name, query.state, query.limit, now_ms, after, text,
        wall_ms=wall_ms, group=group, source=source, in_reasons=in_reasons,
    )  # fmt: skip
    if missing := _hold(call, name, page, found or Page()):
        return missing
    await _load(call, page)
    page = queries.matching(page, query.limit, text, in_reasons=in_reasons)
    messages = [each for each in page.messages if each.msg_id != query.search]
    if after is None and found is not None and found.queue == name and _is_in(found.state, query.state):
        await _load(call, found)
        messages = found.messages + messages
    return Peeked(queue=name, state=query.state, messages=messages, next=page.next)


def _is_in(state: StateName, listed: StateName) -> bool:
    return queries.STATES.index(state) in queries.states_named(listed)


def _hold(call: Call[QueueMachine], queue: str, *pages: Page) -> int:
    """Takes the size of the pages from the node's budget. Returns that size if it does not fit, or else 0."""
    size = sum(bytes_of(page.on_disk) for page in pages)
    size += sum(len(each.payload) + ENVELOPE_BYTES for page in pages for each in page.messages)
    # A hold from an earlier attempt may be larger, because it also covers the headers.
    is_held = call.hold is not None and call.hold.size >= size
    return 0 if is_held or try_hold(call, queue, size) else size


async def _load(call: Call[QueueMachine], page: Page) -> None:
    payloads = await local_queues(call.context).loader.load(page.on_disk)
    for message_id, _ in page.on_disk:
        if message_id not in payloads:
            raise unreadable_error(message_id, "This page cannot be shown.")
    page.fill(payloads)
