"""What is answered about schedules."""

from msgspec import Raw, Struct

from mufakat_server.common.clock import Moment
from mufakat_server.services.api.answers import Answer
from mufakat_server.services.queue.schedules.commands import Missed
from mufakat_server.services.queue.schedules.state import Outcome


class Scheduled(Answer, kw_only=True):
    """When the next message comes, as the clock there shows it."""

    next_due: Moment | None


class Unscheduled(Answer, kw_only=True):
    """`deleted` is false where there was no such schedule."""

    deleted: bool


class Schedule(Struct, kw_only=True):
    """As it was said, and how it stands."""

    name: str
    queue: str
    payload: Raw
    priority: int
    delay: float
    ttl: float | None
    cron: str | None
    zone: str
    #: Seconds.
    every: float | None
    missed: Missed
    next_due: Moment | None
    #: The last due time that came, and what became of it. `refused`: the queue has no room, and it is tried again.
    last_due: Moment | None
    last_outcome: Outcome | None
    #: Messages that were put in, and due times for which there was no room at first.
    fired_total: int
    refused_total: int


class Schedules(Answer, kw_only=True):
    """Schedules by name; `next` is the `after` of the next page, null at the end."""

    schedules: list[Schedule]
    next: str | None
