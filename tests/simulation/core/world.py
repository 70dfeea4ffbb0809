"""The simulated cluster: a discrete event simulation on virtual time, without asyncio.

Each event happens at a virtual microsecond. Simultaneous events run in the order in which they were scheduled. All
randomness comes from the seed, so the same seed always gives the same run.
"""

from __future__ import annotations

import heapq
from collections import Counter, deque
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.types import Configuration, Index, NodeId
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.services.simulation.clock import ComputerClock
from tests.simulation.core.checks import ClusterTimeNeverEarly, SameResults
from tests.simulation.core.network import SimNetwork
from tests.simulation.core.node import SimNode
from tests.simulation.core.plan import Plan
from tests.simulation.invariants.group import Group

if TYPE_CHECKING:
    from tests.simulation.core.clients import Clients

#: Number of trace lines kept for a failure report when the full trace is not recorded.
TRACE_TAIL_MAX = 40
#: A healed cluster converges in far fewer events. More events indicate a message storm.
HEALED_EVENTS_MAX = 40_000


class World(Group):
    nodes: dict[NodeId, SimNode]

    def __init__(self, plan: Plan, trace: Callable[[str], None] | None = None) -> None:
        voters = tuple(f"n{number}" for number in range(1, plan.node_count + 1))
        super().__init__(Configuration(voters), SameResults, ClusterTimeNeverEarly)
        self.plan = plan
        self.random = Random(f"world {plan.seed}")
        self.now_us = 0
        #: Number of events handled.
        self.events = 0
        self.cover: Counter[str] = Counter()
        self.disk_min_us = plan.disk_min_us
        self._trace = trace
        self.trace_tail: deque[tuple] = deque(maxlen=TRACE_TAIL_MAX)
        self._queue: list[tuple[int, int, Callable[..., None], tuple]] = []
        self._scheduled = 0
        self.slow_disks: dict[NodeId, int] = {}
        #: Throughput of the worn disks, in bytes per millisecond.
        self.disk_bytes_per_ms: dict[NodeId, int] = {}
        self.network = SimNetwork(self)
        self.clients: Clients | None = None
        #: The result of each command, and the first state that any node had at an index.
        self.results: dict[bytes, Any] = {}
        self._states: dict[Index, bytes] = {}
        for _ in range(plan.node_count):
            self.new_node(self.first_configuration).start()

    # Time

    def at(self, at_us: int, call: Callable[..., None], *args: Any) -> None:
        self._scheduled += 1
        heapq.heappush(self._queue, (at_us, self._scheduled, call, args))

    def after(self, delay_us: int, call: Callable[..., None], *args: Any) -> None:
        self.at(self.now_us + delay_us, call, *args)

    def run_event(self) -> None:
        at_us, _, call, args = heapq.heappop(self._queue)
        if at_us > self.now_us:
            self.now_us = at_us
        self.events += 1
        call(*args)

    def run_until(self, done: Callable[[], bool], limit_us: int) -> bool:
        """Runs events until `done` is true, checking it every 20 events. Returns False if `limit_us` passes first."""
        until_us = self.now_us + limit_us
        until_event = self.events + HEALED_EVENTS_MAX
        while self.now_us < until_us:
            if self.events > until_event:
                self.fail(f"liveness: {HEALED_EVENTS_MAX} events and no end: messages multiply (known bug 29)")
            for _ in range(20):
                self.run_event()
            if done():
                return True
        return done()

    # Tracing

    def log(self, *words: Any) -> None:
        if self._trace is not None:
            self._trace(f"{self.now_us} {self.events} " + " ".join(map(str, words)))
        else:
            self.trace_tail.append((self.now_us, self.events, *words))

    def count(self, name: str) -> None:
        self.cover[name] += 1

    # Nodes

    def new_node(self, configuration: Configuration) -> SimNode:
        """Creates a powered-off node with a new id."""
        id = f"n{len(self.nodes) + 1}"
        spread = self.plan.clock_spread_permille
        rate = 1000 + (self.random.randint(-spread, spread) if spread else 0)
        clock = ComputerClock(rate, offset_us=self.random.randint(0, 10_000_000))
        node = self.nodes[id] = SimNode(self, id, configuration, clock)
        return node

    def disk_max_us(self, node: SimNode) -> int:
        return self.slow_disks.get(node.id, self.plan.disk_max_us)

    def deliver(self, message: PeerMessage) -> None:
        if self.network.is_cut(message.sender, message.to):
            self.cover["fault: message cut off"] += 1
            return
        node = self.nodes.get(message.to)
        if node is not None and node.core is not None:
            if self._trace is not None:
                self.log("deliver", message)
            node.deliver(message)

    def leaders(self) -> list[SimNode]:
        return [node for node in self.nodes.values() if node.runs and node.leads]

    def any_leader(self) -> SimNode | None:
        leaders = self.leaders()
        return self.random.choice(leaders) if leaders else None

    def links_of(self, id: NodeId) -> list[tuple[NodeId, NodeId]]:
        """Returns the links from the node, and then the links to it."""
        others = [other for other in self.nodes if other != id]
        return [(id, other) for other in others] + [(other, id) for other in others]

    def links_across(self, side: set[NodeId]) -> list[tuple[NodeId, NodeId]]:
        """Returns the links between these nodes and the rest, in both directions."""
        return [(a, b) for a in self.nodes for b in self.nodes if (a in side) != (b in side)]

    def check_state(self, node: SimNode) -> None:
        """Checks that replicas with the same applied index have byte-identical state."""
        (state,) = node.driver.machine.snapshot()
        if self._states.setdefault(node.applied_index, state) != state:
            self.fail(f"{node.id} has another state at {node.applied_index} than the others")
