"""Log commands for schedules, which enqueue a message at each *due time*.

The state machine has no wall clock and does not evaluate time zones or cron expressions. So the proposing node
computes all due times, as Unix time in milliseconds. The rules of `Command` apply here.
"""

from typing import ClassVar, Literal, NamedTuple

from mufakat_server.services.base.replicated.command import Command, CommandResult, Description

#: Due times can be missed, for example during an outage. This selects which of them still produce a message.
Missed = Literal["none", "last", "all"]


class ScheduleResult(CommandResult, total=False):
    #: The next due time, as Unix time in milliseconds. 0 means never.
    next_ms: int


class UnscheduleResult(CommandResult, total=False):
    #: False if the schedule did not exist.
    deleted: bool


class PruneResult(CommandResult):
    #: The deleted schedules.
    names: list[str]


class Schedule(Command[ScheduleResult], frozen=True):
    """Creates a schedule, or replaces the schedule with the same name. From log version `OWN_SCHEDULES_SINCE` on, it
    is refused if that schedule belongs to another queue."""

    OP = "schedule"
    DESCRIPTION = Description("queue.schedule", "name")
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"group": 9, "dedup_id": 9, "until_started": 21, "declared": 27}
    name: str
    #: The fields of the message; see `Enqueue`.
    queue: str
    payload: bytes
    priority: int
    delay_ms: int
    ttl_ms: int
    #: The timing: a cron expression in a time zone, or an interval. The state machine only stores these fields.
    cron: str
    zone: str
    every_ms: int
    missed: Missed
    #: The start of the schedule, and the first due time after the start.
    since_ms: int
    next_ms: int
    #: More fields of the message. Their `until_done` is always true.
    group: str = ""
    dedup_id: str = ""
    until_started: bool = False
    #: True if a worker declares the schedule (`declarations`). It is refused if a schedule that is not declared has
    #: the name.
    declared: bool = False


class Unschedule(Command[UnscheduleResult], frozen=True):
    """Deletes a schedule. Messages that it has already enqueued remain."""

    OP = "unschedule"
    DESCRIPTION = Description("queue.unschedule", "name")
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"if_version": 22, "queue": 23}
    name: str
    #: If not empty, the `Scheduled.version` that an existing schedule must have.
    if_version: str = ""
    #: If not empty, a schedule of another queue counts as missing.
    queue: str = ""


class PauseSchedule(Command[ScheduleResult], frozen=True):
    """Stops a schedule until `ResumeSchedule`, even if its definition changes."""

    OP = "pause_schedule"
    DESCRIPTION = Description("queue.schedule.pause", "name")
    SINCE = 27
    name: str
    #: See `Unschedule.queue`.
    queue: str


class ResumeSchedule(Command[ScheduleResult], frozen=True):
    """Continues a paused schedule. It skips the due times up to `since_ms`."""

    OP = "resume_schedule"
    DESCRIPTION = Description("queue.schedule.resume", "name")
    SINCE = 27
    name: str
    #: See `Unschedule.queue`.
    queue: str
    since_ms: int = 0
    #: The first due time after `since_ms`, and the revision of the schedule for which it was computed.
    next_ms: int = 0
    revision: int = 0


class Prune(Command[PruneResult], frozen=True):
    """Reports that a worker runs, and does not declare these schedules of its queues (`declarations`)."""

    OP = "prune"
    DESCRIPTION = Description("queue.schedule.prune", "names")
    SINCE = 27
    names: tuple[str, ...]


class Firing(NamedTuple):
    """The due times that one schedule has reached, and the point from which the schedule continues."""

    name: str
    #: The schedule's revision that the leader saw. The firing is ignored if the schedule now has another revision.
    revision: int
    #: The due times that produce a message now, oldest first.
    due: tuple[int, ...]
    #: The last missed due time that produces no message, or 0.
    missed_ms: int
    #: After this firing, all due times up to this time are settled (fired or skipped).
    settled_ms: int
    #: The time at which the leader next checks the schedule. 0 means never.
    next_ms: int


class Fire(Command[CommandResult], frozen=True):
    """Enqueues the messages of the schedules that are due."""

    OP = "fire"
    DESCRIPTION = Description("queue.run_schedule", "firings")
    SINCE = 7
    FIELDS_SINCE: ClassVar = {"headers": 11}
    #: After decoding, each item is a plain sequence with the fields of a `Firing`.
    firings: tuple[Firing, ...]
    #: The time of the retry if a queue is full.
    again_ms: int
    #: The headers of the messages: one JSON object for each due time of each firing, in order. Empty means none.
    headers: tuple[bytes, ...] = ()
