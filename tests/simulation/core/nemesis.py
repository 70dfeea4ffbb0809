"""Injects faults: chooses them at random by the weights of the plan, and ends each one after a random time."""

from __future__ import annotations

from typing import TYPE_CHECKING

from tests.simulation.core import reconfiguration
from tests.simulation.core.clients import BURST_MAX
from tests.simulation.core.node import BOUNDARIES, SimNode
from tests.simulation.harness.busy_host import BusyHost

if TYPE_CHECKING:
    from tests.simulation.core.world import World

#: Number of write bursts while a disk is worn, at two bursts per election timeout.
WORN_WAVES = 30


class Nemesis:
    def __init__(self, world: World) -> None:
        self.world = world
        self.stopped = False
        self._kinds = sorted(world.plan.faults)
        self._weights = [world.plan.faults[kind] for kind in self._kinds]
        self.replacements = reconfiguration.Reconfiguration(world)
        self._busy_host: BusyHost | None = None

    def begin(self) -> None:
        world, plan = self.world, self.world.plan
        if plan.load:
            world.count(f"busy host: {plan.load.kind}")
            self._busy_host = BusyHost(plan.load, plan.seed, plan.election_timeout_min_ms, world, self)
            self._busy_host.begin(tuple(world.nodes))
        if self._kinds:
            self._schedule()

    def stop(self) -> None:
        """Stops injecting faults, heals links and disks, and disarms pending crashes."""
        self.stopped = True
        if self._busy_host:
            self._busy_host.stopped = True
        world = self.world
        world.network.heal()
        world.slow_disks.clear()
        world.disk_bytes_per_ms.clear()
        quick_us = world.plan.heartbeat_ms * 500
        world.plan.disk_max_us = min(world.plan.disk_max_us, quick_us)
        world.disk_min_us = min(world.disk_min_us, quick_us)
        world.plan.snapshot_write_us = min(world.plan.snapshot_write_us, quick_us)
        for node in world.nodes.values():
            node.crash_armed = ""
            node.disk.full = node.disk.hung = node.disk.fail_next_sync = False

    def _schedule(self) -> None:
        world = self.world
        gap_us = int(world.random.expovariate(1.0) * world.plan.fault_gap_us) + 1
        world.after(gap_us, self._strike)

    def _strike(self) -> None:
        if self.stopped:
            return
        world = self.world
        kind = world.random.choices(self._kinds, self._weights)[0]
        world.log("fault", kind)
        getattr(self, "_" + kind)()
        self._schedule()

    def _after(self, delay_us: int, call, *args) -> None:
        """Schedules a call, which is dropped if the nemesis has stopped by then."""
        self.world.after(delay_us, lambda: self.stopped or call(*args))

    def _later(self, call, *args) -> None:
        """Schedules the end of a fault."""
        self._after(int(self.world.random.expovariate(1.0) * self.world.plan.fault_length_us) + 1, call, *args)

    def _some(self) -> SimNode | None:
        nodes = [node for node in self.world.nodes.values() if not node.dead and node.up]
        return self.world.random.choice(nodes) if nodes else None

    def _often_leader(self, share: float = 0.5) -> SimNode | None:
        return self.world.any_leader() if self.world.random.random() < share else self._some()

    # Crashes

    def _crash_node(self, node: SimNode) -> None:
        if node.up:
            self.world.cover["fault: crash"] += 1
            node.crash()

    def restart(self, node: SimNode) -> None:
        if node.core is None and not node.dead:
            node.start()

    def _crash_for_a_while(self, node: SimNode | None) -> None:
        if node is not None:
            self._crash_node(node)
            self._later(self.restart, node)

    def _crash(self) -> None:
        self._crash_for_a_while(self._some())

    def _crash_leader(self) -> None:
        self._crash_for_a_while(self.world.any_leader())

    def _crash_all(self) -> None:
        self.world.cover["fault: all nodes crashed at once"] += 1
        for node in list(self.world.nodes.values()):
            self._crash_for_a_while(node)

    def _crash_at_boundary(self) -> None:
        node = self._often_leader()
        if node is not None:
            node.crash_armed = self.world.random.choice(BOUNDARIES)
            self._later(self.restart_if_down, node)

    def restart_if_down(self, node: SimNode) -> None:
        node.crash_armed = ""
        self.restart(node)

    # Pauses

    def _pause_node(self, node: SimNode | None) -> None:
        if node is None or not node.runs:
            return
        self.world.cover["fault: pause"] += 1
        node.pause()
        self._later(node.resume)

    def _pause(self) -> None:
        self._pause_node(self._some())

    def _pause_leader(self) -> None:
        self._pause_node(self.world.any_leader())

    def _host_sleeps(self) -> None:
        """Pauses all nodes at once, as when a laptop sleeps."""
        world = self.world
        world.count("fault: host sleeps")
        length_us = world.plan.election_timeout_max_ms * world.random.choice((1_200, 3_000, 8_000))
        for node in world.nodes.values():
            node.pause_for(length_us)

    def _clock_jumps(self) -> None:
        """Moves a clock forward by more than an election timeout. A shorter jump would be unbounded drift."""
        node, world = self._often_leader(0.7), self.world
        if node is not None and node.runs:
            world.count("fault: clock jumps")
            node.pause()
            node.clock.jump(world.now_us, world.plan.election_timeout_max_ms * world.random.choice((1_000, 50_000)))
            node.resume()

    # Implementation of `busy_host.Host`

    def pause(self, name: str, length_us: int, *, only_leader: bool) -> None:
        node = self.world.nodes[name]
        if node.leads or not only_leader:
            node.pause_for(length_us)

    def slow_down(self, round_trip_us: int) -> None:
        world = self.world
        world.network.delay_min_us, world.network.delay_max_us = round_trip_us * 2 // 5, round_trip_us // 2
        world.slow_disks.update(dict.fromkeys(world.nodes, round_trip_us // 4))

    # The network

    def _cut(self, links: list[tuple[str, str]]) -> None:
        cuts = self.world.network.cuts
        fresh = [link for link in links if link not in cuts]
        cuts.update(fresh)
        self._later(cuts.difference_update, fresh)
        if self.world.random.random() < 0.3:
            for sender, to in fresh:
                self._tell_lost(sender, to)

    def _tell_lost(self, sender: str, to: str) -> None:
        node = self.world.nodes[to]
        if node.runs:
            self.world.after(1_000, node.on_peer_lost, sender)

    def _cut_node(self) -> None:
        node = self._often_leader()
        if node is not None:
            self.world.cover["fault: node cut off"] += 1
            self._cut(self.world.links_of(node.id))

    def _cut_one_way(self) -> None:
        random, ids = self.world.random, list(self.world.nodes)
        node = self._often_leader()
        if node is None or len(ids) < 2:
            return
        self.world.cover["fault: one-way cut"] += 1
        others = [id for id in ids if id != node.id]
        others = random.sample(others, random.randint(1, len(others)))
        outgoing = random.random() < 0.5
        self._cut([(node.id, id) if outgoing else (id, node.id) for id in others])

    def _cut_halves(self) -> None:
        random, ids = self.world.random, list(self.world.nodes)
        if len(ids) < 2:
            return
        self.world.cover["fault: cluster cut in two"] += 1
        side = set(random.sample(ids, random.randint(1, len(ids) - 1)))
        self._cut(self.world.links_across(side))

    def _swizzle(self) -> None:
        """Partitions nodes one after another, and reconnects them in a different order."""
        world = self.world
        ids = list(world.nodes)
        chosen = world.random.sample(ids, world.random.randint(1, len(ids)))
        world.cover["fault: swizzle"] += 1
        for position, id in enumerate(chosen):
            self._after(position * world.plan.fault_length_us // 4, self._cut, world.links_of(id))

    def _rivals(self) -> None:
        """Isolates successive leaders, each together with the same follower. That follower may have a hung disk,
        and collects conflicting uncommitted entries from several terms."""
        victim = self._some()
        if victim is not None and len(self.world.nodes) > 4:
            self.world.cover["fault: rival leaders"] += 1
            rounds = self.world.random.randint(2, 6)
            if self.world.random.random() < 0.6:
                victim.disk.hung = True
                hung_us = rounds * self.world.plan.election_timeout_max_ms * 1_500
                self._after(hung_us, self._free_disk, victim)
            self._rivals_round(victim, rounds, [])

    def _rivals_round(self, victim: SimNode, rounds: int, cut: list[tuple[str, str]]) -> None:
        world = self.world
        world.network.cuts.difference_update(cut)
        leaders = [node for node in world.leaders() if node is not victim]
        if rounds == 0 or not leaders:
            return
        leader = max(leaders, key=lambda node: node.core.state.term)
        cut = [link for link in world.links_across({leader.id, victim.id}) if link not in world.network.cuts]
        world.network.cuts.update(cut)
        world.clients.burst(leader, world.random.randint(1, 4))
        for permille in (700, 900, 1_150):
            # The victim still follows this leader, which must not confirm reads once the others have a new leader.
            world.after(world.plan.election_timeout_max_ms * permille, world.clients.read_at, victim)
        delay_us = world.plan.election_timeout_max_ms * world.random.choice((1_200, 1_800, 2_500))
        self._after(delay_us, self._rivals_round, victim, rounds - 1, cut)

    def _left_behind(self) -> None:
        """Partitions a follower during many writes, so that it needs a snapshot when it returns."""
        leader = self.world.any_leader()
        others = [node for node in self.world.nodes.values() if node.up and not node.leads]
        if leader is None or not others:
            return
        self.world.cover["fault: follower left behind"] += 1
        self._cut(self.world.links_across({self.world.random.choice(others).id}))
        for wave in range(4):
            self._after(wave * self.world.plan.fault_length_us // 5, self._wave)

    def _wave(self) -> None:
        leader = self.world.any_leader()
        if leader is not None:
            self.world.clients.burst(leader, self.world.random.randint(5, 20))

    def _peer_lost(self) -> None:
        """Falsely reports a broken peer connection to a node."""
        node = self._some()
        if node is None or not node.runs:
            return
        leader = node.core.state.leader
        anyone = self.world.random.choice(list(self.world.nodes))
        peer = leader if leader and self.world.random.random() < 0.7 else anyone
        if peer != node.id:
            self.world.cover["fault: connection loss was told falsely"] += 1
            node.on_peer_lost(peer)

    def _thin_line(self) -> None:
        """Limits the bandwidth of the links to and from one node, and sends a burst of writes."""
        node = self._some()
        if node is None:
            return
        self.world.cover["fault: thin line"] += 1
        widths, width = self.world.network.widths, self.world.plan.slow_bytes_per_ms
        links = [link for id in self.world.nodes if id != node.id for link in ((id, node.id), (node.id, id))]
        widths.update(dict.fromkeys(links, width))
        for link in links:
            self._later(widths.pop, link, None)
        self._wave()

    def _old_stream(self) -> None:
        """Holds back a leader's messages to a follower, and restarts the leader. The follower later receives the
        old messages, mixed with those of the new connection."""
        leader = self.world.any_leader()
        others = [node.id for node in self.world.nodes.values() if node.up and node is not leader]
        if leader is None or not others:
            return
        link = leader.id, self.world.random.choice(others)
        self.world.network.unread.setdefault(link, [])
        self._after(2_000 * self.world.plan.heartbeat_ms, self._break_stream, leader, link)

    def _break_stream(self, leader: SimNode, link: tuple[str, str]) -> None:
        world = self.world
        self._crash_node(leader)
        self._after(1_000, self.restart, leader)
        for message in world.network.unread.pop(link, []):
            world.cover["fault: message of an earlier connection read late"] += 1
            delay_us = int(world.random.random() * 4_000 * world.plan.election_timeout_max_ms)
            self._after(delay_us, world.deliver, message)

    # Disks

    def _worn_disk(self) -> None:
        """Limits the disk throughput of a follower for a long time, while clients write more than it can store."""
        followers = [node for node in self.world.nodes.values() if node.up and not node.leads]
        if not followers:
            return
        self.world.cover["fault: worn disk"] += 1
        node, worn = self.world.random.choice(followers), self.world.disk_bytes_per_ms
        worn[node.id] = self.world.plan.slow_bytes_per_ms
        self._write_on(node, WORN_WAVES)

    def _write_on(self, worn: SimNode, waves: int) -> None:
        if not waves:
            self.world.disk_bytes_per_ms.pop(worn.id, None)
            return
        self._wave()
        self._after(500 * self.world.plan.election_timeout_max_ms, self._write_on, worn, waves - 1)

    def _fsync_error(self) -> None:
        node = self._some()
        if node is not None:
            node.disk.fail_next_sync = True
            self._later(self.restart, node)

    def _slow_disk(self) -> None:
        node = self._often_leader()
        if node is not None:
            self.world.cover["fault: slow disk"] += 1
            slow = self.world.slow_disks
            slow[node.id] = self.world.plan.election_timeout_min_ms * self.world.random.choice((500, 2_000))
            self._later(slow.pop, node.id, None)

    def _disk_hang(self) -> None:
        node = self._often_leader(0.6)
        if node is not None:
            self.world.cover["fault: disk hangs"] += 1
            node.disk.hung = True
            self._later(self._free_disk, node)

    def _disk_full(self) -> None:
        node = self._some()
        if node is not None:
            node.disk.full = True
            self._later(self._free_disk, node)

    def _free_disk(self, node: SimNode) -> None:
        node.disk.full = node.disk.hung = False

    def _bit_flip(self) -> None:
        """Corrupts a node's disk, so that the node must refuse to start. A quorum always remains."""
        node = self._some()
        if node is None or not reconfiguration.can_lose(self.world, node.id):
            return
        self.world.cover["fault: bit flip in what is read back"] += 1
        node.crash()
        node.disk.damaged = True
        node.start()
        if self.world.random.random() < 0.7:
            self.replacements.replace(node)

    # Membership and leadership

    def _membership(self) -> None:
        self.replacements.random_change()

    def _lonely_change(self) -> None:
        """Drops all messages of a leader, which then changes the configuration (usually removing itself) and
        crashes. The change exists only in the log of that leader (known bug 82)."""
        leader = self.world.any_leader()
        if leader is None or len(self.world.nodes) < 2:
            return
        self.world.cover["fault: configuration changed by a leader that nobody hears"] += 1
        self._cut([(leader.id, id) for id in self.world.nodes if id != leader.id])
        self.replacements.change_by(leader, itself=self.world.random.random() < 0.7)
        delay_us = self.world.plan.disk_max_us + self.world.plan.heartbeat_ms * 500
        self._after(delay_us, self._crash_node, leader)
        self._later(self.restart, leader)

    def _transfer(self) -> None:
        node = self.world.any_leader()
        if node is None:
            return
        others = [id for id in node.core.configuration.members if id != node.id]
        if others:
            node.core.transfer_leadership(self.world.random.choice(others), node.now_ms())
            node.run_turns()

    def _burst(self) -> None:
        """Proposes many commands at once, to exercise batching, flow control and the limit on uncommitted bytes."""
        node = self.world.any_leader()
        if node is not None:
            self.world.clients.burst(node, self.world.random.randint(5, BURST_MAX))
