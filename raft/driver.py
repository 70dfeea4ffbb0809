"""Replica: what one node of a group does in one turn, without I/O.

A turn feeds the core what arrived, carries out the `Ready` that comes back, and applies what is committed. It runs to
completion: between reading term or role and acting on it nothing can intervene. The order within it is part of the
protocol, so it is written once, here. What one turn applies is bounded, by work and not by time, so that a simulation
takes the same turns again; what is left waits for the next, and heartbeats and clients pass in between. Who has a
network, a disk and a clock is a subclass: `raft.node.RaftNode` has those of a process, and the simulations of the
tests have their own.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Any

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.raft.applier import Applier
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.messages import ReadIndex
from mufakat_server.raft.core.progress import LISTENS_MS
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.ready import NOTHING, Persist, Ready
from mufakat_server.raft.core.types import NOBODY, Entry, Index, NodeId, Role, SnapshotMeta
from mufakat_server.raft.errors import RaftError
from mufakat_server.raft.peer_messages import Forward, ForwardReply, PeerMessage
from mufakat_server.raft.proposals import Proposals
from mufakat_server.raft.read_index import ReadIndexClient
from mufakat_server.raft.state_machine import StateMachine
from mufakat_server.raft.withheld import Publisher, Withheld

#: What listeners hear, with the snapshot's meta, when the machine was replaced by a leader's snapshot.
RESTORED_TOPIC = "raft.restored"
#: Work (`Applier.turn_work`) after which a turn applies no further entry: some 10 us each. Each message of an
#: election waits for such a turn or two, and on a busy machine a turn takes a multiple of its processor time. The
#: last entry may go beyond it, by what its machine does with one entry at most.
TURN_WORK_MAX = 1_000


class Driver(ABC):
    """The core of one node with its machine, its clients' proposals and reads.

    Args:
        random: where proposals and reads begin to count; the core has a `Random` of its own.
    """

    #: The machine does not hold yet what the disk held when the node started.
    is_loading = False

    def __init__(
        self, core: RaftCore, machine: StateMachine, clock_ms: Callable[[], int], random: Random = SYSTEM_RANDOM
    ) -> None:
        self.id: NodeId = core.config.id
        self.core = core
        #: Who asks a service's own machine knows its class.
        self.machine: Any = machine
        self.applier = Applier(machine, start=core.log.snapshot)
        self.proposals = Proposals(core, self.send, random)
        self.reads = ReadIndexClient(clock_ms, random)
        #: The service's account of answers that wait; None where the group has no leases.
        self.withheld: Withheld | None = None
        #: Clients that wait here for what others write. The wiring sets it.
        self.count_waiting: Callable[[], int] = lambda: 0
        #: Told that entries were applied: the log may have grown beyond its bounds.
        self.maybe_take_snapshot: Callable[[], object] = lambda: None
        #: Returns the error for a read that timed out because this node is loading; None if it is not loading.
        self.why_loading: Callable[[], RaftError | None] = lambda: None
        #: The end of the log as the last turn left it, and when it last grew.
        self._last_index = core.log.last_index
        self._grown_ms = clock_ms()
        #: When the leader was last asked to tell commits at once.
        self._commit_wanted_ms = 0
        self._publisher = Publisher(core)
        #: Committed entries that wait: for the next turn, or while the machine is restored from a snapshot.
        self._to_apply: deque[Entry] = deque()
        self._awaiting_snapshot: SnapshotMeta | None = None
        #: Leader: the cluster time at which the machine has something to do next, and the entry that left it so.
        self.machine_due_ms: int | None = None
        self._machine_due_at: Index = -1
        self.turn_work_max = TURN_WORK_MAX

    # What a subclass brings

    @abstractmethod
    def send(self, message: PeerMessage) -> bool:
        """Hand a message to the network. False where it is certain that it was not sent."""

    @abstractmethod
    def write(self, persist: Persist | None, messages: tuple[PeerMessage, ...]) -> None:
        """Make this durable, tell `core.persisted` and ask for another turn; then the messages may leave. None: they
        wait for what was written before, and nothing is to be told."""

    @abstractmethod
    def wake(self) -> None:
        """Another turn is wanted."""

    @abstractmethod
    def feed_completions(self, now_ms: int) -> None:
        """Tell the core what has become durable since the last turn."""

    @abstractmethod
    def why_no_leader(self) -> RaftError:
        """What a client is told whose request found no leader in time."""

    # A turn

    def turn(self, now_ms: int, messages: Sequence[PeerMessage], lost_peers: Sequence[NodeId]) -> None:
        """Take in what arrived and do what follows from it. Most turns have little to do, so each step is asked
        first."""
        core, state = self.core, self.core.state
        leader = state.leader
        self.applier.turn_work = 0
        self.feed_completions(now_ms)
        if messages:
            self._feed_messages(messages, now_ms)
        if lost_peers:
            self._feed_lost_peers(lost_peers, now_ms)
        core.tick(now_ms)
        if core.log.last_index != self._last_index:
            self._on_log_changed(now_ms)
        if state.leader != leader:
            self._on_leader_changed(leader)
        if self.proposals.arrived:
            self.proposals.feed(now_ms)
        if self.reads.count:
            self.reads.ask(core, now_ms)
        if self.withheld is not None:
            self._apply_committed(self.withheld)
        ready = core.take_ready()
        if ready is not NOTHING or self._to_apply or self.reads.count:
            self._carry_out(ready)
        if self.proposals.withheld:
            self.proposals.settle_released()
        if state.role is Role.LEADER:
            self._maybe_advance(now_ms)
        if self.proposals.count or self.reads.count:
            self.expire(now_ms)

    def dispatch(self, message: PeerMessage) -> None:
        """Send a message of the core's."""
        if not self.send(message) and isinstance(message, ReadIndex):
            self.reads.ask_again()

    def expire(self, now_ms: int) -> None:
        """Answer the clients whose time is over."""
        if self.proposals.expire(now_ms, self.why_no_leader):
            self.wake()
        if self.reads.count:
            self.reads.expire(now_ms, self.why_loading)

    def expect(self, snapshot: SnapshotMeta) -> None:
        """The machine is empty and will be rebuilt from this snapshot, with which the log begins. Nothing is applied
        before `on_restored`."""
        self._awaiting_snapshot = snapshot
        self.applier.restored(SnapshotMeta())
        self.core.gives_way = True

    def on_restored(self, snapshot: SnapshotMeta) -> None:
        """The machine was rebuilt from this snapshot: go on with the entries behind it."""
        if self._awaiting_snapshot == snapshot:
            # Else a newer one has come meanwhile, and this was only a step on the way.
            self._awaiting_snapshot = None
            self.core.gives_way = False
        self.applier.restored(snapshot)
        self.applier.announce(RESTORED_TOPIC, snapshot)
        self.core.applied(snapshot.index)
        while self._to_apply and self._to_apply[0].index <= snapshot.index:
            self._to_apply.popleft()
        self.wake()

    def subscribe(self, topic: str, callback: Callable[[Any], None]) -> Callable[[], None]:
        """Hear every event body of `topic` right after its entry was applied here; returns the way out."""
        return self.applier.subscribe(topic, callback)

    def _feed_messages(self, messages: Sequence[PeerMessage], now_ms: int) -> None:
        for message in messages:
            if isinstance(message, Forward):
                self.proposals.on_forward(message, now_ms)
            elif isinstance(message, ForwardReply):
                self.proposals.on_forward_reply(message, self.applier.applied_index)
            else:
                self.core.receive(message, now_ms)

    def _feed_lost_peers(self, lost_peers: Sequence[NodeId], now_ms: int) -> None:
        for peer in lost_peers:
            self.core.peer_lost(peer, now_ms)
            self.proposals.on_leader_lost(peer)
            if peer == self.core.state.leader:
                # Of another one's fate an answer that is on its way does not depend.
                self.reads.ask_again()

    def _on_log_changed(self, now_ms: int) -> None:
        """Ask for the commit of what clients here may wait for. In a stream of entries the next ones bring it."""
        was_quiet = now_ms - self._grown_ms >= self.core.config.commit_notice_ms
        self._last_index, self._grown_ms = self.core.log.last_index, now_ms
        is_forgotten = now_ms - self._commit_wanted_ms >= LISTENS_MS // 2
        if (was_quiet or is_forgotten) and self.core.state.role is Role.FOLLOWER and self.count_waiting():
            self._commit_wanted_ms = now_ms
            self.proposals.want_commit()

    def _on_leader_changed(self, before: NodeId) -> None:
        if before != NOBODY:
            self.proposals.on_leader_lost(before)
        self.reads.ask_again()

    def _apply_committed(self, withheld: Withheld) -> None:
        """Where answers wait for leases, apply before the messages leave, so that they carry what the apply released.
        Elsewhere the disk comes first: it works while this node applies."""
        self._publisher.before_apply(withheld)
        if not self.core.is_installing:
            self._to_apply.extend(self.core.take_committed())
            if self._to_apply:
                self._apply()
        self._publisher.after_apply(withheld)

    def _carry_out(self, ready: Ready) -> None:
        for message in ready.messages:
            self.dispatch(message)
        if ready.persist is not None or ready.messages_after_persist:
            self.write(ready.persist, ready.messages_after_persist)
            if ready.persist is not None and ready.persist.snapshot is not None:
                # Until the file is the log's new beginning, what follows it cannot be applied.
                self._awaiting_snapshot = ready.persist.snapshot
        self._to_apply.extend(ready.committed)
        if self._to_apply and self._apply() and self.withheld is not None:
            # Applied behind the release that just left: the next turn publishes theirs.
            self.wake()
        for read_state in ready.read_states:
            self.reads.on_read_state(read_state)
        if self.reads.count:
            self.reads.serve(self.applier.applied_index)
        if self.core.log.applied_index < self.core.log.commit_index:
            self.wake()

    def _apply(self) -> bool:
        """Apply what is committed and this turn has work left for, unless the machine is about to be replaced by a
        leader's snapshot. Whether anything was applied."""
        if self._awaiting_snapshot is not None:
            return False
        if self.is_loading and self.core.state.leader == NOBODY:
            # The election first: until it is decided nobody is served, however far the machine is.
            return False
        applied_before = self.applier.applied_index
        answers = self.applier.apply(self._to_apply, self.turn_work_max, asked=self.proposals.placed.by_index)
        if (answers and self.proposals.on_applied(answers)) or self._to_apply:
            self.wake()
        if self.applier.applied_index == applied_before:
            return False
        self.core.applied(self.applier.applied_index)
        self.maybe_take_snapshot()
        return True

    def _maybe_advance(self, now_ms: int) -> None:
        """Leader: where no traffic carries the time to what is due, or on towards it, propose an advance."""
        if self._machine_due_at != self.applier.applied_index:
            self._machine_due_at = self.applier.applied_index
            self.machine_due_ms = self.machine.next_due_ms()
        due_ms = self.machine_due_ms
        if due_ms is None or self._awaiting_snapshot is not None:
            return
        due_ms = self.core.time_entry_due_ms(due_ms)
        if self.core.cluster_time_ms(now_ms) < due_ms:
            return
        if self.core.is_time_under_way(due_ms, self.applier.applied_index):
            return
        try:
            self.core.propose_advance(now_ms)
        except ProposalRefused:
            return
        self.wake()
