"""A naive model of `docs/reference/job-rules.md`. It keeps no count or index, and scans instead.

The rules leave some choices to the state machine: which message is delivered, what fits into `max_bytes`, and how far
one entry gets with a sweep, a cancellation or the verdicts. The model asks an `Observer` for these choices, and
follows only those that the rules allow. Any other change shows up as a difference in a status.
"""

from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass, field
from math import inf
from typing import Any, Protocol

from mufakat_server.services.queue.replicated.model import commands
from mufakat_server.services.queue.replicated.model.jobs import NO_TRACKING, Tracking
from mufakat_server.services.queue.replicated.model.messages import State
from mufakat_server.services.queue.replicated.sweeps.commands import step_of

DAY_MS = 86_400_000
LIVE = ("ready", "delayed", "in_flight")
FAILED = ("dead", "cancelled", "expired", "purged", "failed")
DEFAULTS = {
    "visibility_ms": 30_000, "max_deliveries": 20, "max_messages": inf, "max_bytes": 0, "message_ttl_ms": 0,
    "max_dead": inf, "dead_ttl_ms": 0, "dedup_window_ms": 300_000, "dead_letter_queue": "", "keep_ms": 0,
}  # fmt: skip
#: The highest `max_bytes` that a history can reach.
SMALL_BYTES = 20_000


@dataclass(eq=False)
class Job:
    id: int
    queue: str
    #: A state of messages, or "record", or "gone".
    state: str
    sent_ms: int
    #: The start of the queue's `message_ttl`.
    arrived_ms: float
    keep_ms: int
    #: The state after the end. A dead letter has one while its message exists.
    end: str = ""
    ended_ms: int = 0
    #: The end of the delay, of the visibility timeout or of the record.
    due_ms: int = 0
    expires_ms: int = 0
    started_ms: int | None = None
    has_started: bool = False
    receipt: str = ""
    deliveries: int = 0
    #: The deliveries before the job died, if the rules promise to remember them.
    attempts: int | None = None
    #: The queue in which a forwarded dead letter has failed.
    source: str = ""
    #: A part of the reason of the last failure.
    failure: str | None = None
    progress: bytes = b""
    result: bytes = b""
    result_missing: str = ""
    #: `(queue, dedup_id)` for the kinds `kept` and `until_done`.
    kept_id: tuple[str, str] | None = None
    dedup_id: tuple[str, str] | None = None
    was_requeued: bool = False
    batch: Batch | None = None
    member: str = ""
    #: Only for a final message.
    when: str = ""
    ttl_ms: int = 0
    releases: int = 0
    is_cancelling: bool = False
    #: True if a cancellation of its batch must reach it.
    is_doomed: bool = False
    is_leftover: bool = False
    #: The states of the running purge that includes it.
    purged_in: tuple[str, ...] = ()

    @property
    def shown(self) -> str:
        return self.end or self.state

    @property
    def outcome(self) -> str:
        return "unfinished" if self.shown in LIVE else self.shown

    @property
    def purge_state(self) -> str:
        """The name of its `State`."""
        return self.state if self.state != "record" else "buried" if self.end == "dead" else self.end


@dataclass(eq=False)
class Batch:
    id: int
    name: str
    parent: Batch | None
    opened_ms: int
    active_ms: int
    members: list[Job | Batch] = field(default_factory=list)
    finals: list[Job] = field(default_factory=list)
    queues: set[str] = field(default_factory=set)
    is_closed: bool = False
    was_cancelled: bool = False
    verdict: str = ""
    ended_ms: int = 0

    def lineage(self) -> list[Batch]:
        return [self, *(self.parent.lineage() if self.parent else ())]

    @property
    def is_cancelled(self) -> bool:
        return any(each.was_cancelled for each in self.lineage())

    @property
    def is_busy(self) -> bool:
        return any(each.outcome == "unfinished" for each in self.members)

    @property
    def failed(self) -> int:
        return sum(each.outcome in FAILED for each in self.members)

    @property
    def waiting(self) -> list[Job]:
        return [each for each in self.finals if each.state == "waiting"]

    @property
    def state(self) -> str:
        return self.verdict or ("cancelling" if self.is_cancelled else "running" if self.is_closed else "open")

    @property
    def outcome(self) -> str:
        """The outcome as a member of its parent."""
        if not self.verdict or not all(each.end for each in self.finals):
            return "unfinished"
        if self.verdict == "succeeded":
            return "failed" if any(each.end in FAILED for each in self.finals) else "done"
        return self.verdict


