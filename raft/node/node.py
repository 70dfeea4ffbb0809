"""Runs one replica of a Raft group on the asyncio event loop.

Messages, disk completions, proposals and reads are collected in inboxes. One callback, `_run`, processes them all
in one batch and never awaits. Such a run is called a *turn*. Writes that arrive while the disk is busy are
synced together. There is no timer, task, lock or fsync per entry.

A node returns the result of a proposal after it has applied the entry itself, even if it is a follower. So a client
can read its own writes at the node that it wrote through.
"""

import asyncio
from collections.abc import Awaitable, Callable, Container, Coroutine, Sequence
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any, Self

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..admission.joining import JoinResponder
from ..admission.trust import reported_group_id
from ..config import NodeConfig
from ..core import leases
from ..core.admission_state import AdmissionState
from ..core.messages import AppendEntriesReply, InstallSnapshot, Message
from ..core.ready import Persist
from ..core.types import Configuration, Index, NodeId, Role, SnapshotMeta, Term
from ..errors import NoLeader, Overloaded, RaftError, Stopping, StorageFailed, TooLarge
from ..events import CLOSED_TOPIC, CONFIGURATION_TOPIC, ENDED_TOPIC, PAUSED_TOPIC, PEER_LOST_TOPIC
from ..group.leadership import Leadership
from ..group.membership import Membership
from ..group.versions import Versions
from ..hooks import ServiceHooks, Timing
from ..messaging.limits import COMMAND_BYTES_MAX, check_limits
from ..messaging.peer_messages import Beacon, PeerMessage, Transport
from ..messaging.post_replies import Posts
from ..messaging.queries import Queries
from ..messaging.reach import Reach
from ..payload_refs import Listed
from ..payloads.copying import PayloadCopy
from ..payloads.keeper import PayloadKeeper
from ..payloads.reading import PayloadReader
from ..payloads.verifying import PayloadVerifier
from ..reporting.election_history import ElectionRecords
from ..reporting.state_log import StateLog
from ..reporting.status import NodeStatus, StatusReporter
from ..requests.appending import Appender
from ..requests.flow_control import SMALL_BYTES_MAX, LargeCommands
from ..requests.proposals import Proposal
from ..requests.startup_read import StartupRead
from ..runtime.alarm import LATE_MS, STALL_MS, WAKE_MS, Alarm
from ..runtime.condition import DISK_FULL
from ..runtime.disk_tasks import DiskTasks
from ..runtime.pulse import Pulse
from ..snapshots.loading import Loading, recovered_core
from ..snapshots.snapshotter import Snapshotter
from ..snapshots.transfer import SnapshotReceiving, SnapshotSending
from ..state_machine import StateMachineT
from ..storage import Recovered, Storage
from ..storage.disk_limits import DiskLimits, DiskUsage
from ..storage.disk_queue import DiskQueue
from .blocked_links import BlockedLinks
from .driver import Driver

#: Time limit for a stopping node to run the hooks of `on_stop` and to finish its pending commands.
DRAIN_SECONDS_MAX = 1.0
#: While this many disk operations are queued, the node drops messages that only wait for earlier writes, such as
#: replies to heartbeats. A message that needs a new write, such as a vote, is kept.
DISK_WAITING_MAX = 1_000
_BARRIER = Persist(hard_state=None, entries=())


