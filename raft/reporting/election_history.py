"""Records the recent elections of a Raft group, as this replica observed them.

This module samples the Raft core's state after each batch of work, and compares it with the previous sample. The
core therefore needs no hooks. The price is that a state is missed if it begins and ends within one batch. For
example, a single-node group records no pre-vote.

An election begins when this replica loses its leader, requests pre-votes, or casts a vote. It ends when an entry
of the leader's term is known to be committed. Failed rounds and further lost leaders before that belong to the same
election. Nothing is recorded if the old leader is back before this replica has requested pre-votes or voted.

Clients can wait much longer than the election lasts. With read leases, a new leader withholds its responses until the
leases of earlier leaders have expired (`raft.core.leases`). So a record also has the time at which writes resumed.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from ..core.raft import RaftCore
from ..core.types import NO_NODE, Index, NodeId, Role, Term

#: Number of elections that are kept.
ELECTIONS_MAX = 50
#: Number of steps that are kept for one election. Above this limit, steps in the middle are dropped and counted.
STEPS_MAX = 20

StepName = Literal["leader_lost", "transfer", "pre_vote", "vote", "leader_heard", "elected", "committed"]


@dataclass(frozen=True, slots=True)
class Step:
    """One event of an election.

    leader_lost    this replica lost contact with `node`, or stepped down itself
    transfer       `node` transferred its leadership
    pre_vote       this replica requested pre-votes
    vote           this replica voted for `node`, which may be itself
    leader_heard   the lost leader is reachable again and is still the leader
    elected        `node` became the leader
    committed      an entry of the new term is known to be committed
    """

    name: StepName
    at_ms: int
    #: The old leader's term for `leader_lost` and `transfer`; otherwise this replica's current term.
    term: Term
    node: NodeId


@dataclass(slots=True)
class ElectionRecord:
    """One election. Times are in milliseconds, on this node's clock."""

    began_ms: int
    #: `NO_NODE` if this replica knew no leader before the election.
    previous_leader: NodeId = NO_NODE
    #: How long the previous leader had been silent when the election began. None if this replica was that leader, if
    #: leadership was transferred, or if the first sign of the election was a message from the new leader.
    silence_ms: int | None = None
    steps: list[Step] = field(default_factory=list)
    steps_left_out: int = 0
    #: The time from which this replica could respond to writes again. It stays None if the term ends before that.
    resumed_ms: int | None = None

    @property
    def term(self) -> Term:
        return self.steps[-1].term

    @property
    def leader(self) -> NodeId:
        """The new leader, or `NO_NODE` while the election is undecided."""
        last = self.steps[-1]
        return last.node if last.name in ("elected", "leader_heard", "committed") else NO_NODE

    @property
    def over(self) -> bool:
        return self.steps[-1].name == "committed"

    def add(self, step: Step) -> None:
        self.steps.append(step)
        if len(self.steps) > STEPS_MAX:
            del self.steps[STEPS_MAX // 2]
            self.steps_left_out += 1


class _Sample(NamedTuple):
    term: Term
    vote: NodeId
    #: `NO_NODE` if no leader is known, or if the connection from the leader broke.
    leader: NodeId
    #: The sequence number of the last round of vote or pre-vote requests.
    round: int
    #: Leader only: the target of the leadership transfer in progress.
    successor: NodeId


class ElectionRecords:
    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._state, self._election, self._transfer = core.state, core.election, core.transfer
        self._finished: deque[ElectionRecord] = deque(maxlen=ELECTIONS_MAX)
        #: The election in progress.
        self._open: ElectionRecord | None = None
        #: The finished election after which writes have not resumed yet, and the commit index at its end.
        self._resuming: tuple[ElectionRecord, Index] | None = None
        #: The most recently lost leader and its term.
        self._lost: tuple[NodeId, Term] = (NO_NODE, 0)
        self._seen = _Sample(core.state.term, core.state.vote, core.state.leader, 0, NO_NODE)

    def records(self) -> list[ElectionRecord]:
        """Returns the elections, oldest first. The last election may still be in progress."""
        found = [*self._finished] if self._open is None else [*self._finished, self._open]
        return found[-ELECTIONS_MAX:]

    def observe(self, now_ms: int) -> None:
        """Samples the core's state and records the changes. Called after each batch of work."""
        state, election = self._state, self._election
        # Ignore `leader_lost` on a leader, because the flag stays set after this node has won the election.
        is_lost = election.leader_lost and state.role is not Role.LEADER
        # Hot path: build a plain tuple, and convert it to a `_Sample` only if it has changed.
        leader = NO_NODE if is_lost else state.leader
        sample = (state.term, state.vote, leader, election.round_sequence, self._transfer.to)
        if sample != self._seen:
            before, self._seen = self._seen, _Sample(*sample)
            self._compare(before, self._seen, now_ms)
        if self._open is not None:
            self._maybe_finish(self._open, now_ms)
        if self._resuming is not None:
            self._observe_writes(*self._resuming, now_ms)

    def _compare(self, before: _Sample, now: _Sample, now_ms: int) -> None:
        """Records the differences between two samples as steps, in causal order."""
        leader_changed = (now.leader, now.term) != (before.leader, before.term)
        has_voted = now.vote != NO_NODE and (now.vote, now.term) != (before.vote, before.term)
        if before.leader != NO_NODE and leader_changed:
            self._on_lost(before, now, now_ms, has_voted=has_voted)
        if now.round != before.round and self._state.role is Role.PRE_CANDIDATE:
            self._open_record(now_ms).add(Step("pre_vote", now_ms, now.term, self._core.id))
        if has_voted:
            self._open_record(now_ms).add(Step("vote", now_ms, now.term, now.vote))
        if now.leader != NO_NODE and leader_changed and self._open is not None:
            # `_open` is None if this replica has just started and found an existing leader, which is not an election.
            self._on_leader(self._open, now, now_ms)

    def _open_record(self, now_ms: int) -> ElectionRecord:
        if self._open is None:
            self._open = ElectionRecord(now_ms)
        return self._open

    def _on_lost(self, before: _Sample, now: _Sample, now_ms: int, *, has_voted: bool) -> None:
        led_itself = before.leader == self._core.id
        # A message from a new leader overwrites `leader_contact_ms`. After that, the time since the old leader's
        # last message is unknown.
        is_known = not led_itself and now.leader in (NO_NODE, self._core.id)
        silence_ms = now_ms - self._election.leader_contact_ms if is_known else None
        if led_itself:
            is_transfer = before.successor != NO_NODE
        else:
            # A follower normally refuses to vote within an election timeout after a message from its leader. So a
            # vote within that time indicates a leadership transfer (Raft thesis 3.10 and 4.2.3).
            timeout_ms = self._core.timeouts.min_ms
            is_transfer = has_voted and silence_ms is not None and silence_ms < timeout_ms
        if self._open is None:
            self._open = ElectionRecord(now_ms, before.leader, None if is_transfer else silence_ms)
        self._open.add(Step("transfer" if is_transfer else "leader_lost", now_ms, before.term, before.leader))
        self._lost = (before.leader, before.term)

    def _on_leader(self, record: ElectionRecord, now: _Sample, now_ms: int) -> None:
        if (now.leader, now.term) != self._lost:
            record.add(Step("elected", now_ms, now.term, now.leader))
        elif len(record.steps) == 1:
            # Discard the record: the connection broke for a moment, but there was no election.
            self._open = None
        else:
            record.add(Step("leader_heard", now_ms, now.term, now.leader))

    def _maybe_finish(self, record: ElectionRecord, now_ms: int) -> None:
        log, now = self._core.log, self._seen
        if now.leader != NO_NODE and log.term_at(log.commit_index) == now.term:
            record.add(Step("committed", now_ms, now.term, now.leader))
            self._finished.append(record)
            self._open, self._resuming = None, (record, log.commit_index)

    def _observe_writes(self, record: ElectionRecord, index: Index, now_ms: int) -> None:
        """Records when the entry at `index` is applied and released. No later write gets its response before that."""
        core = self._core
        if self._state.term != record.term:
            self._resuming = None
        elif core.applied_index >= index and (not core.config.lease_ms or core.leases.released_index >= index):
            record.resumed_ms, self._resuming = now_ms, None
