"""The faults that the simulation can inject. `tests.simulation.harness.nemesis` decides when they start and end.

Each fault is a method that changes the simulated world and returns an undo function, or None if the fault is not
possible now. A fault chooses its target nodes when it starts and records them in `_chosen`.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from functools import partial
from random import Random
from typing import TYPE_CHECKING, Any
from unittest.mock import patch

from mufakat_server.raft.health import monitor
from mufakat_server.raft.health.sickness import Sickness
from mufakat_server.services.protocols.redis.writes.forwarder import Forwarder
from mufakat_server.services.simulation.network import DESCRIPTORS_MAX, PACKET_BYTES, Host, Link
from mufakat_server.services.simulation.node import Node
from tests.simulation.harness.plan import LEASES_MS, Plan

if TYPE_CHECKING:
    from tests.simulation.harness.run import Run

Undo = Callable[[], None]

#: Range of the duration of one sync on a slow disk.
SLOW_DISK_S = (0.02, 0.3)
#: Throughput of a low-bandwidth link and of a worn disk. Busy clients write more than this.
THIN_BYTES_PER_S = 20_000
WORN_BYTES_PER_S = 20_000
#: Choices for the largest packet that passes a black hole. Most entries of the clients are small.
PACKETS_BYTES = (200, 700, PACKET_BYTES)
#: Choices for the time after which a lookup fails. It must end soon after the healing.
LOOKUP_WAITS_S = (0.0, 2.0)
#: Limit of open sockets for a node during the `few_descriptors` fault.
DESCRIPTORS_FEW = 20


def waits_at(node: Node) -> int:
    """Returns the number of requests that wait for locks at the node."""
    locks = node.context.services.lock if node.context is not None else None
    return len(locks.waits._waits) if locks is not None else 0


def frames_lost(run: Run) -> AbstractContextManager[object]:
    """Within this context, followers lose the share `Plan.lost_frames` of their frames to the leader."""
    random, send = Random(f"frames {run.plan.seed}"), Forwarder._send_frame

    def send_or_lose(forwarder: Forwarder, leader: str, frame: bytes) -> bool:
        if run.phase == "faults" and random.random() < run.plan.lost_frames:
            run.world.count("fault: frame lost")
            return True
        return send(forwarder, leader, frame)

    return patch.object(Forwarder, "_send_frame", send_or_lose)


def misjudged(run: Run) -> AbstractContextManager[object]:
    """Within this context, nodes see `Faults.false_symptoms`."""
    real = monitor.symptoms

    def symptoms(*arguments: Any) -> list[Sickness]:
        false = run.nemesis.false_symptoms.get(run.world.loop.process.name) if run.phase == "faults" else None
        return [*real(*arguments), *filter(None, [false])]

    return patch.object(monitor, "symptoms", symptoms)


class Faults:
    def __init__(self, run: Run, plan: Plan) -> None:
        self._run = run
        self._world = run.world
        self._plan = plan
        #: Random number generator of the fault that is starting.
        self._random = Random(f"nemesis {plan.seed}")
        #: Target nodes of that fault. An empty list means all nodes.
        self._chosen: list[Node] = []
        #: If True, no new fault starts.
        self._stopped = False
        #: The symptom that each of these nodes sees in addition to the real ones.
        self.false_symptoms: dict[str, Sickness] = {}
        #: Time of the stop signal, by node name and boot number.
        self._told_us: dict[tuple[str, int], int] = {}

    def _after(self, seconds: float, call: Callable[[], None]) -> None:
        self._world.loop.after(round(seconds * 1_000_000), call)

    def _tell(self, text: str) -> None:
        self._world.tell(text)

    def _undo_by(self, text: str, *calls: Callable[[], None]) -> Undo:
        """Returns a function that adds `text` to the story of the run and makes the calls."""

        def undo() -> None:
            self._tell(text)
            for call in calls:
                call()

        return undo

    def _change(self, text: str, things: Sequence[object], name: str, value: object, normal: object) -> Undo:
        """Sets the attribute `name` of all `things` to `value`, and returns a function that restores `normal`."""
        self._tell(text)
        for each in things:
            setattr(each, name, value)
        return self._undo_by(f"no more: {text}", *(partial(setattr, each, name, normal) for each in things))

    # Choice of targets

    def _any(self) -> Node:
        self._chosen.append(self._random.choice(tuple(self._world.nodes.values())))
        return self._chosen[-1]

    def _with_waits(self) -> Node:
        """Chooses a node with the largest number of waiting lock requests."""
        nodes = list(self._world.nodes.values())
        self._random.shuffle(nodes)
        self._chosen.append(max(nodes, key=waits_at))
        return self._chosen[-1]

    def _leader(self) -> Node:
        group = self._random.choice(self._plan.groups)
        leader = self._world.leader(group)
        if leader is None:
            return self._any()
        self._chosen.append(leader)
        return leader

    # Processes and power

    def _kill(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        self._tell(f"{node.name} is killed")
        node.kill()
        return node.start

    def _kill_leader(self) -> Undo:
        return self._kill(self._leader())

    def _stop(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        self._tell(f"{node.name} is told to stop")
        if node.is_serving:
            self._told_us.setdefault((node.name, node.start_count), self._world.loop.now_us)
        node.stop()
        return node.start

    def _stop_leader(self) -> Undo:
        return self._stop(self._leader())

    def _power_off(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        self._tell(f"{node.name} loses power")
        node.power_off()
        return self._undo_by(f"{node.name} has power again", node.power_on, node.start)

    def _power_off_all(self) -> Undo:
        undos = [self._power_off(node) for node in self._world.nodes.values()]
        return lambda: [undo() for undo in undos] and None

    def _freeze(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        self._tell(f"{node.name} freezes")
        node.freeze()
        return self._undo_by(f"{node.name} goes on", node.thaw)

    def _freeze_leader(self) -> Undo:
        return self._freeze(self._leader())

    def _suspend(self) -> Undo:
        """Suspends a host. Its monotonic clock stops, while its boot-time clock keeps running."""
        node = self._any()
        self._tell(f"{node.name} is suspended")
        node.suspend()
        return node.resume

    def _busy(self) -> Undo | None:
        """Takes the CPU away from a node for a moment."""
        node = self._any()
        if node.process is None:
            return None
        seconds = self._random.choice((0.02, 0.1, 0.4))
        self._tell(f"{node.name} gets no processor for {seconds} s")
        node.process.busy_until_us = self._world.loop.now_us + round(seconds * 1_000_000)
        return _nothing

    def _throttled(self) -> None:
        """Stops a node for 80 of every 100 ms until the faults end, as a CPU limit does."""
        node = self._random.choice((self._any, self._leader))()
        self._tell(f"{node.name} is throttled")

        def pause() -> None:
            if not self._stopped:
                self._after(0.1, pause)
                if node.process is not None:
                    node.process.busy_until_us = max(node.process.busy_until_us, self._world.loop.now_us + 80_000)

        pause()

    def _wrong_verdict(self) -> Undo:
        """Makes some nodes believe that a node is sick."""
        node = self._random.choice((self._any, self._leader))()
        sickness = Sickness(node.name, self._random.choice(("stuck_disk", "slow_network")))
        judges = [name for name in self._world.nodes if self._random.random() < 0.7]
        self._tell(f"{judges} believe: {sickness.problem}")
        self.false_symptoms.update(dict.fromkeys(judges, sickness))
        for name in judges:
            for replica in context.nodes.values() if (context := self._world.nodes[name].context) else ():
                replica.core.timeouts.was_delayed = True
        return self._undo_by("no more: wrong verdicts", self.false_symptoms.clear)

    # Implementation of `busy_host.Host`

    def pause(self, name: str, length_us: int, *, only_leader: bool) -> None:
        node = self._world.nodes[name]
        if not node.is_frozen and (not only_leader or node in map(self._world.leader, self._plan.groups)):
            self._tell(f"{name} pauses for {length_us // 1000} ms")
            node.freeze()
            self._world.loop.after(length_us, lambda: self._stopped or node.thaw())

    def slow_down(self, round_trip_us: int) -> None:
        for node in self._world.nodes.values():
            node.disk.delay_s = (round_trip_us / 20e6, round_trip_us / 10e6)
            for link in self._ways_to(node):
                link.delay_us = (round_trip_us // 3, round_trip_us * 2 // 5)
            if node.process is not None:
                node.process.round_us = (round_trip_us // 100, round_trip_us // 25)

    # The network

    def _cut(self, pairs: list[tuple[Host, Host]], text: str) -> Undo:
        self._tell(text)
        network = self._world.network
        for sender, to in pairs:
            network.cut(sender, to)
        return self._undo_by(f"no more: {text}", *(partial(network.mend, *pair) for pair in pairs))

    def _others(self, node: Node) -> list[Host]:
        return [each.host for each in self._world.nodes.values() if each is not node]

    def _cut_node(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        others = self._others(node)
        pairs = [(node.host, other) for other in others] + [(other, node.host) for other in others]
        return self._cut(pairs, f"{node.name} is cut off")

    def _cut_leader(self) -> Undo:
        return self._cut_node(self._leader())

    def _cut_one_way(self) -> Undo:
        node = self._random.choice((self._any(), self._leader()))
        others = self._random.sample(self._others(node), k=self._random.randint(0, len(self._others(node))))
        if self._random.random() < 0.5:
            return self._cut([(node.host, other) for other in others], f"{node.name} is not heard")
        return self._cut([(other, node.host) for other in others], f"{node.name} hears nobody")

    def _cut_pair(self) -> Undo | None:
        nodes = tuple(self._world.nodes.values())
        if len(nodes) < 2:
            return None
        one, other = self._random.sample(nodes, 2)
        return self._cut([(one.host, other.host), (other.host, one.host)], f"{one.name} and {other.name} are cut")

    def _cut_clients(self) -> Undo:
        """Partitions a node from all clients. The node stays connected to its peers."""
        node = self._any()
        clients = self._world.hosts("clients")
        pairs = [pair for client in clients for pair in ((node.host, client), (client, node.host))]
        return self._cut(pairs, f"{node.name} is cut from its clients")

    def _black_hole(self) -> Undo:
        """Loses the large packets from a node, to it, or both. Half of these faults last until the healing."""
        random, network = self._random, self._world.network
        node, bytes_max = random.choice((self._any, self._leader))(), random.choice(PACKETS_BYTES)
        others = random.sample(self._others(node), k=random.randint(1, len(self._others(node))))
        out, back = [(node.host, other) for other in others], [(other, node.host) for other in others]
        pairs = random.choice((out, back, out + back))
        text = f"packets of over {bytes_max} bytes are lost: " + ", ".join(f"{a.name} to {b.name}" for a, b in pairs)
        self._tell(text)
        for pair in pairs:
            network.limit_packets(*pair, bytes_max)
        repair = self._undo_by(f"no more: {text}", *(partial(network.limit_packets, *pair, 0) for pair in pairs))
        return random.choice((repair, _nothing))

    def _swapped_addresses(self) -> Undo:
        """Restarts two nodes with each other's address. Their names follow when the fault ends."""
        one, other = self._chosen = self._random.sample(tuple(self._world.nodes.values()), 2)
        self._tell(f"{one.name} and {other.name} swap their addresses")
        self._world.swap_addresses(one, other)
        one.start()
        other.start()
        return self._undo_by("the names follow", self._world.update_names)

    def _no_lookups(self) -> Undo:
        where, wait_s = self._random.choice(("nodes", self._any().name)), self._random.choice(LOOKUP_WAITS_S)
        self._tell(f"the lookups of {where} fail after {wait_s} s")
        self._world.break_lookups(where, wait_s=wait_s)
        return self._undo_by("lookups work again", self._world.mend_lookups)

    def _reset_connections(self) -> Undo:
        node = self._any()
        sockets = tuple(node.host.sockets)
        chosen = [each for each in sockets if self._random.random() < 0.5 and each.peer is not None]
        self._tell(f"{len(chosen)} connections of {node.name} are reset")
        for each in chosen:
            each.reset_by_network()
        return _nothing

    def _leave_one_peer(self, node: Node, peer: Node, *, resets_all: bool) -> Undo:
        """Lets `node` reach only `peer`, and resets its connections to the other nodes, or all its connections."""
        others = [host for host in self._others(node) if host is not peer.host]
        for each in tuple(node.host.sockets):
            if each.peer is not None and (resets_all or each.peer.host in others):
                each.reset_by_network()
        return self._cut([(node.host, host) for host in others], f"{node.name} reaches only {peer.name}")

    def _lossy(self) -> Undo:
        return self._change("the network loses bytes", self._world.network.links(), "loss_permille", 100, 0)

    def _lossy_links(self) -> Undo:
        node = self._random.choice((self._any, self._leader))()
        return self._change(f"the way to {node.name} loses bytes", self._ways_to(node), "loss_permille", 100, 0)

    def _slow_links(self) -> Undo:
        node = self._any()
        slow_us, normal_us = (20_000, 200_000), self._plan.delay_us
        return self._change(f"the way to {node.name} is long", self._ways_to(node), "delay_us", slow_us, normal_us)

    def _delay_a_follower(self) -> None:
        """Makes a follower of the cache apply entries late, but usually early enough to keep its read lease."""
        node = min(self._world.nodes.values(), key=lambda each: each is self._world.leader("cache"))
        self._tell(f"{node.name} is late by {self._plan.late_us // 1000} ms")
        for link in self._ways_to(node):
            link.delay_us = tuple(each + self._plan.late_us for each in self._plan.delay_us)

    def _thin_lines(self) -> Undo:
        """Limits the bandwidth of the links to one node, so that the messages of the leaders pile up."""
        node = self._any()
        text = f"the lines to {node.name} carry {THIN_BYTES_PER_S} bytes a second"
        return self._change(text, self._ways_to(node), "bytes_per_s", THIN_BYTES_PER_S, 0)

    def _ways_to(self, node: Node) -> list[Link]:
        return [self._world.network.link(other, node.host) for other in self._others(node)]

    # Disks

    def _worn_disk(self) -> Undo:
        node = self._any()
        text = f"the disk of {node.name} writes {WORN_BYTES_PER_S} bytes a second"
        return self._change(text, [node.disk], "bytes_per_s", WORN_BYTES_PER_S, 0)

    def _slow_disk(self) -> Undo:
        node = self._any()
        return self._change(f"the disk of {node.name} is slow", [node.disk], "delay_s", SLOW_DISK_S, (0.0, 0.0))

    def _hang_disk(self) -> Undo:
        node = self._any()
        self._tell(f"the disk of {node.name} hangs")
        node.disk.hang()
        return self._undo_by(f"the disk of {node.name} goes on", node.disk.resume)

    def _full_disk(self, node: Node | None = None) -> Undo:
        node = node or self._any()
        return self._change(f"the disk of {node.name} is full", [node.disk], "is_full", True, False)

    def _failing_sync(self) -> Undo:
        node = self._any()
        self._tell(f"the next sync of {node.name} fails")
        node.disk.fail_next_sync()
        return _nothing

    def _damaged_payloads(self) -> Undo | None:
        node = self._random.choice((self._any, self._leader))()
        return _nothing if self._run.payloads.damage(node, self._random) else None

    # Clocks

    def _clock_drifts(self) -> Undo:
        node, drift = self._any(), self._plan.drift_permille
        rate = 1000 + self._random.randint(-drift, drift)
        node.clock_runs_at(rate)
        return lambda: node.clock_runs_at(1000)

    def _wrong_clock(self) -> None:
        node, seconds = self._random.choice((self._any, self._leader))(), self._random.choice((-30, -7, 7, 30))
        self._tell(f"the wall clock of {node.name} is set by {seconds} s")
        node.wall_beginning_us += seconds * 1_000_000

    def _clock_stops(self) -> Undo:
        """Stops the clocks of a node for 5 ms, too short to affect leases. A longer stop would be unbounded drift."""
        node = self._any()
        self._tell(f"the clocks of {node.name} stand still")
        node.clock_runs_at(0)
        self._after(0.005, lambda: node.clock_runs_at(1000))
        return _nothing

    def _clock_jumps(self) -> Undo | None:
        node, seconds = self._random.choice((self._any, self._leader))(), self._random.choice((1.5, 5.0, 60.0))
        if "cache" in self._plan.groups:
            # Values age in a short pause, and in an outage that a majority confirms. A jump must look like neither.
            if self._plan.node_count < 3 or self._world.cover["fault: clock_jumps"]:
                return None
            seconds = 60.0
        self._tell(f"the clocks of {node.name} jump by {seconds} s")
        node.clock_jumps(seconds)
        return _nothing

    # Members

    def _may_change_members(self) -> bool:
        """Allows one membership change at a time, and only if a majority remains without the affected node."""
        return self._plan.node_count >= 3 and not self._run.operator.is_busy

    def _lost_disk(self) -> Undo | None:
        if not self._may_change_members():
            return None
        leader, node = self._leader(), self._any()
        others = [each for each in self._world.nodes.values() if each not in (leader, node)]
        if node is leader or self._random.random() < 0.3:
            self._lose_disk(node)
            return _nothing
        # Worst case: first ensure that only this disk and the leader's disk have the latest acknowledged entries.
        behind = [self._cut_node(other) for other in others]

        def strike() -> None:
            if self._stopped or not self._may_change_members():
                return
            for undo in behind:
                undo()
            self._lose_disk(node)
            reach = self._cut_node(leader)
            self._after(self._plan.fault_length_s, lambda: None if self._stopped else reach())

        self._after(self._random.random(), strike)
        return lambda: [undo() for undo in behind] and None

    def _lose_disk(self, node: Node) -> None:
        self._world.count("disk lost")
        self._tell(f"{node.name} loses its disk")
        node.lose_disk()
        node.start()
        self._run.operator.begin(self._run.operator.replace(node))

    def _member_leaves(self) -> Undo | None:
        if not self._may_change_members():
            return None
        node, operator = self._random.choice((self._any(), self._leader())), self._run.operator
        # A partitioned node does not learn that it was removed.
        undo = self._cut_node(node) if self._random.random() < 0.5 else _nothing
        operator.begin(operator.move_out_and_in(node, self._random.choice((0.0, 0.1, 1.0))))
        return undo

    def _member_joins(self) -> Undo | None:
        if not self._may_change_members() or len(self._world.nodes) > self._plan.node_count:
            return None
        node, operator = self._world.add_node(), self._run.operator
        self._tell(f"{node.name} comes as a new one")
        node.variables["MUFAKAT_CACHE_LEASE_MS"] = self._random.choice(LEASES_MS)
        self._run.set_links()
        node.start()
        operator.begin(operator.add(node))
        return _nothing

    def _other_lease(self) -> Undo:
        """Restarts a node with a different read lease duration."""
        node = self._any()
        node.variables["MUFAKAT_CACHE_LEASE_MS"] = length = self._random.choice(LEASES_MS)
        self._tell(f"{node.name} is started anew with leases of {length or 'the default'} ms")
        node.kill()
        node.start()
        return _nothing

    # Limits

    def _few_descriptors(self) -> Undo:
        node = self._any()
        text = f"{node.name} has few descriptors"
        return self._change(text, [node.host], "descriptors_max", DESCRIPTORS_FEW, DESCRIPTORS_MAX)


def _nothing() -> None:
    """Undo function for faults that need no undo."""
