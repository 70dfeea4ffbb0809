"""Checks the concurrency limits of one queue against the jobs that the workers have run.

The history contains only what the programs observed. A job *runs* while its function runs, also if it was cancelled.

- Jobs whose deliveries have not timed out never exceed a limit.
- Without faults, an idle worker does not wait while the running jobs leave a place for a waiting job. Each frozen
  worker excuses a wait of one visibility timeout, and may use up one delivery of a job.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field

from tests.simulation.checkers.queue_checker import NEVER_US

#: Without faults, a free place reaches an idle worker within this time.
PROMPT_US = 300_000
#: A worker extends its deliveries after a third of their timeout. So they outlast a freeze by this share of it.
OUTLASTING_SHARE = 0.5


@dataclass(frozen=True, slots=True)
class Rules:
    visibility_us: int
    #: The delay of a failed job.
    retry_us: int
    #: The concurrency of each message group, and of the queue under "". 0 means no limit.
    limits: dict[str, int]


@dataclass(slots=True)
class Job:
    group: str
    #: The times at which the send was confirmed, and at which a cancellation was requested.
    sent_us: int = NEVER_US
    cancelled_us: int = NEVER_US

    @property
    def scopes(self) -> set[str]:
        return {"", self.group}


@dataclass(slots=True)
class Attempt:
    """One call of a worker's function."""

    job: int
    worker: str
    #: The number of the delivery, starting at 1.
    delivery: int
    began_us: int
    ended_us: int = NEVER_US
    has_failed: bool = False
    #: The time at which the worker sent an ack or a nack that succeeded. The delivery was still in flight then.
    confirmed_us: int = 0


@dataclass(slots=True)
class JobHistory:
    rules: Rules
    #: The number of a job is its index.
    jobs: list[Job] = field(default_factory=list)
    #: In the order of their starts.
    attempts: list[Attempt] = field(default_factory=list)
    #: The workers that have connected, each with the time at which it froze, or `NEVER_US`.
    frozen_us: dict[str, int] = field(default_factory=dict)

    def running(self, at_us: int) -> list[Attempt]:
        """Returns the attempts that run at this time, except those of frozen workers."""
        return [each for each in self.attempts if each.began_us <= at_us < self._stopped_us(each)]

    def startable(self, at_us: int) -> list[int]:
        """Returns the waiting jobs that the limits allow at this time. A job of a frozen worker waits again."""
        running, limits = self.running(at_us), self.rules.limits
        taken = Counter(scope for each in running for scope in self.jobs[each.job].scopes)
        waiting = {number for number, job in enumerate(self.jobs) if job.sent_us <= at_us < job.cancelled_us}
        waiting -= {each.job for each in running}
        latest = {each.job: each for each in self.attempts if each.began_us <= at_us}
        for number, attempt in latest.items():
            if attempt.ended_us > at_us:
                continue
            group = self.jobs[number].group
            if not attempt.has_failed:
                waiting.discard(number)
            elif at_us < attempt.ended_us + self.rules.retry_us:
                waiting.discard(number)
                # Only a group with an order waits for a retry.
                taken[group] += bool(group) and limits[group] == 1
        full = {scope for scope, limit in limits.items() if 0 < limit <= taken[scope]}
        return sorted(number for number in waiting if not self.jobs[number].scopes & full)

    def _stopped_us(self, attempt: Attempt) -> int:
        return min(attempt.ended_us, self.frozen_us[attempt.worker])


def judge_with_faults(history: JobHistory) -> str:
    """Returns the first violation, or "". A fault can end any delivery, so only a confirmed one counts."""
    return next(_check_limits(history, [each.confirmed_us for each in history.attempts]), "")


def judge_without_faults(history: JobHistory, end_us: int) -> str:
    """Returns the first violation until `end_us`, or "". All workers have connected before the first job was sent,
    and none has thawed."""
    outlasting_us = round(history.rules.visibility_us * OUTLASTING_SHARE)
    ends_us = [min(each.ended_us, history.frozen_us[each.worker] + outlasting_us) for each in history.attempts]
    frozen = sum(at_us < end_us for at_us in history.frozen_us.values())
    checks = (
        _check_limits(history, ends_us),
        _check_waits(history, frozen, end_us),
        _check_deliveries(history, frozen),
    )
    return next((complaint for check in checks for complaint in check), "")


def _check_limits(history: JobHistory, ends_us: list[int]) -> Iterator[str]:
    """`ends_us` has the time until which each attempt certainly ran, and had not timed out."""
    running: list[tuple[Attempt, int]] = []
    for attempt, end_us in zip(history.attempts, ends_us, strict=True):
        running = [each for each in (*running, (attempt, end_us)) if each[1] > attempt.began_us]
        for scope, limit in history.rules.limits.items():
            together = [each for each, _ in running if scope in history.jobs[each.job].scopes]
            if 0 < limit < len(together):
                yield f"running jobs exceed the concurrency {limit} of {scope or 'the queue'!r}: {together}"


def _check_waits(history: JobHistory, frozen: int, end_us: int) -> Iterator[str]:
    """A frozen worker can get jobs until its first delivery times out, and then keeps the last of them for another
    timeout. So it can cause several waits, which take up to two timeouts together."""
    excused_us, total_us = frozen * history.rules.visibility_us + PROMPT_US, 0
    for began_us, ended_us in _waits(history, end_us):
        wait_us = ended_us - began_us
        total_us += wait_us * (wait_us > PROMPT_US)
        facts = f"from {began_us} for the jobs {history.startable(began_us)}, with {frozen} frozen; {history.rules}"
        if wait_us > excused_us:
            yield f"an idle worker waited although a place was free: {wait_us / 1_000_000} s {facts}"
        if total_us > 2 * excused_us:
            yield f"a frozen worker delays the others repeatedly: {total_us / 1_000_000} s in all, last {facts}"


def _waits(history: JobHistory, end_us: int) -> Iterator[tuple[int, int]]:
    """Yields the intervals in which a worker was idle and a job was allowed to start, but none started."""
    starts_us = {each.began_us for each in history.attempts}
    changes_us = {
        *(at_us for job in history.jobs for at_us in (job.sent_us, job.cancelled_us)),
        *(each.ended_us + later_us for each in history.attempts for later_us in (0, history.rules.retry_us)),
        *history.frozen_us.values(),
    }
    since_us = None
    for at_us in sorted(each for each in starts_us | changes_us if each < end_us):
        busy = {each.worker for each in history.running(at_us)}
        is_any_idle = any(at_us < frozen_us and name not in busy for name, frozen_us in history.frozen_us.items())
        is_waiting = is_any_idle and bool(history.startable(at_us))
        if since_us is not None and (at_us in starts_us or not is_waiting):
            yield since_us, at_us
            since_us = None
        if since_us is None and is_waiting:
            since_us = at_us
    if since_us is not None:
        yield since_us, end_us


def _check_deliveries(history: JobHistory, frozen: int) -> Iterator[str]:
    """Deliveries that never ran bring a job closer to the dead letters."""
    runs: Counter[int] = Counter()
    for attempt in history.attempts:
        runs[attempt.job] += 1
        if (lost := attempt.delivery - runs[attempt.job]) > frozen:
            yield f"a job has lost deliveries that never ran: {lost} with {frozen} frozen, before {attempt}"