class RaftNode(Driver[StateMachineT]):
    """One replica of a group, which implements `raft.capabilities.FullReplica`. Call `start` inside a running event
    loop.

    Args:
        machine: an empty state machine. The node restores it from the newest snapshot in `storage`, and already
            participates in the group during the restore.
        attach: creates the service's local parts. The constructor calls it last, with the node.
        on_fatal: called once with an error that must end the process, such as a storage error or a bug.
        admitted: False if the disk is empty. The node then takes no part in Raft until `admit` is called.
        admission: the ids of the data directory and the group. Without it, the group detects no wiped disk.
    """

    #: True if the transport has messages from this turn that were not flushed yet.
    _has_sent = False

    def __init__(
        self,
        config: NodeConfig,
        *,
        machine: StateMachineT,
        storage: Storage,
        disk: DiskQueue,
        recovered: Recovered,
        transport: Transport,
        clock_ms: Callable[[], int],
        timing: Timing,
        attach: Callable[[Self], ServiceHooks],
        on_fatal: Callable[[BaseException], None],
        admitted: bool = True,
        admission: AdmissionState | None = None,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        check_limits(config.core)
        core = recovered_core(config, recovered, admission, clock_ms(), random)
        super().__init__(core, machine, timing, clock_ms, random)
        self.config = config
        self.group = config.group
        self.deadlines.limit_ms = config.request_timeout_limit_ms
        self.now_ms = clock_ms
        self.disk = disk
        self._transport = transport
        self._on_fatal = on_fatal
        self._timing = timing
        self._loop = asyncio.get_running_loop()
        self.condition.admitted = admitted
        self._create_parts(storage, recovered.snapshot)
        if recovered.snapshot is not None:
            self.expect(recovered.snapshot)
        self._configuration = self.core.configuration
        self._messages: list[PeerMessage] = []
        self._durable: list[tuple[Persist, tuple[PeerMessage, ...]]] = []
        self._lost_peers: list[NodeId] = []
        self._posts = Posts(self.receive)
        self._scheduled = False
        #: True once the node runs no more turns.
        self._has_ended = False
        #: Number of times that the process was paused for more than `STALL_MS`.
        self.stalls = 0
        self._alarm = Alarm(clock_ms, self.wake)
        self._wake_ms = min(WAKE_MS, config.core.election_timeout_min_ms // 4)
        #: The last computed time until which this node may serve cached values. Reset to 0 whenever it could change.
        self._serves_until_ms = 0
        self._stop_hooks: list[Callable[[], Awaitable[None]]] = []
        self._is_draining = False
        #: True while a write waits for disk space.
        self._is_write_blocked = False
        self._large_commands = LargeCommands(config.proposals_bytes_max)
        self._use(attach(self))

    def _create_parts(self, storage: Storage, snapshot: SnapshotMeta | None) -> None:
        """No part knows the node. Each one gets the earlier parts and the callbacks that it uses."""
        config, core, condition, machine, applier = self.config, self.core, self.condition, self.machine, self.applier
        transport, wake = self._transport, self.wake
        self.pulse = Pulse()
        self.reach = reach = Reach(core, transport)
        self.peers = Queries(core, condition, transport, self.send, self._answer)
        self.leader_log = Appender(core, self.proposals, wake, config.request_timeout_ms)

        self.versions = versions = Versions(core, machine, applier, wake, transport.known_by)
        self.leadership = Leadership(config, core, condition, transport, reach, wake, self.why_no_leader)
        self.membership = Membership(config, core, condition, transport, versions, self.leadership, self.now_ms, wake)
        self.join_responder = JoinResponder(config, core, machine, versions, self.membership)

        self._disk_tasks = DiskTasks(self.fail)
        self.snapshotter: Snapshotter = self._create_snapshotter(storage)
        self.maybe_take_snapshot, self.payloads = self.snapshotter.maybe_take, self.snapshotter.reader
        self.loading = Loading(core, condition, machine, applier, self.snapshotter, snapshot)
        self._startup_read = StartupRead(core, condition, applier, self.reads, versions, wake)

        self.blocked_links = BlockedLinks(
            self.group,
            core,
            condition,
            transport,
            self.peers,
            self._disk_tasks,
            self.now_ms,
            self.disk,
            self.snapshotter,
        )
        self.pulse.listeners.append(self.blocked_links.on_pulse)

        self.elections = ElectionRecords(core)
        self._state_log = StateLog(self.group, core, condition, reach)
        self._reporter = StatusReporter(
            self.group,
            core,
            condition,
            applier,
            self.disk,
            reach,
            self.proposals,
            self.reads,
            self.snapshotter,
            self.loading,
        )

    def _create_snapshotter(self, storage: Storage) -> Snapshotter:
        config, core, condition, machine, applier = self.config, self.core, self.condition, self.machine, self.applier
        group, transport, wake = self.group, self._transport, self.wake
        disk, files, tasks = self.disk, storage.payloads, self._disk_tasks
        keeper = PayloadKeeper(config, core, condition, machine, applier, disk, files, tasks)
        reader = PayloadReader(group, core, condition, machine, disk, transport, self.reach, tasks, files)
        new_copy = partial(PayloadCopy, core, condition, applier, self.pulse, disk, files, reader, tasks, wake)

        def is_busy() -> bool:
            return self.snapshotter.taking or self.snapshotter.restoring is not None

        return Snapshotter(
            config=config,
            core=core,
            condition=condition,
            machine=machine,
            applier=applier,
            proposals=self.proposals,
            disk=disk,
            storage=storage,
            tasks=tasks,
            wake=wake,
            on_restored=self.on_restored,
            pulse=self.pulse,
            keeper=keeper,
            reader=reader,
            verifier=PayloadVerifier(group, core, disk, files, keeper, tasks),
            sending=SnapshotSending(group, core, disk, storage, transport, keeper, wake, self.receive, self.fail),
            receiving=SnapshotReceiving(config, core, condition, disk, storage, keeper, self.call, new_copy, is_busy),
        )

    def _use(self, service: ServiceHooks) -> None:
        self.service = service
        assert service.withheld is not None or not self.config.core.lease_ms, "read leases need `withheld`"
        if service.opening is not None:
            self.core.open_terms_late(service.opening.stop_ms_min)

    def _answer(self, question: bytes) -> bytes:
        return b"" if self.service.answer is None else self.service.answer(question)

    # Methods for the service, which `raft.replica` and `raft.capabilities` document

    def propose(
        self,
        command: bytes,
        *,
        is_cleanup: bool = False,
        on_undelivered: Callable[[Any], None] | None = None,
        shares: bool = False,
        deadline_ms: int = 0,
        skip_large_wait: bool = False,
    ) -> Coroutine[Any, Any, Any]:
        """With `skip_large_wait`, the command does not wait for earlier large commands."""
        size = len(command)
        if size > SMALL_BYTES_MAX and not skip_large_wait:
            propose_now = partial(
                self.propose,
                command,
                is_cleanup=is_cleanup,
                on_undelivered=on_undelivered,
                deadline_ms=deadline_ms,
                skip_large_wait=True,
            )
            return self._large_commands.submit(size, propose_now, self.deadlines.admission(deadline_ms))
        longer = self.deadlines.extension(deadline_ms) if deadline_ms else None
        now_ms, config, future = self.now_ms(), self.config, self._loop.create_future()
        waiting_bytes = self.proposals.memory_bytes
        too_much = waiting_bytes and waiting_bytes + size > config.proposals_bytes_max
        condition = self.condition
        if condition.closed is not None and not (is_cleanup and self._is_draining):
            future.set_exception(condition.closed)
        elif condition.is_disk_full or ((condition.stuck_reason or condition.blocked_reason) and not is_cleanup):
            # This node may never see the result of a command. A cleanup needs none, and the others commit it.
            future.set_exception(condition.fault_error())
        elif self.machine.version < self.machine.floor:
            future.set_exception(self.why_no_leader())
        elif size > COMMAND_BYTES_MAX:
            future.set_exception(TooLarge(f"the command has {size} bytes; send at most {COMMAND_BYTES_MAX}"))
        elif too_much or self.proposals.count >= config.proposals_max:
            future.set_exception(Overloaded("this node has too many pending requests; retry later"))
        else:
            append_by_ms, settle_by_ms = now_ms + config.leader_wait_ms, now_ms + config.request_timeout_ms
            self.proposals.add(Proposal(command, future, append_by_ms, settle_by_ms, on_undelivered, shares, longer))
            if not self._scheduled:  # Hot path: skip the call if a turn is already scheduled.
                self.wake()
        return self._outcome(future, now_ms, on_undelivered)

    async def _outcome(
        self, future: asyncio.Future[Any], since_ms: int, on_undelivered: Callable[[Any], None] | None
    ) -> Any:
        try:
            result = await future
        except asyncio.CancelledError:
            if on_undelivered is not None and not future.cancelled() and future.exception() is None:
                # The result was ready, but the task was cancelled before it resumed.
                on_undelivered(future.result())
            raise
        self._timing.observe_propose_seconds((self.now_ms() - since_ms) / 1000)
        return result

    def why_no_writes(self) -> RaftError | None:
        condition = self.condition
        has_fault = condition.is_disk_full or condition.stuck_reason or condition.blocked_reason
        return condition.closed or (condition.fault_error() if has_fault else None)

    def request_snapshot(self, *, drop_log: bool = False) -> None:
        self.snapshotter.is_requested = True
        if drop_log:
            self.snapshotter.drop_log()

    def limit_log(self, bytes_max: int) -> None:
        self.snapshotter.limit_log(bytes_max)

    def disk_usage(self) -> DiskUsage:
        return self.snapshotter.disk_usage()

    def limit_disk(self, limits: DiskLimits) -> None:
        before, self.condition.disk_limits = self.condition.disk_limits, limits
        if self.core.append_bytes_left == 0:
            self.wake()
        self.core.limit_appends(limits.append_bytes)
        if limits.is_exhausted != before.is_exhausted:
            self.disk_full(self._is_write_blocked)

    def leave_leadership(self, avoided: Container[NodeId]) -> None:
        self.leadership.leave_to_another(avoided)

    def is_rebuilding(self) -> bool:
        return self.snapshotter.restoring is not None

    async def read_index(self, deadline_ms: int = 0) -> Index:
        if self.condition.closed is not None:
            raise self.condition.closed
        is_stuck = self.condition.stuck_reason and self.core.heard_commit_index > self.core.log.last_index
        if is_stuck or self.condition.blocked_reason:
            # A full window or a blocked link keeps the entries away, so the read could only time out.
            raise self.condition.fault_error()
        if self.reads.count >= self.config.core.reads_waiting_max:
            raise Overloaded("this node has too many pending reads; retry later")
        future: asyncio.Future[Index] = self._loop.create_future()
        extension = self.deadlines.extension(deadline_ms) if deadline_ms else None
        self.reads.add(future, give_up_ms=self.now_ms() + self.config.leader_wait_ms, extension=extension)
        self.wake()
        index = await future
        if not self.machine.has_state:
            raise self.why_no_leader()
        return index

    def applied_index(self) -> Index:
        return self.applier.applied_index

    async def read_payloads(self, listed: Sequence[Listed]) -> dict[int, bytes]:
        return await self.payloads.read(listed)

    def stored_payload_bytes(self) -> int:
        return self.payloads.files.used_bytes

    def may_serve_locally(self) -> bool:
        now_ms = self.now_ms()
        if now_ms >= self._serves_until_ms:
            self._serves_until_ms = leases.known_until_ms(self.core, now_ms)
        return now_ms < self._serves_until_ms

    def removal_unknown_ms(self) -> int:
        return leases.removal_unknown_ms(self.core)

    def released_index(self) -> Index:
        return self.released.index

    async def wait_released(self, index: Index) -> None:
        await self.released.wait(index)

    def applied_time_ms(self) -> int:
        return self.applier.applied_time_ms

    def cluster_time_ms(self) -> int:
        return self.core.estimated_time_ms(self.now_ms())

    def status(self) -> NodeStatus:
        return self._reporter.status(self.now_ms(), self.stalls)

    @property
    def closed(self) -> RaftError | None:
        return self.condition.closed

    @property
    def is_current(self) -> bool:
        return self.condition.is_current

    @property
    def leads(self) -> bool:
        return self.core.state.role is Role.LEADER

    @property
    def leader(self) -> NodeId:
        return self.core.state.leader

    @property
    def term(self) -> Term:
        return self.core.state.term

    @property
    def configuration(self) -> Configuration:
        return self.core.configurations.latest

    def has_applied_term(self) -> bool:
        log, index = self.core.log, self.applier.applied_index
        is_applied = index >= log.snapshot.index and log.term_at(index) == self.core.state.term
        return is_applied and self.machine.version >= self.machine.floor

    def silence_ms(self, member: NodeId) -> int | None:
        return self.reach.silence_ms(member)

    def connected_peers(self) -> tuple[NodeId, ...]:
        return self.reach.connected_peers()

    def on_stop(self, hook: Callable[[], Awaitable[None]]) -> None:
        self._stop_hooks.append(hook)

    def on_pulse(self, listener: Callable[[], None]) -> Callable[[], None]:
        self.pulse.listeners.append(listener)
        return partial(self.pulse.listeners.remove, listener)

    def hurry_pulse(self, due_ms: int) -> None:
        self.pulse.due_ms = min(self.pulse.due_ms, due_ms)

    def wait_until(self, holds: Callable[[], object]) -> Awaitable[None]:
        return self.pulse.wait_until(holds)

    # Methods for the host, the transport and the health monitor

    @property
    def group_id(self) -> str:
        """The group identity of this node's data, as its peers see it (`raft.admission.group_identity`)."""
        return self.core.admission.group_id or reported_group_id(self.core)

    @property
    def incarnation(self) -> str:
        return self.core.admission.incarnation

    def receive(self, message: PeerMessage) -> None:
        self._messages.append(message)
        if type(message) is not AppendEntriesReply or not self.core.may_wait(message):
            self.wake()

    async def call(self, message: Message, timeout_s: float) -> Message | None:
        """Handles a request that arrived by POST. Returns the reply, or None on timeout or after the stop."""
        return None if self._has_ended else await self._posts.call(message, timeout_s)

    def peer_lost(self, peer: NodeId) -> None:
        """Reports that the connection to `peer` broke or was refused."""
        self._lost_peers.append(peer)
        self.blocked_links.on_peer_lost(peer)
        self.applier.announce(PEER_LOST_TOPIC, peer)
        self.wake()

    def on_verdict(self, avoided: frozenset[NodeId], stuck_reason: str) -> None:
        """Reports the sick members. `stuck_reason` is empty unless this node's disk is stuck."""
        self.core.avoid(avoided)
        self.condition.stuck_reason = stuck_reason

    def is_known_to_hold(self, peer: NodeId, index: Index) -> bool:
        """Returns True if this node is the leader and the match index of `peer` is at least `index`."""
        progress = self.core.progress.get(peer)
        return progress is not None and index <= progress.match_index

    # Starting and stopping

    def start(self) -> None:
        """Starts participating in the group and loading the recovered state."""
        self.disk.start()
        self.loading.begin()
        self._alarm.due_ms = self.now_ms()
        self.wake()

    async def stop(self, handover_s: float = 1.0) -> None:
        """Rejects new requests, waits for pending commands, transfers leadership and closes the disk. Requests that
        are still pending by then fail."""
        if self.condition.closed is None:
            self._is_draining = True
            self._close(Stopping("this node is stopping; use another node"))
            await self._drain()
            if handover_s and self.core.state.role is Role.LEADER:
                await self.leadership.hand_over(handover_s)
        assert self.condition.closed is not None
        self._end(self.condition.closed)
        self._alarm.cancel()
        await self._disk_tasks.stop()
        await self.disk.close()

    async def _drain(self) -> None:
        """Runs the hooks of `on_stop` and waits for the pending commands, within a time limit.

        Without this wait, a pending command could mark a queue message as delivered, but its consumer would get no
        response. This does not wait for clients that wait for a lock; the leader removes those waiters later.
        """
        with suppress(TimeoutError):
            async with asyncio.timeout(DRAIN_SECONDS_MAX):
                await asyncio.gather(*(each() for each in self._stop_hooks))
                self._is_draining = False
                await self.proposals.wait_settled()
        self._is_draining = False

    def admit(self, term: Term, vote: NodeId) -> None:
        """Lets this empty node participate, starting in `term` with its vote set to `vote`."""
        self._alarm.due_ms = self.now_ms()  # An earlier pause must not postpone the new election timer.
        self.core.admit(term, vote, self.now_ms())
        # Omit `vote` from the election history. It only stops this node from voting in `term`.
        self.elections = ElectionRecords(self.core)
        self.condition.admitted = True
        self.wake()

    def disk_full(self, full: bool) -> None:
        """Records whether a write waits for disk space. A leader with a full disk steps down."""
        self._is_write_blocked, self.condition.is_disk_full = full, full or self.condition.disk_limits.is_exhausted
        if self.condition.is_disk_full:
            self.core.step_down(self.core.now_ms)
        self.wake()

    def fail(self, error: BaseException) -> None:
        """Stops the replica after a fatal error: fails all pending requests and calls `on_fatal`."""
        if isinstance(self.condition.closed, StorageFailed):
            return
        failed = StorageFailed("this node's storage failed; use another node")
        self._close(failed)
        self._end(failed)
        self._on_fatal(error)

    def _close(self, why: RaftError) -> None:
        self.condition.closed = why
        self.applier.announce(CLOSED_TOPIC, why)

    def _end(self, error: RaftError) -> None:
        """Stops running turns and fails everything that waits for a turn."""
        self._has_ended = True
        self.proposals.fail_all(error)
        self.reads.fail_all(error)
        self.membership.fail_all(error)
        self._posts.end_all()
        self.applier.announce(ENDED_TOPIC, error)

    # The run loop

    def wake(self) -> None:
        self._serves_until_ms = 0
        if not self._scheduled and not self._has_ended:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        """Runs one turn for all pending input. Runs to completion and never awaits."""
        if self._has_ended:
            return
        try:
            self._scheduled = False
            self._serves_until_ms = 0
            now_ms = self.now_ms()
            if (pause_ms := now_ms - self._alarm.due_ms) > LATE_MS:
                # Only a turn tells the core of a pause. So calls between turns must pass `core.now_ms` as their time.
                self.stalls += pause_ms > STALL_MS
                self.core.paused(pause_ms, now_ms)
                self._timing.on_pause(now_ms - pause_ms, now_ms)
                self.applier.announce(PAUSED_TOPIC, pause_ms)
            messages, self._messages = self._messages, []
            lost_peers, self._lost_peers = self._lost_peers, []
            if now_ms >= self.pulse.due_ms:
                self.pulse.run(now_ms)
                # A listener may have queued a beacon.
                self._has_sent = True
            if not self.condition.admitted:
                # The core gets no input before the node is admitted, but requests must still time out.
                self.expire(now_ms)
                self._alarm.set(now_ms + self._wake_ms, now_ms)
                return
            if self.core.configurations.latest.learners:
                self.core.hold_back(self.versions.held_back())
            self.turn(now_ms, messages, lost_peers)
            self._serves_until_ms = 0
            if self._has_sent:
                self._has_sent = False
                self._transport.flush()
            if self.snapshotter.retains_extra_entries:
                self.snapshotter.release_log()
            if self.condition.is_loading:
                self.loading.update()
            if not self.condition.is_current:
                self._startup_read.advance(now_ms)
            self._set_alarm(now_ms)
            self.elections.observe(now_ms)
            if now_ms >= self._state_log.due_ms:
                self._state_log.observe(now_ms)
            if self.core.configurations.latest is not self._configuration:
                self._configuration = self.core.configuration
                self.applier.announce(CONFIGURATION_TOPIC, self._configuration)
        except Exception as error:
            self.fail(error)

    def _set_alarm(self, now_ms: int) -> None:
        due_ms = min(self.core.next_deadline_ms(), now_ms + self._wake_ms)
        if self.core.state.role is Role.LEADER:
            machine_due_ms = self.machine_due_ms
            if machine_due_ms is not None:
                due_ms = min(due_ms, now_ms + max(1, machine_due_ms - self.core.cluster_time_ms(now_ms)))
        self._alarm.set(due_ms, now_ms)

    # Implementation of `Driver`

    def feed_completions(self, now_ms: int) -> None:
        durable, self._durable = self._durable, []
        for persist, messages in durable:
            if persist is not _BARRIER:
                self.core.persisted(persist, now_ms)
            if persist.snapshot is not None:
                self.snapshotter.restore(persist.snapshot)
            for message in messages:
                self.dispatch(message)

    def send(self, message: PeerMessage | Beacon) -> bool:
        if self._posts.waiting and type(message) is not Beacon and self._posts.take_reply(message):
            return True
        if isinstance(message, InstallSnapshot):
            self.snapshotter.send(message)
            return True
        self._has_sent = True
        return self._transport.send(message)

    def give_up(self, peer: NodeId) -> None:
        self._transport.give_up(peer)

    def write(self, persist: Persist | None, messages: tuple[PeerMessage, ...]) -> None:
        if persist is None:
            if self.disk.waiting >= DISK_WAITING_MAX:
                # Drop the messages, or replies to heartbeats would pile up behind a full or hanging disk. This is
                # safe: the peer sees a lost message, and repeats its request.
                return
            persist = _BARRIER
        if self._has_sent:
            # Flush before the disk thread competes for the GIL, so that the peers can write in parallel.
            self._has_sent = False
            self._transport.flush()
        self.disk.submit(persist, partial(self._on_durable, persist, messages))

    def _on_durable(self, persist: Persist, messages: tuple[PeerMessage, ...]) -> None:
        self._durable.append((persist, messages))
        now_ms = self.now_ms()
        # A turn sends the replies for several writes in one frame, and only a turn tells the core of a pause.
        needs_turn = self._scheduled or self.disk.waiting or now_ms > self._alarm.due_ms
        if not needs_turn and not self._has_ended and self.core.is_routine(persist):
            self.feed_completions(now_ms)
            self._has_sent = False
            self._transport.flush()
        elif messages or not self.core.waits_for_peers(persist):
            self.wake()

    def why_no_leader(self) -> RaftError:
        why = self.why_loading() or self.reach.why_no_leader()
        return StorageFailed(DISK_FULL) if isinstance(why, NoLeader) and self.core.is_log_full else why

    def why_loading(self) -> RaftError | None:
        return self.loading.refusal()
