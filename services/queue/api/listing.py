"""Builds the pages and totals of `/queue/list`, and the pages of `/queue/activity`.

Each request scans all queues, in small slices so that other tasks can run in between.
"""

from collections.abc import Callable, Iterator
from typing import Annotated, Literal

from msgspec import UNSET, Meta, Struct

from mufakat_server.common.settings.tokens import Prefixes, narrowed
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.call import Call
from mufakat_server.services.base.api.ranking import Cursor, first_after, format_cursor, parse_cursor

from ..replicated.admission.capacity import unset_max_bytes
from ..replicated.indexes.queue import Queue
from ..replicated.inspection import queries
from ..replicated.machine import QueueMachine
from ..replicated.model.limits import DELIVERY_BYTES_MAX, LIST_MAX
from ..replicated.model.messages import ENDLESS_MS
from ..replicated.model.settings import labels_bytes
from ..replicated.storage.store import QueueStore
from .answers import ActivityPage, ActivityRow, Listed, Totals

#: Number of queues in one slice of the scan.
SLICE_SIZE = 200
#: Number of queues in one page of `/queue/activity`.
ACTIVITY_ROWS_MAX = 5_000


class ListQuery(Struct, forbid_unknown_fields=True):
    prefix: str = ""
    after: Annotated[str, Meta(description="`next` of the previous page")] = ""
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100
    contains: Annotated[str, Meta(description="text that the name must contain; case-sensitive")] = ""
    sort: Annotated[
        Literal["name", "ready", "in_flight", "delayed", "dead", "dead_letters", "oldest", "running", "bytes"],
        Meta(
            description="by name, by message count in a state or by size (most first), by the oldest ready message, "
            "or by the longest running delivery; `dead_letters` is `dead` plus `dead_elsewhere`"
        ),
    ] = "name"
    totals: Annotated[bool, Meta(description="also return the totals of all matching queues")] = False


class ActivityQuery(Struct, forbid_unknown_fields=True):
    after: Annotated[str, Meta(description="`next` of the previous page")] = ""


#: For each value of `sort`, returns the number by which a queue is sorted, lowest first. Ties are sorted by name.
_NUMBERS: dict[str, Callable[[QueueStore, Queue], int]] = {
    "name": lambda store, queue: 0,
    "ready": lambda store, queue: -queue.ready,
    "in_flight": lambda store, queue: -len(queue.in_flight),
    "delayed": lambda store, queue: -len(queue.delayed),
    "dead": lambda store, queue: -len(queue.dead),
    "dead_letters": lambda store, queue: -queries.dead_letters(store, queue),
    "oldest": lambda store, queue: _oldest_ms(store, queue),
    "running": lambda store, queue: next(iter(queue.running.values()), ENDLESS_MS),
    "bytes": lambda store, queue: -queue.shown_bytes,
}
#: The values of `sort` whose number is a time.
_EARLIEST_FIRST = ("oldest", "running")


async def page_of(call: Call[QueueMachine], query: ListQuery) -> Listed:
    """Returns one page of queues. Raises ApiError 400 if `after` is invalid."""
    is_by_name = query.sort == "name"
    is_most_first = query.sort not in _EARLIEST_FIRST
    after = (0, query.after) if is_by_name else parse_cursor(query.after, is_most_first=is_most_first)
    store = (await call.linearizable()).store
    totals = Totals()
    sort_keys = _sort_keys(store, query, narrowed(call.prefixes, query.prefix), totals)
    first = await first_after(after, sort_keys, query.limit + 1)
    shown = _limit_size(store, first[: query.limit])
    node = call.node()
    max_bytes = unset_max_bytes(node.machine.limits, store.version)
    rows = queries.rows(store, [name for _, name in shown], node.cluster_time_ms(), max_bytes)
    last = shown[-1] if len(first) > len(shown) else None
    return Listed(
        queues=[row async for row in in_slices(rows)],
        next=None if last is None else last[1] if is_by_name else format_cursor(last),
        totals=totals if query.totals else UNSET,
    )


async def activity_of(call: Call[QueueMachine], query: ActivityQuery) -> ActivityPage:
    store = (await call.linearizable()).store
    sort_keys = _sort_keys(store, ListQuery(), call.prefixes, Totals())
    first = await first_after((0, query.after), sort_keys, ACTIVITY_ROWS_MAX + 1)
    names = [name for _, name in first[:ACTIVITY_ROWS_MAX]]
    rows = [
        ActivityRow(name, queue.ready, len(queue.in_flight), queue.counters.enqueued, queue.counters.delivered)
        async for name in in_slices(names)
        if (queue := store.queues.get(name)) is not None
    ]
    return ActivityPage(queues=rows, next=names[-1] if len(first) > len(names) else None)


def _limit_size(store: QueueStore, keys: list[Cursor]) -> list[Cursor]:
    """Shortens the page if the labels of its queues would make the response too large."""
    size = 0
    for number, (_, name) in enumerate(keys):
        if size >= DELIVERY_BYTES_MAX:
            return keys[:number]
        if (queue := store.queues.get(name)) is not None:
            size += labels_bytes(queue.settings.labels)
    return keys


def _sort_keys(store: QueueStore, query: ListQuery, prefixes: Prefixes, totals: Totals) -> Iterator[list[Cursor]]:
    """Yields the sort key and name of each matching queue, in slices. Also adds the queues to `totals`."""
    number_of = _NUMBERS[query.sort]
    queues = list(store.queues.values())
    for begin in range(0, len(queues), SLICE_SIZE):
        found = [
            queue
            for queue in queues[begin : begin + SLICE_SIZE]
            if query.contains in queue.name and queue.name.startswith(prefixes)
        ]
        if query.totals:
            _add(totals, store, found)
        yield [(number_of(store, queue), queue.name) for queue in found]


def _oldest_ms(store: QueueStore, queue: Queue) -> int:
    """Returns the sort key for `oldest`. Queues without a ready message come last."""
    oldest_ms = queries.oldest_ready_ms(store, queue)
    return ENDLESS_MS if oldest_ms is None else oldest_ms


def _add(totals: Totals, store: QueueStore, queues: list[Queue]) -> None:
    totals.queues += len(queues)
    for queue in queues:
        totals.ready += queue.ready
        totals.in_flight += len(queue.in_flight)
        totals.delayed += len(queue.delayed)
        totals.dead += len(queue.dead)
        totals.dead_elsewhere += queries.dead_elsewhere(store, queue)
