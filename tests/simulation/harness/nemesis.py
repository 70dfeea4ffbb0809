"""Schedules the faults of a seed (see `tests.simulation.harness.faults`), and checks that nodes stop in time."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from random import Random
from typing import TYPE_CHECKING

from mufakat_server.services.simulation.node import Node
from tests.simulation.harness.busy_host import BusyHost
from tests.simulation.harness.faults import SLOW_DISK_S, Faults, Undo
from tests.simulation.harness.large_commits import MOMENTS, moment_at_leader
from tests.simulation.harness.payloads import COPY_FAULTS
from tests.simulation.harness.plan import CONFINED, Plan

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

#: Range of the delay after which the simulated supervisor restarts a node that has exited.
RESTART_S = (0.1, 0.8)
#: Faults that excuse a late response. The excuse lasts `AFTER_US` longer, to allow for retransmission.
EXCUSE_LATE_RESPONSE = frozenset({
    "kill", "kill_leader", "stop", "stop_leader", "power_off", "power_off_all", "freeze", "freeze_leader", "suspend",
    "cut_clients", "reset_connections", "lossy", "clock_drifts", "clock_stops", "clock_jumps", "busy",
    "few_descriptors", "lost_disk", "other_lease", "throttled", "swapped_addresses",
})  # fmt: skip
AFTER_US = 3_000_000
#: Faults that excuse a slow shutdown.
EXCUSE_SLOW_STOP = frozenset({
    "freeze", "freeze_leader", "suspend", "busy", "slow_disk", "worn_disk", "hang_disk", "thin_lines", "clock_stops",
    "clock_jumps", "throttled",
})  # fmt: skip
#: Longest allowed shutdown. It covers the final proposals, a leadership transfer, and incomplete request bodies.
STOP_US_MAX = 5_500_000
#: A stopping node cancels the requests of its waiting clients, and gives up after `raft.node.node.DRAIN_SECONDS_MAX`.
#: This value is slightly lower, to allow for clock drift.
PARTING_US = 900_000
#: In a plan with reduced sizes, a fault waits this long for a moment of a large commit, and checks at this interval.
AIM_US_MAX, AIM_STEP_US = 400_000, 500


class Nemesis(Faults):
    def __init__(self, run: Run, plan: Plan) -> None:
        super().__init__(run, plan)
        #: Number of faults drawn, including the skipped ones.
        self.count = 0
        #: By node: the [start, end or None] intervals, in microseconds, in which it may respond late.
        self._met: defaultdict[str, list[list[int | None]]] = defaultdict(list)
        #: The node that stays partitioned until all faults are healed.
        self.silent = ""
        #: For each node, the time until which faults may delay its shutdown.
        self._delayed_us: defaultdict[str, int] = defaultdict(int)
        self._busy_host: BusyHost | None = None
        #: The nodes that a fault has hit so far. A fault that is not `CONFINED` hits all nodes.
        self._hit: set[str] = set()

    def begin(self) -> None:
        plan, world = self._plan, self._world
        if plan.load:
            world.count(f"busy host: {plan.load.kind}")
            self._busy_host = BusyHost(plan.load, plan.seed, plan.timeout_ms, world.loop, self)
            self._busy_host.begin(tuple(world.nodes))
            self._delay_all(plan.duration_s + plan.sleep_s)
        if plan.sleep_s:
            self._after(plan.duration_s * Random(f"sleep {plan.seed}").uniform(0.2, 0.7), self._host_sleeps)
        if plan.sickness:
            self._chosen = []
            getattr(self, "_" + plan.sickness)()
            world.count(f"sickness: {plan.sickness}")
            self._meet(plan.sickness, plan.duration_s + plan.sleep_s)
        if self._plan.late_us:
            self._delay_a_follower()
        if self._plan.faults:
            self._after(self._plan.fault_gap_s * self._random.random(), self._next)

    def _host_sleeps(self) -> None:
        """Suspends all nodes at once, as when a laptop sleeps. The clients keep running."""
        self._world.count("fault: host sleeps")
        self._tell(f"the host sleeps for {self._plan.sleep_s} s")
        for node in self._world.nodes.values():
            node.suspend()
            self._after(self._plan.sleep_s, node.resume)
        self._delay_all(self._plan.sleep_s)

    def _delay_all(self, seconds: float) -> None:
        """Records that all nodes may respond and stop late in the next `seconds`."""
        now_us = self._world.loop.now_us
        until_us = now_us + round(seconds * 1_000_000)
        for name in self._world.nodes:
            self._met[name].append([now_us, until_us])
            self._delayed_us[name] = max(self._delayed_us[name], until_us + AFTER_US)

    def stop(self) -> None:
        """Stops injecting faults. `World.heal` ends the active ones."""
        self._stopped = True
        if self._busy_host:
            self._busy_host.stopped = True
        for spans in self._met.values():
            for span in spans:
                span[1] = span[1] or self._world.loop.now_us

    def stop_all(self) -> None:
        """Sends the stop signal to all nodes, while no fault is active."""
        for node in self._world.nodes.values():
            self._told_us[node.name, node.start_count] = self._world.loop.now_us
            node.stop()

    def is_any_stopping(self) -> bool:
        """Returns True if a node was told to stop and still runs. It may even serve, while it hands over clients."""
        nodes = self._world.nodes.values()
        return any(node.is_running and (node.name, node.start_count) in self._told_us for node in nodes)

    def cut_for_good(self) -> None:
        """Partitions a leader until all faults are healed, so that its messages are effectively lost."""
        random = self._random = Random(f"nemesis {self._plan.seed} silence")
        self._chosen = []
        self._cut_leader()
        (node,) = self._chosen
        self.silent = node.name
        if random.random() < 0.5:
            self._after(random.uniform(0.2, 2.0), lambda: self._stop_at_last(node))

    def end(self, kind: str) -> float:
        """Injects the last fault before healing, and returns its duration in seconds."""
        random = self._random = Random(f"nemesis {self._plan.seed} ending")
        self._chosen = []
        node = self._with_waits()
        if kind == "cut":
            self._cut_node(node)
            self.silent = node.name
            return random.uniform(0.5, 4.0)
        if kind == "full_disk":
            node.disk.is_full = True
            return random.uniform(0.5, 2.0)
        if kind == "stop":
            # With slow disks, many requests are pending when the stop signal arrives.
            for each in self._world.nodes.values():
                each.disk.delay_s = SLOW_DISK_S
            self._chosen = list(self._world.nodes.values())
            self._meet("slow_disk")
            self._after(random.uniform(0.2, 0.6), lambda: self._stop_at_last(node))
            return random.uniform(1.0, 2.0)
        assert kind == "kills"
        for _ in self._world.nodes:
            self._kill()
        self._meet_at_last(kind="kill")
        return 0.0

    def _stop_at_last(self, node: Node) -> None:
        self._chosen = [node]
        self._stop(node)
        self._meet_at_last(kind="stop")

    def _meet_at_last(self, kind: str) -> None:
        for span in self._meet(kind):
            span[1] = self._world.loop.now_us

    def on_exit(self, node: Node) -> None:
        """Schedules the restart of a node that exited, by itself or after a stop signal."""
        self._after(self._random.uniform(*RESTART_S), node.start)

    def check_stop(self, node: Node) -> None:
        """Checks a node that has exited after a stop signal."""
        now_us, told_us = self._world.loop.now_us, self._told_us.get((node.name, node.start_count))
        if told_us is None or now_us - told_us >= PARTING_US:
            # The node may have run out of time for its cancellations. Treat this like a crash.
            node.deaths_us.append(now_us)
        self._check_stop_time(node)

    def check_stops(self) -> None:
        """Checks that no node is still running too long after its stop signal."""
        for node in self._world.nodes.values():
            if node.is_running:
                self._check_stop_time(node)

    def _check_stop_time(self, node: Node) -> None:
        now_us, told_us = self._world.loop.now_us, self._told_us.get((node.name, node.start_count))
        if told_us is not None and self._delayed_us[node.name] < told_us and now_us - told_us > STOP_US_MAX:
            self._run.fail(f"{node.name} took {(now_us - told_us) / 1_000_000} s to stop, and nothing kept it")

    def _next(self) -> None:
        if self._stopped:
            return
        plan = self._plan
        number, self.count = self.count, self.count + 1
        # Each fault has its own random number generator, so skipping a fault does not change the others.
        random = Random(f"nemesis {plan.seed} {number}")
        kind = random.choices(tuple(plan.faults), tuple(plan.faults.values()))[0]
        gap_s, length_s = random.uniform(0.2, 1.8), random.uniform(0.2, 1.8)

        def strike() -> None:
            self._random, self._chosen = random, []
            undo = getattr(self, "_" + kind)()
            if undo is not None:
                self._world.count(f"fault: {kind}")
                spans = self._meet(kind)
                self._after(plan.fault_length_s * length_s, lambda: self._undo(undo, spans))

        if number not in self._run.left_out.faults:
            self._aim(strike, MOMENTS[(plan.seed + number) % 2], AIM_US_MAX if plan.sizes else 0)
        self._after(plan.fault_gap_s * gap_s, self._next)

    def _disturbed_copy(self) -> Undo | None:
        """Cuts a follower off, so that it will need a snapshot. A second fault hits the next copy of payloads."""
        random, payloads, node = self._random, self._run.payloads, self._any()
        if node is self._world.leader("queue"):
            return None

        def strike(follower: Node, leader: Node) -> None:
            if self._stopped:
                return
            kind, role = random.choice(COPY_FAULTS)
            target = leader if role == "leader" else follower
            self._random, self._chosen = random, [target]
            if kind == "damage":
                if not payloads.damage(leader, random, lacked_by=follower):
                    return
                undo = self._leave_one_peer(follower, leader, resets_all=False)
            elif kind == "reset_connections":
                undo = self._leave_one_peer(follower, leader, resets_all=True)
            else:
                undo = getattr(self, "_" + kind)(target)
            self._world.count(f"payloads: {kind} of the {role} during a copy")
            spans = self._meet(kind)
            self._after(self._plan.fault_length_s * random.uniform(0.5, 1.8), lambda: self._undo(undo, spans))

        payloads.copy_faults.append(strike)
        return self._cut_node(node)

    def _aim(self, strike: Callable[[], None], moment: str, left_us: int) -> None:
        if left_us > 0 and moment_at_leader(self._world) != moment:
            self._world.loop.after(AIM_STEP_US, self._aim, strike, moment, left_us - AIM_STEP_US)
        elif not self._stopped:
            strike()

    def _undo(self, undo: Undo, spans: list[list[int | None]]) -> None:
        for span in spans:
            span[1] = self._world.loop.now_us
        if not self._stopped:
            undo()

    def _meet(self, kind: str, length_s: float = 0.0) -> list[list[int | None]]:
        """Records which nodes this fault may delay, and returns the new intervals."""
        now_us = self._world.loop.now_us
        self._hit.update([node.name for node in self._chosen] if kind in CONFINED else self._world.nodes)
        for node in self._chosen:
            if kind in EXCUSE_SLOW_STOP:
                until_us = now_us + round((length_s or 2 * self._plan.fault_length_s) * 1_000_000) + AFTER_US
                self._delayed_us[node.name] = max(self._delayed_us[node.name], until_us)
        if kind not in EXCUSE_LATE_RESPONSE:
            return []
        nodes = self._chosen or tuple(self._world.nodes.values())
        spans: list[list[int | None]] = [[now_us, None] for _ in nodes]
        for node, span in zip(nodes, spans, strict=True):
            self._met[node.name].append(span)
        return spans

    def has_spared(self, node: str) -> bool:
        """Returns True if the node and a majority have been healthy since the start of the run."""
        plan = self._plan
        is_quiet = not (plan.load or plan.sleep_s or plan.lost_frames or plan.late_us)
        return is_quiet and node not in self._hit and 2 * len(self._hit) < plan.node_count

    def was_affected(self, node: str, since_us: int) -> bool:
        """Returns True if a fault may have delayed the node's response to a request sent at `since_us`."""
        return any(ended_us is None or ended_us + AFTER_US >= since_us for _, ended_us in self._met[node])
