"""Runs the programs and the faults together, and then checks the final state."""

import asyncio
import random
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from statistics import median

import mufakat
from bench.nodes import Nodes
from bench.users import Address
from tests.chaos.checkers import Verdict
from tests.chaos.faults import Faults, ask
from tests.chaos.soak import leaks, resources
from tests.chaos.soak.coverage import Coverage
from tests.chaos.soak.resources import DISK, FILES, MEMORY, Sample
from tests.chaos.soak.schedule import SURVIVOR, schedule
from tests.chaos.soak.settings import CACHE_BYTES, GROUPS, set_limits
from tests.chaos.workload import Workload

SAMPLE_SECONDS = 5
#: Every operation must succeed at least once in this time.
STALL_SECONDS_MAX = 30
#: The user's key is repeated after nine minutes, or after three quarters of a shorter run.
KEY_SECONDS = 540
DRAIN_SECONDS_MAX = 120
ALIKE_SECONDS_MAX = 60


class Soak:
    def __init__(
        self,
        nodes: Nodes,
        faults: Faults,
        addresses: Mapping[str, Sequence[Address]],
        seconds: int,
        seed: int,
        probe_folder: Path,
    ) -> None:
        self._nodes = nodes
        self._seconds = seconds
        self._began_s = time.monotonic()
        self._period_s = min(resources.PERIOD_SECONDS, seconds / 2)
        self._probe_folder = probe_folder
        self.workload = Workload(addresses, seed, period_s=self._period_s)
        self.faults = faults
        self._schedule = schedule(seconds, faults.can_cut, random.Random(seed))
        self.samples: list[Sample] = []
        self.heaps: list[leaks.Measurement] = []
        self._coverage = Coverage(nodes, is_full=seconds >= resources.FULL_SECONDS and len(addresses) > 1)

    def _clock(self) -> float:
        return time.monotonic() - self._began_s

    async def run(self) -> list[Verdict]:
        await set_limits(self._nodes)
        urls = ["http://{}:{}".format(*each) for each in self._nodes.addresses]
        async with mufakat.connect(urls, timeout=30) as client, asyncio.TaskGroup() as tasks:
            key = tasks.create_task(self._repeat_key(client.queue("keyed")))
            watch = tasks.create_task(self._watch())
            heaps = tasks.create_task(self._measure_heaps())
            faults = tasks.create_task(self.faults.run(self._schedule, self._seconds))
            tasks.create_task(self._coverage.watch(until=faults))
            queues = await self.workload.run(client, asyncio.wait([faults, watch, heaps]), DRAIN_SECONDS_MAX)
        return [
            *queues,
            key.result(),
            *[await self._compare(group) for group in GROUPS],
            *await self._check_cache(),
            *self._coverage.sicknesses(self.faults.done),
            *(self._check_log(node_id) for node_id in self._nodes.ids),
            leaks.has_no_leak(self.heaps),
            *(resources.levels_off(self.samples, SURVIVOR, resource) for resource in (MEMORY, FILES)),
            *(resources.levels_off(self.samples, number, DISK) for number in range(len(self._nodes.ids))),
        ]

    async def _watch(self) -> None:
        """Takes samples until the time is over. Ends early after a violation, to keep the logs of that moment."""
        while self._clock() < self._seconds and not self.workload.wrong:
            await asyncio.sleep(SAMPLE_SECONDS)
            numbers = range(len(self._nodes.ids))
            usages = [await asyncio.to_thread(resources.usage_of, self._nodes, number) for number in numbers]
            latency = {name: (median(each), max(each)) for name, each in self.workload.durations.items()}
            self.workload.durations.clear()
            self.samples.append(Sample(self._clock(), usages, self.workload.backlog, latency))
            for what in self.workload.stalled(STALL_SECONDS_MAX):
                self.workload.wrong.append(f"no {what} has succeeded for {STALL_SECONDS_MAX} s")
            if len(self.samples) % 6 == 0:
                print(self._status(), flush=True)
        if self.workload.wrong:
            raise RuntimeError(f"a violation after {self._clock():.0f} s")

    async def _measure_heaps(self) -> None:
        for period in range(1, int(self._seconds / self._period_s) + 1):
            end_s = period * self._period_s
            await asyncio.sleep(end_s - self._clock())
            async with self.workload.without_backlog(DRAIN_SECONDS_MAX):
                self.heaps.append(await leaks.measure(self._nodes.processes[SURVIVOR].pid, self._probe_folder, end_s))
            print(f"{self._clock():5.0f} s: node1 keeps {self.heaps[-1].heap.kept / leaks.MIB:.1f} MiB", flush=True)

    def _status(self) -> str:
        sample, calls = self.samples[-1], self.workload.calls
        usages = "; ".join(
            f"{resource}: " + " ".join(f"{each[resource]:.0f}" if each else "-" for each in sample.nodes)
            for resource in (MEMORY, DISK, FILES)
        )
        counts = f"{calls.done.total():,} calls, {calls.failed.total():,} failed, backlog {sample.backlog:,}"
        return f"{sample.seconds:5.0f} s of {self._seconds}: {counts}; {usages}"

    async def _repeat_key(self, queue: mufakat.Queue) -> Verdict:
        seconds = min(KEY_SECONDS, self._seconds * 0.75)
        first = await queue.send("order", key="order-1")
        await asyncio.sleep(seconds)
        second = await queue.send("order", key="order-1")
        return Verdict(first == second, f"a user's key gave message {first}, and {second} after {seconds:.0f} s")

    async def _compare(self, group: str) -> Verdict:
        """Compares the states of all nodes at one index."""
        until = time.monotonic() + ALIKE_SECONDS_MAX
        while time.monotonic() < until:
            asked = (ask(self._nodes, number, f"/admin/hash?group={group}") for number in range(len(self._nodes.ids)))
            answers = await asyncio.gather(*asked)
            if all(answers) and len({each["applied_index"] for each in answers}) == 1:
                is_equal, index = len({each["hash"] for each in answers}) == 1, answers[0]["applied_index"]
                return Verdict(is_equal, f"{group}: the nodes {'agree' if is_equal else 'differ'} at index {index:,}")
        return Verdict(False, f"{group}: the nodes did not reach one index")

    async def _check_cache(self) -> list[Verdict]:
        if not self.workload.has_values:
            return []
        answer = await ask(self._nodes, SURVIVOR, "/admin/limits?group=cache")
        used, evicted = answer["groups"]["cache"]["bytes_max"]["used"], self.workload.evicted_reads
        text = f"the cache is {used / CACHE_BYTES:.0%} full, and {evicted:,} reads found a value evicted"
        # A value that is missing from a cache with free space was lost.
        is_full = used > 0.9 * CACHE_BYTES if evicted else self._coverage.if_missing
        return [Verdict(used <= CACHE_BYTES and is_full, text), self._coverage.sharing()]

    def _check_log(self, node_id: str) -> Verdict:
        text = (self._nodes.home / f"{node_id}.log").read_text("utf-8", "replace")
        count = sum("Traceback" in line or '"exception"' in line for line in text.splitlines())
        return Verdict(not count, f"{node_id} has logged {count} exceptions")
