"""Applies the commands of schedules, which enqueue a message at each *due time*.

When a due time is reached, the leader proposes a *firing*, which enqueues the message. A firing names the current
revision of its schedule, and is ignored if that revision has changed. Every change, including a firing, creates a new
revision. So if an old and a new leader both fire the same due time, only the first firing has an effect.
"""

from itertools import chain, islice, repeat

from msgspec.structs import replace

from mufakat_server.raft.state_machine import ApplyContext
from mufakat_server.services.base.replicated.command import CommandResult
from mufakat_server.services.base.replicated.versions import OWN_SCHEDULES_SINCE, SKIPPED_RUNS_SINCE

from ..admission.capacity import Capacity
from ..life_cycle.arrivals import details_of, first_with, free
from ..model.commands import Enqueue
from ..model.messages import new_message
from ..model.results import ErrorResult, quota
from ..storage.store import QueueStore
from . import declarations
from .commands import (
    Fire,
    Firing,
    PauseSchedule,
    Prune,
    PruneResult,
    ResumeSchedule,
    Schedule,
    ScheduleResult,
    Unschedule,
    UnscheduleResult,
)
from .state import SCHEDULES_BYTES_MAX, SCHEDULES_MAX, Scheduled, Schedules


def schedule(store: QueueStore, schedules: Schedules, command: Schedule) -> ScheduleResult:
    """Creates or replaces a schedule. If the timing is unchanged, it continues with its next due time."""
    if store.version >= OWN_SCHEDULES_SINCE and (error := name_conflict(schedules, command)) is not None:
        return {**error}
    before = schedules.get(command.name)
    declaration = declarations.declared(before, command, store.time_ms) if command.declared else None
    if command.declared and declaration is None:
        return {"ok": False, "reason": "superseded"}
    after = replace(_redefined(before, command), declaration=declaration)
    if before is not None and after.said == before.said:
        schedules.put(replace(before, declaration=declaration))
        return {"ok": True, "next_ms": before.next_ms}
    error = _check_limits(schedules, before, after)
    if error is not None:
        return {**error}
    schedules.put(replace(after, revision=schedules.new_revision()))
    store.count_source("" if before is None else before.said.queue, -1)
    store.count_source(command.queue, 1)
    return {"ok": True, "next_ms": after.next_ms}


def _redefined(before: Scheduled | None, command: Schedule) -> Scheduled:
    """Returns the schedule with the command's definition. The caller sets its revision and its declaration."""
    if before is not None and _times(before.said) == _times(command):
        return replace(before, said=replace(command, since_ms=before.said.since_ms, next_ms=before.said.next_ms))
    after = Scheduled(command, 0, command.since_ms, command.next_ms)
    if before is not None and command.declared:
        # The old timing may have fired while this command was on its way. The new one must not repeat that time.
        after = replace(after, settled_ms=max(command.since_ms, before.settled_ms))
    return _paused(after) if before is not None and before.is_paused else after


def name_conflict(schedules: Schedules, command: Schedule) -> ErrorResult | None:
    """Returns the error if the command's name belongs to a schedule that the command may not replace."""
    if (before := schedules.get(command.name)) is None:
        return None
    if before.said.queue != command.queue:
        problem = f"The queue `{before.said.queue}` already has a schedule `{command.name}`."
    elif command.declared and not before.said.declared:
        problem = f"The schedule `{command.name}` was made by hand, so a declaration does not replace it."
    else:
        return None
    detail = f"{problem} Choose another name, or unschedule that one first."
    return {"ok": False, "reason": "bad_request", "detail": detail}


def _times(spec: Schedule) -> tuple[str, str, int]:
    return spec.cron, spec.zone, spec.every_ms


def _check_limits(schedules: Schedules, before: Scheduled | None, after: Scheduled) -> ErrorResult | None:
    if before is None and len(schedules) >= SCHEDULES_MAX:
        return quota(f"the cluster allows at most {SCHEDULES_MAX} schedules; delete one with /queue/unschedule")
    grown = after.counted_bytes - (0 if before is None else before.counted_bytes)
    if grown > 0 and schedules.bytes + grown > SCHEDULES_BYTES_MAX:
        return quota(
            f"all schedules together may use at most {SCHEDULES_BYTES_MAX} bytes; use a smaller payload, or delete "
            "schedules with /queue/unschedule"
        )
    return None


def unschedule(store: QueueStore, schedules: Schedules, command: Unschedule) -> UnscheduleResult:
    if (before := schedules.get(command.name)) is not None:
        if command.queue not in ("", before.said.queue):
            return {"ok": True, "deleted": False}
        if command.if_version and command.if_version != before.version:
            return {"ok": False, "reason": "changed"}
        store.count_source(before.said.queue, -1)
    return {"ok": True, "deleted": schedules.remove(command.name)}


