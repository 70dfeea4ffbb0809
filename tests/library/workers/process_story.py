"""A seeded story with real processes. Jobs end in every way, while children and parents are killed and drained.

Each run locks a file for its place under the queue's limit, and one for its message group. The system frees such a
lock only when the process and its subprocess are dead, so a failed attempt to lock proves that a limit was exceeded.
"""

import json
import os
import signal
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import pairwise
from math import inf
from pathlib import Path
from random import Random

import mufakat.sync
from tests.cluster.tools import wait_until
from tests.helpers import WITHIN_SECONDS
from tests.library.adapters import MUFAKAT, Process

MESSAGES = 24
PLACES = 3
TIMEOUT_S = 2.0
DRAIN_S = 0.3
#: A run with one of these steps waits until the story does that.
FAULTS = ("kill child", "kill parent", "double signal")
STEPS = {"fail": 3, "panic": 2, "crash": 3, "snooze": 3, "reject": 1, "exit": 1, "hang": 1}
STEPS |= {"kill child": 2, "kill parent": 0.7, "double signal": 1}
FINAL = {"succeed": None, "reject": "refused", "exit": "must return instead"}

PROGRAM = f"""
import ctypes, fcntl, json, os, subprocess, sys, time
from contextlib import ExitStack
import mufakat, mufakat.sync

class Panic(BaseException):
    pass

def note(*fields):
    with open("records", "a") as file:
        file.write(json.dumps([*fields, time.monotonic()]) + "\\n")

def locked(files, *names):
    for name in names:
        try:
            fcntl.flock(file := files.enter_context(open(name, "w")), fcntl.LOCK_EX | fcntl.LOCK_NB)
            return file.fileno()
        except BlockingIOError:
            pass
    note("exceeded", names)

mk = mufakat.sync.connect(os.environ["NODE"])
retry = mufakat.Backoff(first=0.05, longest=0.05)
limits = mufakat.Processes(max_jobs=5)

@mk.queue(os.environ["QUEUE"]).worker(processes=limits, concurrency={PLACES}, timeout={TIMEOUT_S}, retry=retry)
def job(number: int):
    message = mufakat.current_message()
    with open("records") as records:
        runs = sum(json.loads(line)[:2] == ["start", number] for line in records)
    step = [*message.headers["steps"][runs:], "succeed"][0]
    with ExitStack() as files:
        places = [f"place-{{each}}" for each in range({PLACES - 1})]
        locks = [locked(files, *places), locked(files, f"group-{{message.group or number}}")]
        if step in {("hang", "crash", *FAULTS)}:
            subprocess.Popen(["sleep", "600"], pass_fds=[*filter(None, locks)])
        note("start", number, step, message.delivery, os.getpid())
        while step in {("hang", *FAULTS)}:
            ctypes.PyDLL(None).sleep(600)
        time.sleep(0.02)
        if step == "crash":
            ctypes.string_at(0)
    errors = dict(fail=OSError(), panic=Panic(), exit=SystemExit())
    errors |= dict(snooze=mufakat.Snooze(0.05), reject=mufakat.Reject("refused"))
    if step != "succeed":
        raise errors[step]
"""


@dataclass
class Run:
    job: int
    step: str
    delivery: int
    pid: int
    began_s: float


@dataclass
class Stop:
    fault: str
    began_s: float
    ended_s: float = inf


