"""Lists the message groups of a queue that have an exception or a hold (`queue.exceptions`)."""

from itertools import islice
from typing import Annotated

from msgspec import UNSET, Meta, Struct

from mufakat_server.common.names import Name
from mufakat_server.services.base.api.answers import Answer

from ..replicated.delivery.views import NO_EXCEPTION, exception_of, held_for_s, listed_groups
from ..replicated.indexes.queue import Queue
from ..replicated.model.limits import LIST_MAX
from ..replicated.storage.preconditions import settings_version
from .bodies import QUEUE_DEFAULT, OnlyGroup


class ExceptionsQuery(Struct, forbid_unknown_fields=True):
    queue: Name = QUEUE_DEFAULT
    after: Annotated[str, Meta(description="the `next` of the previous page")] = ""
    limit: Annotated[int, Meta(ge=1, le=LIST_MAX)] = 100
    group: OnlyGroup = UNSET


class ExceptionRow(Struct):
    """A null limit follows the setting of the queue. `held_for_s` is the rest of a hold, or null."""

    group: str
    concurrency: int | None
    per_second: float | None
    burst: int | None
    paused: bool
    held_for_s: float | None
    settings_version: str


class Exceptions(Answer, kw_only=True):
    """Pass `next` as `after` to get the next page; it is null on the last page. A request with `group` gets that
    group's row even if it has no exception, unless the queue does not exist."""

    exceptions: list[ExceptionRow]
    next: str | None


def exceptions_of(queue: Queue | None, query: ExceptionsQuery, now_ms: int) -> Exceptions:
    if queue is None:
        return Exceptions(exceptions=[], next=None)
    named = listed_groups(queue, query.after) if query.group is UNSET else (query.group,)
    groups, rows = list(islice(named, query.limit + 1)), []
    for group in groups[: query.limit]:
        own, held_s = exception_of(queue, group), held_for_s(queue, group, now_ms)
        # A hold that has ended is forgotten only by the next log entry.
        if held_s is not None or own != NO_EXCEPTION or query.group is not UNSET:
            limits = own.concurrency, own.per_second, own.burst or None
            rows.append(ExceptionRow(group, *limits, own.paused, held_s, settings_version(queue, group)))
    return Exceptions(exceptions=rows, next=groups[-2] if len(groups) > query.limit else None)
