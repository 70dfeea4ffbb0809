"""A simulated node: one `RaftCore` and a driver that follows the contract of `Ready`.

    deliver / timer / client request  ->  core  ->  take_ready  ->  network, disk queue, state machine

The driver keeps the order that raft/core/ready.py requires. The plan of the seed decides everything else: the
number of events before each `take_ready`, the duration of a write, and the point within a step at which the power
fails.
"""

from __future__ import annotations

from collections import deque
from contextlib import suppress
from random import Random
from typing import TYPE_CHECKING

from mufakat_server.raft.core.config import CoreConfig
from mufakat_server.raft.core.errors import FollowerBehind, ProposalRefused
from mufakat_server.raft.core.messages import Message
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.ready import Persist, Ready
from mufakat_server.raft.core.types import Configuration, Index, Role
from mufakat_server.services.simulation.clock import ComputerClock
from tests.sim.change_tracker import ChangeTracker
from tests.sim.disk import DamagedDisk, Write
from tests.sim.replica import Replica

if TYPE_CHECKING:
    from tests.sim.world import World

#: Points within a driver step at which an armed crash can happen.
BOUNDARIES = ("before messages", "after messages", "after persist", "after apply")


class PowerFailure(Exception):
    """Raised when a step reaches the point of an armed crash."""


