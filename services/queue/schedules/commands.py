"""What can be said of schedules: messages that are put in again and again. Pure data: the meaning is in `firing`, the
rules are those of `commands`.

The machine knows neither zones nor cron expressions, and cluster time is not the time of day. So whoever proposes
works out the times, by the wall clock, in milliseconds since 1970.
"""

from typing import ClassVar, Literal, NamedTuple

from msgspec import Struct

#: Which of the due times have a message that passed while nobody could put one in.
Missed = Literal["none", "last", "all"]


class Schedule(Struct, frozen=True):
    """Put a message in at each due time. It takes the place of the schedule of that name."""

    OP: ClassVar[str] = "schedule"
    SINCE: ClassVar[int] = 7
    name: str
    #: These are the fields of an `Enqueue`.
    queue: str
    payload: bytes
    priority: int
    delay_ms: int
    ttl_ms: int
    #: When it is due: a cron expression in a zone, or an interval. The machine only keeps them.
    cron: str
    zone: str
    every_ms: int
    missed: Missed
    #: Due times are later than this, and that is the first of them.
    since_ms: int
    next_ms: int


class Unschedule(Struct, frozen=True):
    """Forget a schedule. The messages that it put in stay."""

    OP: ClassVar[str] = "unschedule"
    SINCE: ClassVar[int] = 7
    name: str


class Firing(NamedTuple):
    """What has come for one schedule."""

    name: str
    #: Of the schedule for which this was worked out. It is another one after each change, this one included.
    revision: int
    #: The due times that have a message now, oldest first.
    due: tuple[int, ...]
    #: The last of the times that were missed and have none; 0: there are none.
    missed_ms: int
    #: All times up to this one are settled then,
    settled_ms: int
    #: and this is when to look at it next; 0: never.
    next_ms: int


class Fire(Struct, frozen=True):
    """Due times of schedules have come."""

    OP: ClassVar[str] = "fire"
    SINCE: ClassVar[int] = 7
    #: The fields of a `Firing` each.
    firings: tuple[Firing, ...]
    #: When to try again where there is no room for a message.
    again_ms: int
