"""Defines `RaftCore`, the Raft protocol of one node without I/O.

The driver (`raft.node.driver`) does the I/O. It passes in events, and then takes a `Ready` with the work to do:

    receive / tick / propose / read / persisted / applied / peer_lost / ...   ->   take_ready()

Events carry the local time `now_ms`, and all randomness comes from the `Random` passed to the constructor. This
module dispatches events to the handler modules (`election`, `replication`, ...) and performs role changes. The
state that the handlers share is in `raft.core.server`, which also decides which messages must wait for the disk.

Other code may read that state, but changes it only through the methods of `RaftCore` and of its `AdmissionState`.
So this folder shows every way in which a vote, a commit or a lease can come about.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from typing import Any

from . import (
    catching_up,
    cluster_time,
    election,
    founding,
    leases,
    messages,
    reads,
    reconfiguration,
    replication,
    snapshotting,
    transfer,
)
from .errors import FollowerBehind, LogFull, NotLeading, TooMuchUncommitted, TransferInProgress
from .lease_duration import LeaseDuration
from .membership import encode_configuration
from .messages import Message
from .progress import ProgressState
from .ready import EMPTY_READY, CoreStatus, Persist, Ready
from .server import Server
from .types import (
    NO_NODE,
    NOT_OPEN,
    Configuration,
    Entry,
    EntryKind,
    HardState,
    Index,
    NodeId,
    Role,
    SnapshotMeta,
    Term,
)

#: Only a leader sends these messages, so they identify the leader of their term.
FROM_LEADER = (messages.AppendEntries, messages.InstallSnapshot)


class RaftCore(Server):
    """One replica of one Raft group. `Server` documents the constructor arguments."""

    # Events

    def receive(self, message: Message, now_ms: int) -> None:
        """Handles a message from a peer. Never raises because of the message's content."""
        self.now_ms = max(self.now_ms, now_ms)
        if message.to != self.id or message.sender == self.id:
            self.rejected_messages += 1
            return
        if not self._settle_term(message):
            return
        _HANDLERS[type(message)](self, message)

    def tick(self, now_ms: int) -> None:
        """Runs the timers. Call this no later than `next_deadline_ms`. Extra calls are harmless."""
        self.now_ms = max(self.now_ms, now_ms)
        if self.timeouts.delay_ms and self.now_ms >= self.timeouts.update_due_ms:
            self.timeouts.update(self.now_ms)
        if self.state.role is Role.LEADER:
            if self.now_ms >= self.heartbeat_deadline_ms:
                replication.on_heartbeat_due(self)
        elif self.now_ms >= self.election.deadline_ms:
            election.maybe_start(self)

    def propose(self, commands: Sequence[bytes], now_ms: int, asker: NodeId = NO_NODE) -> Index:
        """Appends one entry per command in the current term, and returns the first index.

        If a follower forwarded the commands, pass its id as `asker`. That follower learns of the commit at once.

        Raises:
            NotLeading, TransferInProgress, TooMuchUncommitted, FollowerBehind, LogFull: nothing was appended.
        """
        self.now_ms = max(self.now_ms, now_ms)
        size = sum(map(len, commands))
        self._check_proposable(size)
        if catching_up.would_exceed_budget(self, size):
            raise FollowerBehind
        if self.append_bytes_left is not None and not self.may_append(size, len(commands)):
            raise LogFull
        first = self.append_own(EntryKind.COMMAND, commands)
        if asker != NO_NODE:
            self.hurry_commit(asker)
        return first

    def open_term(self, command: bytes | None) -> None:
        """Leader with `opens_late`: starts to serve clients. `command` precedes all their commands and reads."""
        assert self.opening_index == NOT_OPEN and not founding.is_draft(self)
        self.opening_index = self.append_own(EntryKind.COMMAND, (command,)) if command else self.term_start_index

    def hurry_commit(self, peer: NodeId) -> None:
        """Leader: records that clients at `peer` are waiting for the entries that are now in the log. When those
        entries commit, the leader sends the new commit index to `peer` without the usual delay."""
        progress = self.progress.get(peer)
        if progress is not None:
            progress.want_commit(self.log.last_index, self.now_ms)

    def announce_commit(self) -> None:
        """Leader: tells all peers at once when the entries that are now in the log commit, though no client waits."""
        for progress in self.progress.values():
            progress.commit_wanted = max(progress.commit_wanted, self.log.last_index)

    def propose_advance(self, now_ms: int) -> Index:
        """Appends an entry that only advances cluster time, the group's replicated clock. Raises like `propose`."""
        self.now_ms = max(self.now_ms, now_ms)
        self._check_proposable(0)
        return self.append_own(EntryKind.ADVANCE, (b"",))

    def propose_configuration(self, configuration: Configuration, now_ms: int) -> Index:
        """Appends a single-server membership change. Raises NotLeading or ConfigurationRefused."""
        self.now_ms = max(self.now_ms, now_ms)
        return reconfiguration.propose(self, configuration)

    def read(self, context: int, now_ms: int) -> None:
        """Requests a linearizable read index. `context` is a request id that must be unique across restarts. A later
        `Ready` has the result, a `ReadState` with the same `context`, unless a message is lost."""
        self.now_ms = max(self.now_ms, now_ms)
        reads.read(self, context)

    def transfer_leadership(self, to: NodeId, now_ms: int) -> bool:
        """Starts a leadership transfer to another voter. Returns False if that is not possible now."""
        self.now_ms = max(self.now_ms, now_ms)
        return transfer.start(self, to)

    def persisted(self, persist: Persist, now_ms: int) -> None:
        """Records that this write and all earlier writes are durable."""
        self.now_ms = max(self.now_ms, now_ms)
        written: Persist | None = None
        while written is not persist:
            written, submitted_ms = self._outstanding.popleft()
            if self.now_ms - submitted_ms > self.timeouts.harmless_ms:
                self.timeouts.on_delay(submitted_ms, self.now_ms)
            if written.hard_state is not None:
                self.durable_hard_state = written.hard_state
            self._on_log_durable(written)
        if self.state.role is Role.CANDIDATE:
            election.on_hard_state_durable(self)
        elif self.state.role is Role.LEADER:
            replication.maybe_commit(self)

    def waits_for_peers(self, persist: Persist) -> bool:
        """Leader: returns True if the entries of this write cannot commit yet, because no peer has stored them. The
        driver may then delay the call to `persisted` until a peer's reply arrives."""
        if self.state.role is not Role.LEADER or not persist.entries:
            return False
        if persist.hard_state is not None or persist.snapshot is not None:
            return False
        first = persist.entries[0].index
        return len(self.configurations.latest.voters) > 1 and all(
            [progress.match_index < first for progress in self.progress.values()]
        )

    def is_routine(self, persist: Persist) -> bool:
        """Returns True if `persisted` yields no `Ready` for this write. The driver then only has to send the messages
        that waited for it. A follower commits and applies entries regardless of its own disk."""
        return self.state.role is Role.FOLLOWER and persist.hard_state is None and persist.snapshot is None

    def may_wait(self, reply: messages.AppendEntriesReply) -> bool:
        """Leader: returns True if `reply` is not urgent, so the driver may handle it later, with the next event.
        Such a reply commits nothing, releases no response, confirms no read and makes no message due."""
        log, index, progress = self.log, reply.match_index, self.progress.get(reply.sender)
        if progress is None or index > log.commit_index or not self.config.commit_notice_ms:
            return False
        has_unsent = progress.state is not ProgressState.REPLICATE or progress.next_index <= log.last_index
        if has_unsent or self.reads.count or self.transfer.to:
            return False
        if index <= progress.match_index and index < log.last_index:
            # This is a rejection, or entries may have been lost.
            return False
        if self.config.lease_ms:
            # The delay shortens the next lease by up to one heartbeat, like a slow network. So the last reply must be
            # recent. A short lease allows for this delay, and `lease_duration` notices a longer one.
            is_fresh = 4 * (self.now_ms - progress.acked_sent_ms) < self.config.lease_ms
            # A response that is not released may wait for the applied index in the reply.
            if not is_fresh or self.leases.released_index < log.commit_index:
                return False
        if progress.commit_sent >= index:
            return True
        # The peer needs a commit notice if one of its clients has waited for a commit recently or is waiting now.
        return progress.commit_sent >= progress.commit_wanted and self.now_ms >= progress.notify_until_ms

    def applied(self, index: Index) -> None:
        """Records that the driver has applied all entries up to `index`."""
        assert self.applied_index <= index <= self.log.applied_index
        self.applied_index = index
        if self.leases.wanted and self.state.role is Role.FOLLOWER and self.state.leader:
            self.send(messages.Applied(self.id, self.state.leader, self.state.term, 0, index))

    def publish_release(self, applied_index: Index, pending: Mapping[NodeId, Index]) -> None:
        """Leader: announces which responses may be sent to clients (`raft.core.leases`). For example, with
        `pending={"b": 7}`, node b may still serve a value that entry 7 has replaced. The other nodes may then respond
        up to entry 6, and b up to `applied_index`."""
        self.leases.publish(applied_index, pending, self.now_ms)

    def take_committed(self) -> tuple[Entry, ...]:
        """Returns the next committed entries, so that the driver can apply them before it calls `take_ready`. If it
        also calls `publish_release` first, the messages in that `Ready` already tell followers about the release."""
        return self.log.take_committed(
            entries_max=self.config.committed_entries_max, bytes_max=self.config.committed_bytes_max
        )

    def snapshot_taken(self, snapshot: SnapshotMeta, retain_from: Index) -> None:
        """Records that a local snapshot is durable. Entries before `retain_from` may be compacted."""
        snapshotting.on_taken(self, snapshot, retain_from)

    def release_log(self, retain_from: Index) -> None:
        """Drops the entries before `retain_from` that the last snapshot covers."""
        snapshotting.compact(self, self.log.snapshot, retain_from)

    def snapshot_advanced(self, peer: NodeId, fraction: float) -> None:
        """Leader: records the fraction (0 to 1) of the snapshot that `peer` has received."""
        snapshotting.on_advanced(self, peer, fraction)

    def snapshot_takes_long(self, peer: NodeId) -> None:
        """Leader: records that `peer` must fetch more payloads than the log can wait for."""
        snapshotting.on_long_copy(self, peer)

    def snapshot_offered(self, snapshot: SnapshotMeta) -> None:
        """Commits the local entries that a leader's snapshot proves committed. It does not install the snapshot."""
        snapshotting.on_offered(self, snapshot)

    def snapshot_sent(self, peer: NodeId, *, delivered: bool, now_ms: int) -> None:
        """Records the result of streaming a snapshot to `peer`. Call this once for every InstallSnapshot."""
        self.now_ms = max(self.now_ms, now_ms)
        snapshotting.on_sent(self, peer, delivered)

    def peer_lost(self, peer: NodeId, now_ms: int) -> None:
        """Handles a broken connection to or from `peer`. Messages may be lost, and the leader may have failed."""
        self.now_ms = max(self.now_ms, now_ms)
        progress = self.progress.get(peer)
        if progress is not None:
            progress.on_lost()
        election.on_peer_lost(self, peer)

    def paused(self, pause_ms: int, now_ms: int) -> None:
        """Records that this process could not run for the last `pause_ms`. Call this before any later event.

        A leader keeps its role. That is safe even if it was replaced: a reply that waited in a socket confirms only
        the time at which its request was sent, so it neither extends a lease nor confirms a new read.
        """
        # The pause may have begun right after the last event, before this node was due to wake.
        gap_ms = max(pause_ms, now_ms - self.now_ms)
        self.now_ms = max(self.now_ms, now_ms)
        self.timeouts.on_pause(self.now_ms - pause_ms, self.now_ms)
        self.election.deadline_ms += pause_ms
        self.transfer.deadline_ms += pause_ms
        self.leases.on_pause(gap_ms)
        cluster_time.on_pause(self, pause_ms, gap_ms)

    def step_down(self, now_ms: int, *, campaign_delay_ms: int = 0) -> None:
        """Ends this node's leadership and lease, and restarts its election timer. For a node that cannot write or
        replicate. For `campaign_delay_ms`, it starts no election, but still votes and accepts a transfer."""
        self.now_ms = max(self.now_ms, now_ms)
        if campaign_delay_ms:
            self.election.delayed_until_ms = self.now_ms + campaign_delay_ms
        if self.state.role is Role.LEADER:
            self.become_follower(self.state.term, NO_NODE)
        else:
            election.reset_deadline(self)
        self.leases.give_up()

    def admit(self, term: Term, vote: NodeId, now_ms: int) -> None:
        """Lets an empty node join in `term` as if it had already voted for `vote`. The node may have voted in this
        term and then lost its disk. It must not vote a second time."""
        self.now_ms = max(self.now_ms, now_ms)
        assert self.state.hard_state == HardState() and not self.log.last_index, "only an empty node is admitted"
        if term:
            self.become_follower(term, NO_NODE)
            self.state.grant_vote(vote)
        election.reset_deadline(self)

    def group_found(self, reason: str) -> None:
        """Records that the group exists. This disk has no data of the group, so it never helps to create it again."""
        self.admission.must_join(reason)
        if not self.log.last_index and self.state.role is not Role.FOLLOWER:
            self.become_follower(self.state.term, NO_NODE)

    # Policies of the driver. Each one holds until the next call.

    def limit_appends(self, bytes_max: int | None) -> None:
        """Lets the log grow by about this much from now on, or without a limit. Beyond that, a leader refuses
        commands, and a follower ignores new entries. To the leader, this looks like lost messages."""
        self.append_bytes_left = bytes_max

    def limit_catching_up(self, bytes_max: int) -> None:
        """Sets how much log the leader keeps for a follower that is catching up (`raft.core.catching_up`)."""
        self.config = replace(self.config, catch_up_bytes_max=bytes_max)

    def defer_elections(self, is_deferred: bool) -> None:
        """Lets other nodes campaign first. This node still votes, and campaigns if no other node wins."""
        self.defers_election = is_deferred

    def avoid(self, members: frozenset[NodeId]) -> None:
        """Grants no new read leases to these members. Their current leases stay valid until they expire."""
        self.avoided = members

    def hold_back(self, learners: frozenset[NodeId]) -> None:
        """Promotes none of these learners to voter."""
        self.held_back = learners

    def open_terms_late(self, stop_ms_min: int) -> None:
        """Makes each later term of this leader wait for `open_term`. A pause of the leader then stops cluster time
        only if that saves at least `stop_ms_min`."""
        self.opens_late, self.stop_ms_min = True, stop_ms_min

    # Queries for the driver

    def next_deadline_ms(self) -> int:
        """Returns the local time at which `tick` must be called next."""
        if self.state.role is not Role.LEADER:
            return self.election.deadline_ms
        return replication.next_deadline_ms(self)

    def cluster_time_ms(self, now_ms: int) -> int:
        """Returns the cluster time. A non-leader returns the value that it would start from if elected."""
        return cluster_time.now(self, now_ms)

    def estimated_time_ms(self, now_ms: int) -> int:
        """Returns an estimate of cluster time, for displaying remaining times. Never use it to apply entries."""
        return cluster_time.estimate(self, now_ms)

    def time_entry_due_ms(self, due_ms: int) -> int:
        """Leader: returns the cluster time at which to append the next entry for a timer that is due at `due_ms`.
        While a timer is pending, an entry is appended at least every `time_entry_ms`. The reason: after a restart of
        all nodes, cluster time resumes from the last entry. If that entry were old, the timer would fire late."""
        return min(due_ms, self.log.last_time_ms + self.config.time_entry_ms)

    def is_time_proposed(self, due_ms: int, applied_index: Index) -> bool:
        """Returns True if an unapplied entry already advances cluster time to `due_ms`, so `propose_advance` is not
        needed. Without this check, a slow group could append an entry on every tick. The size limits would not stop
        that, because these entries are empty."""
        return self.log.last_index > applied_index and self.log.last_time_ms >= due_ms

    @property
    def is_installing(self) -> bool:
        """True if the next `Ready` has a leader's snapshot that replaces the log. Apply nothing until then."""
        return self.snapshot_to_persist is not None

    def status(self) -> CoreStatus:
        return CoreStatus(
            id=self.id,
            role=self.state.role,
            term=self.state.term,
            vote=self.state.vote,
            leader=self.state.leader,
            first_index=self.log.first_index,
            last_index=self.log.last_index,
            durable_index=self.log.durable_index,
            commit_index=self.log.commit_index,
            voters=self.configuration.voters,
            learners=self.configuration.learners,
            elections=self.state.elections,
            leader_changes=self.state.leader_changes,
            rejected_messages=self.rejected_messages,
            heard_commit_index=self.heard_commit_index,
        )

    def take_was_delayed(self) -> bool:
        """Returns True if this node has seen an unusual delay since the last call."""
        was_delayed, self.timeouts.was_delayed = self.timeouts.was_delayed, False
        return was_delayed

    def take_ready(self) -> Ready:
        """Returns the work that the driver must do now. Each item is returned only once."""
        if self.state.role is Role.LEADER:
            if self.reads.count and reads.maybe_start_round(self):
                replication.broadcast_heartbeat(self)
                # Check for a quorum now. A leader that is the only voter gets no reply that would trigger the check.
                reads.on_ack(self)
            replication.flush(self)
            if self.retiring:
                self.become_follower(self.state.term, NO_NODE)
        log = self.log
        is_written = log.submitted_index == log.last_index and self.state.hard_state is self._submitted_hard_state
        persist = None if is_written and self.snapshot_to_persist is None else self._take_persist()
        committed = self.take_committed() if log.applied_index < log.commit_index else ()
        messages, later, read_states = self._messages, self._messages_after_persist, self.read_states
        if not (messages or later or read_states or committed or persist):
            return EMPTY_READY
        self._messages, self._messages_after_persist, self.read_states = [], [], []
        return Ready(tuple(messages), persist, tuple(later), committed, tuple(read_states))

    # The abstract methods of `Server`

    def become_follower(self, term: Term, leader: NodeId) -> None:
        """Becomes a follower in `term`, and ends all work as leader or candidate. `leader` may be `NO_NODE`."""
        was = self.state.role
        if term > self.state.term or was is Role.LEADER:
            self.leases.on_new_term()
        self.state.become_follower(term, leader)
        if was is Role.FOLLOWER:
            # Keep the election timer: a higher-term vote request must not delay our election (hashicorp 30f065a).
            return
        if was is Role.LEADER:
            reads.reject_all(self)
            self.transfer.clear()
            self.progress = {}
            self.retiring, self.opening_index = False, 0
            self.uncommitted_bytes = 0
        if was is Role.PRE_CANDIDATE:
            election.postpone_after_lost_pre_vote(self)
        else:
            election.reset_deadline(self)

    def become_leader(self) -> None:
        """Becomes leader and appends a no-op, whose commit also commits entries of earlier terms (paper 5.4.2, 8).
        The first leader of a group appends its identity instead."""
        self.state.become_leader()
        cluster_time.begin(self)
        self.last_sequence = max(self.last_sequence, messages.sequence_before(self.state.term))
        self.uncommitted_bytes = self.log.data_bytes(self.log.commit_index, self.log.last_index)
        self.term_start_index = self.log.last_index + 1
        self.heartbeat_deadline_ms = self.now_ms + self.config.heartbeat_ms
        self.leases.on_elected(self.now_ms, leases.longest_ms(self))
        self.lease_duration = LeaseDuration(self.config)
        if first := founding.first_configuration(self):
            self.append_own(EntryKind.CONFIGURATION, (encode_configuration(first),))
        else:
            self.append_own(EntryKind.NOOP, (b"",))
        peers = (peer for peer in self.configuration.members if peer != self.id)
        self.progress = {peer: self.new_progress(peer, self.term_start_index, self.now_ms) for peer in peers}
        self.opening_index = NOT_OPEN if self.opens_late or founding.is_draft(self) else self.term_start_index

    def append_own(self, kind: EntryKind, datas: Sequence[bytes]) -> Index:
        """Leader: appends entries with the current term and cluster time, and returns the first index."""
        assert self.state.role is Role.LEADER
        time_ms = cluster_time.now(self, self.now_ms)
        first, term = self.log.last_index + 1, self.state.term
        entries = [Entry(first + offset, term, time_ms, kind, data) for offset, data in enumerate(datas)]
        self.log.append(entries)
        self.uncommitted_bytes += sum(map(len, datas))
        if kind is EntryKind.CONFIGURATION:
            reconfiguration.on_entries_appended(self, entries)
        return first

    def _check_proposable(self, size: int) -> None:
        if self.state.role is not Role.LEADER or self.opening_index == NOT_OPEN:
            raise NotLeading
        if self.transfer.to:
            raise TransferInProgress
        if self.uncommitted_bytes and self.uncommitted_bytes + size > self.config.uncommitted_bytes_max:
            raise TooMuchUncommitted

    def _settle_term(self, message: Message) -> bool:
        """Applies the term rules for all servers (Figure 2). Returns False if the message must be dropped."""
        if isinstance(message, messages.RequestVote):
            # Let the handler check the term, because a node in contact with a leader must not adopt a new term.
            return True
        if message.term > self.state.term:
            if isinstance(message, messages.RequestVoteReply) and message.pre_vote and message.granted:
                return True
            leader = message.sender if isinstance(message, FROM_LEADER) else NO_NODE
            self.become_follower(message.term, leader)
        elif message.term < self.state.term:
            if isinstance(message, FROM_LEADER):
                replication.reject_stale(self, message)
            elif isinstance(message, messages.ReadIndex):
                reads.reject(self, message)
            return isinstance(message, messages.ReadIndexReply)
        if isinstance(message, FROM_LEADER):
            return self._follow_sender(message)
        return True

    def _follow_sender(self, message: Message) -> bool:
        """Accepts the sender as leader of the current term. Returns False if the term already has another leader."""
        state = self.state
        if state.role is Role.LEADER or (state.leader and state.leader != message.sender):
            self.rejected_messages += 1
            return False
        is_new = state.role is not Role.FOLLOWER or state.leader != message.sender
        if (is_new or not self.admission.group_id) and not founding.prepare_to_follow(
            self, message.sender, message.term
        ):
            return False
        if is_new:
            self.become_follower(state.term, message.sender)
        election.on_leader_contact(self)
        return True

    def _on_log_durable(self, written: Persist) -> None:
        """Advances the durable index after the write `written`, but not into entries that a pending write replaces.
        Finding the same index and term in the log is not proof that an entry is durable. One pending write may
        replace the entry and a second one restore it, and a crash between the two would lose the entry."""
        if written.entries:
            index = written.entries[-1].index
        elif written.snapshot is not None:
            index = written.snapshot.index
        else:
            return
        if self.snapshot_to_persist is not None:
            return
        for later, _ in self._outstanding:
            if later.snapshot is not None:
                return
            if later.entries:
                index = min(index, later.entries[0].index - 1)
        self.log.on_durable(min(index, self.log.submitted_index))

    def _take_persist(self) -> Persist:
        """Returns a write with all changes since the previous write."""
        hard_state = self.state.hard_state
        changed = hard_state if hard_state is not self._submitted_hard_state else None
        snapshot, self.snapshot_to_persist = self.snapshot_to_persist, None
        self._submitted_hard_state = hard_state
        persist = Persist(changed, self.log.take_unsubmitted(), snapshot)
        self._outstanding.append((persist, self.now_ms))
        return persist


#: The message parameter is `Any` because the type system cannot link each handler to the class in its key.
_HANDLERS: dict[type[Message], Callable[[Server, Any], None]] = {
    messages.RequestVote: election.on_request_vote,
    messages.RequestVoteReply: election.on_request_vote_reply,
    messages.AppendEntries: replication.on_append_entries,
    messages.AppendEntriesReply: replication.on_append_entries_reply,
    messages.Applied: replication.on_applied,
    messages.InstallSnapshot: snapshotting.on_install_snapshot,
    messages.InstallSnapshotReply: replication.on_install_snapshot_reply,
    messages.ReadIndex: reads.on_read_index,
    messages.ReadIndexReply: reads.on_read_index_reply,
    messages.TimeoutNow: election.on_timeout_now,
}