class SimNode(Replica):
    """A node with a fixed id. Its disk survives crashes, but its core and state machine do not."""

    def __init__(self, world: World, id: str, configuration: Configuration, clock: ComputerClock) -> None:
        super().__init__(world)
        self.id = id
        #: The bootstrap configuration. It is empty for a node that joins an existing group.
        self.first_configuration = configuration
        self.clock = clock
        self.watch = ChangeTracker(world, self)
        #: True if the node can never start again, because its disk is corrupt or its id was given up.
        self.dead = False
        self.frozen = False
        self.crash_armed = ""
        self.inbox: deque[Message] = deque()
        self.incoming_snapshots: dict[Index, tuple[bytes, ...]] = {}
        self._asleep_since_ms = 0
        self._timer_us = 0
        self._wake_scheduled = False

    @property
    def up(self) -> bool:
        return self.core is not None

    @property
    def runs(self) -> bool:
        return self.core is not None and not self.frozen

    @property
    def leads(self) -> bool:
        return self.core is not None and self.core.state.role is Role.LEADER

    def now_ms(self) -> int:
        return self.clock.monotonic_us(self.world.now_us) // 1000

    # Start and crash

    def start(self) -> None:
        """Powers the node on and recovers its state from the disk."""
        world = self.world
        assert self.core is None and not self.dead
        self.life += 1
        try:
            hard_state, snapshot, data, entries = self.disk.recover()
        except DamagedDisk:
            self.dead = True
            return
        world.log("start", self.id, hard_state.term, hard_state.vote, len(entries))
        self.begin_life(snapshot, data)
        self.inbox.clear()
        self.incoming_snapshots.clear()
        self.crash_armed = ""
        self._wake_scheduled = False
        self.core = RaftCore(
            self._config(),
            self.first_configuration,
            random=Random(f"{world.plan.seed} {self.id} {self.life}"),
            now_ms=self.now_ms(),
            hard_state=hard_state,
            snapshot=snapshot,
            entries=list(entries),
        )
        self.watch.on_start(self.core)
        self._timer_us = 0
        self._arm_timer()

    def crash(self) -> None:
        """Powers the node off. Unsynced writes are kept, lost or torn."""
        if self.core is None:
            return
        world = self.world
        world.log("crash", self.id)
        self.core = None
        self.frozen = False
        self.disk.crash(world.random, world.count)

    def _config(self) -> CoreConfig:
        plan = self.world.plan
        return CoreConfig(
            id=self.id,
            heartbeat_ms=plan.heartbeat_ms,
            election_timeout_min_ms=plan.election_timeout_min_ms,
            election_timeout_max_ms=plan.election_timeout_max_ms,
            fast_election_delay_max_ms=max(1, plan.heartbeat_ms),
            pre_vote=self._has_pre_vote(),
            check_quorum=plan.check_quorum,
            append_entries_max=plan.append_entries_max,
            append_bytes_max=plan.append_bytes_max,
            inflight_messages_max=plan.inflight_messages_max,
            inflight_bytes_max=plan.inflight_bytes_max,
            uncommitted_bytes_max=plan.uncommitted_bytes_max,
            committed_entries_max=plan.committed_entries_max,
            reads_waiting_max=8,
            learner_lag_max=plan.learner_lag_max,
            catch_up_bytes_max=plan.catch_up_bytes_max,
            catch_up_patience_ms=4 * plan.election_timeout_max_ms,
            catch_up_slowing_ms=plan.election_timeout_max_ms,
            lease_ms=self._lease_ms(),
            # Two clocks may differ by twice the spread, and the drift allowance must cover that.
            lease_drift_percent=5 + plan.clock_spread_permille // 4,
        )

    def _lease_ms(self) -> int:
        """Returns the lease duration. For even seeds it varies per start, as during a rolling change of the
        setting."""
        plan = self.world.plan
        if plan.seed % 2:
            return plan.lease_ms
        return plan.lease_ms * Random(f"lease {plan.seed} {self.id} {self.life}").choice((1, 1, 4))

    def _has_pre_vote(self) -> bool:
        plan = self.world.plan
        if plan.pre_vote_mixed:
            return Random(f"pre-vote {plan.seed} {self.id} {self.life}").random() < 0.5
        return plan.pre_vote

    # Events

    def deliver(self, message: Message) -> None:
        """Queues an incoming message. A frozen node processes it when it resumes."""
        self.inbox.append(message)
        if self.frozen:
            return
        batching_us = self.world.plan.batching_us
        if not batching_us:
            self.step()
        elif not self._wake_scheduled:
            self._wake_scheduled = True
            delay_us = int(self.world.random.random() * batching_us)
            self.world.after(delay_us, self._on_wake, self.life)

    def _on_wake(self, life: int) -> None:
        if life == self.life and self.core is not None:
            self._wake_scheduled = False
            if not self.frozen:
                self.step()

    def pause(self) -> None:
        self.frozen = True
        self._asleep_since_ms = self.now_ms()

    def resume(self) -> None:
        """Resumes a frozen node. After a long pause, the core is notified of the stall before it receives any
        message."""
        if self.core is None or not self.frozen:
            return
        self.frozen = False
        world = self.world
        gap_ms = self.now_ms() - self._asleep_since_ms
        if gap_ms > world.plan.election_timeout_min_ms / 2:
            self.core.stalled(self.now_ms())
        self._tick()
        self.step()

    def step(self) -> None:
        """Passes all queued messages to the core, and handles all of its output."""
        core = self.core
        if core is None or self.frozen:
            return
        now_ms = self.now_ms()
        while self.inbox:
            message = self.inbox.popleft()
            self._receive(core, message, now_ms)
        self._finish_step(core)

    def _receive(self, core: RaftCore, message: Message, now_ms: int) -> None:
        for hook in self.world.observers.on_receive:
            hook(self, message)
        core.receive(message, now_ms)

    def _finish_step(self, core: RaftCore) -> None:
        try:
            self._handle(core.take_ready())
            while core.log.applied_index < core.log.commit_index:
                self._handle(core.take_ready())
        except PowerFailure:
            self.world.cover["fault: crash at " + self.crash_armed] += 1
            self.crash()
            return
        self.watch.on_state(core)
        self._arm_timer()

    def _arm_timer(self) -> None:
        """Keeps at most one timer active. If the deadline has moved later, the timer is set again when it fires."""
        assert self.core is not None
        at_us = max(self.clock.true_us_at(1000 * self.core.next_deadline_ms()) or 0, self.world.now_us)
        due = self._due_us()
        if due is not None:
            at_us = min(at_us, due)
        if not self._timer_us or at_us < self._timer_us:
            self._timer_us = at_us
            self.world.at(at_us, self._on_timer, self.life, at_us)

    def _due_us(self) -> int | None:
        """Returns the time at which the leader's state machine next has an expiry due, or None."""
        if not self.leads:
            return None
        due_ms = self.machine.next_due_ms()
        if due_ms is None:
            return None
        wait_ms = due_ms - self.core.cluster_time_ms(self.now_ms())
        return self.world.now_us + max(wait_ms, self.world.plan.heartbeat_ms) * 1000

    def _on_timer(self, life: int, at_us: int) -> None:
        if life != self.life or self.core is None or at_us != self._timer_us:
            return
        self._timer_us = 0
        if self.frozen:
            return
        if self.core.next_deadline_ms() > self.now_ms() and not self.leads:
            self._arm_timer()
            return
        self._tick()
        self._finish_step(self.core)

    def _tick(self) -> None:
        core = self.core
        assert core is not None
        core.tick(self.now_ms())
        due_ms = self.machine.next_due_ms() if self.leads else None
        if due_ms is None:
            return
        due_ms = core.time_entry_due_ms(due_ms)
        if core.cluster_time_ms(self.now_ms()) < due_ms:
            return
        if core.is_time_proposed(due_ms, self.applied_index):
            return
        with suppress(ProposalRefused):
            core.propose_advance(self.now_ms())

    # The Ready contract

    def _handle(self, ready: Ready) -> None:
        if self.crash_armed == "before messages" and ready:
            raise PowerFailure
        for message in ready.messages:
            self.send(message)
        if self.crash_armed == "after messages" and ready.messages:
            raise PowerFailure
        if ready.persist is not None or ready.messages_after_persist:
            self._enqueue(ready)
        if self.crash_armed == "after persist" and ready.persist is not None:
            raise PowerFailure
        if ready.committed:
            self.apply(ready.committed)
        for state in ready.read_states:
            self.world.on_read_state(self, state)
        if self.crash_armed == "after apply" and ready.committed:
            raise PowerFailure

    def send(self, message: Message) -> None:
        for hook in self.world.observers.on_sent:
            hook(self, message)
        self.world.network.send(message)

    def _enqueue(self, ready: Ready) -> None:
        persist, after = ready.persist, ready.messages_after_persist
        disk = self.disk
        if persist is None and not disk.queue:
            for message in after:
                self.send(message)
            return
        data: tuple[bytes, ...] = ()
        if persist is not None and persist.snapshot is not None:
            data = self.incoming_snapshots[persist.snapshot.index]
            self.install(persist.snapshot, data)
        disk.queue.append(Write(persist, after, data))
        if not disk.syncing:
            self._start_sync()

    def _start_sync(self) -> None:
        disk, world = self.disk, self.world
        disk.syncing = len(disk.queue)
        spread = world.disk_max_us(self) - world.disk_min_us
        delay_us = world.disk_min_us + (int(world.random.random() * spread) if spread > 0 else 0)
        if self.id in world.disk_bytes_per_ms:
            delay_us += disk.queued_bytes * 1000 // world.disk_bytes_per_ms[self.id]
        world.after(delay_us, self._on_synced, self.life)

    def _on_synced(self, life: int) -> None:
        disk, world = self.disk, self.world
        if life != self.life or self.core is None or not disk.syncing:
            return
        if disk.fail_next_sync:
            world.cover["fault: fsync failed"] += 1
            self.crash()
            return
        if disk.full or disk.hung or self.frozen:
            # Retry the write until the disk accepts it. To the core, the disk appears to hang.
            world.cover["fault: disk full" if disk.full else "write waited for a disk that hangs"] += 1
            world.after(5_000, self._on_synced, life)
            return
        self._complete(disk.complete(disk.syncing))

    def _complete(self, done: list[Write]) -> None:
        core, world = self.core, self.world
        assert core is not None
        persists = [write.persist for write in done if write.persist is not None]
        for persist in persists:
            self._tell_durable(persist)
        if world.plan.group_completions:
            persists = persists[-1:]
        now_ms = self.now_ms()
        for persist in persists:
            core.persisted(persist, now_ms)
        for write in done:
            for message in write.messages_after:
                self.send(message)
        if self.disk.queue:
            self._start_sync()
        self._finish_step(core)

    def _tell_durable(self, persist: Persist) -> None:
        world = self.world
        for hook in world.observers.on_durable:
            hook(self, persist)
        if persist.snapshot is not None:
            for hook in world.observers.on_snapshot:
                hook(self, persist.snapshot, self.disk.snapshots.get(persist.snapshot.index, ()), True)

    # Calls from the simulator

    def on_snapshot_sent(self, peer: str, delivered: bool) -> None:
        if self.core is None or self.frozen:
            self.world.after(20_000, self._retry_snapshot_sent, self.life, peer, delivered)
            return
        self.core.snapshot_sent(peer, delivered=delivered, now_ms=self.now_ms())
        self._finish_step(self.core)

    def _retry_snapshot_sent(self, life: int, peer: str, delivered: bool) -> None:
        if life == self.life and self.core is not None:
            self.on_snapshot_sent(peer, delivered)

    def on_peer_lost(self, peer: str) -> None:
        if self.runs:
            self.core.peer_lost(peer, self.now_ms())
            self._finish_step(self.core)

    def propose(self, commands: list[bytes]) -> Index:
        """Appends commands at the leader and returns the first index. Raises the errors of `RaftCore.propose`."""
        core = self.core
        before, size = core.uncommitted_bytes, sum(map(len, commands))
        try:
            index = core.propose(commands, self.now_ms())
        except FollowerBehind:
            for hook in self.world.observers.on_writer_slowed:
                hook(self)
            raise
        if before and before + size > core.config.uncommitted_bytes_max:
            self.world.fail(f"{self.id} took {size} bytes with {before} uncommitted (known bug 35)")
        return index

    def read(self, context: int) -> None:
        self.core.read(context, self.now_ms())

    def transfer(self, to: str) -> bool:
        started = self.core.transfer_leadership(to, self.now_ms())
        self._finish_step(self.core)
        return started

    def finish_step(self) -> None:
        if self.core is not None:
            self._finish_step(self.core)
