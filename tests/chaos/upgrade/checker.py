"""Collects the observations of a rolling restart and decides whether they are acceptable.

The wait of a message counts only while a consumer is known to be running. So the measurement for a queue starts at
its first job, and starts again after one of its consumers has exited.
"""

import asyncio
import time
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from datetime import UTC, datetime
from pathlib import Path

#: Events that must never happen.
AGAIN = "jobs begun more than once"
ERRORS = "errors that programs saw"
DEAD = "dead letters that nobody had begun"
UNDONE = "jobs that were never done"
OVERLAPS = "bodies that had a lock at the same time"
MISSED = "writes that a watch left out"
NEVER = (AGAIN, ERRORS, DEAD, UNDONE, OVERLAPS, MISSED)

#: Things that are available, but for which a program may have to wait. `TOO_LONG` has the limits in seconds.
MESSAGE = "a message that was ready"
LOCK = "a lock that was free"
CHANGE = "a watch to tell of a write"
VALUE = "a cached value"
#: VALUE has a higher limit, because a write must wait until the read lease of a stopped node expires.
TOO_LONG = {MESSAGE: 1.0, LOCK: 1.0, CHANGE: 1.0, VALUE: 2.0}

#: The interval at which the journal is read.
LOOK_SECONDS = 0.02
#: The report shows at most this number of findings of each kind.
SHOWN_MAX = 10


@dataclass(slots=True)
class Job:
    """The progress of one message from sending to completion."""

    id: str
    queue: str
    #: The time at which the send was acknowledged, or None until then.
    sent_s: float | None = None
    begun_s: list[float] = field(default_factory=list)
    done: asyncio.Event = field(default_factory=asyncio.Event)


class Checker:
    """The findings and the wait times of one run."""

    def __init__(self) -> None:
        self.jobs: dict[str, Job] = {}
        #: The times of the findings, by kind and description.
        self._found: dict[str, defaultdict[str, list[str]]] = {what: defaultdict(list) for what in NEVER}
        #: The longest wait of each kind, with its description.
        self._longest: dict[str, tuple[float, str]] = {}
        #: The time since which each queue is known to have a consumer.
        self._consumed_s: dict[str, float] = {}
        #: By lock: the highest token, the number of programs in the critical section, and the time of the release.
        self._tokens: Counter[str] = Counter()
        self._inside: Counter[str] = Counter()
        self._free_s: dict[str, float] = {}

    def begin(self) -> None:
        """Discards the waits that were measured while the programs started."""
        self._longest.clear()

    def find(self, what: str, told: str) -> None:
        """Records a violation of the kind `what` with the description `told`."""
        self._found[what][told].append(_now())

    def on_waited(self, what: str, seconds: float, which: str) -> None:
        """Records that a program waited `seconds` for something that was already available."""
        wait = (seconds, f"{which}, {_now()}")
        self._longest[what] = max(self._longest.get(what, wait), wait)

    # Jobs

    def new_job(self, queue: str) -> Job:
        job = Job(f"{queue}-{len(self.jobs):05}", queue)
        self.jobs[job.id] = job
        return job

    def is_consumed(self, queue: str) -> bool:
        """Returns True if the queue is known to have a running consumer."""
        return queue in self._consumed_s

    def on_consumer_ended(self, queue: str) -> None:
        self._consumed_s.pop(queue, None)

    async def read(self, journal: Path) -> None:
        """Follows the journal until the task is cancelled."""
        with journal.open() as lines:
            while True:
                for line in lines:
                    what, job_id, at_s = line.split()
                    self.on_noted(what, self.jobs[job_id], float(at_s))
                await asyncio.sleep(LOOK_SECONDS)

    def on_noted(self, what: str, job: Job, at_s: float) -> None:
        if what == "done":
            job.done.set()
        elif what == "began":
            since_s = self._consumed_s.setdefault(job.queue, at_s)
            if len(job.begun_s) == 1:
                self.find(AGAIN, f"{job.id}, {at_s - job.begun_s[0]:.1f} s after the first time")
            elif not job.begun_s and job.sent_s is not None:
                self.on_waited(MESSAGE, at_s - max(job.sent_s, since_s), job.id)
            job.begun_s.append(at_s)

    @property
    def undone(self) -> list[Job]:
        """The jobs that were sent but have not finished."""
        return [job for job in self.jobs.values() if job.sent_s is not None and not job.done.is_set()]

    # Locks

    @contextmanager
    def locked(self, key: str, token: int, asked_s: float) -> Iterator[None]:
        """Tracks the critical section of a lock that was requested at the time `asked_s`."""
        if self._inside[key] or token <= self._tokens[key]:
            self.find(OVERLAPS, f"{key}: token {token} after {self._tokens[key]}, with {self._inside[key]} inside")
        elif key in self._free_s:
            self.on_waited(LOCK, time.monotonic() - max(self._free_s.pop(key), asked_s), key)
        self._tokens[key] = max(token, self._tokens[key])
        self._inside[key] += 1
        try:
            yield
        finally:
            self._inside[key] -= 1

    def on_released(self, key: str) -> None:
        """Records an acknowledged release. Another program may already hold the lock again."""
        if not self._inside[key]:
            self._free_s[key] = time.monotonic()

    # Results

    @property
    def is_good(self) -> bool:
        """True if there was no violation and no wait was too long."""
        is_late = any(seconds >= TOO_LONG[what] for what, (seconds, _) in self._longest.items())
        return not any(self._found.values()) and not is_late

    def report(self) -> str:
        """Returns all results as text, with the allowed values in parentheses."""
        lines = []
        for what, found in self._found.items():
            lines.append(f"{sum(map(len, found.values())):8}  {what} (0)")
            lines += [f"{'':10}- {told}, {_times(at)}" for told, at in [*found.items()][:SHOWN_MAX]]
        for what, (seconds, which) in self._longest.items():
            lines.append(f"{seconds:6.2f} s  the longest wait for {what} (under {TOO_LONG[what]:g} s): {which}")
        return "\n".join([*lines, "No program was disturbed." if self.is_good else "Programs were disturbed."])


def _now() -> str:
    """Returns the current time in UTC, to match the node logs."""
    return f"{datetime.now(UTC):%H:%M:%S.%f}"[:-3]


def _times(at: list[str]) -> str:
    return at[0] if len(at) == 1 else f"{len(at)} times from {at[0]} to {at[-1]}"
