"""What a replica remembers of the elections of its group, as it saw them itself.

The rule of the file: it looks once a turn, when the turn has ended, and notes what differs from the last look. So the
core knows nothing of it, and what begins and ends within one turn is not told: a group of one never waits for the
answer to a pre-vote.

An election begins when this replica no longer hears the leader that it knew, or when it asks for or gives a vote
while it knows none. It is over once an entry of the new leader's term is known to be committed; until then, rounds
that fail and leaders that are lost again are further steps of it. If the leader is heard again before anybody was
asked for a vote, there was no election.
"""

from collections import deque
from dataclasses import dataclass, field
from typing import Literal, NamedTuple

from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import NOBODY, NodeId, Role, Term

#: Elections that are remembered.
ELECTIONS_MAX = 50
#: Steps of one election that are remembered. Beyond that the first half and the newest stay, and the rest is counted.
STEPS_MAX = 20

StepName = Literal["leader_lost", "transfer", "pre_vote", "vote", "leader_heard", "elected", "committed"]


@dataclass(frozen=True, slots=True)
class Step:
    """One thing that this replica did or saw.

    leader_lost    it no longer hears this leader, or no longer leads itself
    transfer       this leader handed leadership over
    pre_vote       it asked whether it could win
    vote           it voted for this candidate, which may be itself
    leader_heard   the lost leader was heard again, and still leads
    elected        this node leads
    committed      an entry of this leader's term is known to be committed: the group takes writes again
    """

    name: StepName
    at_ms: int
    #: Of the leader that was lost; else the replica's own at that moment.
    term: Term
    node: NodeId


@dataclass(slots=True)
class ElectionRecord:
    """One election. Times are milliseconds of the node's own clock."""

    began_ms: int
    #: Who led before; nobody where this replica knew none.
    previous_leader: NodeId = NOBODY
    #: How long that leader had not been heard; None where it was this replica, where it handed over, and where the
    #: next leader was heard at once.
    silence_ms: int | None = None
    steps: list[Step] = field(default_factory=list)
    steps_left_out: int = 0

    @property
    def term(self) -> Term:
        return self.steps[-1].term

    @property
    def leader(self) -> NodeId:
        """Who leads by now; nobody where that is still open."""
        last = self.steps[-1]
        return last.node if last.name in ("elected", "leader_heard", "committed") else NOBODY

    @property
    def over(self) -> bool:
        return self.steps[-1].name == "committed"

    def add(self, step: Step) -> None:
        self.steps.append(step)
        if len(self.steps) > STEPS_MAX:
            del self.steps[STEPS_MAX // 2]
            self.steps_left_out += 1


class _Look(NamedTuple):
    """What is compared."""

    term: Term
    vote: NodeId
    #: Nobody also where the connection from the leader broke.
    leader: NodeId
    #: Number of the last requests for votes or pre-votes.
    round: int
    #: Leader: to whom it hands over.
    successor: NodeId


class ElectionRecords:
    """The last elections of one group."""

    def __init__(self, core: RaftCore) -> None:
        self._core = core
        self._state, self._election, self._transfer = core.state, core.election, core.transfer
        self._over: deque[ElectionRecord] = deque(maxlen=ELECTIONS_MAX)
        #: The one that goes on.
        self._open: ElectionRecord | None = None
        #: The leader that was lost last, and its term.
        self._lost: tuple[NodeId, Term] = (NOBODY, 0)
        self._seen = _Look(core.state.term, core.state.vote, core.state.leader, 0, NOBODY)

    def records(self) -> list[ElectionRecord]:
        """The newest last; it may still go on."""
        found = [*self._over] if self._open is None else [*self._over, self._open]
        return found[-ELECTIONS_MAX:]

    def observe(self, now_ms: int) -> None:
        """A turn has ended."""
        state, election = self._state, self._election
        # Who lost its leader and then won has the mark of the lost one still.
        is_lost = election.leader_lost and state.role is not Role.LEADER
        # The fields of a `_Look`: each turn makes them, and few turns need their names.
        leader = NOBODY if is_lost else state.leader
        look = (state.term, state.vote, leader, election.round_sequence, self._transfer.to)
        if look != self._seen:
            before, self._seen = self._seen, _Look(*look)
            self._compare(before, self._seen, now_ms)
        if self._open is not None:
            self._maybe_finish(self._open, now_ms)

    def _compare(self, before: _Look, now: _Look, now_ms: int) -> None:
        """Note what differs, in the order in which it happens."""
        is_led_anew = (now.leader, now.term) != (before.leader, before.term)
        has_voted = now.vote != NOBODY and (now.vote, now.term) != (before.vote, before.term)
        if before.leader != NOBODY and is_led_anew:
            self._on_lost(before, now, now_ms, has_voted=has_voted)
        if now.round != before.round and self._state.role is Role.PRE_CANDIDATE:
            self._begun(now_ms).add(Step("pre_vote", now_ms, now.term, self._core.id))
        if has_voted:
            self._begun(now_ms).add(Step("vote", now_ms, now.term, now.vote))
        if now.leader != NOBODY and is_led_anew and self._open is not None:
            # Without an election that it saw, a replica that has just started found a leader.
            self._on_leader(self._open, now, now_ms)

    def _begun(self, now_ms: int) -> ElectionRecord:
        """The election that goes on; if there is none, one begins."""
        if self._open is None:
            self._open = ElectionRecord(now_ms)
        return self._open

    def _on_lost(self, before: _Look, now: _Look, now_ms: int, *, has_voted: bool) -> None:
        led_itself = before.leader == self._core.id
        # Once the next leader was heard, nobody knows when the lost one was heard last.
        is_known = not led_itself and now.leader in (NOBODY, self._core.id)
        silence_ms = now_ms - self._election.leader_contact_ms if is_known else None
        if led_itself:
            is_transfer = before.successor != NOBODY
        else:
            # Who hears a leader votes for nobody else, unless that leader wants it (thesis 3.10 and 4.2.3).
            timeout_ms = self._core.config.election_timeout_min_ms
            is_transfer = has_voted and silence_ms is not None and silence_ms < timeout_ms
        if self._open is None:
            self._open = ElectionRecord(now_ms, before.leader, None if is_transfer else silence_ms)
        self._open.add(Step("transfer" if is_transfer else "leader_lost", now_ms, before.term, before.leader))
        self._lost = (before.leader, before.term)

    def _on_leader(self, record: ElectionRecord, now: _Look, now_ms: int) -> None:
        if (now.leader, now.term) != self._lost:
            record.add(Step("elected", now_ms, now.term, now.leader))
        elif len(record.steps) == 1:
            # Only the connection had broken.
            self._open = None
        else:
            record.add(Step("leader_heard", now_ms, now.term, now.leader))

    def _maybe_finish(self, record: ElectionRecord, now_ms: int) -> None:
        log, now = self._core.log, self._seen
        if now.leader != NOBODY and log.term_at(log.commit_index) == now.term:
            record.add(Step("committed", now_ms, now.term, now.leader))
            self._over.append(record)
            self._open = None
