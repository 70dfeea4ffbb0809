"""Defines `Server`, the state of one Raft replica and its outgoing messages.

The subclass `RaftCore` implements the role changes and calls the handler modules (`election`, `replication`, etc.).
The handlers take a `Server`, so they do not depend on `RaftCore`. Only `Server.send` decides which messages must wait
for a disk write.
"""

from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from random import Random

from . import messages
from .admission_state import AdmissionState, needs_binding
from .config import CoreConfig
from .lease_duration import LeaseDuration
from .lease_records import Leases
from .log import ENTRY_OVERHEAD_BYTES, RaftLog
from .membership import ConfigurationHistory
from .messages import Message
from .progress import Progress
from .read_rounds import ReadRounds
from .ready import Persist, ReadState
from .state import ServerState
from .timeouts import Timeouts
from .types import NO_NODE, Configuration, Entry, EntryKind, HardState, Index, NodeId, Role, SnapshotMeta, Term


class Election:
    """Election state of a follower or candidate."""

    __slots__ = (
        "contact_term",
        "deadline_ms",
        "delayed_until_ms",
        "fast_attempts",
        "leader_contact_ms",
        "leader_lost",
        "round_sequence",
        "votes",
    )

    def __init__(self) -> None:
        #: Time at which this node starts a pre-vote, unless a message from the leader arrives first.
        self.deadline_ms = 0
        #: Until this time, a timeout starts no election (`RaftCore.step_down`). None if there was no such delay.
        self.delayed_until_ms: int | None = None
        #: Time of the leader's last message. For `Timeouts.min_ms` afterwards, the node grants no votes.
        self.leader_contact_ms = 0
        self.contact_term: Term = 0
        #: True if the connection from the leader broke and no message from a leader has arrived since.
        self.leader_lost = False
        self.fast_attempts = 0
        #: Replies in the current pre-vote or election, and the sequence number of its requests.
        self.votes: dict[NodeId, bool] = {}
        self.round_sequence = 0


class Transfer:
    """The leadership transfer in progress, if any. Cleared whenever this node steps down (hashicorp/raft#696)."""

    __slots__ = ("deadline_ms", "notified", "to")

    def __init__(self) -> None:
        self.to: NodeId = NO_NODE
        self.deadline_ms = 0
        #: True once TimeoutNow was sent.
        self.notified = False

    def clear(self) -> None:
        self.to = NO_NODE
        self.notified = False


class ClusterTime:
    """This node's view of the cluster time, the clock that the leader stamps on log entries."""

    __slots__ = ("base_ms", "received_at_ms", "received_ms", "received_term", "since_ms")

    def __init__(self, now_ms: int) -> None:
        #: Leader: the cluster time (`base_ms`) and the local time (`since_ms`) when it was elected. A pause
        #: that stops cluster time is added to `since_ms`.
        self.base_ms = 0
        self.since_ms = now_ms
        #: The last cluster time from a leader (possibly this node), with that leader's term and the local time then.
        self.received_term: Term = 0
        self.received_ms = 0
        self.received_at_ms = now_ms


