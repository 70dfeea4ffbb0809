"""RaftNode: one replica of one group, driven by asyncio.

Everything that happens (messages, completions of the disk, proposals, reads, time) is put into an inbox, and one
callback, `_run`, takes a turn (`raft.driver`) for all of it. It never awaits. What arrives while the disk works is
the next batch; there is no timer, task, lock or fsync per entry.

A node answers a proposal when it has itself applied the entry, whoever leads, so a client that wrote through a
node can read its write there.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.common.runtime import settle
from mufakat_server.raft.alarm import WAKE_MS, Alarm
from mufakat_server.raft.config import NodeConfig
from mufakat_server.raft.core import leases
from mufakat_server.raft.core.messages import (
    AppendEntriesReply,
    InstallSnapshot,
    InstallSnapshotReply,
    Message,
    RequestVoteReply,
)
from mufakat_server.raft.core.ready import Persist
from mufakat_server.raft.core.types import Configuration, Index, NodeId, Role, Term
from mufakat_server.raft.disk import DiskQueue
from mufakat_server.raft.driver import Driver
from mufakat_server.raft.election_history import ElectionRecords
from mufakat_server.raft.errors import Overloaded, RaftError, Stopping, StorageFailed, TooLarge
from mufakat_server.raft.flow_control import SMALL_BYTES_MAX, LargeCommands
from mufakat_server.raft.group_identity import ANY_LIFE, UNKNOWN_LIFE
from mufakat_server.raft.leader_queries import LeaderQueries
from mufakat_server.raft.loading import Loading, recovered_core
from mufakat_server.raft.membership import Membership, hand_over
from mufakat_server.raft.peer_messages import PeerMessage, Transport
from mufakat_server.raft.proposals import Proposal
from mufakat_server.raft.snapshotter import Snapshotter
from mufakat_server.raft.startup_read import StartupRead
from mufakat_server.raft.state_log import StateLog
from mufakat_server.raft.state_machine import StateMachine
from mufakat_server.raft.status import NodeStatus, why_no_leader
from mufakat_server.raft.storage import Recovered, Storage
from mufakat_server.raft.transport.limits import COMMAND_BYTES_MAX, check_limits
from mufakat_server.raft.versions import Versions

#: What listeners hear, with the error that everybody is told from now on, when this node takes no more requests.
CLOSED_TOPIC = "raft.closed"
#: How long a stopping node may take for what `before_leaving` holds, and to hear what became of the commands that are
#: under way.
PARTING_SECONDS_MAX = 1.0
#: Submissions that may wait for the disk before messages are no longer made to wait behind them.
DISK_WAITING_MAX = 1_000
_BARRIER = Persist(hard_state=None, entries=())
_REPLIES = (AppendEntriesReply, RequestVoteReply, InstallSnapshotReply)


class RaftNode(Driver):
    """One replica. `start` it inside a running loop; `stop` hands leadership over first.

    Args:
        machine: an empty one. The node restores it from the newest snapshot in `storage`, while it takes part.
        on_fatal: told once of an error that this process must not survive (a storage error, a bug).
        admitted: False where the disk is empty and nobody has said yet that this node may take part.
        incarnation: of the disk's data; the group binds this node's id to it. Empty: nobody asks for it.
        life: which life of the group the disk's data is of, where a file says so.
    """

    #: Whether the machine holds everything that the group had committed when this node started.
    is_current = False
    #: This turn has handed messages to the transport.
    _has_sent = False

    def __init__(
        self,
        config: NodeConfig,
        *,
        machine: StateMachine,
        storage: Storage,
        disk: DiskQueue,
        recovered: Recovered,
        transport: Transport,
        clock_ms: Callable[[], int],
        on_fatal: Callable[[BaseException], None],
        observe_propose_seconds: Callable[[float], None] = lambda seconds: None,
        admitted: bool = True,
        incarnation: str = "",
        life: str = UNKNOWN_LIFE,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        check_limits(config.core)
        super().__init__(recovered_core(config, recovered, clock_ms(), random), machine, clock_ms, random)
        self.config = config
        self.group = config.group
        #: The clock of leases and timeouts.
        self.now_ms = clock_ms
        self.disk = disk
        self._transport = transport
        self._on_fatal = on_fatal
        self._observe_propose_seconds = observe_propose_seconds
        self._loop = asyncio.get_running_loop()
        self.snapshotter = Snapshotter(self, storage, transport)
        self.maybe_take_snapshot = self.snapshotter.maybe_take
        self.membership = Membership(self, transport)
        self.leader_queries, self.versions = LeaderQueries(self, transport), Versions(self)
        self.loading = Loading(self, recovered)
        self._startup_read = StartupRead(self)
        self.admitted = admitted
        self.incarnation = incarnation
        #: Once it is known it never changes; see `life`. Where log and file differ, the log is right.
        self._life = self.core.log.snapshot.configuration.life or life
        #: Why this node takes no part, where the group has said so or has not said anything yet (raft.joining).
        self.hindrance = ""
        #: Told of every configuration that is used from now on.
        self.on_configuration: Callable[[Configuration], None] = lambda configuration: None
        self._configuration = self.core.configuration
        self._messages: list[PeerMessage] = []
        self._durable: list[tuple[Persist, tuple[PeerMessage, ...]]] = []
        self._lost_peers: list[NodeId] = []
        #: Requests that came by POST and whose reply goes back on it: (peer, sequence) -> future.
        self._rpcs: dict[tuple[NodeId, int], asyncio.Future[Message | None]] = {}
        self._scheduled = False
        #: No further turn is taken.
        self._has_ended = False
        self._last_wake_ms = clock_ms()
        self._stall_ms = config.core.election_timeout_min_ms // 2
        #: How often the process stood still for longer than it may.
        self.stalls = 0
        self._alarm = Alarm(clock_ms, self.wake)
        self._wake_ms = min(WAKE_MS, self._stall_ms // 2)
        #: Until when this node may serve, as last computed; 0 since something has happened that could change it.
        self._serves_until_ms = 0
        self.started_ms = clock_ms()
        #: Why nothing is accepted any more; None while this node serves.
        self.closed: RaftError | None = None
        #: What a stopping node still does after it has taken its last request.
        self.before_leaving: list[Callable[[], Awaitable[None]]] = []
        self._is_parting = False
        #: The disk has no room, and writes wait for some.
        self.is_disk_full = False
        self.elections, self._state_log = ElectionRecords(self.core), StateLog(self)
        self._large_commands = LargeCommands(config.proposals_bytes_max)

    # For clients of the group

    def propose(
        self,
        command: bytes,
        *,
        parting: bool = False,
        on_undelivered: Callable[[Any], None] | None = None,
        shares: bool = False,
        has_turn: bool = False,
    ) -> Coroutine[Any, Any, Any]:
        """To be awaited: replicate `command` and return its answer once this node has applied it. It is on its way
        before what is proposed after this call; only large commands are passed by others (`raft.flow_control`).

        Args:
            parting: it withdraws something for a client that has gone. A node that is stopping still takes it.
            on_undelivered: gets the answer if the awaiting task was cancelled and the command was carried out all the same.
            shares: it may stand in one entry with others (`raft.proposals`).
            has_turn: it is not to wait for large commands before it.

        Raises:
            NoLeader, NoQuorum, Overloaded, TooLarge, Stopping, StorageFailed: certainly not done.
            OutcomeUnknown: it may or may not have been done, now or later.
        """
        size = len(command)
        if size > SMALL_BYTES_MAX and not has_turn:
            go_on = partial(self.propose, command, parting=parting, on_undelivered=on_undelivered, has_turn=True)
            return self._large_commands.in_turn(size, go_on)
        now_ms, config, future = self.now_ms(), self.config, self._loop.create_future()
        waiting_bytes = self.proposals.memory_bytes
        too_much = waiting_bytes and waiting_bytes + size > config.proposals_bytes_max
        if self.closed is not None and not (parting and self._is_parting):
            future.set_exception(self.closed)
        elif self.is_disk_full:
            future.set_exception(StorageFailed("this node's disk is full; ask another one, or free some space"))
        elif size > COMMAND_BYTES_MAX:
            future.set_exception(TooLarge(f"the command takes {size} bytes; {COMMAND_BYTES_MAX} are the most"))
        elif too_much or self.proposals.count >= config.proposals_max:
            future.set_exception(Overloaded("this node has too many requests under way"))
        else:
            place_by_ms, settle_by_ms = now_ms + config.leader_wait_ms, now_ms + config.request_timeout_ms
            self.proposals.add(Proposal(command, future, place_by_ms, settle_by_ms, on_undelivered, shares))
            if not self._scheduled:  # Else most of a busy turn's commands would call it for nothing.
                self.wake()
        return self._outcome(future, now_ms, on_undelivered)

    async def _outcome(
        self, future: asyncio.Future[Any], since_ms: int, on_undelivered: Callable[[Any], None] | None
    ) -> Any:
        try:
            result = await future
        except asyncio.CancelledError:
            if on_undelivered is not None and not future.cancelled() and future.exception() is None:
                # The answer was there, and the task was cancelled before it came to hear it.
                on_undelivered(future.result())
            raise
        self._observe_propose_seconds((self.now_ms() - since_ms) / 1000)
        return result

    async def read_index(self) -> None:
        """Return when this node's machine holds everything that was committed when this was called.

        The caller reads the machine with no await in between. Raises NoLeader, Overloaded, Stopping.
        """
        if self.closed is not None:
            raise self.closed
        if self.reads.count >= self.config.core.reads_waiting_max:
            raise Overloaded("this node has too many reads under way")
        future = self._loop.create_future()
        self.reads.add(future, give_up_ms=self.now_ms() + self.config.leader_wait_ms)
        self.wake()
        await future

    def may_serve_locally(self) -> bool:
        """Whether this node's read lease is valid at this moment. Ask after the value was picked up, and answer
        with no await in between."""
        now_ms = self.now_ms()
        if now_ms >= self._serves_until_ms:
            self._serves_until_ms = leases.known_until_ms(self.core, now_ms)
        return now_ms < self._serves_until_ms

    def removal_unknown_ms(self) -> int:
        """What this node applied this long ago is certainly known to every node that serves by a read lease."""
        return leases.removal_unknown_ms(self.core)

    def applied_time_ms(self) -> int:
        """Cluster time of the last entry that this node has applied."""
        return self.applier.applied_time_ms

    def cluster_time_ms(self) -> int:
        """This node's estimate of the group's clock, for answers such as remaining times; never for apply."""
        return self.core.estimated_time_ms(self.now_ms())

    def status(self) -> NodeStatus:
        return NodeStatus.of(self, self.now_ms())

    @property
    def leads(self) -> bool:
        return self.core.state.role is Role.LEADER

    def silence_ms(self, member: NodeId) -> int | None:
        """Leader: how long `member` has not answered; None where this node does not lead or knows no such member."""
        progress = self.core.progress.get(member)
        return None if progress is None else self.now_ms() - progress.acked_sent_ms

    @property
    def is_member(self) -> bool:
        return self.id in self.core.configuration.members

    @property
    def life(self) -> str:
        """Which life of the group this node's data is of, as far as that is committed (`raft.group_identity`)."""
        if not self._life:
            log = self.core.log
            self._life = self.core.configurations.at(log.commit_index).life
            if not self._life and log.last_index == 0:
                return ANY_LIFE
        return self._life

    def connected_peers(self) -> tuple[NodeId, ...]:
        peers = (peer for peer in self.core.configuration.members if peer != self.id)
        return tuple(peer for peer in peers if self._transport.is_connected(peer))

    # For the transport

    def receive(self, message: PeerMessage) -> None:
        """A peer's message arrived."""
        self._messages.append(message)
        if type(message) is not AppendEntriesReply or not self.core.may_wait(message):
            self.wake()

    async def call(self, message: Message, timeout_s: float) -> Message | None:
        """A peer's request arrived by POST: its reply, or None where there is none in time or this node has ended."""
        if self._has_ended:
            return None
        key = (message.sender, message.sequence)
        # Of an earlier run of the sender.
        if (earlier := self._rpcs.pop(key, None)) is not None:
            settle(earlier, None)
        future: asyncio.Future[Message | None] = self._loop.create_future()
        self._rpcs[key] = future
        self.receive(message)
        try:
            async with asyncio.timeout(timeout_s):
                return await future
        except TimeoutError:
            return None
        finally:
            if self._rpcs.get(key) is future:
                del self._rpcs[key]

    def peer_lost(self, peer: NodeId) -> None:
        """The connection to `peer` broke or was refused."""
        self._lost_peers.append(peer)
        self.wake()

    def is_known_to_hold(self, peer: NodeId, index: Index) -> bool:
        """Whether this node leads, and knows that the log of `peer` is equal to its own up to `index`."""
        progress = self.core.progress.get(peer)
        return progress is not None and index <= progress.match_index

    # From start to stop

    def start(self) -> None:
        """Begin to take part, and to load what the disk held."""
        self.disk.start()
        self.loading.begin()
        self._last_wake_ms = self.now_ms()
        self.wake()

    async def stop(self, handover_s: float = 1.0) -> None:
        """Stop taking requests, finish what was begun, hand leadership over if this node has it, answer everybody who
        still waits, and close the disk."""
        if self.closed is None:
            self._is_parting = True
            self._close(Stopping("this node is stopping; ask another one"))
            await self._part()
            if handover_s and self.core.state.role is Role.LEADER:
                await hand_over(self, handover_s)
        assert self.closed is not None
        self._end(self.closed)
        self._alarm.cancel()
        await self.snapshotter.stop()
        await self.disk.close()

    async def _part(self) -> None:
        """Finish what was begun, within a bound. Clients hear what became of their commands; else a message could be
        delivered to nobody. What is left undone the leader does: it ends the waits of a node that has gone."""
        with suppress(TimeoutError):
            async with asyncio.timeout(PARTING_SECONDS_MAX):
                await asyncio.gather(*(each() for each in self.before_leaving))
                self._is_parting = False
                await self.proposals.wait_settled()
        self._is_parting = False

    def admit(self, term: Term, vote: NodeId) -> None:
        """This node, which holds nothing, takes part from `term` on, having voted for `vote` in it."""
        self.core.admit(term, vote, self.now_ms())
        # The vote that it begins with was given before, by who had its id.
        self.elections = ElectionRecords(self.core)
        self.admitted = True
        self.wake()

    def propose_configuration(self, configuration: Configuration) -> Index:
        """As `RaftCore.propose_configuration`, which see."""
        self.wake()
        return self.core.propose_configuration(configuration, self.now_ms())

    def transfer_leadership(self, to: NodeId) -> bool:
        """Begin to hand leadership to `to`. False where that is not possible now."""
        started = self.core.transfer_leadership(to, self.now_ms())
        self.wake()
        return started

    def disk_full(self, full: bool) -> None:
        """The disk has no room, or has room again. A leader without room hands the group to others."""
        self.is_disk_full = full
        if full:
            self.core.stalled(self.now_ms())
        self.wake()

    def fail(self, error: BaseException) -> None:
        """This replica must not go on: answer whoever waits, tell the process."""
        if isinstance(self.closed, StorageFailed):
            return
        failed = StorageFailed("this node's storage failed; ask another one")
        self._close(failed)
        self._end(failed)
        self._on_fatal(error)

    def _close(self, why: RaftError) -> None:
        self.closed = why
        self.applier.announce(CLOSED_TOPIC, why)

    def _end(self, error: RaftError) -> None:
        """Take no further turn, and let nobody wait for one."""
        self._has_ended = True
        self.proposals.fail_all(error)
        self.reads.fail_all(error)
        self.membership.fail_all(error)
        for future in self._rpcs.values():
            settle(future, None)

    # The run loop

    def wake(self) -> None:
        self._serves_until_ms = 0
        if not self._scheduled and not self._has_ended:
            self._scheduled = True
            self._loop.call_soon(self._run)

    def _run(self) -> None:
        """One turn for all that has arrived. Runs to completion, never awaits."""
        if self._has_ended:
            return
        try:
            self._scheduled = False
            self._serves_until_ms = 0
            now_ms = self.now_ms()
            if now_ms - self._last_wake_ms > self._stall_ms:
                # SIGSTOP, or a starved machine: drop leadership before reading what piled up.
                self.stalls += 1
                self.core.stalled(now_ms)
            self._last_wake_ms = now_ms
            messages, self._messages = self._messages, []
            lost_peers, self._lost_peers = self._lost_peers, []
            if not self.admitted:
                # The core of a node that is not admitted is fed nothing; requests are refused in time.
                self.expire(now_ms)
                self._alarm.set(now_ms + self._wake_ms, now_ms)
                return
            if self.core.configurations.latest.learners:
                self.core.held_back = self.versions.held_back()
            self.turn(now_ms, messages, lost_peers)
            self._serves_until_ms = 0
            if self._has_sent:
                self._has_sent = False
                self._transport.flush()
            if self.snapshotter.keeps_more:
                self.snapshotter.release_log()
            if self.is_loading:
                self.loading.look()
            if not self.is_current:
                self._startup_read.advance(now_ms)
            self._set_alarm(now_ms)
            self.elections.observe(now_ms)
            if now_ms >= self._state_log.due_ms:
                self._state_log.observe(now_ms)
            if self.core.configurations.latest is not self._configuration:
                self._configuration = self.core.configuration
                self.on_configuration(self._configuration)
        except Exception as error:
            self.fail(error)

    def _set_alarm(self, now_ms: int) -> None:
        due_ms = min(self.core.next_deadline_ms(), now_ms + self._wake_ms)
        if self.core.state.role is Role.LEADER:
            machine_due_ms = self.machine_due_ms
            if machine_due_ms is not None:
                due_ms = min(due_ms, now_ms + max(1, machine_due_ms - self.core.cluster_time_ms(now_ms)))
        self._alarm.set(due_ms, now_ms)

    # What a turn needs (raft.driver)

    def feed_completions(self, now_ms: int) -> None:
        durable, self._durable = self._durable, []
        for persist, messages in durable:
            if persist is not _BARRIER:
                self.core.persisted(persist, now_ms)
            if persist.snapshot is not None:
                self.snapshotter.restore(persist.snapshot)
            for message in messages:
                self.dispatch(message)

    def send(self, message: PeerMessage) -> bool:
        if self._rpcs and isinstance(message, _REPLIES):
            future = self._rpcs.pop((message.to, message.sequence), None)
            if future is not None and not future.done():
                future.set_result(message)
                return True
        if isinstance(message, InstallSnapshot):
            self.snapshotter.send(message)
            return True
        self._has_sent = True
        return self._transport.send(message)

    def write(self, persist: Persist | None, messages: tuple[PeerMessage, ...]) -> None:
        if persist is None:
            if self.disk.statistics().waiting >= DISK_WAITING_MAX:
                # On a disk that is full or hangs every heartbeat adds another reply. Beyond the limit they are as
                # good as lost on the way, which costs nothing but another try.
                return
            persist = _BARRIER
        if self._has_sent:
            # Before the disk's thread wants the interpreter: the others' disks can begin as well.
            self._has_sent = False
            self._transport.flush()
        self.disk.submit(persist, partial(self._on_durable, persist, messages))

    def _on_durable(self, persist: Persist, messages: tuple[PeerMessage, ...]) -> None:
        self._durable.append((persist, messages))
        if messages or not self.core.waits_for_peers(persist):
            self.wake()

    def why_no_leader(self) -> RaftError:
        return self.why_loading() or why_no_leader(self)
