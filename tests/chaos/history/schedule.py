"""Plans the soak test's kinds of faults in quick succession."""

import asyncio
import math
import random
import time
from collections.abc import Callable, Iterator, Sequence

from bench.faults.namespaces import Networks
from bench.nodes import Nodes
from tests.chaos.faults import Fault, Faults, ask, shuffled_rounds
from tests.chaos.soak.schedule import SICK_SECONDS_MIN, SICKNESSES

#: The time between the recovery from one fault and the next fault.
CALM_SECONDS = 1.0
#: The shortest fault outlasts only a read lease. The others also outlast an election.
DURATIONS_SECONDS = (0.4, 1.2, 2.0, 3.5)
#: The nodes react only to a long sickness.
SICK_DURATIONS_SECONDS = (1.0, 1.0, 1.5, 1.5, 2.0, 2.0, SICK_SECONDS_MIN)
LEADER_SHARE = 2 / 3

#: The kind, the duration, and whether the target is a leader.
PlannedFault = tuple[str, float, bool]


def mixed_faults(kinds: Sequence[str], chance: random.Random) -> Iterator[PlannedFault]:
    """Yields all kinds equally often."""
    durations = {
        kind: shuffled_rounds(SICK_DURATIONS_SECONDS if kind in SICKNESSES else DURATIONS_SECONDS, chance)
        for kind in kinds
    }
    for kind in shuffled_rounds(kinds, chance):
        yield kind, next(durations[kind]), chance.random() < LEADER_SHARE


async def inject_until(faults: Faults, planned: Iterator[PlannedFault], is_enough: Callable[[], bool]) -> None:
    """Returns after the first recovery at which `is_enough` returns True."""
    began_s, ended = time.monotonic(), asyncio.Event()

    def schedule() -> Iterator[Fault]:
        # `Faults.run` takes the next fault after each recovery, so the calm begins then.
        while not is_enough():
            kind, seconds, on_leader = next(planned)
            yield Fault(kind, time.monotonic() - began_s + CALM_SECONDS, seconds, on_leader)
        ended.set()

    async with asyncio.TaskGroup() as tasks:
        injecting = tasks.create_task(faults.run(schedule(), math.inf))
        await ended.wait()
        injecting.cancel()


class FaultsForAnyUser(Faults):
    """Without network namespaces, a node cuts itself off, as with `mufakat partition`."""

    def __init__(self, nodes: Nodes, networks: Networks | None, chance: random.Random) -> None:
        super().__init__(nodes, networks, chance)
        if not self.can_cut:
            print("The nodes simulate the partitions instead, as with `mufakat partition`.", flush=True)

    async def cut(self, target: int, seconds: float) -> None:
        if self.can_cut:
            await super().cut(target, seconds)
        else:
            assert await ask(self._nodes, target, "/admin/partition", {"seconds": seconds})
            await asyncio.sleep(seconds)
