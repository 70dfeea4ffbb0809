"""Worst-case log entries of the queue's schedules."""

from msgspec.structs import replace

from bench.costs.entries.case import Case, Group, Ready
from mufakat_server.services.queue.api.declarations import PRUNED_MAX
from mufakat_server.services.queue.local.due_times import SharedTimes
from mufakat_server.services.queue.local.leader.schedules import (
    FIRED_MAX,
    MESSAGES_MAX,
    RETRY_MS,
    due_firings,
    headers_of,
)
from mufakat_server.services.queue.replicated.machine import QueueMachine
from mufakat_server.services.queue.replicated.model.commands import Configure
from mufakat_server.services.queue.replicated.schedules.commands import (
    Fire,
    PauseSchedule,
    Prune,
    ResumeSchedule,
    Schedule,
    Unschedule,
)
from mufakat_server.services.queue.replicated.schedules.state import SCHEDULES_MAX

#: Monday, 2026-12-21T06:30:00Z
NOW_MS = 1_797_834_600_000
MINUTE_MS = 60_000
#: A payload close to the maximum size.
PAYLOAD = b'"%b"' % (b"x" * 1_000_000)


def schedule_of(number: int, queue: str, every_ms: int = MINUTE_MS, payload: bytes = b"1") -> Schedule:
    """Returns a schedule whose messages have a delay and a time to live."""
    name = f"schedule-{number}"
    return Schedule(name, queue, payload, 0, 1_000, MINUTE_MS, "", "UTC", every_ms, "all", NOW_MS, NOW_MS + every_ms)


def full(queues: int, every_ms: int = MINUTE_MS) -> Group:
    """Returns a state with the maximum number of schedules, spread over `queues` queues."""
    group = Group(QueueMachine)
    for number in range(SCHEDULES_MAX):
        group.apply(schedule_of(number, f"queue-{number % queues}", every_ms))
    return group


def firing(group: Group) -> Ready:
    """Builds the first `Fire` command that a leader proposes when all schedules are due."""
    now_ms, machine = NOW_MS + MINUTE_MS, group.machine.inner
    assert isinstance(machine, QueueMachine)
    firings = tuple(due_firings(machine.features.schedules.due(now_ms), now_ms, now_ms, SharedTimes()))
    headers = headers_of(machine.features.schedules.due(now_ms), firings)
    return Ready(group, (Fire(firings, now_ms + RETRY_MS, headers),))


def say_again() -> Ready:
    """The new payload differs only in its last character, so the comparison reads the whole payload."""
    group = full(1)
    group.apply(schedule_of(0, "queue-0", payload=PAYLOAD))
    return Ready(group, (schedule_of(0, "queue-0", payload=PAYLOAD[:-2] + b'y"'),))


def fire_each_into_its_queue() -> Ready:
    return firing(full(FIRED_MAX, MINUTE_MS * FIRED_MAX // MESSAGES_MAX))


def fire_with_groups_and_ids() -> Ready:
    group = Group(QueueMachine)
    for number in range(FIRED_MAX):
        schedule = schedule_of(number, f"queue-{number}.fifo", MINUTE_MS * FIRED_MAX // MESSAGES_MAX)
        group.apply(replace(schedule, group="group", dedup_id="id"))
    return firing(group)


def fire_into_full_queues() -> Ready:
    group = full(FIRED_MAX)
    for number in range(FIRED_MAX):
        group.apply(Configure(f"queue-{number}", max_bytes=1))
    return firing(group)


def pause_and_resume() -> Ready:
    return Ready(full(1), (PauseSchedule("schedule-50000", ""), ResumeSchedule("schedule-50000", "", NOW_MS)))


def prune() -> Ready:
    group, declared = Group(QueueMachine), [schedule_of(number, "queue") for number in range(PRUNED_MAX)]
    for each in declared:
        group.apply(replace(each, declared=True))
    return Ready(group, (Prune(tuple(each.name for each in declared)),))


CASES = (
    Case("say one of 100,000 schedules again with another megabyte", (Schedule,), say_again),
    Case("end one of 100,000 schedules", (Unschedule,), lambda: Ready(full(1), (Unschedule("schedule-50000"),))),
    Case("pause and resume one of 100,000 schedules", (PauseSchedule, ResumeSchedule), pause_and_resume),
    Case("a worker does not declare 250 schedules", (Prune,), prune),
    Case("250 schedules put 500 messages into 250 new queues", (Fire,), fire_each_into_its_queue),
    Case("250 schedules with a group and a dedup_id are due twice", (Fire,), fire_with_groups_and_ids),
    Case("250 schedules find their queues full", (Fire,), fire_into_full_queues),
)
