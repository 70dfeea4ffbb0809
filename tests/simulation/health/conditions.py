"""Applies the conditions of a plan to a world. They last until the end of the run, so a later one never eases
them."""

from collections import Counter
from dataclasses import dataclass
from math import inf
from random import Random

from mufakat_server.common.system.cpu_pressure import SchedulerCounts
from mufakat_server.services.simulation.loop import Process
from mufakat_server.services.simulation.world import World
from tests.simulation.health.clients import LOAD_MARK
from tests.simulation.health.plan import ALL, Condition, Plan

#: The processor time for a request of the load. It is large, so that a few requests per second overload a node.
LEADER_US, FOLLOWER_US = 8_000, 1_500
#: A CPU limit applies to each period of this length, as in Linux.
PERIOD_US = 100_000
#: The time between two outages of a flapping link, in seconds.
UP_S = (3, 5, 8)


@dataclass(slots=True)
class _Processor:
    """Pauses a node after each piece of work, for longer if it has more requests or less processor time."""

    neighbours: int = 0
    #: The last log index for which the node has worked.
    index: int = 0
    waited_us: int = 0
    #: With a CPU limit: the current period, and the time that the node has used in it.
    period: int = 0
    used_us: int = 0


class Conditions:
    def __init__(self, world: World, plan: Plan) -> None:
        self._world, self._plan = world, plan
        self._random = Random(f"conditions {plan.seed}")
        #: The number of conditions that cut each direction of a link.
        self._cuts = Counter[tuple[str, str]]()
        self._processors: dict[str, _Processor] = {}
        for condition in plan.conditions:
            world.loop.after(round(condition.start_s * 1_000_000), self._begin, condition)

    def _begin(self, condition: Condition) -> None:
        world, size = self._world, condition.size
        world.tell(str(condition))
        directions = [pair for one, other in condition.links for pair in ((one, other), (other, one))]
        links = [world.network.link(world.nodes[one].host, world.nodes[other].host) for one, other in directions]
        nodes = [world.nodes[name] for name in condition.nodes]
        match condition.kind:
            case "slow network" | "zones":
                for link in links:
                    link.delay_us = (link.delay_us[0] + 475 * size, link.delay_us[1] + 525 * size)
            case "lossy network":
                for link in links:
                    link.loss_permille = max(size, link.loss_permille)
            case "narrow network":
                for link in links:
                    link.bytes_per_s = min(1000 * size, link.bytes_per_s or inf)
            case "flapping network":
                up_us = 1_000_000 * self._random.choice(UP_S)
                if condition.scope == ALL and self._random.random() < 0.4:
                    for pair in zip(directions[::2], directions[1::2], strict=True):
                        world.loop.after(self._random.randrange(up_us), self._flap, pair, 1000 * size, up_us)
                else:
                    self._flap(directions, 1000 * size, up_us)
            case "broken network":
                self._change_cuts(directions if size == 2 else directions[self._random.randrange(2) :: 2], 1)
            case "slow disk":
                for node in nodes:
                    node.disk.delay_s = max((0.0008 * size, 0.0012 * size), node.disk.delay_s)
            case "hung disk":
                nodes[0].disk.hang()
            case "shared processor":
                for node in nodes:
                    self._processor(node.name).neighbours += size
            case "CPU limit":
                for node in nodes:
                    self._processor(node.name)
                    node.cpu_limit_ms = min(size, node.cpu_limit_ms or inf)

    # Links

    def _flap(self, directions, down_us: int, up_us: int) -> None:
        self._change_cuts(directions, 1)
        self._world.loop.after(down_us, self._change_cuts, directions, -1)
        self._world.loop.after(down_us + up_us, self._flap, directions, down_us, up_us)

    def _change_cuts(self, directions, by: int) -> None:
        network, nodes = self._world.network, self._world.nodes
        for one, other in directions:
            self._cuts[one, other] += by
            (network.cut if self._cuts[one, other] else network.mend)(nodes[one].host, nodes[other].host)

    # Processors

    def _processor(self, name: str) -> _Processor:
        self._world.loop.after_round = self._charge
        return self._processors.setdefault(name, _Processor(index=self._loaded(name).core.log.last_index))

    def _loaded(self, name: str):
        return self._world.nodes[name].context.nodes[self._plan.loaded_group]

    def _charge(self, process: Process) -> None:
        processor = self._processors.get(process.name)
        if processor is None or (node := self._world.nodes[process.name]).context is None:
            return
        replica = self._loaded(node.name)
        log = replica.core.log
        indexes, processor.index = range(max(processor.index, log.compacted_index), log.last_index), log.last_index
        requests = sum([log.entry(index + 1).data.count(LOAD_MARK.encode()) for index in indexes])
        if not (work_us := requests * (LEADER_US if replica.leads else FOLLOWER_US)):
            return
        now_us = self._world.loop.now_us
        process.busy_until_us = now_us + work_us * (1 + processor.neighbours)
        if node.cpu_limit_ms is not None:
            quota_us, period = node.cpu_limit_ms * PERIOD_US // 1000, now_us // PERIOD_US
            used_us = work_us + (processor.used_us if processor.period == period else 0)
            processor.period, processor.used_us = period + used_us // quota_us, used_us % quota_us
            process.busy_until_us = max(process.busy_until_us, processor.period * PERIOD_US + processor.used_us)
        node.cpu_s += work_us / 1_000_000
        processor.waited_us += process.busy_until_us - now_us - work_us
        if self._plan.has_scheduler_counts:
            node.scheduler_counts = SchedulerCounts(run_queue_ms=processor.waited_us // 1000)
