"""Drives the Raft core and the state machine of one replica, one turn at a time, without doing any I/O.

A turn is one batch of work. It feeds the input to the core, handles the core's output (a `Ready`, as in etcd), and
applies committed entries. Nothing interrupts a turn, so the term and the role cannot change between a check and the
action that depends on it. The order of the steps is part of the protocol, so only this module defines it.

A turn applies a limited amount of work. The remaining entries wait for the next turn, so that heartbeats and client
requests are not delayed. The limit counts *work units* (about one for each entry or event) instead of time, so that
simulations are deterministic.

A subclass provides the network, the disk and the clock: `raft.node.node.RaftNode` in production, or a test
simulation.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Callable, Sequence
from random import Random
from typing import Generic

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.errors import ProposalRefused
from ..core.messages import ReadIndex
from ..core.progress import NOTIFY_MS
from ..core.raft import RaftCore
from ..core.ready import EMPTY_READY, Persist, Ready
from ..core.types import NO_NODE, NOT_OPEN, Entry, Index, NodeId, Role, SnapshotMeta
from ..errors import NoQuorum, RaftError
from ..events import OPENING_TOPIC, RESTORED_TOPIC, TIMEOUTS_TOPIC, Topic
from ..hooks import ServiceHooks, Timing, Withheld
from ..messaging.peer_messages import Forward, ForwardReply, PeerMessage
from ..requests.deadlines import Deadlines
from ..requests.proposals import Proposals
from ..requests.read_index import ReadIndexClient
from ..requests.withheld_responses import Publisher, ReleaseWaits
from ..runtime.applier import Applier
from ..runtime.condition import Condition
from ..state_machine import StateMachineT

#: A turn stops applying entries after this many work units, of about 10 us each. The last entry may exceed the
#: limit. Each election message waits for one or two turns, so long turns would slow down elections. The limit is
#: low enough even for a busy host, where a turn takes several times longer.
TURN_WORK_MAX = 1_000


class Driver(ABC, Generic[StateMachineT]):  # noqa: UP046  # the type variable is covariant
    """Connects the Raft core with the state machine and with the proposals and reads of this node's clients.

    `random` picks the initial ids of forwarded batches and ReadIndex requests. The core has its own generator.
    """

    # The constructor of a subclass must set these two, because their owners need the replica. They have no defaults.
    service: ServiceHooks
    #: Called after entries were applied, because the log may now exceed the snapshot thresholds.
    maybe_take_snapshot: Callable[[], object]

    def __init__(
        self,
        core: RaftCore,
        machine: StateMachineT,
        timing: Timing,
        clock_ms: Callable[[], int],
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self.id: NodeId = core.config.id
        self.core = core
        self.machine = machine
        self.condition = Condition()
        self.applier = Applier(machine, timing, start=core.log.snapshot)
        self.proposals = Proposals(core, self.send, self.give_up, machine.join, random)
        self.reads = ReadIndexClient(clock_ms, random)
        self.deadlines = Deadlines(core, clock_ms, self.has_majority, self.wake)
        self.released = ReleaseWaits(core, self._want_release)
        self._turn_hooks: dict[Callable[[int], None], None] = {}
        #: The last log index that a turn saw, and the time at which that index changed.
        self._last_index = core.log.last_index
        self._grown_ms = clock_ms()
        #: The time at which this node last asked the leader to report commits immediately.
        self._commit_wanted_ms = 0
        self._publisher = Publisher(core)
        self._announced_factor = core.timeouts.factor
        #: Committed entries that wait for the next turn, or for the end of a snapshot restore.
        self._to_apply: deque[Entry] = deque()
        self._awaiting_snapshot: SnapshotMeta | None = None
        #: Leader only: the state machine's next deadline, in cluster time (the time that the leader stamps on
        #: entries). Cached until the applied index changes.
        self.machine_due_ms: int | None = None
        self._machine_due_at: Index = -1
        self.turn_work_max = TURN_WORK_MAX

    # Methods that a subclass implements

    @abstractmethod
    def send(self, message: PeerMessage) -> bool:
        """Passes a message to the network. Returns False if the message was definitely not sent."""

    def give_up(self, peer: NodeId) -> None:
        """Tells the network that commands that were forwarded to `peer` have failed."""

    @abstractmethod
    def write(self, persist: Persist | None, messages: tuple[PeerMessage, ...]) -> None:
        """Makes `persist` durable, then calls `core.persisted`, sends the messages and runs a turn if needed.
        If `persist` is None, it sends the messages once all earlier writes are durable, without `core.persisted`."""

    @abstractmethod
    def wake(self) -> None:
        """Requests another turn."""

    @abstractmethod
    def feed_completions(self, now_ms: int) -> None:
        """Reports to the core the writes that became durable since the last turn."""

    @abstractmethod
    def why_no_leader(self) -> RaftError:
        """Returns the error for a request that found no leader in time."""

    @abstractmethod
    def why_loading(self) -> RaftError | None:
        """Returns the error for a timed-out read if this node is still loading its state, otherwise None."""

    def has_majority(self) -> bool:
        """Returns False if waiting longer would not help a request: the links to a majority are down or blocked."""
        return not self.condition.blocked_reason and not isinstance(self.why_no_leader(), NoQuorum)

    def unpaused_ms(self) -> int:
        return self.core.now_ms - self.core.leases.paused_ms

    # The steps of a turn

    def turn(self, now_ms: int, messages: Sequence[PeerMessage], lost_peers: Sequence[NodeId]) -> None:
        """Runs one turn. Hot path: most turns have little to do, so most steps are guarded by a cheap check."""
        core, state = self.core, self.core.state
        term, leader_contact_ms = state.term, core.election.leader_contact_ms
        self.applier.turn_work = 0
        self.feed_completions(now_ms)
        if self.proposals.early:
            self.proposals.feed_early(now_ms)
        if messages:
            self._feed_messages(messages, now_ms)
        if lost_peers:
            self._feed_lost_peers(lost_peers, now_ms)
        core.tick(now_ms)
        if core.timeouts.factor != self._announced_factor:
            self._announced_factor = core.timeouts.factor
            self.applier.announce(TIMEOUTS_TOPIC, core.timeouts.factor)
        if core.log.last_index != self._last_index:
            self._on_log_changed(now_ms)
        if state.term != term:
            self._on_term_changed(leader_contact_ms)
        if self.proposals.paused_until_ms is not None:
            self.proposals.review_pause(now_ms)
        if self.proposals.arrived:
            self.proposals.feed(now_ms)
        if self.reads.count:
            self.reads.ask(core, now_ms)
        if self.service.withheld is not None:
            self._apply_committed(self.service.withheld)
        if self._turn_hooks:
            for hook in tuple(self._turn_hooks):
                hook(now_ms)
        ready = core.take_ready()
        if ready is not EMPTY_READY or self._to_apply or self.reads.count:
            self._carry_out(ready)
        if self.proposals.withheld:
            self.proposals.settle_released()
        if self.released.waiting:
            self.released.settle()
        if state.role is Role.LEADER:
            if core.opening_index == NOT_OPEN and self.applier.applied_index >= core.term_start_index:
                self.applier.announce(OPENING_TOPIC, None)
                assert self.service.opening is not None, "only a service with `opening` leaves a term unopened"
                self.service.opening.on_unopened_term()
            self._maybe_advance(now_ms)
        if self.proposals.count or self.reads.count:
            self.expire(now_ms)

    def dispatch(self, message: PeerMessage) -> None:
        """Sends a message that the core produced. If a ReadIndex request cannot be sent, its reads are retried."""
        if not self.send(message) and isinstance(message, ReadIndex):
            self.reads.ask_again()

    def expire(self, now_ms: int) -> None:
        if self.proposals.expire(now_ms, self.why_no_leader):
            self.wake()
        if self.reads.count:
            self.reads.expire(now_ms, self.why_loading)

    def expect(self, snapshot: SnapshotMeta) -> None:
        """Called at startup. No entries are applied until `on_restored` reports that this snapshot is loaded."""
        self._awaiting_snapshot = snapshot
        self.applier.restored(SnapshotMeta())
        self.core.defer_elections(True)

    def on_restored(self, snapshot: SnapshotMeta) -> None:
        """Resumes applying entries after the state machine was restored from this snapshot."""
        if self._awaiting_snapshot == snapshot:
            # Resume only for the expected snapshot. If a newer snapshot has arrived, applying stays paused.
            self._awaiting_snapshot = None
            self.core.defer_elections(False)
        self.applier.restored(snapshot)
        self.applier.announce(RESTORED_TOPIC, snapshot)
        self.core.applied(snapshot.index)
        while self._to_apply and self._to_apply[0].index <= snapshot.index:
            self._to_apply.popleft()
        self.wake()

    def subscribe[Body](self, topic: Topic[Body], callback: Callable[[Body], None]) -> Callable[[], None]:
        return self.applier.subscribe(topic, callback)

    def add_turn_hook(self, hook: Callable[[int], None]) -> None:
        self._turn_hooks[hook] = None

    def remove_turn_hook(self, hook: Callable[[int], None]) -> None:
        self._turn_hooks.pop(hook, None)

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
                # Only the loss of the leader can affect a pending ReadIndex request.
                self.reads.ask_again()

    def _on_log_changed(self, now_ms: int) -> None:
        """Follower only: asks the leader to report commits immediately, if local clients wait for others' writes.

        Under steady load this is mostly unnecessary, because the next AppendEntries brings the commit index. So the
        follower asks only after an idle period, or to renew its request before the leader forgets it (`NOTIFY_MS`).
        """
        was_quiet = now_ms - self._grown_ms >= self.core.config.commit_notice_ms
        self._last_index, self._grown_ms = self.core.log.last_index, now_ms
        is_forgotten = now_ms - self._commit_wanted_ms >= NOTIFY_MS // 2
        if (was_quiet or is_forgotten) and self.core.state.role is Role.FOLLOWER and self.service.count_waiting():
            self._commit_wanted_ms = now_ms
            self.proposals.want_commit()

    def _want_release(self) -> None:
        self.proposals.want_commit()
        # Messages leave the transport at the end of a turn.
        self.wake()

    def _on_term_changed(self, leader_contact_ms: int) -> None:
        """Stops waiting for the old leader's replies. A pre-vote is no reason to do so: this node forgets its
        leader, but a leader that was only slow still replies.

        A leader that was heard just now has usually transferred its leadership, so it gets a little more time. It
        rejects the commands that are on their way to it. Without its reply, their outcome would be unknown.
        """
        self.proposals.on_term_changed(leader_contact_ms + self.core.timeouts.min_ms // 2)
        self.reads.ask_again()

    def _apply_committed(self, withheld: Withheld) -> None:
        """Applies committed entries before this turn's messages are built. Only for groups with read leases.

        In such a group, the response to a write is delayed until no node can serve the old cached value. Applying
        an entry can end that delay. By applying first, the leader can tell the followers so in the same turn.
        Other groups apply after building the messages, so that applying overlaps with the disk write.
        """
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
                # Entries after the snapshot cannot be applied until the snapshot is installed and restored.
                self._awaiting_snapshot = ready.persist.snapshot
        self._to_apply.extend(ready.committed)
        if self._to_apply and self._apply() and self.service.withheld is not None:
            # Applying may have ended the delay of some responses. Another turn is needed to tell the followers.
            self.wake()
        for read_state in ready.read_states:
            self.reads.on_read_state(read_state)
        if self.reads.count:
            self.reads.serve(self.applier.applied_index)
        if self.core.log.applied_index < self.core.log.commit_index:
            self.wake()

    def _apply(self) -> bool:
        """Applies committed entries up to the turn's work limit. Returns True if any entry was applied."""
        if self._awaiting_snapshot is not None:
            return False
        if self.condition.is_loading and self.core.state.leader == NO_NODE:
            # Let the election finish first. Without a leader, no client can be served anyway.
            return False
        applied_before = self.applier.applied_index
        applied = self.applier.apply(self._to_apply, self.turn_work_max, asked=self.proposals.appended.by_index)
        if (applied and self.proposals.on_applied(applied)) or self._to_apply:
            self.wake()
        if self.applier.applied_index == applied_before:
            return False
        self.core.applied(self.applier.applied_index)
        self.deadlines.progress_ms = self.core.now_ms
        self.maybe_take_snapshot()
        return True

    def _maybe_advance(self, now_ms: int) -> None:
        """Leader only: proposes an empty entry when a deadline of the state machine is due. The state machine has
        no clock, and sees time pass only in the timestamps of entries."""
        if self._awaiting_snapshot is not None:
            self.machine_due_ms, self._machine_due_at = None, -1
        elif self._machine_due_at != self.applier.applied_index:
            self._machine_due_at = self.applier.applied_index
            self.machine_due_ms = self.machine.next_due_ms()
        due_ms = self.machine_due_ms
        if due_ms is None:
            return
        due_ms = self.core.time_entry_due_ms(due_ms)
        if self.core.cluster_time_ms(now_ms) < due_ms:
            return
        if self.core.is_time_proposed(due_ms, self.applier.applied_index):
            return
        try:
            self.core.propose_advance(now_ms)
        except ProposalRefused:
            return
        self.wake()
