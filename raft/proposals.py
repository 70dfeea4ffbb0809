"""Commands on their way into the log: from this node's clients, and from followers that forward theirs.

    arrived ──leading──> placed in the log ──applied here──> answered
       │ ^────────────── refused, or another term's entry stands at the place
       └──following──> forwarded ──place named──> placed

A command is answered "not done" only while it certainly is not: before it has a place. A forward whose leader is
lost before it named the place has an unknown outcome, and so has one whose time runs out in the log.

Numbers of batches start at a random one, and an answer counts only if it comes from the node that was asked: what
another leader, or a message to an earlier run of this node, brings says nothing about a batch of this run.
"""

from asyncio import Future, get_running_loop
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import count, groupby
from operator import attrgetter
from random import Random
from typing import Any

from msgspec import Struct

from mufakat_server.common.randomness import SYSTEM_RANDOM
from mufakat_server.raft.applier import Answer
from mufakat_server.raft.core.errors import NotLeading, ProposalRefused, TransferInProgress
from mufakat_server.raft.core.raft import RaftCore
from mufakat_server.raft.core.types import NOBODY, Index, NodeId, Role, Term
from mufakat_server.raft.errors import OutcomeUnknown, Overloaded, RaftError
from mufakat_server.raft.peer_messages import (
    FORWARD_BYTES_MAX,
    FORWARD_COMMANDS_MAX,
    REFUSED_NOT_LEADING,
    REFUSED_OVERLOADED,
    Forward,
    ForwardReply,
)

Send = Callable[[Forward | ForwardReply], bool]


#: What a command under way takes in memory beside its bytes: the proposal, its future and its places.
PROPOSAL_OVERHEAD_BYTES = 500
#: Commands without a leader that are refused in one turn.
EXPIRED_PER_TURN_MAX = 256
#: Commands that share an entry, and their bytes. An entry is applied in one go, however long its commands take.
SHARING_MAX = 8
SHARING_BYTES_MAX = 32 << 10


class Proposal(Struct, eq=False):
    """One command on its way into the log."""

    command: bytes
    future: Future[Any]
    #: Until when it may look for a leader; after that it has certainly not been done.
    place_by_ms: int
    #: Until when its outcome may stay open; after that it is unknown.
    settle_by_ms: int
    #: Told the result where whoever awaited it has gone. None: that matters to nobody, or it is settled.
    on_undelivered: Callable[[Any], None] | None = None
    #: Whether it may share an entry with others (`Proposals.join`).
    shares: bool = False
    #: Where its entry stands, counted from the first of those that were proposed with it.
    offset: int = 0
    #: Its place among those that share the entry; None: it has the entry for itself.
    part: int | None = None

    def settle(self, result: Any) -> None:
        """`result` is the answer to its entry."""
        if self.part is not None:
            result = result[self.part]
        if not self.future.done():
            self.future.set_result(result)
        elif self.on_undelivered is not None:
            self.on_undelivered(result)
        self.on_undelivered = None

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)
        self.on_undelivered = None


class PlacedProposals:
    """Proposals that have a place in the log, by index. Two of different terms may hold the same index."""

    def __init__(self) -> None:
        self.by_index: dict[Index, list[tuple[Term, Proposal]]] = {}
        #: Heap of `(deadline, number, place, proposal)`. A proposal that lost its place gets the next after younger
        #: proposals got theirs.
        self.by_deadline: list[tuple[int, int, Index, Proposal]] = []
        self._numbers = count()

    def add(self, first: Index, term: Term, proposals: list[Proposal]) -> None:
        """Their entries have the places from `first` on."""
        for proposal in proposals:
            index = first + proposal.offset
            self.by_index.setdefault(index, []).append((term, proposal))
            heappush(self.by_deadline, (proposal.settle_by_ms, next(self._numbers), index, proposal))

    def take_up_to(self, index: Index) -> list[Proposal]:
        """A snapshot replaced the log up to `index`: what became of these is not known here."""
        gone = [place for place in self.by_index if place <= index]
        return [proposal for place in gone for _, proposal in self.by_index.pop(place)]

    def take_all(self) -> list[Proposal]:
        everything = [proposal for waiting in self.by_index.values() for _, proposal in waiting]
        self.by_index.clear()
        self.by_deadline.clear()
        return everything

    def expire(self, now_ms: int) -> list[Proposal]:
        """Fail proposals whose deadline has passed. Returns those that were still waiting for their entry: they are
        forgotten, because that entry may never be applied."""
        gone = []
        waiting = self.by_deadline
        while waiting:
            _, _, index, proposal = waiting[0]
            is_over = proposal.on_undelivered is None and proposal.future.done()
            if not is_over and proposal.settle_by_ms > now_ms:
                break
            heappop(waiting)
            if not is_over:
                proposal.fail(
                    OutcomeUnknown("no quorum confirmed the request in time; it may still be carried out")
                )
            # Most were applied, and have left their place.
            if index in self.by_index and self._forget(index, proposal):
                gone.append(proposal)
        return gone

    def _forget(self, index: Index, proposal: Proposal) -> bool:
        """False where it had left its place before."""
        waiting = self.by_index[index]
        kept = [row for row in waiting if row[1] is not proposal]
        if kept:
            self.by_index[index] = kept
        else:
            del self.by_index[index]
        return len(kept) < len(waiting)


