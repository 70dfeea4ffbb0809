"""Response structs of the schedule operations."""

from msgspec import Raw, Struct

from mufakat_server.common.clock import Moment
from mufakat_server.services.base.api.answers import Answer

from .commands import Missed
from .state import Outcome


class Scheduled(Answer, kw_only=True):
    """`next_due` is the time of the next message, in the time zone of the schedule."""

    next_due: Moment | None


class Unscheduled(Answer, kw_only=True):
    """`deleted` is false if the schedule did not exist."""

    deleted: bool


class Schedule(Struct, kw_only=True):
    """The definition and the status of a schedule."""

    name: str
    queue: str
    payload: Raw
    priority: int
    delay: float
    ttl: float | None
    group: str | None
    dedup_id: str | None
    cron: str | None
    zone: str
    #: Interval in seconds.
    every: float | None
    missed: Missed
    next_due: Moment | None
    #: The last due time and its outcome. `refused` means that the queue is full and the leader will retry.
    #: `skipped` means that an earlier message still reserved the `dedup_id`.
    last_due: Moment | None
    last_outcome: Outcome | None
    #: Number of messages that the schedule has enqueued.
    fired_total: int
    #: Number of due times at which the queue was full. Retries are not counted.
    refused_total: int
    #: Number of due times that were skipped because of the `dedup_id`.
    skipped_total: int


class Schedules(Answer, kw_only=True):
    """The schedules, sorted by name. Pass `next` as `after` to get the next page; it is null on the last page."""

    schedules: list[Schedule]
    next: str | None
