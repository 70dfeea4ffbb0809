"""A naive twin of the package `delivery`. It has no index and no timer, and scans all messages for each decision.

It knows no TTL, no move and no limit of work, and its rates must not change. `reference_model`, `ledger` and
`limits_model` cover those.
"""

from collections import defaultdict
from dataclasses import dataclass
from itertools import count
from typing import Any

from mufakat_server.services.base.replicated.versions import (
    CANCELLED_EXTEND_SINCE,
    DEAD_MARK_SINCE,
    EQUAL_TURNS_SINCE,
    UNORDERED_GROUPS_SINCE,
)
from mufakat_server.services.queue.replicated.model import commands
from tests.services.queue.limits_model import is_too_fast, per_ms

#: A queue and a message group. The group "" is the queue itself.
Scope = tuple[str, str]
PLAIN = {"concurrency": 0, "per_second": 0, "burst": 0, "paused": False, "dead_letter_queue": ""}
PLAIN |= {"group_concurrency": 1, "group_per_second": 0, "group_burst": 0}
#: The parts of a lane: the returned messages, those that take one turn together, and those with a turn of their own.
RETURNED, TOGETHER, ALONE = range(3)


@dataclass(eq=False)
class Job:
    id: int
    queue: str
    group: str
    priority: int
    position: int
    state: str = "delayed"
    due_ms: int = 0
    was_delivered: bool = False
    is_dead_letter: bool = False
    is_cancelled: bool = False
    #: Its part of the lane and its sort key there, or None if it is not offered.
    turn: tuple[int, int] | None = None
    #: True if it was offered ahead of an earlier message while its group had no order.
    has_passed: bool = False
    #: True while it keeps its turn, although its group has offered a higher priority.
    is_parked: bool = False
    #: True while it waits for the end of a snooze.
    is_snoozed: bool = False

    @property
    def scope(self) -> Scope:
        return self.queue, self.group