class Proposals:
    """All commands that this node is answerable for, and where each stands."""

    def __init__(self, core: RaftCore, send: Send, random: Random = SYSTEM_RANDOM) -> None:
        self._core = core
        self._send = send
        #: Makes one command of several that may share an entry: it carries them out in their order, and its answer is
        #: the list of theirs. The wiring sets it, where any are proposed so.
        self.join: Callable[[Sequence[bytes]], bytes]
        #: Without a place: newly arrived, or waiting for a leader to be known.
        self.arrived: deque[Proposal] = deque()
        #: Sent to a leader that has not named their places yet: batch -> (leader, proposals).
        self._forwarded: dict[int, tuple[NodeId, list[Proposal]]] = {}
        self._last_batch = random.getrandbits(61)
        self.placed = PlacedProposals()
        #: Applied here, but not released by the leader yet (groups with leases): index -> (proposals, result).
        self.withheld: dict[Index, tuple[list[Proposal], Any]] = {}
        #: Number of unanswered commands, and the bytes of memory that they take.
        self.count = self.memory_bytes = 0
        #: Somebody waits until none is under way.
        self._settling: Future[None] | None = None

    def __len__(self) -> int:
        return self.count

    async def wait_settled(self) -> None:
        """Return once nothing is under way."""
        if self.count:
            self._settling = get_running_loop().create_future()
            await self._settling

    def add(self, proposal: Proposal) -> None:
        self.count += 1
        self.memory_bytes += len(proposal.command) + PROPOSAL_OVERHEAD_BYTES
        self.arrived.append(proposal)

    def feed(self, now_ms: int) -> None:
        """Give everything that has no place one, here or through the leader, as far as one is known."""
        state = self._core.state
        if state.role is not Role.LEADER and state.leader == NOBODY:
            return
        batch: list[Proposal] = []
        given_up: list[Proposal] = []
        for proposal in self.arrived:
            (given_up if proposal.future.done() else batch).append(proposal)
        self.arrived.clear()
        if given_up:
            self._leave(given_up)
        if not batch:
            return
        if state.role is Role.LEADER:
            self._propose(batch, now_ms)
        else:
            self._forward(batch, state.leader)

    def on_forward(self, message: Forward, now_ms: int) -> None:
        """A follower's clients' commands: place them and name the place."""
        if not message.commands:
            self._core.hurry_commit(message.sender)
            return
        refused, index = "", 0
        try:
            index = self._core.propose(message.commands, now_ms, message.sender)
        except ProposalRefused as refusal:
            refused = _refusal_code(refusal)
        term = self._core.state.term
        self._send(ForwardReply(self._core.id, message.sender, message.batch, term, index, refused))

    def want_commit(self) -> None:
        """Following: clients here wait for what the log holds. Have the leader tell at once that it is committed."""
        state = self._core.state
        if state.role is not Role.LEADER and state.leader != NOBODY:
            self._send(Forward(self._core.id, state.leader, 0, ()))

    def on_forward_reply(self, message: ForwardReply, applied_index: Index) -> None:
        """The leader named the place of a batch, or refused it."""
        leader, proposals = self._forwarded.get(message.batch, (NOBODY, []))
        if leader != message.sender:
            return
        del self._forwarded[message.batch]
        if message.refused:
            self._on_refused(proposals, message.refused)
        elif message.index <= applied_index:
            # Applied before its name arrived; what became of it was not noted.
            self._fail(proposals, OutcomeUnknown("the leader's answer was overtaken"))
        else:
            self.placed.add(message.index, message.term, proposals)

    def on_leader_lost(self, leader: NodeId) -> None:
        """The way to `leader` broke, or another leads: whether it took what it was sent is unknown."""
        for batch in [batch for batch, (asked, _) in self._forwarded.items() if asked == leader]:
            _, proposals = self._forwarded.pop(batch)
            self._fail(proposals, OutcomeUnknown("the leader was lost while it had the request"))

    def on_applied(self, answers: Iterable[Answer]) -> bool:
        """Entries were applied here: answer whoever they are of. True where proposals look for a place again,
        because another leader's entry stands at theirs."""
        answered: list[tuple[list[Proposal], Any]] = []
        has_lost = False
        for index, term, result in answers:
            ours = []
            for placed_term, proposal in self.placed.by_index.pop(index, ()):
                if placed_term == term:
                    ours.append(proposal)
                else:
                    self.arrived.append(proposal)
                    has_lost = True
            if not ours:
                continue
            if self._core.config.lease_ms and not self._core.leases.is_released(index):
                self.withheld[index] = (ours, result)
            else:
                answered.append((ours, result))
        if answered:
            self._settle(answered)
        return has_lost

    def settle_released(self) -> None:
        """Give the answers that the leader has released meanwhile."""
        released = self._core.leases.released(self.withheld)
        if released:
            self._settle(list(map(self.withheld.pop, released)))

    def on_snapshot_installed(self, index: Index) -> None:
        """A leader's snapshot stands for everything up to `index`: what became of these is not known here."""
        self._fail(self.placed.take_up_to(index), OutcomeUnknown("the outcome is in a snapshot"))

    def expire(self, now_ms: int, why_no_leader: Callable[[], RaftError]) -> bool:
        """Answer whoever's time is over. True where so many had waited for a leader that the next turn has to go on:
        each answer wakes a task."""
        if self.placed.by_deadline:
            gone = self.placed.expire(now_ms)
            if gone:
                self._leave(gone)
        late: list[Proposal] = []
        if self.arrived and any(proposal.place_by_ms <= now_ms for proposal in self.arrived):
            left: deque[Proposal] = deque()
            for proposal in self.arrived:
                is_late = proposal.place_by_ms <= now_ms and len(late) < EXPIRED_PER_TURN_MAX
                (late if is_late else left).append(proposal)
            self.arrived = left
            self._fail(late, why_no_leader())
        if self._forwarded:
            overdue = [b for b, (_, waiting) in self._forwarded.items() if waiting[0].settle_by_ms <= now_ms]
            for batch in overdue:
                self._fail(self._forwarded.pop(batch)[1], OutcomeUnknown("the leader did not answer in time"))
        return len(late) == EXPIRED_PER_TURN_MAX

    def fail_all(self, error: RaftError) -> None:
        """The node stops: `error` for what has no place, unknown for the rest."""
        unknown = OutcomeUnknown("this node stopped before the outcome was known")
        for proposals, _ in self.withheld.values():
            self._fail(proposals, unknown)
        self.withheld.clear()
        self._fail(self.placed.take_all(), unknown)
        for _, proposals in self._forwarded.values():
            self._fail(proposals, unknown)
        self._forwarded.clear()
        self._fail(list(self.arrived), error)
        self.arrived.clear()

    def _propose(self, batch: list[Proposal], now_ms: int) -> None:
        try:
            first = self._core.propose(self._entries(batch), now_ms)
        except ProposalRefused as refusal:
            self._on_refused(batch, _refusal_code(refusal))
        else:
            self.placed.add(first, self._core.state.term, batch)

    def _forward(self, batch: list[Proposal], leader: NodeId) -> None:
        for proposals in split(batch, FORWARD_COMMANDS_MAX, FORWARD_BYTES_MAX):
            self._last_batch += 1
            entries = tuple(self._entries(proposals))
            if self._send(Forward(self._core.id, leader, self._last_batch, entries)):
                self._forwarded[self._last_batch] = (leader, proposals)
            else:
                self.arrived.extend(proposals)

    def _entries(self, batch: list[Proposal]) -> list[bytes]:
        """What is to stand in the log for these. Neighbours that may share an entry do: it costs three nodes much the
        same for one command as for eight."""
        entries: list[bytes] = []
        for shares, neighbours in groupby(batch, attrgetter("shares")):
            for run in split([*neighbours], SHARING_MAX if shares else 1, SHARING_BYTES_MAX):
                for part, proposal in enumerate(run):
                    proposal.offset, proposal.part = len(entries), part if len(run) > 1 else None
                entries.append(run[0].command if len(run) == 1 else self.join([each.command for each in run]))
        return entries

    def _on_refused(self, batch: list[Proposal], code: str) -> None:
        if code == REFUSED_NOT_LEADING:
            self.arrived.extend(batch)
        else:
            self._fail(batch, Overloaded("too much waits to be replicated; slow down"))

    def _settle(self, answered: list[tuple[list[Proposal], Any]]) -> None:
        self._leave([proposal for proposals, _ in answered for proposal in proposals])
        for proposals, result in answered:
            for proposal in proposals:
                proposal.settle(result)

    def _fail(self, proposals: list[Proposal], error: RaftError) -> None:
        self._leave(proposals)
        for proposal in proposals:
            proposal.fail(error)

    def _leave(self, proposals: list[Proposal]) -> None:
        """They stand nowhere any more."""
        self.count -= len(proposals)
        for proposal in proposals:
            self.memory_bytes -= len(proposal.command) + PROPOSAL_OVERHEAD_BYTES
        if not self.count:
            # Nobody waits for a deadline, so `expire` may not be called before the next command.
            self.placed.by_deadline.clear()
            if self._settling is not None and not self._settling.done():
                self._settling.set_result(None)


def _refusal_code(refusal: ProposalRefused) -> str:
    """Whether another try may find a leader, or the client is told to slow down."""
    retry = isinstance(refusal, NotLeading | TransferInProgress)
    return REFUSED_NOT_LEADING if retry else REFUSED_OVERLOADED


def split(proposals: list[Proposal], count_max: int, bytes_max: int) -> list[list[Proposal]]:
    """Cut these into runs that keep both bounds; a command that is larger than all of them may be has its own."""
    runs, start, size = [], 0, 0
    for position, proposal in enumerate(proposals):
        added = len(proposal.command)
        if position > start and (position - start >= count_max or size + added > bytes_max):
            runs.append(proposals[start:position])
            start, size = position, 0
        size += added
    runs.append(proposals[start:])
    return runs
