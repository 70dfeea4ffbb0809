"""Injects a schedule of faults that stop nodes, cut them off, take their disks or make them sick."""

import asyncio
import math
import random
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from contextvars import ContextVar
from pathlib import Path
from typing import Any, NamedTuple

import aiohttp

from bench.faults import slow_sync, wrong_clock
from bench.faults.namespaces import Networks, NoNamespaces
from bench.nodes import Nodes
from tests.chaos.checkers import listed
from tests.chaos.protocols import authorization

STOP_SECONDS_MAX = 30.0
RECOVERY_SECONDS_MAX = 120.0
ROUND_TRIP_MS = 150
#: This error exceeds every time to live in the workload.
CLOCK_ERROR_SECONDS = 86_400
#: The token of `ask`, if the nodes require one.
ADMIN_TOKEN: ContextVar[str | None] = ContextVar("admin token", default=None)


class Fault(NamedTuple):
    """One entry of a schedule."""

    kind: str
    #: The time since the start of the run. The fault begins later if the cluster has not recovered yet.
    at_s: float
    #: The duration. A restart ignores it.
    seconds: float
    #: Whether the target is the leader or a follower of a random group.
    on_leader: bool
    #: A node that must not be the target.
    spared: int | None = None


class Injected(NamedTuple):
    kind: str
    began_s: float
    #: The time from the end of the fault until all nodes were ready voters again.
    recovery_s: float


def shuffled_rounds(items: Sequence[Any], chance: random.Random) -> Iterator[Any]:
    """Yields all items again and again, each time in a new order."""
    while True:
        yield from chance.sample(items, len(items))


async def ask(nodes: Nodes, number: int, path: str, body: Any = None) -> Any:
    """Returns the response of one node, or None if it fails or has another status than 200."""
    url = "http://{}:{}".format(*nodes.addresses[number]) + path
    method, headers = "POST" if body else "GET", authorization(ADMIN_TOKEN.get())
    try:
        async with asyncio.timeout(30), aiohttp.request(method, url, json=body, headers=headers) as response:
            return await response.json() if response.status == 200 else None
    except aiohttp.ClientError, TimeoutError:
        return None


