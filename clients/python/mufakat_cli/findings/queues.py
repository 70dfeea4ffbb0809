"""Finds jobs that do not finish, and dead letters."""

from collections.abc import Iterable, Iterator
from itertools import filterfalse
from shlex import quote

from msgspec import Struct

from ..output import seconds
from ..queue.limits import details_command, in_words
from ..queue.rows import QueueRow
from .finding import Finding

#: A queue with at least this many dead letters is reported.
DEAD_LETTERS_MANY = 100
#: Dead letters that use more than this share of their space are reported, as by `MufakatDeadLettersFull`.
DEAD_LETTERS_SHARE = 0.5
#: A delivery of this age is reported. The alert `MufakatJobRunsLong` has the same threshold.
LONG_JOB_SECONDS = 3_600.0
#: A job that has been snoozed or held this long is reported, as by `MufakatJobSnoozedLong`.
LONG_SNOOZE_SECONDS = 3_600.0
#: A schedule that skips runs is reported if a message of its queue is this old, as by `MufakatScheduleBlocked`.
BLOCKED_SCHEDULE_SECONDS = 900.0
#: A declared schedule is reported if no worker has declared it for this time. Workers do that every two minutes.
UNDECLARED_SECONDS = 600.0
#: A message of this age is reported if a delivery limit holds it back, as by `MufakatQueueLimited`.
LIMITED_SECONDS = 600.0


class ScheduleRow(Struct, frozen=True):
    """A row of `queue.schedules`."""

    name: str
    queue: str
    last_outcome: str | None
    paused: bool = False
    declared_age_s: float | None = None


def long_jobs(queues: Iterable[QueueRow]) -> Iterator[Finding]:
    for queue in queues:
        if (running_s := queue.oldest_running_s or 0) >= LONG_JOB_SECONDS:
            name = queue.queue
            what = f"A job of the queue `{name}` has been running for {seconds(running_s)}."
            yield Finding(what, _hung_job_advice(name), (name,))


def long_snoozes(queues: Iterable[QueueRow]) -> Iterator[Finding]:
    for queue in queues:
        if (snoozed_s := queue.longest_snoozed_s or 0) >= LONG_SNOOZE_SECONDS:
            name, message_id = queue.queue, queue.longest_snoozed_id
            what = f"Message {message_id} of the queue `{name}` has been snoozed or held for {seconds(snoozed_s)}."
            advice = (
                f"See `mufakat queue peek {quote(name)} --id {message_id}`. Fix what the job waits for, or remove it "
                f"with `mufakat queue cancel {message_id}`."
            )
            yield Finding(what, advice, (name,))


def limited_queues(queues: Iterable[QueueRow]) -> Iterator[Finding]:
    for queue in queues:
        # An operator pauses a queue in order to keep its messages waiting.
        if (limit := queue.limit) and limit != "paused" and (age_s := queue.oldest_age_s or 0) >= LIMITED_SECONDS:
            name = queue.queue
            what = f"A message of the queue `{name}` has waited for {seconds(age_s)}."
            yield Finding(what, _limit_advice(name, limit), (name,))


def _limit_advice(queue: str, limit: str) -> str:
    details = f"`mufakat queue {details_command(limit)} {quote(queue)}`"
    return f"Deliveries are held back by {in_words(limit)}, so more workers do not help. See {details}."


def blocked_schedules(schedules: Iterable[ScheduleRow], queues: Iterable[QueueRow]) -> Iterator[Finding]:
    by_name = {queue.queue: queue for queue in queues}
    for schedule in schedules:
        name = schedule.queue
        if schedule.last_outcome != "skipped" or schedule.paused or name not in by_name:
            continue
        queue = by_name[name]
        what = f"The schedule `{schedule.name}` skips its runs, because an earlier run is unfinished."
        if (queue.oldest_running_s or 0) >= BLOCKED_SCHEDULE_SECONDS:
            yield Finding(what, _hung_job_advice(name), (schedule.name, name))
        elif (queue.oldest_age_s or 0) >= BLOCKED_SCHEDULE_SECONDS:
            limit = queue.limit
            advice = _limit_advice(name, limit) if limit else f"Start more workers for the queue `{name}`."
            yield Finding(what, advice, (schedule.name, name))


def undeclared_schedules(schedules: Iterable[ScheduleRow]) -> Iterator[Finding]:
    for schedule in schedules:
        if not schedule.paused and (age_s := schedule.declared_age_s or 0) >= UNDECLARED_SECONDS:
            name, queue = schedule.name, schedule.queue
            what = f"No worker has declared the schedule `{name}` for {seconds(age_s)}, but it still sends messages."
            advice = (
                f"Start the workers of the queue `{queue}`, or look for a refused declaration in their log. If the "
                "schedule has left their code, it is deleted after they have run for an hour, or now with "
                f"`mufakat queue unschedule {quote(name)}`."
            )
            yield Finding(what, advice, (name, queue))


def _hung_job_advice(queue: str) -> str:
    return f"If the job hangs, restart its worker: `mufakat queue peek {quote(queue)} --state in_flight` names it."


def full_of_dead_letters(queues: Iterable[QueueRow]) -> Iterator[Finding]:
    for queue in filter(_is_filling_with_dead_letters, queues):
        name, share = queue.queue, queue.dead_fullness
        effect = "so it refuses sends" if share > 1 else "and it refuses sends above 100%"
        what = f"The dead letters of the queue `{name}` use {share:.0%} of their space, {effect}."
        names = [name]
        remedies: list[str] = []
        if queue.dead:
            remedies += f"redrive {quote(name)}", f"purge {quote(name)} --state dead"
        if queue.dead_elsewhere:
            names.append(other := queue.settings.dead_letter_queue or "")
            remedies += f"move {quote(other)}", f"purge {quote(other)}"
        commands = " or ".join(f"`mufakat queue {each}`" for each in remedies)
        yield Finding(what, f"Fix the consumer. Then requeue or remove them: {commands}.", tuple(names))


def _is_filling_with_dead_letters(queue: QueueRow) -> bool:
    return queue.dead_fullness > DEAD_LETTERS_SHARE


def dead_letters(queues: Iterable[QueueRow]) -> Iterator[Finding]:
    for queue in filterfalse(_is_filling_with_dead_letters, queues):
        if queue.dead >= DEAD_LETTERS_MANY:
            name = queue.queue
            what = f"The queue `{name}` has {queue.dead} dead letters (messages that are no longer retried)."
            look = f"`mufakat queue peek {quote(name)} --state dead` shows them"
            yield Finding(what, f"{look}, and `mufakat queue redrive {quote(name)}` requeues them.", (name,))
        if queue.dead_elsewhere >= DEAD_LETTERS_MANY:
            other = queue.settings.dead_letter_queue or ""
            what = f"The queue `{queue.queue}` has {queue.dead_elsewhere} dead letters in `{other}`."
            look = f"`mufakat queue peek {quote(other)}` shows them"
            advice = f"{look}, and `mufakat queue move {quote(other)}` sends them back."
            yield Finding(what, advice, (queue.queue, other))
