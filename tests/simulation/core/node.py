"""A simulated node: its clock, disk and inbox, and the moments at which its driver runs a turn.

The plan of the seed decides how many messages a turn gets, how long a write takes, and at which point of a turn the
power fails.
"""

from __future__ import annotations

from collections.abc import Callable
from math import inf
from random import Random
from typing import TYPE_CHECKING, Any

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import Configuration, Index
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.raft.runtime.alarm import LATE_MS, WAKE_MS
from mufakat_server.services.simulation.clock import ComputerClock
from tests.simulation.core.disk import DamagedDisk, SimDisk, Write
from tests.simulation.core.driver import SimDriver
from tests.simulation.invariants.replica import Replica

if TYPE_CHECKING:
    from tests.simulation.core.world import World

#: Points within a turn at which an armed crash can happen.
BOUNDARIES = ("before messages", "after messages", "after persist", "after apply")
#: A driver that requests this many turns in a row, without new input, never stops.
TURNS_MAX = 10_000


class PowerFailure(Exception):
    """Raised when a turn reaches the point of an armed crash."""


class SimNode(Replica):
    """A node with a fixed id. Its disk survives crashes, but its driver, core and state machine do not."""

    group: World
    disk: SimDisk

    def __init__(self, world: World, id: str, configuration: Configuration, clock: ComputerClock) -> None:
        super().__init__(world, id, configuration, SimDisk())
        self.clock = clock
        self.driver: SimDriver | None = None
        #: True if the node can never start again, because its disk is corrupt or its id was given up.
        self.dead = False
        self.frozen = False
        self.crash_armed = ""

    @property
    def up(self) -> bool:
        return self.core is not None

    @property
    def runs(self) -> bool:
        return self.core is not None and not self.frozen

    @property
    def applied_index(self) -> Index:
        return self.driver.applier.applied_index

    def now_ms(self) -> int:
        return self.clock.monotonic_us(self.group.now_us) // 1000

    # Start and crash

    def start(self) -> None:
        """Powers the node on and recovers its state from the disk."""
        assert not self.up and not self.dead
        try:
            hard_state, snapshot, entries = self.disk.recover()
        except DamagedDisk:
            self.dead = True
            return
        self.group.log("start", self.id, hard_state.term, hard_state.vote, len(entries))
        self.crash_armed = ""
        self._inbox: list[PeerMessage] = []
        self._lost_peers: list[str] = []
        #: Calls that became due while the node was frozen.
        self._held: list[tuple[Callable[..., None], tuple]] = []
        self._timer_us = 0
        random = Random(f"{self.group.plan.seed} {self.id} {self.boots}")
        core = RaftCore(
            self._config(),
            self.first_configuration,
            random=random,
            now_ms=self.now_ms(),
            hard_state=hard_state,
            snapshot=snapshot,
            entries=entries,
        )
        self.driver = SimDriver(self, core, random)
        self.attach(self.driver)
        if snapshot is not None:
            self.driver.expect(snapshot)
            self.driver.restore(snapshot)
        self._arm_timer()

    def crash(self) -> None:
        """Powers the node off. Unsynced writes are kept, lost or torn."""
        if self.up:
            self.group.log("crash", self.id)
            self.core = self.driver = None
            self.frozen = False
            self.disk.crash(self.group.random, self.group.count)

    def reach(self, boundary: str) -> None:
        if boundary == self.crash_armed:
            raise PowerFailure

    def pause(self) -> None:
        """Freezes the node until `resume`."""
        if not self.frozen:
            self.frozen, self._frozen_since_ms = True, self.now_ms()
        self._frozen_until_us = inf

    def pause_for(self, length_us: int) -> None:
        """Freezes the node, or extends its pause."""
        until_us = self.group.now_us + length_us
        if self.runs or (self.frozen and self._frozen_until_us < until_us):
            self.pause()
            self._frozen_until_us = until_us
            self.group.at(until_us, lambda: self._frozen_until_us == until_us and self.resume())

    def resume(self) -> None:
        """Resumes a frozen node. Like `RaftNode`, it measures the pause from the time at which it was due to wake."""
        if not self.frozen:
            return
        self.frozen = False
        wake_ms = min(WAKE_MS, self.group.plan.election_timeout_min_ms // 4)
        due_ms = max(self._frozen_since_ms, min(self.core.next_deadline_ms(), self._frozen_since_ms + wake_ms))
        if (pause_ms := self.now_ms() - due_ms) > LATE_MS:
            self.core.paused(pause_ms, self.now_ms())
        held, self._held = self._held, []
        for call, arguments in held:
            self.later(0, call, *arguments)
        self.run_turns()

    def _config(self) -> CoreConfig:
        plan = self.group.plan
        return CoreConfig(
            id=self.id,
            heartbeat_ms=plan.heartbeat_ms,
            election_timeout_min_ms=plan.election_timeout_min_ms,
            election_timeout_max_ms=plan.election_timeout_max_ms,
            election_timeout_limit_ms=plan.election_timeout_limit_ms,
            fast_election_delay_max_ms=max(1, plan.heartbeat_ms),
            pre_vote=self._has_pre_vote(),
            check_quorum=plan.check_quorum,
            reads_waiting_max=8,
            catch_up_patience_ms=4 * plan.election_timeout_max_ms,
            catch_up_slowing_ms=plan.election_timeout_max_ms,
            **self._lease_durations(),
            # Two clocks may differ by twice the spread, and the drift allowance must cover that.
            # The margin has no floor, which would exceed these short leases and hide errors in their arithmetic.
            lease_drift_percent=5 + plan.clock_spread_permille // 4,
            **plan.limits,
        )

    def _lease_durations(self) -> dict[str, int]:
        """Returns the settings for the lease duration. For even seeds it varies per start, as during a rolling change
        of the setting. For half of the other seeds, leaders often change between short and long leases."""
        plan = self.group.plan
        if plan.seed % 4 == 1:
            return {"lease_ms": plan.lease_ms}
        if plan.seed % 4 == 3:
            short_ms = plan.lease_ms and min(plan.lease_ms // 2, 4 * plan.heartbeat_ms)
            hold_ms = 10 * plan.heartbeat_ms
            return {"lease_ms": plan.lease_ms, "short_lease_ms": short_ms, "long_lease_hold_ms": hold_ms}
        return {"lease_ms": plan.lease_ms * Random(f"lease {plan.seed} {self.id} {self.boots}").choice((1, 1, 4))}

    def _has_pre_vote(self) -> bool:
        plan = self.group.plan
        if plan.pre_vote_mixed:
            return Random(f"pre-vote {plan.seed} {self.id} {self.boots}").random() < 0.5
        return plan.pre_vote

    # Turns

    def later(self, delay_us: int, call: Callable[..., None], *arguments: Any) -> None:
        """Schedules a call and then a turn. A crash cancels the call, and a pause delays it."""
        self.group.after(delay_us, self._on_due, self.driver, call, arguments)

    def _on_due(self, driver: SimDriver, call: Callable[..., None], arguments: tuple) -> None:
        if driver is not self.driver:
            return
        if self.frozen:
            self._held.append((call, arguments))
        else:
            call(*arguments)
            self.run_turns()

    def deliver(self, message: PeerMessage) -> None:
        self._inbox.append(message)
        batching_us = self.group.plan.batching_us
        if not batching_us:
            self.run_turns()
        elif len(self._inbox) == 1:
            self.later(int(self.group.random.random() * batching_us), lambda: None)

    def on_peer_lost(self, peer: str) -> None:
        if self.runs:
            self._lost_peers.append(peer)
            self.run_turns()

    def run_turns(self) -> None:
        """Runs a turn with the waiting input, and further turns for as long as the driver requests them."""
        if not self.runs:
            return
        driver, applied_index, before = self.driver, self.applied_index, (self.seen_role, self.seen_term)
        try:
            for _ in range(TURNS_MAX):
                messages, lost_peers, self._inbox, self._lost_peers = self._inbox, self._lost_peers, [], []
                driver.wants_turn = False
                driver.turn(self.now_ms(), messages, lost_peers)
                if self.applied_index > applied_index:
                    self.reach("after apply")
                if not driver.wants_turn:
                    break
            else:
                self.group.fail(f"liveness: {self.id} runs turns without end")
        except PowerFailure:
            self.group.count("fault: crash at " + self.crash_armed)
            self.crash()
            return
        if (self.seen_role, self.seen_term) != before:
            self.group.log("role", self.id, self.seen_role.name, self.seen_term)
        self._arm_timer()

    def _arm_timer(self) -> None:
        """Keeps at most one timer active. If the deadline has moved later, the timer is set again when it fires."""
        at_us = max(self.clock.true_us_at(1000 * self.core.next_deadline_ms()) or 0, self.group.now_us)
        if not self._timer_us or at_us < self._timer_us:
            self._timer_us = at_us
            self.group.at(at_us, self._on_timer, self.driver, at_us)

    def _on_timer(self, driver: SimDriver, at_us: int) -> None:
        if driver is self.driver and at_us == self._timer_us:
            self._timer_us = 0
            self.run_turns()

    # The disk

    def submit(self, write: Write) -> None:
        self.disk.queue.append(write)
        if not self.disk.syncing:
            self._start_sync()

    def _start_sync(self) -> None:
        disk, world = self.disk, self.group
        disk.syncing = len(disk.queue)
        spread = world.disk_max_us(self) - world.disk_min_us
        delay_us = world.disk_min_us + (int(world.random.random() * spread) if spread > 0 else 0)
        if self.id in world.disk_bytes_per_ms:
            delay_us += disk.queued_bytes * 1000 // world.disk_bytes_per_ms[self.id]
        self.later(delay_us, self._on_synced)

    def _on_synced(self) -> None:
        disk, world = self.disk, self.group
        if disk.fail_next_sync:
            world.count("fault: fsync failed")
            self.crash()
        elif disk.full or disk.hung:
            # Retry the write until the disk accepts it. To the core, the disk appears to hang.
            world.count("fault: disk full" if disk.full else "write waited for a disk that hangs")
            self.later(5_000, self._on_synced)
        else:
            self.driver.completed = disk.complete_sync()
            for write in self.driver.completed:
                self.on_durable(write.persist)
            if disk.queue:
                self._start_sync()
