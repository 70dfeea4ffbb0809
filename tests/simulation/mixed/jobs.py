"""Workers push jobs to lists and pop them. A connected worker must receive each job that it popped.

Each acknowledged job must be received once, be left at the end, or be evicted with its list. A job may be lost only
if the connection of a pop closed, and its node was not healthy. The workers never disconnect by themselves.

Each node has a list that is popped only there, so that a failed node excuses no loss at another node. One more list
is shared.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Set
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any, ClassVar

from tests.simulation.clients.client import NotDone, Unknown
from tests.simulation.mixed.client import Command, is_expired_error, transaction
from tests.simulation.mixed.locks import LATE_US, TTLS_MS, LockUser

if TYPE_CHECKING:
    from tests.simulation.mixed.workload import Workload

SHARED, RATE = "jobs-shared", "rate"
#: Pops a job, and counts it for a rate limit.
SCRIPT = (
    "local job = redis.call('lpop', KEYS[1]) redis.call('incr', KEYS[2]) "
    "redis.call('pexpire', KEYS[2], ARGV[1]) return job"
)
POPS = ("LPOP", "BLPOP", "transaction", "script", "transaction with a lock")


@dataclass(slots=True)
class JobRecord:
    #: Job -> its list, unless the push was certainly not executed.
    sent: dict[bytes, str] = field(default_factory=dict)
    acknowledged: set[bytes] = field(default_factory=set)
    received: list[bytes] = field(default_factory=list)
    left: list[bytes] = field(default_factory=list)
    #: By list: the number of pops that may have lost a job.
    excuses: Counter[str] = field(default_factory=Counter)
    #: By list: the pops that had no result, but must not have lost a job.
    suspects: dict[str, list[str]] = field(default_factory=dict)


def check_jobs(record: JobRecord, evicted: Set[bytes]) -> Iterator[str]:
    # A list can be evicted after its last read.
    found = Counter(record.received) + Counter(record.left) + Counter(evicted - {*record.left} & record.sent.keys())
    for job, count in found.items():
        if job not in record.sent:
            yield f"a list had the job {job!r}, which was not sent"
        if count > 1:
            yield f"the job {job!r} was received, left or evicted {count} times"
    for name in sorted({*record.sent.values()}):
        lost = sorted(job for job in record.acknowledged - found.keys() if record.sent[job] == name)
        if len(lost) > record.excuses[name]:
            yield (
                f"popped jobs never reached their connected clients: {name} lost {lost}, and {record.excuses[name]} "
                f"pops have an excuse; other pops without a result: {record.suspects.get(name, [])}"
            )


class Worker(LockUser):
    ACTS: ClassVar = {"push": 2, "pop": 5, "look": 1}

    def __init__(self, workload: Workload, name: str) -> None:
        super().__init__(workload, name)
        self._jobs = workload.jobs

    async def read_the_rest(self) -> bool:
        """Records the jobs that are left after the run. Returns False if it must be repeated."""
        try:
            names = sorted({*self._jobs.sent.values()})
            self._jobs.left = [job for name in names for job in await self._call(self.any_node(), _elements(name))]
        except NotDone, Unknown:
            return False
        self.leave()
        return True

    def _list_at(self, node: str) -> str:
        return SHARED if self.random.random() < 0.3 else f"jobs-{node}"

    async def _push(self) -> None:
        name, jobs = self._list_at(self.any_node()), [self.new_value().encode() for _ in range(4)]
        self._jobs.sent.update(dict.fromkeys(jobs, name))
        try:
            await self._call(self.any_node(), ("RPUSH", name, *jobs))
        except NotDone:
            for job in jobs:
                del self._jobs.sent[job]
            raise
        self._jobs.acknowledged.update(jobs)

    async def _look(self) -> None:
        """Makes a node hold a list. If that node fails, the replies to the next pops are late."""
        await self._call(self.any_node(), ("LLEN", self._list_at(self.any_node())))

    async def _pop(self) -> None:
        node, how, ttl_ms = self.any_node(), self.random.choice(POPS), self.random.choice(TTLS_MS)
        name, asked_us = self._list_at(node), self.now_us
        try:
            job = await self._pop_by(how, node, name, ttl_ms)
        except Unknown:
            if self.run.nemesis.has_spared(node):
                self._suspect(name, f"{how} at the healthy {node}: connection closed")
            else:
                self._jobs.excuses[name] += 1
            raise
        if is_expired_error(job):
            self._suspect(name, f"{how} at {node}: {job}")
        elif job is not None:
            self._jobs.received.append(job)
            if self.now_us - asked_us > max(LATE_US, ttl_ms * 1000):
                self.world.count(f"mixed: late job by {how}")
                if self.run.nemesis.has_spared(node):
                    self.world.count("mixed: late job at a healthy node")

    async def _pop_by(self, how: str, node: str, name: str, ttl_ms: int) -> Any:
        """Returns a job, None, or the error of a late reply."""
        match how:
            case "LPOP":
                return await self._call(node, ("LPOP", name))
            case "BLPOP":
                reply = await self._call(node, ("BLPOP", name, 0.05))
                return reply[1] if isinstance(reply, list) else reply
            case "script":
                return await self._call(node, ("EVAL", SCRIPT, 2, name, RATE, ttl_ms))
            case "transaction":
                commands = ("LPOP", name), ("INCR", RATE), ("PEXPIRE", RATE, ttl_ms)
                reply = await self._call(node, *transaction(*commands))
            case _:
                reply = await self.take_beside(node, ttl_ms, ("LPOP", name))
        return reply[0] if isinstance(reply, list) else reply

    def _suspect(self, name: str, text: str) -> None:
        self._jobs.suspects.setdefault(name, []).append(text)


def _elements(name: str) -> Command:
    return "LRANGE", name, 0, -1