class Observer(Protocol):
    def place_of(self, job: Job) -> tuple[str, str]:
        """Returns the queue and the `Job.state` of the real message."""

    def end_of(self, job: Job) -> str | None:
        """Returns the state of an ended job, or None if nothing remembers it."""

    def is_cancelling(self, job: Job) -> bool: ...

    def progress_of(self, job: Job) -> bytes: ...

    def has_result(self, job: Job) -> bool: ...

    def batch_state(self, batch: Batch) -> str:
        """Returns "" if the batch is forgotten."""

    def has_queue(self, name: str) -> bool: ...

    def sweep_state(self, sweep_id: int) -> str:
        """Returns "running", "ended", or "full" if a limit has ended it."""


class JobsModel:
    def __init__(self, real: Observer) -> None:
        self._real = real
        self.now_ms = 0
        #: The jobs that have a message or a record.
        self.jobs: dict[int, Job] = {}
        self.batches: dict[str, Batch] = {}
        self.settings: dict[str, dict[str, Any]] = {}
        #: The step of each running sweep, and the jobs that it must still reach.
        self.sweeps: dict[int, tuple[Any, dict[Job, str]]] = {}
        #: The ids of the jobs that have ended, and the negated ids of the batches. The caller clears them.
        self.ended: set[int] = set()
        #: How often each rare situation has occurred.
        self.seen: Counter[str] = Counter()
        #: True if the last `follow` has found a message that expired on its way to a consumer.
        self.has_late_expiry = False
        self.last_id = 0
        self._names: list[str] = []
        self._windows: dict[tuple[str, str], tuple[int, int]] = {}

    def there(self, queue: str, *states: str) -> list[Job]:
        jobs = self.jobs.values()
        return [each for each in jobs if each.queue == queue and each.state in states and not each.is_leftover]

    def keep_ms(self, job: Job) -> int:
        return job.keep_ms or self.settings[job.queue]["keep_ms"]

    def _queue(self, name: str) -> dict[str, Any]:
        return self.settings.setdefault(name, {**DEFAULTS})

    # Changes of one job

    def _set(self, job: Job, **changes: Any) -> None:
        outcome, queue, was_over = job.outcome, job.queue, bool(job.end)
        vars(job).update(changes)
        if job.queue != queue or job.purge_state not in job.purged_in:
            job.purged_in = ()
        if job.end and not was_over:
            job.ended_ms, job.is_doomed = self.now_ms, False
            self.ended.add(job.id)
        if job.state == "gone":
            del self.jobs[job.id]
        if job.batch and not job.end:
            for each in job.batch.lineage():
                each.queues.add(job.queue)
        if job.batch and job.outcome != outcome:
            self._touch(job.batch)

    def _touch(self, batch: Batch) -> None:
        for each in batch.lineage():
            each.active_ms = self.now_ms
            if each.verdict and each.is_busy:
                assert each.verdict != "succeeded", "success is final"
                self.seen["reopened" if each is batch else "parent reopened"] += 1
                each.verdict = ""

    def _remove(self, job: Job, why: str) -> None:
        if not job.end and job.state != "in_flight":
            job.started_ms = self.now_ms if why == "done" else None
        end = job.end or ("cancelled" if job.is_cancelling else why)
        if job.state == "record" or job.is_leftover or not self.keep_ms(job):
            self._set(job, state="gone", end=end)
            return
        self.seen[f"record {end}"] += 1
        keep_ms = self.keep_ms(job)
        self._set(job, state="record", end=end, keep_ms=keep_ms, due_ms=self.now_ms + keep_ms)

    def _die(self, job: Job, reason: str) -> None:
        if not job.end:
            job.started_ms = job.started_ms if job.state == "in_flight" else None
            job.failure, job.attempts = reason, job.deliveries if self.keep_ms(job) else None
        name = self.settings[job.queue]["dead_letter_queue"]
        if name == job.queue or name not in self.settings:
            self._set(job, state="dead", end="dead", arrived_ms=self.now_ms)
        elif self._is_limited(name) and self._real.place_of(job)[0] != name:
            self.seen["full dead-letter queue"] += 1
            self._set(job, state="dead", end="dead", arrived_ms=self.now_ms)
        else:
            self.seen["forwarded again" if job.end else "forwarded"] += 1
            vars(job).update(source=job.queue, failure=reason, expires_ms=0, ended_ms=self.now_ms)
            self._requeue(job, name, state="ready", end="dead")

    def _requeue(self, job: Job, queue: str, **changes: Any) -> None:
        keep_ms = job.keep_ms if queue == job.queue else self.keep_ms(job)
        fresh = {"deliveries": 0, "arrived_ms": self.now_ms, "was_requeued": True}
        self._set(job, queue=queue, keep_ms=keep_ms, **fresh, **changes)

    def _revive(self, job: Job, queue: str) -> None:
        """Makes a job live after a move or a redrive."""
        state = "waiting" if job.when and not job.releases else "ready"
        self.seen["waits again"] += state == "waiting"
        self.seen["released final runs again"] += bool(job.releases and job.end)
        if job.end:
            job.expires_ms, job.has_started = 0, False
        sent_ms = job.sent_ms if queue == job.queue else self.now_ms
        self._requeue(job, queue, state=state, end="", source="", failure=None, sent_ms=sent_ms)

    def _is_limited(self, queue: str) -> bool:
        return self.settings[queue]["max_messages"] < 100 or self._has_few_bytes(queue)

    def _has_few_bytes(self, queue: str) -> bool:
        return 0 < self.settings[queue]["max_bytes"] <= SMALL_BYTES

    def _is_expired(self, job: Job) -> bool:
        if job.state in ("waiting", "record"):
            return False
        if job.expires_ms and job.state != "dead":
            return job.expires_ms <= self.now_ms
        ttl_ms = self.settings[job.queue]["dead_ttl_ms" if job.state == "dead" else "message_ttl_ms"]
        return 0 < ttl_ms <= self.now_ms - job.arrived_ms

    def _expire(self, job: Job) -> None:
        if job.expires_ms and job.has_started:
            self._die(job, "ttl ended")
        else:
            self._remove(job, "expired")

    def _retry(self, job: Job, delay_ms: int, reason: str) -> None:
        job.has_started = True
        if job.is_cancelling:
            self._remove(job, "cancelled")
        elif self._is_expired(job):
            self._expire(job)
        elif 0 < self.settings[job.queue]["max_deliveries"] <= job.deliveries:
            self._die(job, reason)
        else:
            self._pause(job, delay_ms, reason)

    def _pause(self, job: Job, delay_ms: int, reason: str) -> None:
        if reason and not job.source:
            job.failure = reason
        self._set(job, state="delayed" if delay_ms else "ready", due_ms=self.now_ms + delay_ms)

    def _cancel(self, job: Job) -> None:
        if job.state == "in_flight":
            job.is_cancelling = True
        else:
            self._remove(job, "cancelled")

    # What happens between commands

    def follow(self, now_ms: int) -> None:
        """Handles the deadlines, and repeats the allowed steps that the state machine has done."""
        self.now_ms, self.has_late_expiry = now_ms, False
        idle = [each for each in self.batches.values() if self._is_idle(each)]
        for job in [each for each in self.jobs.values() if not each.is_leftover]:
            self._follow_deadline(job)
        for job in [*self.jobs.values()]:
            self._follow_removal(job)
        for batch in reversed([*self.batches.values()]):
            self._follow_batch(batch, is_idle=batch in idle)
        for name in [name for name in self.settings if not self._real.has_queue(name)]:
            assert self.settings.pop(name) == DEFAULTS, "only a queue without settings is forgotten"
        for step, owed in self.sweeps.values():
            for job in [each for each in owed if isinstance(step, commands.Redrive)]:
                if owed[job] != job.state or not self._can_redrive(step, job):
                    del owed[job]

    def _follow_deadline(self, job: Job) -> None:
        is_due = job.due_ms <= self.now_ms
        # A `message_ttl` has no deadline of its own.
        is_checked = job.expires_ms or (job.state == "delayed" and is_due)
        if job.state == "record" and is_due:
            self._remove(job, "")
        elif job.state == "in_flight" and is_due:
            self.seen["timeout"] += 1
            self._retry(job, 0, "")
        elif job.state in ("ready", "delayed") and is_checked and self._is_expired(job):
            self._expire(job)
        elif job.state == "delayed" and is_due:
            self._set(job, state="ready", arrived_ms=min(job.arrived_ms, self.now_ms))

    def _follow_removal(self, job: Job) -> None:
        state = self._real.place_of(job)[1]
        is_cancellable = job.batch is not None and not job.end and job.batch.is_cancelled
        if state == job.state == "in_flight" and is_cancellable and not job.is_leftover:
            job.is_cancelling |= self._real.is_cancelling(job)
        if state == job.state or state not in ("record", "gone"):
            return
        if job.is_leftover:
            self.seen["leftover member"] += job.batch is not None and not job.end
            self._remove(job, "purged")
            return
        is_dropped = job.state == "dead" and self.settings[job.queue]["max_dead"] < inf
        allowed = {
            "purged": bool(job.purged_in),
            "expired": job.state != "in_flight" and (is_dropped or self._is_expired(job)),
            "cancelled": job.state != "in_flight" and is_cancellable,
        }
        end = None if job.end or job.is_cancelling else self._real.end_of(job)
        if why := next((why for why, holds in allowed.items() if holds and end in (None, why)), None):
            self.has_late_expiry |= why == "expired"
            self._remove(job, why)

    def _is_idle(self, batch: Batch) -> bool:
        return self.now_ms - batch.active_ms >= DAY_MS

    def _is_due(self, batch: Batch, *, is_idle: bool) -> bool:
        """Returns True if the batch needs a verdict, or if its final messages must stop waiting."""
        if batch.verdict:
            return bool(batch.waiting) and (batch.verdict != "failed" or batch.is_cancelled or is_idle)
        return not batch.is_busy and (batch.is_closed or batch.is_cancelled or is_idle)

    def _is_unused(self, batch: Batch) -> bool:
        has_child = any(each.parent is batch for each in self.batches.values())
        return bool(batch.verdict) and not has_child and not any(each.batch is batch for each in self.jobs.values())

    def _follow_batch(self, batch: Batch, *, is_idle: bool) -> None:
        state = self._real.batch_state(batch)
        if not state and is_idle and self._is_unused(batch):
            del self.batches[batch.name]
        elif state in ("succeeded", "failed", "cancelled") and self._is_due(batch, is_idle=is_idle):
            has_released = any(self._real.place_of(each)[1] != "waiting" for each in batch.waiting)
            if has_released or not batch.verdict:
                self._conclude(batch)

    def _conclude(self, batch: Batch) -> None:
        if not batch.verdict:
            has_failed = batch.failed or not batch.is_closed
            batch.verdict = "cancelled" if batch.is_cancelled else "failed" if has_failed else "succeeded"
            batch.ended_ms = self.now_ms
            self.ended.add(-batch.id)
            self.seen[batch.verdict if batch.is_closed or batch.is_cancelled else "idle"] += 1
        elif batch.verdict == "failed":
            self.seen["redriven final gives up"] += 1
        for job in batch.waiting:
            assert not (job.is_leftover or job.purged_in or batch.is_cancelled), ("must be removed", job.id)
            if job.when in (batch.verdict, "ended"):
                self.seen["released after a redrive" if job.was_requeued else "released"] += 1
                expires_ms = job.ttl_ms and self.now_ms + job.ttl_ms
                self._set(job, state="ready", releases=1, arrived_ms=self.now_ms, expires_ms=expires_ms)
            elif job.when == "failed":
                self._remove(job, "skipped")
            else:
                self._die(job, f"{batch.failed} of {len(batch.members)} members" if batch.failed else "idle")
        self._touch(batch)

    def undone(self) -> Iterator[str]:
        """Yields the batches that wait for a verdict, and the jobs that wait for their cancellation."""
        yield from (name for name, each in self.batches.items() if self._is_due(each, is_idle=self._is_idle(each)))
        yield from (str(id) for id, each in self.jobs.items() if each.is_doomed and not each.is_cancelling)

    def has_batch_to_forget(self) -> bool:
        return any(self._is_idle(each) and self._is_unused(each) for each in self.batches.values())

    # Commands

    def apply(self, command: Any, answer: dict[str, Any]) -> None:
        """Checks the answer of a command, and repeats its effect."""
        getattr(self, f"_on_{command.OP}")(command, answer)

    def _on_config(self, command: commands.Configure, answer: dict[str, Any]) -> None:
        given = {name: value for name in DEFAULTS if (value := getattr(command, name)) is not None}
        self._queue(command.queue).update(given)
        if command.dead_letter_queue:
            self._queue(command.dead_letter_queue)

    def _on_enq(self, command: commands.Send, answer: dict[str, Any], done: Job | None = None) -> None:
        sends = [(each, Tracking(*each.tracking or NO_TRACKING)) for each in commands.messages_of(command)]
        reason = next(filter(None, (self._refusal_of(tracking, done) for _, tracking in sends)), None)
        if reason or not answer["ok"]:
            self._check_refusal(answer, reason, [new.queue for new, _ in sends])
            return
        if done:
            self._remove(done, "done")
        added = Counter[str]()
        for (new, tracking), text in zip(sends, answer.get("msg_ids") or [answer["msg_id"]], strict=True):
            possible, is_certain = self._firsts(new, tracking, done)
            if int(text) <= self.last_id:
                assert int(text) in possible and (answer.get("duplicate") or text in answer["duplicates"])
                self.seen["known key" if tracking.batch else "duplicate"] += 1
                continue
            assert not is_certain, ("must be a duplicate", possible)
            added[new.queue] += 1
            self._add(int(text), new, tracking)
        self._check_room(added - Counter([done.queue] if done else []))

    _on_enq_batch = _on_enq

    def _held(self, queue: str) -> int:
        return len(self.there(queue, *LIVE, "waiting", "record"))

    def _check_room(self, added: Counter[str]) -> None:
        for name in added:
            leaving = sum(self._real.place_of(each)[1] == "gone" for each in self.there(name, *LIVE, "record"))
            # The record of an acknowledged job stays in addition.
            assert self._held(name) - leaving <= self.settings[name]["max_messages"] + 1, "a full queue refuses"

    def _check_refusal(self, answer: dict[str, Any], reason: str | None, queues: list[str]) -> None:
        assert answer.get("reason") == (reason or "quota"), reason
        self.seen[answer["reason"]] += 1
        if not reason:
            known = [(name, count) for name, count in Counter(queues).items() if name in self.settings]
            is_full = any(self._held(name) + count > self.settings[name]["max_messages"] for name, count in known)
            assert is_full or any(self._has_few_bytes(name) for name, _ in known), "only a full queue refuses"

    def _refusal_of(self, tracking: Tracking, done: Job | None) -> str | None:
        if not tracking.batch or self._member(tracking):
            return None
        if done and not tracking.by_id:
            return self._refusal_by(tracking.batch, done.id, done.receipt)
        return self._refusal_by(tracking.batch, tracking.by_id, tracking.by_receipt)

    def _refusal_by(self, name: str, by_id: int, by_receipt: str) -> str | None:
        if (batch := self.batches.get(name)) is None:
            return "no_such_batch"
        if batch.is_cancelled or not batch.is_closed:
            return "batch_cancelled" if batch.is_cancelled else None
        job = self._delivered(by_id, by_receipt)
        is_running = job and job.batch and not job.end and not job.is_cancelling
        # A final message is no member of its own batch.
        if not is_running or batch not in job.batch.lineage()[bool(job.when) :]:
            return "batch_closed"
        self.seen["added by a member" if batch is job.batch else "added by a descendant"] += 1
        return None

    def _member(self, tracking: Tracking) -> Job | None:
        members = self.batches[tracking.batch].members if tracking.batch in self.batches else []
        return next((each for each in members if isinstance(each, Job) and each.member == tracking.member), None)

    def _firsts(self, new: commands.Enqueue, tracking: Tracking, done: Job | None) -> tuple[list[int], bool]:
        """Returns the jobs of which a send may be a duplicate, and whether it must be one."""
        if member := self._member(tracking):
            return [member.id], True
        key, jobs = (new.queue, new.dedup_id), [each for each in self.jobs.values() if not each.is_leftover]
        kept = [each for each in jobs if each.kept_id == key]
        for job in kept:
            stays = job.state != "record" and self.keep_ms(job)
            if stays or not (job.purged_in or (job.state != "in_flight" and self._is_expired(job))):
                self.seen["kept id of a moved or ended job"] += bool(job.end) or job.queue != new.queue
                return [job.id], True
        first_id, since_ms = self._windows.get(key, (0, 0))
        if first_id and self.now_ms - since_ms < self.settings[new.queue]["dedup_window_ms"]:
            return [first_id], True
        holders = [each for each in self.there(new.queue, *LIVE) if each.dedup_id and each.dedup_id[1] == key[1]]
        is_certain = any(
            not (each.was_requeued or each.is_cancelling or each.purged_in or self._is_expired(each))
            for each in holders
        )
        return [each.id for each in (*kept, *holders)], is_certain

    def _add(self, job_id: int, new: commands.Enqueue, tracking: Tracking) -> None:
        now_ms, key, self.last_id = self.now_ms, (new.queue, new.dedup_id), job_id
        self._queue(new.queue)
        state, arrived_ms = ("delayed", inf) if new.delay_ms else ("ready", now_ms)
        job = self.jobs[job_id] = Job(job_id, new.queue, state, now_ms, arrived_ms, tracking.keep_ms)
        job.due_ms, job.expires_ms = now_ms + new.delay_ms, new.ttl_ms and now_ms + new.ttl_ms
        if tracking.batch:
            job.member, batch = tracking.member, self.batches[tracking.batch]
            batch.members.append(job)
            self._set(job, batch=batch)
            self._touch(batch)
        elif tracking.is_kept_id:
            job.kept_id = key
        elif new.until_done:
            job.dedup_id = key
        elif new.dedup_id:
            self._windows[key] = job_id, now_ms

    def _take(self, text: str, queue: str) -> Job:
        job = self.jobs[int(text)]
        assert job in self.there(queue, "ready") and not self._is_expired(job), "only a ready job is delivered"
        job.deliveries += 1
        return job

    def _on_deq(self, command: commands.Dequeue, answer: dict[str, Any]) -> None:
        for delivery in answer["messages"]:
            job = self._take(delivery["msg_id"], command.queue)
            due_ms = self.now_ms + (command.visibility_ms or self.settings[job.queue]["visibility_ms"])
            self._set(job, state="in_flight", due_ms=due_ms, receipt=delivery["receipt"])
            job.started_ms = job.started_ms if job.end else self.now_ms
            told = [delivery.get(name) or None for name in ("keep", "batch", "member", "source")]
            known = [self.keep_ms(job) / 1000, job.batch and job.batch.name, job.member, job.source]
            assert told == [each or None for each in known]
            assert job.failure in delivery.get("failure", "") if job.source else "failure" not in delivery

    def _on_pop(self, command: commands.Pop, answer: dict[str, Any]) -> None:
        if answer["ok"]:
            self._remove(self._take(answer["msg_id"], command.queue), "done")

    def _delivered(self, job_id: int, receipt: str | None) -> Job | None:
        job = self.jobs.get(job_id)
        is_current = job and job.state == "in_flight" and not job.is_leftover and receipt in (None, job.receipt)
        return job if is_current else None

    def _settled(self, command: Any, answer: dict[str, Any]) -> Job | None:
        job = self._delivered(command.msg_id, command.receipt)
        assert answer["ok"] == bool(job)
        return job

    def _on_ack(self, command: commands.Ack, answer: dict[str, Any]) -> None:
        if job := self._settled(command, answer):
            self._remove(job, "done")
            self._keep_result(job, command.returned)

    def _on_ack_batch(self, command: commands.AckBatch, answer: dict[str, Any]) -> None:
        for pair, returned, item in zip(command.messages, command.returned, answer["results"], strict=True):
            self._on_ack(commands.Ack(*pair, returned), item)

    def _on_ack_then(self, command: commands.AckThen, answer: dict[str, Any]) -> None:
        job = self._delivered(command.msg_id, command.receipt)
        if job and not job.is_cancelling:
            self._on_enq(command, answer, job)
            self._keep_result(job, command.returned)
            return
        assert not answer["ok"]
        if job:
            self._remove(job, "cancelled")

    def _keep_result(self, job: Job, returned: Any) -> None:
        if not returned or (job.state, job.end) != ("record", "done"):
            return
        job.result, job.result_missing = returned
        if job.result and self._has_few_bytes(job.queue) and not self._real.has_result(job):
            job.result, job.result_missing = b"", "no space"
        self.seen["result" if job.result else f"result missing: {job.result_missing}"] += 1

    def _on_nack(self, command: commands.Nack, answer: dict[str, Any]) -> None:
        if not (job := self._settled(command, answer)):
            return
        if not command.snooze:
            self._retry(job, command.delay_ms, command.reason)
        elif job.is_cancelling or self._is_expired(job):
            self._remove(job, "expired")
        else:
            job.deliveries, job.has_started = job.deliveries - 1, False
            self._pause(job, command.delay_ms, command.reason)

    def _on_reject(self, command: commands.Reject, answer: dict[str, Any]) -> None:
        if job := self._settled(command, answer):
            self._remove(job, "cancelled") if job.is_cancelling else self._die(job, command.reason)

    def _on_extend(self, command: commands.Extend, answer: dict[str, Any]) -> None:
        job = self._delivered(command.msg_id, command.receipt)
        assert answer["ok"] == bool(job and not job.is_cancelling and not job.purged_in)
        if job and (answer["ok"] or job.is_cancelling):
            job.due_ms = self.now_ms + command.visibility_ms
        if job and answer["ok"] and command.progress:
            may_not_fit = self._has_few_bytes(job.queue) and len(command.progress) > len(job.progress)
            if not may_not_fit or self._real.progress_of(job) == command.progress:
                job.progress = command.progress

    def _on_cancel(self, command: commands.Cancel, answer: dict[str, Any]) -> None:
        for job_id, item in zip(command.msg_ids, answer["results"], strict=True):
            job = self.jobs.get(job_id)
            is_there = job and not job.is_leftover and job.state in (*LIVE, "waiting")
            is_found = bool(is_there and (job.state == "in_flight" or not self._is_expired(job)))
            assert is_found == (item["state"] != "not_found")
            if is_found:
                self._cancel(job)

    def _on_open_batch(self, command: Any, answer: dict[str, Any]) -> None:
        if batch := self.batches.get(command.name):
            assert answer == {"ok": True, "msg_ids": [str(each.id) for each in batch.finals], "duplicate": True}
            return
        parent, reason = self.batches.get(command.parent), None
        if parent and len(parent.lineage()) == 16:
            reason = "bad_request"
        elif command.parent:
            reason = self._refusal_by(command.parent, command.by_id, command.by_receipt)
        queues = [each[0] for each in command.finals]
        if reason or not answer["ok"]:
            self._check_refusal(answer, reason, queues)
            return
        self.seen["reused name"] += command.name in self._names
        self._names.append(command.name)
        batch = self.batches[command.name] = Batch(len(self._names), command.name, parent, self.now_ms, self.now_ms)
        for text, (queue, _, when, _, ttl_ms, *_, keep_ms) in zip(answer["msg_ids"], command.finals, strict=True):
            self._queue(queue)
            self.last_id = int(text)
            job = self.jobs[int(text)] = Job(int(text), queue, "waiting", self.now_ms, inf, keep_ms)
            batch.finals.append(job)
            self._set(job, batch=batch, when=when, ttl_ms=ttl_ms)
        if parent:
            parent.members.append(batch)
        self._touch(batch)
        self._check_room(Counter(queues))

    def _on_close_batch(self, command: Any, answer: dict[str, Any]) -> None:
        batch = self.batches.get(command.name)
        assert answer["ok"] == bool(batch)
        if batch and not batch.is_closed and not batch.is_cancelled:
            self.seen["closed after its idle day"] += bool(batch.verdict)
            batch.is_closed, batch.verdict = True, ""
            self._touch(batch)

    def _on_cancel_batch(self, command: Any, answer: dict[str, Any]) -> None:
        batch = self.batches.get(command.name)
        is_allowed = batch and all(name.startswith(tuple(command.prefixes)) for name in batch.queues)
        assert answer.get("reason") == (None if is_allowed else "forbidden" if batch else "no_such_batch")
        if not is_allowed:
            return
        batch.was_cancelled = True
        for job in [each for each in self.jobs.values() if each.batch and not each.end]:
            job.is_doomed |= batch in job.batch.lineage()
        for job in [each for each in batch.finals if not each.end]:
            self._remove(job, "purged") if job.is_leftover else self._cancel(job)

    def _on_move(self, command: Any, answer: dict[str, Any]) -> None:
        if answer["ok"] and command.to:
            self._queue(command.to)

    def _on_move_on(self, command: Any, answer: dict[str, Any]) -> None:
        for job in [each for each in self.jobs.values() if each.state == "ready" and not each.is_leftover]:
            if (queue := self._real.place_of(job)[0]) not in ("", job.queue):
                self.seen["moved member"] += job.batch is not None
                self._revive(job, queue)

    def _on_start_sweep(self, command: Any, answer: dict[str, Any]) -> None:
        step = step_of(command.op, command.fields)
        owed = [each for each in self.jobs.values() if each.queue == step.queue and not each.is_leftover]
        if isinstance(step, commands.Redrive):
            owed = [each for each in owed if self._can_redrive(step, each)]
        elif isinstance(step, commands.Purge):
            states = tuple(State(each).name.lower() for each in step.states)
            for job in (owed := [each for each in owed if each.purge_state in states]):
                job.purged_in = states
        else:
            for job in owed:
                job.is_leftover, job.purged_in = True, ()
            self.settings.pop(step.queue, None)
            self._windows = {key: each for key, each in self._windows.items() if key[0] != step.queue}
            self.sweeps = {id: each for id, each in self.sweeps.items() if self._real.sweep_state(id) == "running"}
        sweep_id = int(answer.get("sweep_id", 0))
        self.sweeps[sweep_id] = step, {each: each.state for each in owed}
        self._step(sweep_id, "running" if sweep_id else "full" if "limit" in answer else "ended")

    def _on_continue_sweep(self, command: Any, answer: dict[str, Any]) -> None:
        if command.sweep_id in self.sweeps:
            self._step(command.sweep_id, self._real.sweep_state(command.sweep_id))

    def _step(self, sweep_id: int, state: str) -> None:
        step, owed = self.sweeps[sweep_id]
        if isinstance(step, commands.Redrive):
            for job in [each for each in self.jobs.values() if self._can_redrive(step, each)]:
                if self._real.place_of(job) != (job.queue, job.state):
                    self._redrive(job)
        self.follow(self.now_ms)
        if state == "running":
            return
        del self.sweeps[sweep_id]
        if isinstance(step, commands.Redrive):
            assert state == "full" or not any(self._can_redrive(step, each) for each in owed), "the redrive is done"
        else:
            is_purge = isinstance(step, commands.Purge)
            assert not any(each.state != "gone" and (each.purged_in or not is_purge) for each in owed), "all are gone"

    def _can_redrive(self, step: commands.Redrive, job: Job) -> bool:
        if job.queue != step.queue or job.is_leftover or job.purged_in or (step.ids and job.id not in step.ids):
            return False
        returns = bool(step.ids) and job.source in self.settings and job.state in ("ready", "delayed")
        return job.state == "dead" or returns

    def _redrive(self, job: Job) -> None:
        if job.state != "dead":
            self.seen["sent back by id"] += 1
            self._revive(job, job.source)
        elif job.source:
            self.seen["redriven in a dead-letter queue"] += 1
            self._requeue(job, job.queue, state="ready")
        else:
            self._revive(job, job.queue)
