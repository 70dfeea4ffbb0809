"""Describes one message group (`queue.stats`), and lists those with the most ready messages (`queue.groups`)."""

from collections.abc import Iterator
from itertools import islice
from typing import Annotated

from msgspec import UNSET, Meta, Struct, UnsetType
from msgspec.structs import asdict

from mufakat_server.common.names import Name
from mufakat_server.common.yielding import in_slices
from mufakat_server.services.base.api.answers import Answer
from mufakat_server.services.base.api.ranking import BEGINNING, Cursor, first_after

from ..replicated.delivery import group_views, views
from ..replicated.delivery.views import LimitName
from ..replicated.indexes.queue import Queue
from ..replicated.inspection.queries import STATES
from ..replicated.model.limits import LIST_MAX
from ..replicated.model.messages import BURIED, DEAD, DELAYED, IN_FLIGHT, READY, RECORD_STATES, WAITING
from ..replicated.storage import by_group
from ..replicated.storage.preconditions import mark_of, settings_version
from ..replicated.storage.store import QueueStore
from .bodies import QUEUE_DEFAULT

#: Number of groups in one slice of the scan.
SLICE_SIZE = 500
#: The oldest ready message is sought among this many first messages of its group.
OLDEST_CHECKED_MAX = 16


class GroupsQuery(Struct, forbid_unknown_fields=True):
    queue: Name = QUEUE_DEFAULT
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 20


class GroupSettings(Struct):
    """The limits in effect for a message group, from its exception or its queue. 0 means no limit."""

    concurrency: int
    per_second: float
    burst: int
    paused: bool


class GroupState(Struct, kw_only=True):
    """The message counts of one message group by state, and its limits."""

    group: str
    ready: int
    in_flight: int
    delayed: int
    dead: int
    #: Age of the oldest ready message.
    oldest_age_s: float | None
    #: The limit of the group or the queue that holds the ready messages back.
    limited_by: LimitName | None
    #: The rest of the group's hold.
    held_for_s: float | None
    settings: GroupSettings


class GroupStats(GroupState, kw_only=True):
    """The response to a request with `group`. An unknown group is reported as empty; `exists` refers to the queue.
    `settings_version` is that of the group's exception. The last three fields are missing instead of 0 or empty."""

    ok: bool = True
    queue: str
    exists: bool
    mark: str
    settings_version: str
    waiting: int | UnsetType = UNSET
    records: int | UnsetType = UNSET
    records_by_state: dict[str, int] | UnsetType = UNSET


class LargestGroups(Answer, kw_only=True):
    """The message groups with the most ready messages, largest first."""

    groups: list[GroupState]


def stats_of(store: QueueStore, name: str, group: str, now_ms: int) -> GroupStats:
    queue = store.queues.get(name)
    state = _state_of(store, Queue(name) if queue is None else queue, group, now_ms)
    mark, version = mark_of(store), settings_version(queue, group)
    stats = GroupStats(queue=name, exists=queue is not None, mark=mark, settings_version=version, **asdict(state))
    if queue is not None:
        stats.waiting = by_group.count(queue, group, WAITING) or UNSET
        stats.records = sum([by_group.count(queue, group, each) for each in RECORD_STATES]) or UNSET
        stats.records_by_state = records_by_state(queue, group)
    return stats


def records_by_state(queue: Queue | None, group: str = "") -> dict[str, int] | UnsetType:
    """Counts the records of a queue or of its message group. Those of dead letters have no state of their own."""
    if queue is None or not queue.records:
        return UNSET
    counts = {STATES[each]: by_group.count(queue, group, each) for each in RECORD_STATES if each != BURIED}
    return {state: count for state, count in counts.items() if count} or UNSET


async def largest_of(store: QueueStore, query: GroupsQuery, now_ms: int) -> LargestGroups:
    """Scans the groups in slices, because a ranking that is always up to date would slow down each delivery."""
    queue = store.queues.get(query.queue)
    if queue is None:
        return LargestGroups(groups=[])
    first = await first_after(BEGINNING, _sort_keys(queue), query.limit)
    rows = [row async for row in in_slices(_state_of(store, queue, group, now_ms) for _, group in first) if row.ready]
    return LargestGroups(groups=sorted(rows, key=lambda row: (-row.ready, row.group)))


def _sort_keys(queue: Queue) -> Iterator[list[Cursor]]:
    for names in group_views.name_parts(queue):
        for begin in range(0, len(names), SLICE_SIZE):
            yield [(-group_views.ready_count(queue, name), name) for name in names[begin : begin + SLICE_SIZE]]


def _state_of(store: QueueStore, queue: Queue, group: str, now_ms: int) -> GroupState:
    first = (store.messages[each] for each in islice(by_group.ids(queue, group, READY), OLDEST_CHECKED_MAX))
    oldest_ms = min((each.ready_ms for each in first if each.state == READY), default=None)
    ready, limit = by_group.count(queue, group, READY), group_views.limits(queue, group)
    return GroupState(
        group=group,
        ready=ready,
        in_flight=by_group.count(queue, group, IN_FLIGHT),
        delayed=by_group.count(queue, group, DELAYED),
        dead=by_group.count(queue, group, DEAD),
        oldest_age_s=None if oldest_ms is None else max(0, now_ms - oldest_ms) / 1000,
        limited_by=views.limit_on(store.dispatcher, queue, group, now_ms) if ready else None,
        held_for_s=views.held_for_s(queue, group, now_ms),
        settings=GroupSettings(limit.concurrency, limit.per_second, limit.burst, limit.paused),
    )