class DeliveryTwin:
    def __init__(self, version: int, in_flight_max: int) -> None:
        self.version, self.now_ms, self.jobs = version, 0, dict[int, Job]()
        self._in_flight_max = in_flight_max
        self._settings: dict[str, dict[str, Any]] = defaultdict(lambda: dict(PLAIN))
        self._exceptions: dict[Scope, dict[str, Any]] = defaultdict(dict)
        self._held_until_ms: dict[Scope, int] = defaultdict(int)
        self._delivered_ms: dict[Scope, list[int]] = defaultdict(list)
        self._queue_turns: dict[str, int] = defaultdict(int)
        self._numbers = count(1)
        #: Queue and priority -> the number of turns of groups for which the next plain message waits.
        self._ahead: dict[tuple[str, int], int] = defaultdict(int)
        #: The groups that this command has changed. They get their turns in this order.
        self._changed: list[Scope] = []

    # The rules

    def _of(self, scope: Scope, *states: str) -> list[Job]:
        queue, group = scope
        jobs = self.jobs.values()
        return [it for it in jobs if it.queue == queue and (not group or it.group == group) and it.state in states]

    def _limit(self, scope: Scope, name: str) -> Any:
        settings = self._settings[scope[0]]
        return self._exceptions[scope].get(name, settings.get(f"group_{name}")) if scope[1] else settings[name]

    def is_ordered(self, scope: Scope) -> bool:
        return self._limit(scope, "concurrency") == 1 or self.version < UNORDERED_GROUPS_SINCE

    def _is_open(self, scope: Scope, *, in_batch: bool = False) -> bool:
        places = len(self._of(scope, "in_flight"))
        if scope[1] and self.is_ordered(scope):
            places += sum(each.was_delivered for each in self._of(scope, "delayed"))
        is_full = 0 < self._limit(scope, "concurrency") <= places and not in_batch
        if is_full or self._limit(scope, "paused") or self._held_until_ms[scope] > self.now_ms:
            return False
        rate, burst = per_ms(self._limit(scope, "per_second")), self._limit(scope, "burst")
        return not (rate and is_too_fast(self._delivered_ms[scope], self.now_ms, rate, burst))

    def _first_of(self, scope: Scope, ready: list[Job] | None = None) -> Job | None:
        weight = 0 if self.is_ordered(scope) else -1
        ready = ready or self._of(scope, "ready")
        return min(ready, key=lambda each: (weight * each.priority, each.position), default=None)

    def offered(self, queue: str, *, is_prefix: bool = False) -> list[Job]:
        """Returns the offered messages in delivery order."""
        found: list[Job] = []
        for priority in range(9, -1, -1):
            returned, together, alone = (
                [each for each in self._part(queue, priority, part) if not self._hides(each, is_prefix)]
                for part in (RETURNED, TOGETHER, ALONE)
            )
            ahead = self._ahead[queue, priority]
            found += [*returned, *alone[:ahead], *together[:1], *alone[ahead:], *together[1:]]
        return found

    def _part(self, queue: str, priority: int, part: int) -> list[Job]:
        jobs = [each for each in self.jobs.values() if each.turn and each.turn[0] == part and each.queue == queue]
        return sorted((each for each in jobs if each.priority == priority), key=lambda each: each.turn)

    def _put_plain_last(self, job: Job) -> None:
        self._ahead[job.queue, job.priority] = len(self._part(job.queue, job.priority, ALONE))

    def _end_offer(self, job: Job) -> None:
        if job.turn and job.turn[0] == ALONE:
            self._ahead[job.queue, job.priority] = max(0, self._ahead[job.queue, job.priority] - 1)
        job.turn, job.has_passed, job.is_parked = None, False, False

    def _hides(self, job: Job, is_prefix: bool) -> bool:
        return is_prefix and job.is_dead_letter and self.version >= DEAD_MARK_SINCE

    def _offer(self, job: Job) -> None:
        goes_ahead = job.was_delivered and (not job.group or self.is_ordered(job.scope))
        if goes_ahead:
            job.turn = RETURNED, job.id
        elif job.group and self.version >= EQUAL_TURNS_SINCE:
            job.turn = ALONE, next(self._numbers)
        else:
            if not self._part(job.queue, job.priority, TOGETHER):
                self._put_plain_last(job)
            job.turn = TOGETHER, next(self._numbers)

    def _give_turns(self) -> None:
        """Looks at all groups, so that a group which the product forgets makes a difference."""
        everyone = sorted({each.scope for each in self.jobs.values()})
        for scope in (each for each in (*self._changed, *everyone) if each[1]):
            if not (ready := self._of(scope, "ready")):
                continue
            first = self._first_of(scope, ready)
            active = next((each for each in ready if each.turn and not each.is_parked), None)
            parked = {each.priority: each for each in ready if each.is_parked}
            is_ordered = self.is_ordered(scope)
            if active is not None and active is not first:
                is_misplaced = active.has_passed if is_ordered else first.priority > active.priority
                may_park = not is_ordered and self.version >= EQUAL_TURNS_SINCE and active.priority not in parked
                if is_misplaced and may_park:
                    active.is_parked, active.has_passed, active = True, False, None
                elif is_misplaced:
                    self._end_offer(active)
                    active = None
            if active is None and self._is_open(scope):
                active = first if is_ordered else parked.get(first.priority, first)
                if not active.is_parked:
                    self._offer(active)
                active.is_parked = False
            if active is not None and not self.is_ordered(scope):
                active.has_passed |= any(each.position < active.position for each in ready)
        self._changed.clear()

    def _next_of_queue(self, queue: str, is_prefix: bool) -> Job | None:
        while job := next(iter(self.offered(queue, is_prefix=is_prefix)), None):
            if not job.group:
                if job.turn[0] == TOGETHER:
                    self._put_plain_last(job)
                return job
            if job.is_parked:
                self._set(job, "ready")
                continue
            first = self._first_of(job.scope)
            if self.is_ordered(job.scope) and not (job.has_passed or first.was_delivered):
                first = job
            self._set(job, "ready")
            if self._is_open(job.scope) and not self._hides(first, is_prefix):
                return first
        return None

    def _has_room(self, queue: str) -> bool:
        return self._is_open((queue, "")) and len(self._of((queue, ""), "in_flight")) < self._in_flight_max

    def queues_of(self, command: commands.DequeueFromSet) -> list[str]:
        """Returns the queues of the set that can deliver, in their order."""
        failed = {each["dead_letter_queue"] for each in self._settings.values()}
        names = command.names or [name for name in self._settings.keys() - failed if name.startswith(command.key)]
        names = [name for name in names if self._has_room(name) and self.offered(name, is_prefix=not command.names)]
        return names if command.is_strict else sorted(names, key=lambda name: (self._queue_turns[name], name))

    def has_ready(self, queue: str) -> bool:
        return self._is_open((queue, "")) and bool(self.offered(queue))

    def _next_in_turn(self, command: Any) -> Job | None:
        if not isinstance(command, commands.DequeueFromSet):
            return self._next_of_queue(command.queue, False) if self._has_room(command.queue) else None
        while names := self.queues_of(command):
            self._queue_turns[names[0]] = next(self._numbers)
            if job := self._next_of_queue(names[0], not command.names):
                return job
        return None

    def _next_in_batch(self, command: Any, groups: list[Scope]) -> Job | None:
        is_prefix = isinstance(command, commands.DequeueFromSet) and not command.names
        while groups:
            job = self._first_of(scope := groups.pop(0))
            is_allowed = self._has_room(scope[0]) and self._is_open(scope, in_batch=True)
            if job and is_allowed and not self._hides(job, is_prefix):
                return job
        return None

    # Commands

    def take(self, command: commands.Take) -> list[int]:
        """Returns the ids of the delivered messages."""
        ids, groups = [], list[Scope]()
        is_open_pop = isinstance(command, commands.Pop) and self._is_open((command.queue, ""))
        if is_open_pop and (job := self._next_of_queue(command.queue, False)):
            self._count(job, "gone")
            ids.append(job.id)
        while len(ids) < getattr(command, "max", 0):
            job = self._next_in_batch(command, groups) if type(command) is commands.Receive else None
            if not (job := job or self._next_in_turn(command) or self._next_in_batch(command, groups)):
                break
            self._count(job, "in_flight", command.visibility_ms)
            ids.append(job.id)
            if job.group and self._limit(job.scope, "concurrency") != 1:
                self._give_turns()
            elif job.group and command.several:
                groups.append(job.scope)
        self._give_turns()
        return ids

    def _count(self, job: Job, state: str, after_ms: int = 0) -> None:
        self._set(job, state, after_ms)
        job.was_delivered = True
        for scope in {(job.queue, ""), job.scope}:
            self._delivered_ms[scope].append(self.now_ms)

    def _set(self, job: Job, state: str, after_ms: int = 0) -> None:
        self._end_offer(job)
        job.state, job.due_ms = state, after_ms and self.now_ms + after_ms
        self._changed.append(job.scope)
        if state == "gone" or job.is_cancelled:
            del self.jobs[job.id]
        elif state == "ready" and not job.group:
            self._offer(job)

    def advance(self, now_ms: int) -> None:
        self.now_ms = now_ms
        for job in sorted(self.jobs.values(), key=lambda each: (each.due_ms, each.id)):
            if 0 < job.due_ms <= now_ms:
                if job.is_snoozed:
                    job.was_delivered = job.is_snoozed = False
                    job.position = job.position if self.is_ordered(job.scope) else next(self._numbers)
                self._set(job, "ready")
        self._give_turns()

    def raise_to(self, version: int) -> None:
        self.version = version
        for queue in self._settings:
            self._check_groups(queue)
        self._give_turns()

    def _check_groups(self, queue: str) -> None:
        waiting = [each for each in self._of((queue, ""), "ready") if not each.turn or each.is_parked]
        self._changed += [each.scope for each in sorted(waiting, key=lambda each: each.position)]

    def enqueue(self, id: int, command: commands.Enqueue) -> None:
        job = self.jobs[id] = Job(id, command.queue, command.group, command.priority, next(self._numbers))
        self._set(job, "delayed" if command.delay_ms else "ready", command.delay_ms)
        self._give_turns()

    def configure(self, command: commands.Configure | commands.ConfigureGroup) -> None:
        scope = command.queue, getattr(command, "group", "")
        fields = self._exceptions[scope] if scope[1] else self._settings[command.queue]
        fields |= {name: value for name in PLAIN if (value := getattr(command, name, None)) is not None}
        if getattr(command, "reset", False):
            fields.clear()
        if command.paused is False or getattr(command, "reset", False):
            self._held_until_ms[scope] = 0
        self._check_groups(command.queue)
        self._give_turns()

    def settle(self, command: commands.Ack | commands.Nack | commands.Reject | commands.Extend) -> None:
        job = self.jobs.get(command.msg_id)
        if job is None or job.state != "in_flight":
            return
        if hold := getattr(command, "hold", ""):
            scope = job.scope if hold == "group" else (job.queue, "")
            self._held_until_ms[scope] = max(self._held_until_ms[scope], self.now_ms + command.delay_ms)
        if isinstance(command, commands.Extend):
            if not job.is_cancelled or self.version >= CANCELLED_EXTEND_SINCE:
                job.due_ms = self.now_ms + command.visibility_ms
        elif isinstance(command, commands.Nack) and command.snooze:
            stopped = self.offered(job.queue) if hold == "queue" else []
            if hold and job.group and not self.is_ordered(job.scope):
                stopped += self._of(job.scope, "ready")
            job.priority, job.is_snoozed = min(each.priority for each in (job, *stopped)), True
            self._set(job, "delayed", max(1, command.delay_ms))
        elif isinstance(command, commands.Nack):
            self._set(job, "delayed" if command.delay_ms else "ready", command.delay_ms)
        else:
            self._set(job, "gone")
            to = self._settings[job.queue]["dead_letter_queue"]
            if isinstance(command, commands.Reject) and to and not job.is_cancelled:
                self.jobs[job.id] = Job(job.id, to, job.group, job.priority, next(self._numbers), is_dead_letter=True)
                self._set(self.jobs[job.id], "ready")
        self._give_turns()

    def cancel(self, id: int) -> None:
        if (job := self.jobs.get(id)) is not None and job.state == "in_flight":
            job.is_cancelled = True
        elif job is not None:
            self._set(job, "gone")
        self._give_turns()
