"""Injects faults into nodes: kill, graceful stop, freeze, partition and a lost disk."""

import asyncio
import random
import shutil
import signal
import tempfile
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

import aiohttp

from bench.faults.namespaces import Networks, NoNamespaces
from bench.nodes import Nodes

#: Longer than a lease plus an election.
FAULT_S = 2.0
CALM_S = 2.5
STOP_SECONDS_MAX = 30.0


class Faults:
    """Injects faults into the nodes of one cluster, one fault at a time."""

    def __init__(self, nodes: Nodes, networks: Networks | None, chance: random.Random) -> None:
        self._nodes = nodes
        self._networks = networks
        self._random = chance
        self.counts: Counter[str] = Counter()

    @property
    def can_cut(self) -> bool:
        return self._networks is not None

    def sentence(self) -> str:
        return f"faults: {', '.join(f'{name} {count}' for name, count in sorted(self.counts.items()))}"

    async def run(self, until: float) -> None:
        """Injects short faults, half of them into a leader. The last one ends before the monotonic time `until`."""
        faults = [self.kill, self.freeze, self.stop, *([self.cut] if self.can_cut else [])]
        every = [(fault, on_leader) for fault in faults for on_leader in (True, False)]
        plan: list[tuple[Callable[[int], Awaitable[None]], bool]] = []
        await asyncio.sleep(CALM_S)
        while time.monotonic() < until - 2 * FAULT_S:
            if not plan:
                plan = self._random.sample(every, len(every))
            fault, on_leader = plan.pop()
            leader = await self.leader()
            if leader is not None:
                others = [number for number in range(len(self._nodes.ids)) if number != leader]
                self.counts[f"{fault.__name__} {'leader' if on_leader else 'follower'}"] += 1
                await fault(leader if on_leader else self._random.choice(others))
            await asyncio.sleep(CALM_S)

    async def kill(self, target: int, seconds: float = 1.5) -> None:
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

    async def freeze(self, target: int, seconds: float = FAULT_S) -> None:
        self._nodes.signal(target, signal.SIGSTOP)
        await asyncio.sleep(seconds)
        self._nodes.signal(target, signal.SIGCONT)

    async def cut(self, target: int, seconds: float = FAULT_S) -> None:
        assert self._networks is not None
        self._networks.isolate(target)
        await asyncio.sleep(seconds)
        self._networks.heal()

    async def leader(self) -> int | None:
        """Returns the index of the leader of a random group, or None if no node reports a leader."""
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=1)) as session:
            for host, port in self._nodes.addresses:
                try:
                    async with session.get(f"http://{host}:{port}/health") as response:
                        groups = (await response.json())["groups"]
                        leader = groups[self._random.choice(sorted(groups))]["leader"]
                        if leader:
                            return self._nodes.ids.index(leader)
                except (aiohttp.ClientError, TimeoutError):
                    continue
        return None


@contextmanager
def faulty_nodes(
    first_port: int, redis_ports: Sequence[int] = (), **environ: str
) -> Iterator[tuple[Nodes, Networks | None]]:
    """Runs three ready nodes. If the host permits network namespaces, the nodes can also be partitioned."""
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="mufakat-chaos-")))
        networks: Networks | None = None
        try:
            networks = stack.enter_context(Networks(3))
        except NoNamespaces as error:
            print(f"no partitions: {error}")
        hosts = networks.hosts if networks else ("127.0.0.1",) * 3
        addresses = [(host, first_port + number) for number, host in enumerate(hosts)]
        prefixes = networks.prefixes if networks else ()
        nodes = Nodes(home, addresses, prefixes=prefixes, redis_ports=redis_ports, **environ)
        stack.callback(nodes.stop_all)
        nodes.start_all()
        nodes.wait_ready()
        yield nodes, networks
