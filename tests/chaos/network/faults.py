"""Moves addresses, stops the name server and loses large packets. Most of these faults come with a kill."""

import asyncio
import random
from collections.abc import Awaitable, Callable, Iterator
from functools import partial

from tests.chaos.faults import RECOVERY_SECONDS_MAX, Fault, Faults, ask, shuffled_rounds
from tests.chaos.history.schedule import LEADER_SHARE, PlannedFault
from tests.chaos.network.machines import SUBNET, Machines
from tests.chaos.network.name_server import NameServer, Outage
from tests.chaos.network.nodes import DeployedNodes

KINDS = (
    "kill", "new address", "swapped addresses", "failing lookups", "hanging lookups", "large packets to",
    "large packets from", "large packets to and from",
)  # fmt: skip
#: Clients that reach a connected majority are served after this time, although the fault continues.
SERVED_WITHIN_SECONDS = 15.0
#: Only the longest faults check that. The others end during an election or a reconnection.
DURATIONS_SECONDS = (2.0, 7.0, SERVED_WITHIN_SECONDS + 7.0)
#: The names follow this long after the moved nodes have begun to listen.
NAME_LAGS_SECONDS = (0.0, 2.0, 6.0)
#: The share of the lossy links at whose end a node is killed.
KILL_SHARE = 0.3

#: Waits for the duration of the fault.
Last = Callable[[], Awaitable[None]]


def network_faults(chance: random.Random) -> Iterator[PlannedFault]:
    """Yields each kind with each duration equally often."""
    durations = {kind: shuffled_rounds(DURATIONS_SECONDS, chance) for kind in KINDS}
    for kind in shuffled_rounds(KINDS, chance):
        yield kind, next(durations[kind]), chance.random() < LEADER_SHARE


class NetworkFaults(Faults):
    """`stalled(seconds)` returns the operations of the clients that have not succeeded for that time."""

    def __init__(
        self,
        nodes: DeployedNodes,
        machines: Machines,
        names: NameServer,
        stalled: Callable[[float], list[str]],
        chance: random.Random,
    ) -> None:
        super().__init__(nodes, None, chance)
        self._hosts = nodes.hosts
        self._machines = machines
        self._names = names
        self._stalled = stalled
        #: The number of faults that have checked the service, and the descriptions of those that have stopped it.
        self.checked = 0
        self.outages: list[str] = []
        self._update_names()

    async def _inject(self, fault: Fault) -> str:
        leader, numbers = await self.leader(), range(len(self._hosts))
        target = self._random.choice([each for each in numbers if (each == leader) == fault.on_leader] or numbers)
        others = self._random.sample([each for each in numbers if each != target], len(numbers) - 1)
        inject = {
            "kill": self._stay_dead,
            "new address": self._renumber,
            "swapped addresses": partial(self._swap, others[0]),
            "failing lookups": partial(self._stop_lookups, "failing"),
            "hanging lookups": partial(self._stop_lookups, "hanging"),
            "large packets to": partial(self._lose_large_packets, others, (False,)),
            "large packets from": partial(self._lose_large_packets, others, (True,)),
            "large packets to and from": partial(self._lose_large_packets, others, (False, True)),
        }
        details = await inject[fault.kind](target, partial(self._last, fault))
        role = "leader" if target == leader else "follower"
        return f"{self._nodes.ids[target]} ({role}){details} for {fault.seconds:.0f} s"

    async def _last(self, fault: Fault) -> None:
        """Lets a fault continue. A majority must be connected during that time."""
        await asyncio.sleep(fault.seconds)
        if fault.seconds > SERVED_WITHIN_SECONDS:
            self.checked += 1
            if stalled := self._stalled(fault.seconds - SERVED_WITHIN_SECONDS):
                self.outages.append(f"fault {len(self.done) + 1} ({fault.kind}) has stopped {', '.join(stalled)}")

    async def _stay_dead(self, target: int, last: Last) -> str:
        await asyncio.to_thread(self._nodes.kill, target)
        await last()
        self._nodes.start(target)
        return ""

    async def _renumber(self, target: int, last: Last) -> str:
        # With so few addresses, a node often gets one that another node has had.
        free = [
            address for number in range(1, 6) if (address := f"{SUBNET}.{number}") not in self._machines.addresses
        ]
        return await self._move({target: self._random.choice(free)}, last)

    async def _swap(self, other: int, target: int, last: Last) -> str:
        addresses = self._machines.addresses
        moved = await self._move({target: addresses[other], other: addresses[target]}, last)
        return f" and {self._nodes.ids[other]}{moved}"

    async def _move(self, addresses: dict[int, str], last: Last) -> str:
        for number in addresses:
            await asyncio.to_thread(self._nodes.kill, number)
        await asyncio.to_thread(self._machines.move, addresses)
        for number in addresses:
            self._nodes.start(number)
        async with asyncio.timeout(RECOVERY_SECONDS_MAX):
            for number in addresses:
                while not await ask(self._nodes, number, "/livez"):  # noqa: ASYNC110 - a node does not announce it
                    await asyncio.sleep(0.2)
        await asyncio.sleep(lag_s := self._random.choice(NAME_LAGS_SECONDS))
        self._update_names()
        await last()
        return f", with a lag of {lag_s:.0f} s in the names,"

    def _update_names(self) -> None:
        self._names.records = dict(zip(self._hosts, self._machines.addresses, strict=True))

    async def _stop_lookups(self, outage: Outage, target: int, last: Last) -> str:
        """The others must elect a leader, and the restarted node must rejoin, before the name server returns."""
        self._names.outage = outage
        await self._stay_dead(target, last)
        await self._recover()
        self._names.outage = None
        return " is dead"

    async def _lose_large_packets(self, others: list[int], sends: tuple[bool, ...], target: int, last: Last) -> str:
        """`sends` has False for the packets to the target, and True for those from it."""
        others = others[: self._random.randint(1, len(others))]
        for other in others:
            for is_sender in sends:
                pair = (target, other) if is_sender else (other, target)
                await asyncio.to_thread(self._machines.lose_large_packets, *pair)
        if is_killed := self._random.random() < KILL_SHARE:
            await self.kill(target, 1.0)
        await last()
        await asyncio.to_thread(self._machines.mend)
        return f"{', after a kill,' * is_killed} with {' and '.join(self._nodes.ids[each] for each in others)}"