class Server(ABC):
    """The state of one replica of one Raft group.

    Args:
        config: timeouts and limits.
        configuration: the initial members. A snapshot or a configuration entry overrides them.
        hard_state, snapshot, entries: the state recovered from disk, which must be durable.
        random: the only source of randomness.
        now_ms: the current local time.
        admission: the ids of the data directory and the group.
    """

    def __init__(
        self,
        config: CoreConfig,
        configuration: Configuration,
        *,
        random: Random,
        now_ms: int,
        hard_state: HardState | None = None,
        snapshot: SnapshotMeta | None = None,
        entries: Sequence[Entry] = (),
        admission: AdmissionState | None = None,
    ) -> None:
        self.config = config
        self.id: NodeId = config.id
        self.admission = admission or AdmissionState()
        self.random = random
        self.now_ms = now_ms
        self.durable_hard_state = hard_state or HardState()
        self.state = ServerState(config.id, self.durable_hard_state)
        base = snapshot or SnapshotMeta(configuration=configuration)
        self.log = RaftLog(base, entries)
        self.configurations = ConfigurationHistory(base.index, base.configuration, entries)
        #: Highest index that the state machine has finished applying. It may already have been given later entries.
        self.applied_index: Index = base.index
        self.timeouts = Timeouts(config)
        self.election = Election()
        self.transfer = Transfer()
        self.reads = ReadRounds()
        # A follower numbers its replies, and the leader grants a read lease for a specific reply number.
        # Start at a random number, so that a grant from before a restart cannot match a new reply.
        # A start value from the clock could repeat, because the clock resets at a reboot.
        self.leases = Leases(now_ms, last_reply=random.getrandbits(61) if config.lease_ms else 0)
        self.lease_duration = LeaseDuration(config)
        self.election.deadline_ms = now_ms + self.timeouts.draw_ms(random)
        self.cluster_time = ClusterTime(now_ms)
        #: If True, the node skips one election timeout so that another node wins. Set while it restores a snapshot.
        self.defers_election = False
        #: Leader: the progress of every other member, in sorted order so that iteration is deterministic.
        self.progress: dict[NodeId, Progress] = {}
        self.heartbeat_deadline_ms = 0
        #: Leader: learners that must not be promoted to voter yet, even if they have caught up.
        self.held_back: frozenset[NodeId] = frozenset()
        #: Sick members (`raft.health`). They get no new read leases, so that no response waits for them.
        self.avoided: frozenset[NodeId] = frozenset()
        #: Leader: index of its no-op. Membership changes wait until it is committed.
        self.term_start_index: Index = 0
        #: If True, a new leader accepts no proposal, confirms no read and grants no lease until `RaftCore.open_term`.
        self.opens_late = False
        #: A pause of the leader stops cluster time only if that saves at least this much time.
        self.stop_ms_min = 1
        #: Leader: index of the entry that reads and leases wait for. It is the no-op, unless `opens_late` is set.
        self.opening_index: Index = 0
        #: Highest commit index received from a leader. It can be beyond the end of the local log.
        self.heard_commit_index: Index = 0
        #: Leader: bytes of entries after the commit index.
        self.uncommitted_bytes = 0
        #: The bytes by which the log may still grow (`RaftCore.limit_appends`), or None if there is no limit.
        self.append_bytes_left: int | None = None
        #: The highest index that this limit has kept out of the log.
        self.refused_index: Index = 0
        #: Leader: True if its own removal is committed. It steps down after it has sent the new commit index.
        self.retiring = False
        self.last_sequence = 0
        #: Number of peer messages that were dropped because they violated the protocol.
        self.rejected_messages = 0
        self.read_states: list[ReadState] = []
        self.snapshot_to_persist: SnapshotMeta | None = None
        self._submitted_hard_state = self.durable_hard_state
        self._outstanding: deque[tuple[Persist, int]] = deque()
        self._messages: list[Message] = []
        self._messages_after_persist: list[Message] = []

    @property
    def is_log_full(self) -> bool:
        """True if this node leads, and may append no commands until `append_bytes_left` is raised."""
        return self.append_bytes_left == 0 and self.state.role is Role.LEADER

    def may_append(self, size: int, count: int) -> bool:
        """Charges `count` entries with `size` bytes of data to `append_bytes_left`. Returns False if it is used up.
        The last entries may exceed it, or a large entry would never pass."""
        assert self.append_bytes_left is not None
        if not self.append_bytes_left:
            return False
        self.append_bytes_left = max(0, self.append_bytes_left - size - count * ENTRY_OVERHEAD_BYTES)
        return True

    # Implemented by `RaftCore`

    @abstractmethod
    def become_follower(self, term: Term, leader: NodeId) -> None:
        """Becomes a follower in `term`, and ends all work as leader or candidate. `leader` may be `NO_NODE`."""

    @abstractmethod
    def become_leader(self) -> None:
        """Becomes the leader of the current term and appends a no-op."""

    @abstractmethod
    def append_own(self, kind: EntryKind, datas: Sequence[bytes]) -> Index:
        """Leader: appends entries with the current term and cluster time, and returns the first index."""

    # Helpers for the handlers

    @property
    def configuration(self) -> Configuration:
        return self.configurations.latest

    @property
    def is_voter(self) -> bool:
        return self.id in self.configuration.voters

    @property
    def may_campaign(self) -> bool:
        """True for a voter. Also true for a removed voter that does not know yet that its removal is committed:
        it may have the longest log, and then no other node can win an election (Raft thesis 4.2.2)."""
        admission = self.admission
        if not admission.may_found and self.log.last_index == 0:
            return False
        possible = [each for each in self.configurations.since(self.log.commit_index) if self.id in each.members]
        # The id may refer to an earlier disk of this node, for example in an old snapshot.
        is_voter = any(self.id in each.voters and admission.owns(self.id, each) for each in possible)
        return is_voter and admission.owns(self.id, possible[-1])

    @property
    def oldest_persist_ms(self) -> int | None:
        """Submission time of the oldest pending disk write, or None if no write is pending."""
        return self._outstanding[0][1] if self._outstanding else None

    def new_progress(self, peer: NodeId, next_index: Index, contact_ms: int) -> Progress:
        """Leader: returns the initial progress for a member that has not replied yet."""
        acked_sequence = messages.sequence_before(self.state.term)
        progress = Progress(next_index=next_index, now_ms=contact_ms, acked_sequence=acked_sequence)
        if needs_binding(self.configuration, peer):
            # Only bound disks get entries. This disk may hold another group's log.
            progress.suspend()
        return progress

    def next_sequence(self) -> int:
        self.last_sequence += 1
        return self.last_sequence

    def send(self, message: Message) -> None:
        """Queues a message, either for immediate sending or until the pending disk writes are durable.

        Every message, including a vote request, waits until the current term and vote are durable. A success reply
        also waits for the entries that it confirms. Pre-votes and granted pre-votes promise nothing, so they are
        sent immediately. A rejected pre-vote does wait, because the requester adopts its term.
        """
        if self._must_wait_for_disk(message):
            self._messages_after_persist.append(message)
        else:
            self._messages.append(message)

    def _must_wait_for_disk(self, message: Message) -> bool:
        if isinstance(message, messages.RequestVote) and message.pre_vote:
            return False
        if isinstance(message, messages.RequestVoteReply) and message.pre_vote and message.granted:
            return False
        if self.state.hard_state is not self.durable_hard_state:
            return True
        if isinstance(message, messages.AppendEntriesReply):
            return message.success and message.match_index > self.log.durable_index
        if isinstance(message, messages.InstallSnapshotReply):
            return message.match_index > self.log.durable_index
        return False
