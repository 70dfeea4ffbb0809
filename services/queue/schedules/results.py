"""The results of the commands for schedules. The rules in `services.queue.replicated.results` apply."""

from mufakat_server.services.base.replicated.command import CommandResult


class ScheduleResult(CommandResult, total=False):
    #: The next due time, as Unix time in milliseconds. 0 means never.
    next_ms: int


class UnscheduleResult(CommandResult, total=False):
    #: False if the schedule did not exist.
    deleted: bool