@dataclass
class Story:
    folder: Path
    stops: list[Stop] = field(default_factory=list)
    #: The runs whose process the story has killed.
    killed: list[Run] = field(default_factory=list)
    dead: dict[int, mufakat.DeadLetter] = field(default_factory=dict)

    def records(self, kind: str) -> list[list]:
        lines = (self.folder / "records").read_text().splitlines()
        return [fields for each, *fields in map(json.loads, lines) if each == kind]

    def runs(self) -> list[Run]:
        return [Run(*fields) for fields in self.records("start")]

    def counts(self) -> Counter[str]:
        faults = [*(each.fault for each in self.stops), *("kill child" for _ in self.killed)]
        return Counter([*faults, *(each.step for each in self.runs() if each.step not in FAULTS)])

    def play(self, seed: int, queue: mufakat.sync.Queue, node: str) -> None:
        random = Random(seed)
        (self.folder / "jobs.py").write_text(PROGRAM)
        (self.folder / "records").touch()
        queue.configure(concurrency=PLACES - 1, max_deliveries=0, visibility=3)
        for number in range(MESSAGES):
            steps = random.choices([*STEPS], [*STEPS.values()], k=random.randrange(4))
            queue.send(number, group=random.choice((None, None, "a", "b", "c")), headers={"steps": steps})
        command = (MUFAKAT, "worker", "jobs:mk", f"--drain={DRAIN_S}")
        while not _is_empty(queue):
            with Process(self.folder, *command, environ={"NODE": node, "QUEUE": queue.name}) as worker:
                self._serve(queue, worker)
        self.dead = {each.payload: each for each in queue.dead.list()}

    def _serve(self, queue: mufakat.sync.Queue, worker: Process) -> None:
        """Carries out the faults that the runs of this worker ask for, until one of them has ended it."""
        since_s = time.monotonic()

        def next_fault() -> Run | bool:
            waiting = (each for each in self.runs() if each.step in FAULTS and each.began_s > since_s)
            return next((each for each in waiting if each not in self.killed), None) or _is_empty(queue)

        while isinstance(run := wait_until(next_fault, timeout_seconds=90), Run) and run.step == "kill child":
            self.killed.append(run)
            # Its time limit may have ended it.
            with suppress(ProcessLookupError):
                os.kill(run.pid, signal.SIGKILL)
        if isinstance(run, Run):
            self.stops.append(stop := Stop(run.step, time.monotonic()))
            if run.step == "kill parent":
                worker.stop(signal.SIGKILL)
            else:
                worker.stop_group()
                wait_until(lambda: "is stopping" in worker.output())
                worker.stop()
            assert worker.wait(WITHIN_SECONDS) == (-signal.SIGKILL if run.step == "kill parent" else 143)
            stop.ended_s = time.monotonic()


def _is_empty(queue: mufakat.sync.Queue) -> bool:
    return not sum(map(queue.stats().get, ("ready", "delayed", "in_flight")))


def problems_of(story: Story) -> Iterator[str]:
    for names, _ in story.records("exceeded"):
        yield f"a job has started while {names} were taken"
    for job in range(MESSAGES):
        runs = [each for each in story.runs() if each.job == job]
        if not 1 <= runs[0].delivery <= 1 + _kills_in(story, 0, runs[0].began_s):
            yield f"{runs[0]} should be the first delivery"
        for run, later in pairwise(runs):
            if later.delivery - run.delivery not in _attempts_used(story, run, later.began_s):
                yield f"{later} should not follow {run}"
        letter, reason = story.dead.get(job), FINAL.get(runs[-1].step, "the job has not ended")
        if (letter is None) != (reason is None) or (letter and reason not in letter.reason):
            yield f"the dead letter of {runs[-1]} is {letter}"


def _kills_in(story: Story, from_s: float, to_s: float) -> int:
    return sum(each.fault == "kill parent" and from_s <= each.ended_s <= to_s for each in story.stops)


def _attempts_used(story: Story, run: Run, until_s: float) -> set[int]:
    """Returns the numbers by which the next delivery may be higher."""
    used = set() if run.step in FINAL else {0} if run.step == "snooze" else {1}
    stop = next((each for each in story.stops if each.ended_s > run.began_s), None)
    if stop is not None and stop.fault == "double signal" and stop.ended_s < until_s:
        is_waiting = run.step in ("hang", *FAULTS) and run not in story.killed
        # The time limit begins a moment before the run does.
        if is_waiting and stop.ended_s < run.began_s + TIMEOUT_S - DRAIN_S:
            used = {0}
        elif stop.began_s < run.began_s + TIMEOUT_S and (is_waiting or stop.began_s < run.began_s + DRAIN_S):
            used.add(0)
    # A killed parent may have had this delivery, or a later one that has not started.
    kills = _kills_in(story, run.began_s, until_s)
    return {each + lost for each in used or {0} for lost in range(kills + 1)} - ({0} if not used else set())