def prune(store: QueueStore, schedules: Schedules, context: ApplyContext, command: Prune) -> PruneResult:
    deleted = []
    context.spend(len(command.names))
    for name in command.names:
        if (before := schedules.get(name)) is None or before.declaration is None:
            continue
        if (declaration := declarations.undeclared(before.declaration, context.time_ms)) is None:
            unschedule(store, schedules, Unschedule(name))
            deleted.append(name)
        else:
            schedules.put(replace(before, declaration=declaration))
    return {"ok": True, "names": deleted}


def pause(schedules: Schedules, command: PauseSchedule) -> ScheduleResult:
    before = schedules.get(command.name)
    if before is None or command.queue not in ("", before.said.queue):
        return {"ok": False, "reason": "not_found"}
    if not before.is_paused:
        schedules.put(replace(_paused(before), revision=schedules.new_revision()))
    return {"ok": True}


def _paused(before: Scheduled) -> Scheduled:
    # The leader does not retry a refused run after the pause.
    outcome = "missed" if before.outcome == "refused" else before.outcome
    return replace(before, is_paused=True, next_ms=0, outcome=outcome)


def resume(schedules: Schedules, command: ResumeSchedule) -> ScheduleResult:
    before = schedules.get(command.name)
    if before is None or command.queue not in ("", before.said.queue):
        return {"ok": False, "reason": "not_found"}
    if not before.is_paused:
        return {"ok": True, "next_ms": before.next_ms}
    # If the schedule has changed meanwhile, the leader checks it at once, and so computes its next due time.
    next_ms = command.next_ms if command.revision == before.revision else command.since_ms
    settled_ms, revision = max(before.settled_ms, command.since_ms), schedules.new_revision()
    schedules.put(replace(before, is_paused=False, revision=revision, settled_ms=settled_ms, next_ms=next_ms))
    return {"ok": True, "next_ms": next_ms}


def fire(
    store: QueueStore, capacity: Capacity, schedules: Schedules, context: ApplyContext, command: Fire
) -> CommandResult:
    """Enqueues a message for each due time. If a queue is full, its schedule retries at `command.again_ms`."""
    all_headers = chain(command.headers, repeat(b""))
    for row in command.firings:
        firing = Firing(*row)
        headers = [*islice(all_headers, len(firing.due))]
        before = schedules.get(firing.name)
        if before is not None and before.revision == firing.revision:
            revision = schedules.new_revision()
            after = _fired(store, capacity, context, before, revision, firing, headers, command.again_ms)
            schedules.put(replace(after, is_paused=before.is_paused, declaration=before.declaration))
    context.spend(len(command.firings))
    return {"ok": True}


def _fired(
    store: QueueStore,
    capacity: Capacity,
    context: ApplyContext,
    before: Scheduled,
    revision: int,
    firing: Firing,
    headers: list[bytes],
    again_ms: int,
) -> Scheduled:
    spec, fired, refused = before.said, before.fired, before.refused
    settled_ms, last_ms, outcome, skipped = before.settled_ms, before.last_ms, before.outcome, before.skipped
    fields = (spec.queue, spec.payload, spec.priority, spec.delay_ms, spec.ttl_ms)
    context.spend(len(firing.due))
    for due_ms, due_headers in zip(firing.due, headers, strict=True):
        new = Enqueue(*fields, spec.group, spec.dedup_id, True, due_headers, until_started=spec.until_started)
        details = details_of(new, context.version)
        details_bytes = 0 if details is None else details.counted_bytes
        if spec.dedup_id and first_with(store, spec.queue, spec.dedup_id) is not None:
            outcome, skipped = "skipped", skipped + 1
            # A kept id outlives its queue if its job has moved.
            if context.version >= SKIPPED_RUNS_SINCE and spec.queue in store.queues:
                store.queues[spec.queue].counters.skipped_runs += 1
        elif capacity.check_one(spec.queue, len(spec.payload), details_bytes) is not None:
            refused += not (outcome == "refused" and last_ms == due_ms)
            return Scheduled(spec, revision, settled_ms, again_ms, due_ms, "refused", fired, refused, skipped)
        else:
            capacity.make_room((spec.queue,))
            queue = store.queue(spec.queue)
            if spec.dedup_id:
                free(store, queue, spec.dedup_id)
            store.add_one(context, queue, new_message(queue.name, context.time_ms, *fields[1:], details))
            outcome, fired = "fired", fired + 1
        settled_ms = last_ms = due_ms
    if firing.missed_ms > last_ms:
        last_ms, outcome = firing.missed_ms, "missed"
    return Scheduled(spec, revision, firing.settled_ms, firing.next_ms, last_ms, outcome, fired, refused, skipped)