class Faults:
    """Injects faults into the nodes of one cluster, one fault at a time."""

    def __init__(self, nodes: Nodes, networks: Networks | None, chance: random.Random) -> None:
        self._nodes = nodes
        self._networks = networks
        self._random = chance
        self.done: list[Injected] = []

    @property
    def can_cut(self) -> bool:
        return self._networks is not None

    def sentence(self) -> str:
        kinds = Counter(each.kind for each in self.done)
        recovery_s = max((each.recovery_s for each in self.done), default=0)
        return f"faults: {listed(kinds)}; the slowest recovery took {recovery_s:.1f} s"

    async def run(self, schedule: Iterable[Fault], seconds: float) -> None:
        """Follows the schedule for this time, and waits until the cluster has recovered from each fault."""
        start_s = time.monotonic()
        for fault in schedule:
            await asyncio.sleep(start_s + fault.at_s - time.monotonic())
            # A node may have crashed in the meantime, and a kill would hide that.
            await self._recover()
            if (began_s := time.monotonic() - start_s) > seconds:
                break
            told = await self._inject(fault)
            recovery_s = await self._recover()
            self.done.append(Injected(fault.kind, began_s, recovery_s))
            print(f"{began_s:5.0f} s  {fault.kind}: {told}; recovered after {recovery_s:.1f} s", flush=True)
        await asyncio.sleep(start_s + seconds - time.monotonic())

    async def _inject(self, fault: Fault) -> str:
        """Returns a description when the fault has ended."""
        targets = [each for each in range(len(self._nodes.ids)) if each != fault.spared]
        if fault.kind == "rolling restart":
            for target in targets:
                await self._recover()
                await self.stop(target)
            return ", ".join(self._nodes.ids[target] for target in targets)
        leader = await self.leader()
        target = self._random.choice([each for each in targets if (each == leader) == fault.on_leader] or targets)
        told = f"{self._nodes.ids[target]} ({'leader' if target == leader else 'follower'})"
        if fault.kind == "restart":
            await self.stop(target)
            return told
        inject = {
            "kill": self.kill,
            "freeze": self.freeze,
            "partition": self.cut,
            "wiped disk": self.wipe,
            "slow link": self.delay,
            "hung disk": self.hang,
            "wrong clock": self.shift_clock,
        }
        await inject[fault.kind](target, fault.seconds)
        return f"{told} for {fault.seconds:.1f} s"

    async def _recover(self) -> float:
        began = time.monotonic()
        for number in range(len(self._nodes.ids)):
            while not await self._is_whole(number):
                if time.monotonic() - began > RECOVERY_SECONDS_MAX:
                    status = await ask(self._nodes, number, "/status")
                    problem = f"is not a ready voter {RECOVERY_SECONDS_MAX:.0f} s after the fault: {status}"
                    raise RuntimeError(self._nodes.describe(number, problem))
                await asyncio.sleep(0.2)
        return time.monotonic() - began

    async def _is_whole(self, number: int) -> bool:
        """Returns True if the node is ready, and has all nodes as voters in all groups."""
        answer = await ask(self._nodes, number, "/readyz") and await ask(self._nodes, number, "/admin/members")
        return bool(answer) and all(
            [member["role"] for member in group["members"]] == ["voter"] * len(self._nodes.ids)
            for group in answer["groups"].values()
        )

    async def kill(self, target: int, seconds: float) -> None:
        await asyncio.to_thread(self._nodes.kill, target)
        await asyncio.sleep(seconds)
        self._nodes.start(target)

    async def wipe(self, target: int, seconds: float) -> None:
        await asyncio.to_thread(self._nodes.kill, target)
        await asyncio.to_thread(shutil.rmtree, self._nodes.home / self._nodes.ids[target])
        await asyncio.sleep(seconds)
        self._nodes.start(target)

    async def stop(self, target: int) -> None:
        """Restarts a node gracefully. A leader transfers leadership, so the leader changes while leases are valid."""
        self._nodes.signal(target, signal.SIGTERM)
        if code := await asyncio.to_thread(self._nodes.processes[target].wait, STOP_SECONDS_MAX):
            raise RuntimeError(f"{self._nodes.ids[target]} stopped with exit code {code}")
        self._nodes.start(target)

    async def freeze(self, target: int, seconds: float) -> None:
        self._nodes.signal(target, signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._nodes.signal(target, signal.SIGCONT)

    async def cut(self, target: int, seconds: float) -> None:
        assert self._networks is not None
        self._networks.isolate(target)
        await asyncio.sleep(seconds)
        self._networks.heal()

    async def delay(self, target: int, seconds: float) -> None:
        assert await ask(self._nodes, target, "/admin/partition", {"seconds": seconds, "delay_ms": ROUND_TRIP_MS})
        await asyncio.sleep(seconds)

    async def hang(self, target: int, seconds: float) -> None:
        slow_sync.set_sync(_sync_file(self._nodes.home, target), math.inf)
        await asyncio.sleep(seconds)
        slow_sync.set_sync(_sync_file(self._nodes.home, target), 0)

    async def shift_clock(self, target: int, seconds: float) -> None:
        file = _clock_file(self._nodes.home, target)
        wrong_clock.set_error(file, self._random.choice((-1, 1)) * CLOCK_ERROR_SECONDS)
        await asyncio.sleep(seconds)
        wrong_clock.set_error(file, 0)

    async def leader(self) -> int | None:
        """Returns the index of the leader of a random group, or None if no node reports a leader."""
        for number in range(len(self._nodes.ids)):
            if answer := await ask(self._nodes, number, "/health"):
                groups = answer["groups"]
                if leader := groups[self._random.choice(sorted(groups))]["leader"]:
                    return self._nodes.ids.index(leader)
        return None


def _sync_file(home: Path, number: int) -> Path:
    return home / f"sync-ms-{number}"


def _clock_file(home: Path, number: int) -> Path:
    return home / f"clock-error-{number}"


def _prepare_sickness(home: Path, number: int) -> tuple[str, ...]:
    """Returns a command prefix through which two files control the disk and the clock of a node."""
    slow_sync.set_sync(sync := _sync_file(home, number), 0)
    wrong_clock.set_error(clock := _clock_file(home, number), 0)
    return sys.executable, "-P", slow_sync.__file__, str(sync), wrong_clock.__file__, str(clock)


@contextmanager
def faulty_nodes(
    first_port: int, redis_ports: Sequence[int] = (), wrapper: Sequence[str] = (), **environ: str
) -> Iterator[tuple[Nodes, Networks | None]]:
    """Runs three ready nodes. If the host permits network namespaces, the nodes can also be partitioned.

    `wrapper` is a Python file with its arguments. It gets the node's command after them, and must run it.
    """
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-chaos-")))
        networks: Networks | None = None
        try:
            networks = stack.enter_context(Networks(3))
        except NoNamespaces as error:
            print(f"no partitions: {error}")
        hosts = networks.hosts if networks else ("127.0.0.1",) * 3
        addresses = [(host, first_port + number) for number, host in enumerate(hosts)]
        namespaces = networks.prefixes if networks else [()] * 3
        prefixes = [(*each, *_prepare_sickness(home, number), *wrapper) for number, each in enumerate(namespaces)]
        nodes = Nodes(home, addresses, prefixes=prefixes, redis_ports=redis_ports, **environ)
        stack.callback(nodes.stop_all)
        nodes.start_all()
        nodes.wait_ready()
        yield nodes, networks
