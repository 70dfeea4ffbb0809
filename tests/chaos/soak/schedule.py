"""Injects one fault in each interval, and waits until the cluster has recovered from it."""

import asyncio
import random
import time
from collections.abc import Callable
from typing import Any, NamedTuple

import aiohttp

from bench.nodes import Nodes
from tests.chaos.faults import Faults

KINDS = ("kill", "freeze", "partition", "rolling restart", "wiped disk")
#: These faults leave the process running.
GENTLE = ("freeze", "partition")
#: A restart would hide a leak, so this node is restarted only at the beginning.
SURVIVOR = 0
#: A fault lasts for one of these shares of the interval: 1.2, 6 or 24 s of a minute.
SHARES = (0.02, 0.1, 0.4)
RECOVERY_SECONDS_MAX = 120.0


class Fault(NamedTuple):
    kind: str
    began_s: float
    #: The time from the end of the fault until all nodes were ready voters again.
    recovery_s: float


async def ask(nodes: Nodes, number: int, path: str, body: Any = None) -> Any:
    """Returns the response of one node, or None if it fails or has another status than 200."""
    url = "http://{}:{}".format(*nodes.addresses[number]) + path
    try:
        async with asyncio.timeout(30), aiohttp.request("POST" if body else "GET", url, json=body) as response:
            return await response.json() if response.status == 200 else None
    except (aiohttp.ClientError, TimeoutError):
        return None


class Schedule:
    def __init__(self, nodes: Nodes, faults: Faults, chance: random.Random, clock: Callable[[], float]) -> None:
        """`clock` returns the seconds since the start of the run."""
        self._nodes = nodes
        self._faults = faults
        self._random = chance
        self._clock = clock
        self.done: list[Fault] = []

    async def run(self, seconds: float, interval_s: float, spare_from_s: float) -> None:
        """The survivor is not restarted after the time `spare_from_s`."""
        kinds = [kind for kind in KINDS if kind != "partition" or self._faults.can_cut]
        plan: list[str] = []
        for number in range(int(seconds / interval_s)):
            await asyncio.sleep((number + 0.25) * interval_s - self._clock())
            if self._clock() > seconds:
                return
            # A node may have crashed in the meantime, and a kill would hide that.
            await self._recover()
            plan = plan or self._random.sample(kinds, len(kinds))
            kind, began_s = plan.pop(), self._clock()
            spares = began_s > spare_from_s and kind not in GENTLE
            targets = [each for each in range(len(self._nodes.ids)) if not (spares and each == SURVIVOR)]
            told = await self._inject(kind, targets, interval_s * self._random.choice(SHARES))
            self.done.append(Fault(kind, began_s, await self._recover()))
            print(f"{began_s:5.0f} s  {kind}: {told}; recovered after {self.done[-1].recovery_s:.1f} s", flush=True)

    async def _inject(self, kind: str, targets: list[int], seconds: float) -> str:
        """Returns a description when the fault has ended. Prefers the leader of a random group."""
        if kind == "rolling restart":
            for target in targets:
                await self._recover()
                await self._faults.stop(target)
            return ", ".join(self._nodes.ids[target] for target in targets)
        leader = await self._faults.leader()
        target = leader if leader in targets and self._random.random() < 0.5 else self._random.choice(targets)
        faults = self._faults
        inject = {"kill": faults.kill, "freeze": faults.freeze, "partition": faults.cut, "wiped disk": faults.wipe}
        await inject[kind](target, seconds)
        return f"{self._nodes.ids[target]} for {seconds:.1f} s"

    async def _recover(self) -> float:
        began = time.monotonic()
        for number, node_id in enumerate(self._nodes.ids):
            while not await self._is_whole(number):
                if time.monotonic() - began > RECOVERY_SECONDS_MAX:
                    raise RuntimeError(f"{node_id} is not a ready voter {RECOVERY_SECONDS_MAX:.0f} s after the fault")
                await asyncio.sleep(0.2)
        return time.monotonic() - began

    async def _is_whole(self, number: int) -> bool:
        """Returns True if the node is ready, and has all nodes as voters in all groups."""
        answer = await ask(self._nodes, number, "/readyz") and await ask(self._nodes, number, "/admin/members")
        return bool(answer) and all(
            [member["role"] for member in group["members"]] == ["voter"] * len(self._nodes.ids)
            for group in answer["groups"].values()
        )
