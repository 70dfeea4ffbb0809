"""Tracks proposed commands until they are applied, and forwards the commands of a follower to the leader.

    arrived ──on the leader──> appended at a log position ──applied here──> completed
       │ ^──────────────────── retry: not the leader, or an entry of another term was committed at that index
       └──on a follower──> forwarded ──the leader reports the log position──> appended

A log position is an index and a term. A command fails with `NotDone` only if it definitely has no log position. It
fails with `OutcomeUnknown` if the leader is lost before it reports the position, or if the deadline passes after
the command was forwarded or appended.

A follower forwards commands in numbered batches. It accepts a reply only from the node that got the batch. The
numbers start at a random value, so that a late reply from before a restart does not match a new batch.

A leader that is transferring its leadership rejects batches. The follower then *pauses*: it sends nothing until the
next term has begun and all its batches are answered, or until a short time has passed. Then it sends the waiting
commands in their original order.

The leader's application may *hold* single commands back (`Proposals.gate`). Other commands pass them.
"""

from asyncio import Future, get_running_loop
from collections import deque
from collections.abc import Callable, Iterable, Sequence
from heapq import heappop, heappush
from itertools import count, groupby, takewhile
from operator import attrgetter
from random import Random
from typing import Any

from msgspec import Struct

from mufakat_server.common.randomness import SYSTEM_RANDOM

from ..core.errors import NotLeading, ProposalRefused, TransferInProgress
from ..core.raft import RaftCore
from ..core.types import NO_NODE, NOT_OPEN, Index, NodeId, Role, Term
from ..errors import OutcomeUnknown, Overloaded, RaftError, Reserved
from ..messaging.peer_messages import (
    FORWARD_BYTES_MAX,
    FORWARD_COMMANDS_MAX,
    REFUSED_NOT_LEADING,
    REFUSED_OVERLOADED,
    REFUSED_RESERVED,
    SPLIT,
    Forward,
    ForwardReply,
)
from ..runtime.applier import AppliedEntry
from .deadlines import RECHECK_MS, Extension, is_extended

Send = Callable[[Forward | ForwardReply], bool]


#: Memory of a pending command in addition to its bytes: the proposal, its future and its lookup entries.
PROPOSAL_OVERHEAD_BYTES = 500
#: Maximum number of commands that one call of `Proposals.expire` fails because they did not reach a leader in time.
EXPIRED_PER_TURN_MAX = 256
#: Limits of a *shared* log entry, which combines several commands. Applying a larger one would block the event loop.
SHARING_MAX = 8
SHARING_BYTES_MAX = 32 << 10


class Proposal(Struct, eq=False):
    command: bytes
    future: Future[Any]
    #: Deadline for reaching a leader. A command that misses it was definitely not executed.
    append_by_ms: int
    #: Deadline for the result. A command that misses it has an unknown outcome.
    settle_by_ms: int
    #: Called with the result if the awaiting task was cancelled. Reset to None when the proposal completes.
    on_undelivered: Callable[[Any], None] | None = None
    #: True if the command may share an entry with other commands (`StateMachine.join`).
    shares: bool = False
    #: Postpones `append_by_ms` and `settle_by_ms` while the log makes progress.
    extension: Extension | None = None
    #: The log index of the command's entry minus the log index of the first entry of its batch.
    offset: int = 0
    #: The position of the command within a shared entry. None means that the entry is not shared.
    part: int | None = None
    #: The position in the order of arrival.
    number: int = 0

    def fail(self, error: Exception) -> None:
        if not self.future.done():
            self.future.set_exception(error)
        self.on_undelivered = None


class AppendedProposals:
    """The proposals that have a log position, by index. Proposals at one index may be from different terms."""

    def __init__(self) -> None:
        self.by_index: dict[Index, list[tuple[Term, Proposal]]] = {}
        #: Heap of `(deadline, tie-breaker, index, proposal)`. A FIFO queue would not be sorted by deadline, because
        #: a retried proposal keeps its deadline but is appended after newer proposals.
        self.by_deadline: list[tuple[int, int, Index, Proposal]] = []
        self._numbers = count()

    def add(self, first: Index, term: Term, proposals: list[Proposal]) -> None:
        """Records that the entries of a batch were appended in `term`, starting at index `first`."""
        for proposal in proposals:
            index = first + proposal.offset
            self.by_index.setdefault(index, []).append((term, proposal))
            heappush(self.by_deadline, (proposal.settle_by_ms, next(self._numbers), index, proposal))

    def take_up_to(self, index: Index) -> list[Proposal]:
        removed = [key for key in self.by_index if key <= index]
        return [proposal for key in removed for _, proposal in self.by_index.pop(key)]

    def take_all(self) -> list[Proposal]:
        everything = [proposal for waiting in self.by_index.values() for _, proposal in waiting]
        self.by_index.clear()
        self.by_deadline.clear()
        return everything

    def expire(self, now_ms: int) -> list[Proposal]:
        """Fails overdue proposals. Removes failed and cancelled proposals from `by_index`, because their entries
        may never be applied. Returns the removed proposals."""
        removed = []
        waiting = self.by_deadline
        while waiting:
            due_ms, number, index, proposal = waiting[0]
            is_over = proposal.on_undelivered is None and proposal.future.done()
            if not is_over and due_ms > now_ms:
                break
            heappop(waiting)
            if not is_over:
                if is_extended(proposal.extension, proposal.settle_by_ms, now_ms):
                    heappush(waiting, (now_ms + RECHECK_MS, number, index, proposal))
                    continue
                proposal.fail(OutcomeUnknown("no quorum confirmed the request in time; it may still be executed"))
            # Most proposals were applied and have already left `by_index`.
            if index in self.by_index and self._forget(index, proposal):
                removed.append(proposal)
        return removed

    def _forget(self, index: Index, proposal: Proposal) -> bool:
        """Removes a proposal from `by_index`. Returns False if it was already removed."""
        waiting = self.by_index[index]
        kept = [row for row in waiting if row[1] is not proposal]
        if kept:
            self.by_index[index] = kept
        else:
            del self.by_index[index]
        return len(kept) < len(waiting)


class Proposals:
    """All pending commands of this node's clients."""

    def __init__(
        self,
        core: RaftCore,
        send: Send,
        give_up: Callable[[NodeId], None],
        join: Callable[[Sequence[bytes]], bytes] | None,
        random: Random = SYSTEM_RANDOM,
    ) -> None:
        self._core = core
        self._send = send
        #: Called with the leader when a forwarded command has failed without its reply.
        self._give_up = give_up
        self._join = join
        #: Proposals without a log position, which are new or wait for a leader.
        self.arrived: deque[Proposal] = deque()
        #: Batches that were forwarded and have no log position yet: batch -> (leader, proposals).
        self._forwarded: dict[int, tuple[NodeId, list[Proposal]]] = {}
        #: Leader: the batches of followers that arrived while it could not append, and the size of their commands.
        self.early: list[Forward] = []
        self._early_bytes = 0
        #: Leader: returns True if a command must wait. While this is set, the application calls `review_held`.
        self.gate: Callable[[bytes], bool] | None = None
        #: The commands that wait, oldest first, with the time of their arrival.
        self.held: list[tuple[int, Proposal | Forward]] = []
        self._last_batch = random.getrandbits(61)
        #: The batch of the latest reply. Replies arrive in order, so an earlier batch or its reply was lost.
        self._replied_batch = 0
        #: The latest end of the pause, or None if there is no pause.
        self.paused_until_ms: int | None = None
        #: If not 0, this node sends its commands only at this interval, so that its clients slow down.
        self.pace_ms = self._fed_ms = 0
        #: True if a new term has begun during the pause. All forwarded batches are then at a former leader.
        self._is_leader_former = False
        self._last_number = 0
        self.appended = AppendedProposals()
        #: Applied writes whose response must wait, because another node may still serve the old value from its cache.
        #: When no node can do so anymore, the leader *releases* the response. Maps index -> (proposals, result).
        self.withheld: dict[Index, tuple[list[Proposal], Any]] = {}
        #: Number of pending commands and their memory use.
        self.count = self.memory_bytes = 0
        self._settling: Future[None] | None = None

    def __len__(self) -> int:
        return self.count

    async def wait_settled(self) -> None:
        if self.count:
            self._settling = get_running_loop().create_future()
            await self._settling

    def add(self, proposal: Proposal) -> None:
        self.count += 1
        self._last_number = proposal.number = self._last_number + 1
        self.memory_bytes += len(proposal.command) + PROPOSAL_OVERHEAD_BYTES
        self.arrived.append(proposal)

    def feed(self, now_ms: int) -> None:
        """Appends or forwards the proposals in `arrived`. They wait for a leader, a pause or space in the log."""
        state = self._core.state
        if self.paused_until_ms is not None or (state.role is not Role.LEADER and state.leader == NO_NODE):
            return
        if (self.pace_ms and now_ms < self._fed_ms + self.pace_ms) or self._core.is_log_full:
            return
        self._fed_ms = now_ms
        batch: list[Proposal] = []
        given_up: list[Proposal] = []
        for proposal in self.arrived:
            (given_up if proposal.future.done() else batch).append(proposal)
        self.arrived.clear()
        if given_up:
            self._leave(given_up)
        if not batch:
            return
        if state.role is not Role.LEADER:
            self._forward(batch, state.leader)
        elif self.gate is None:
            self._propose(batch, now_ms)
        else:
            for proposal in batch:
                self._admit(proposal, now_ms, now_ms)

    def review_held(self, now_ms: int, hold_ms_max: int) -> None:
        """Appends the held commands that the gate now admits, and rejects those that have waited too long."""
        held, self.held = self.held, []
        for since_ms, item in held:
            self._admit(item, since_ms, now_ms, may_wait=now_ms - since_ms < hold_ms_max)

    def _admit(self, item: Proposal | Forward, since_ms: int, now_ms: int, *, may_wait: bool = True) -> None:
        """Appends, holds or rejects one command."""
        must_wait = self.gate and self.gate(item.command if isinstance(item, Proposal) else item.commands[0])
        if must_wait and may_wait:
            self.held.append((since_ms, item))
        elif isinstance(item, Forward):
            self._answer(item, now_ms, REFUSED_RESERVED if must_wait else "")
        elif must_wait:
            self._on_refused([item], REFUSED_RESERVED)
        else:
            self._propose([item], now_ms)

    def on_forward(self, message: Forward, now_ms: int) -> None:
        """Appends the commands that a follower forwarded, and replies with their log position."""
        if not message.commands:
            # The follower only asks to be told of the commit at once (see `want_commit`).
            self._core.hurry_commit(message.sender)
            return
        core = self._core
        is_closed = core.opening_index == NOT_OPEN or core.is_log_full
        if is_closed and self._early_bytes < core.config.uncommitted_bytes_max:
            # A rejected batch would return at once, and a later batch could overtake it.
            self.early.append(message)
            self._early_bytes += sum(len(command) + PROPOSAL_OVERHEAD_BYTES for command in message.commands)
            return
        if self.gate is None:
            self._answer(message, now_ms)
            return
        self._answer(message, now_ms, SPLIT)
        for batch, command in enumerate(message.commands, message.batch + 1):
            self._admit(Forward(message.sender, message.to, batch, (command,)), now_ms, now_ms)

    def _answer(self, message: Forward, now_ms: int, refused: str = "") -> None:
        """Appends a forwarded batch unless it is `refused`, and replies."""
        index = 0
        try:
            if not refused:
                index = self._core.propose(message.commands, now_ms, message.sender)
        except ProposalRefused as refusal:
            refused = _refusal_code(refusal)
        term = self._core.state.term
        self._send(ForwardReply(self._core.id, message.sender, message.batch, term, index, refused))

    def feed_early(self, now_ms: int) -> None:
        """Handles the batches in `early` if this node can append them now or is no longer the leader."""
        core = self._core
        if core.opening_index != NOT_OPEN and not core.is_log_full:
            early, self.early, self._early_bytes = self.early, [], 0
            for message in early:
                self.on_forward(message, now_ms)

    def want_commit(self) -> None:
        """Follower only: asks the leader to report immediately when the existing entries are committed."""
        state = self._core.state
        if state.role is not Role.LEADER and state.leader != NO_NODE:
            self._send(Forward(self._core.id, state.leader, 0, ()))

    def on_forward_reply(self, message: ForwardReply, applied_index: Index) -> None:
        """Records the log position of a forwarded batch, or handles its rejection."""
        leader, proposals = self._forwarded.get(message.batch, (NO_NODE, []))
        if leader != message.sender:
            return
        del self._forwarded[message.batch]
        self._replied_batch = message.batch
        if message.refused == SPLIT:
            for proposal in proposals:
                self._forwarded.setdefault(message.batch + 1 + proposal.offset, (leader, []))[1].append(proposal)
                proposal.offset = 0
        elif message.refused:
            self._on_refused(proposals, message.refused)
            if message.refused == REFUSED_NOT_LEADING and self.paused_until_ms is None:
                self.paused_until_ms = self._core.now_ms + self._core.config.heartbeat_ms
        elif message.index <= applied_index:
            # The entry was applied before the reply arrived, so its result was not kept.
            self._fail(proposals, OutcomeUnknown("the leader's reply arrived after the entry was applied"))
        else:
            self.appended.add(message.index, message.term, proposals)
            for proposal in proposals:
                if proposal.extension is not None:
                    proposal.extension.appended_ms = self._core.now_ms

    def on_term_changed(self, wait_until_ms: int) -> None:
        """Gives the former leader until `wait_until_ms` to answer the batches that were forwarded to it."""
        if self._forwarded or self.paused_until_ms is not None:
            self.paused_until_ms, self._is_leader_former = wait_until_ms, True

    def review_pause(self, now_ms: int) -> None:
        """Ends the pause if its time is over, or if the former leader has answered all batches."""
        assert self.paused_until_ms is not None
        if now_ms < self.paused_until_ms and (self._forwarded or not self._is_leader_former):
            return
        if self._is_leader_former:
            self.on_leader_lost()
        self.paused_until_ms, self._is_leader_former = None, False
        self.arrived = deque(sorted(self.arrived, key=attrgetter("number")))

    def on_leader_lost(self, leader: NodeId | None = None) -> None:
        """Fails the batches forwarded to `leader`, or to any node. It is unknown whether they were appended."""
        for batch in [batch for batch, (asked, _) in self._forwarded.items() if leader in (None, asked)]:
            asked, proposals = self._forwarded.pop(batch)
            self._give_up(asked)
            self._fail(proposals, OutcomeUnknown("the leader was lost after the request was forwarded to it"))

    def on_applied(self, answers: Iterable[AppliedEntry]) -> bool:
        """Completes the proposals of applied entries. Returns True if a proposal must be retried, because an entry
        of another term was committed at its index."""
        answered: list[tuple[list[Proposal], Any]] = []
        has_lost = False
        for index, term, result in answers:
            ours = []
            for appended_term, proposal in self.appended.by_index.pop(index, ()):
                if appended_term == term:
                    ours.append(proposal)
                else:
                    self.arrived.append(proposal)
                    has_lost = True
            if not ours:
                continue
            if self._core.config.lease_ms and index > self._core.leases.released_index:
                self.withheld[index] = (ours, result)
            else:
                answered.append((ours, result))
        if answered:
            self._settle(answered)
        return has_lost

    def settle_released(self) -> None:
        """Completes the withheld proposals that the leader has released. `withheld` is in log order."""
        released = list(takewhile(self._core.leases.released_index.__ge__, self.withheld))
        if released:
            self._settle(list(map(self.withheld.pop, released)))

    def on_snapshot_installed(self, index: Index) -> None:
        """Fails the proposals that a snapshot up to `index` covers, because their results are not known here."""
        self._fail(self.appended.take_up_to(index), OutcomeUnknown("a snapshot replaced the request's log entry"))

    def expire(self, now_ms: int, why_no_leader: Callable[[], RaftError]) -> bool:
        """Fails overdue proposals. Each failure wakes a task, so one call fails only a limited number of the
        proposals in `arrived`. Returns True if it reached that limit and must be called again."""
        if self.appended.by_deadline:
            removed = self.appended.expire(now_ms)
            if removed:
                self._leave(removed)
        late: list[Proposal] = []
        if self.arrived and any(proposal.append_by_ms <= now_ms for proposal in self.arrived):
            left: deque[Proposal] = deque()
            for proposal in self.arrived:
                is_late = proposal.append_by_ms <= now_ms and len(late) < EXPIRED_PER_TURN_MAX
                is_late = is_late and not is_extended(proposal.extension, proposal.append_by_ms, now_ms)
                (late if is_late else left).append(proposal)
            self.arrived = left
            self._fail(late, why_no_leader())
        if self._forwarded:
            overdue = [b for b, (_, waiting) in self._forwarded.items() if waiting[0].settle_by_ms <= now_ms]
            for batch in overdue:
                self._expire_forwarded(batch, now_ms)
        return len(late) == EXPIRED_PER_TURN_MAX

    def _expire_forwarded(self, batch: int, now_ms: int) -> None:
        leader, proposals = self._forwarded.pop(batch)
        kept: list[Proposal] = []
        late: list[Proposal] = []
        for proposal in proposals:
            may_wait = batch > self._replied_batch and is_extended(proposal.extension, proposal.settle_by_ms, now_ms)
            (kept if may_wait else late).append(proposal)
        if kept:
            self._forwarded[batch] = (leader, kept)
        if late:
            self._give_up(leader)
        self._fail(late, OutcomeUnknown("the leader did not answer in time"))

    def fail_all(self, error: RaftError) -> None:
        """Fails all proposals: with `error` if they were not appended or forwarded, otherwise with OutcomeUnknown."""
        unknown = OutcomeUnknown("this node stopped before the outcome was known")
        for proposals, _ in self.withheld.values():
            self._fail(proposals, unknown)
        self.withheld.clear()
        self._fail(self.appended.take_all(), unknown)
        for _, proposals in self._forwarded.values():
            self._fail(proposals, unknown)
        self._forwarded.clear()
        self._fail([*self.arrived, *(item for _, item in self.held if isinstance(item, Proposal))], error)
        self.held.clear()
        self.arrived.clear()

    def _propose(self, batch: list[Proposal], now_ms: int) -> None:
        try:
            first = self._core.propose(self._entries(batch), now_ms)
        except ProposalRefused as refusal:
            self._on_refused(batch, _refusal_code(refusal))
        else:
            self.appended.add(first, self._core.state.term, batch)

    def _forward(self, batch: list[Proposal], leader: NodeId) -> None:
        for proposals in split(batch, FORWARD_COMMANDS_MAX, FORWARD_BYTES_MAX):
            # The numbers in between are for a `SPLIT`.
            self._last_batch += 1 + FORWARD_COMMANDS_MAX
            entries = tuple(self._entries(proposals))
            if self._send(Forward(self._core.id, leader, self._last_batch, entries)):
                self._forwarded[self._last_batch] = (leader, proposals)
            else:
                self.arrived.extend(proposals)

    def _entries(self, batch: list[Proposal]) -> list[bytes]:
        """Returns the data of the log entries for a batch, and sets `offset` and `part` of each proposal.

        Adjacent commands with `shares` are combined into one entry. This saves work, because replicating an entry
        costs about the same whether it contains one command or eight.
        """
        entries: list[bytes] = []
        join = self._join
        for shares, neighbours in groupby(batch, attrgetter("shares")):
            for run in split([*neighbours], SHARING_MAX if shares and join else 1, SHARING_BYTES_MAX):
                for part, proposal in enumerate(run):
                    proposal.offset, proposal.part = len(entries), part if len(run) > 1 else None
                entries.append(join([each.command for each in run]) if join and len(run) > 1 else run[0].command)
        return entries

    def _on_refused(self, batch: list[Proposal], code: str) -> None:
        if code == REFUSED_NOT_LEADING:
            self.arrived.extend(batch)
        elif code == REFUSED_RESERVED:
            self._fail(batch, Reserved("a long command of another client is using this key; try again"))
        else:
            self._fail(batch, Overloaded("too much data is waiting for replication; slow down"))

    def _settle(self, answered: list[tuple[list[Proposal], Any]]) -> None:
        self._leave([proposal for proposals, _ in answered for proposal in proposals])
        for proposals, result in answered:
            for proposal in proposals:
                # The result of a shared entry is the list of the results of all its commands.
                own = result if proposal.part is None else result[proposal.part]
                if not proposal.future.done():
                    proposal.future.set_result(own)
                elif proposal.on_undelivered is not None:
                    proposal.on_undelivered(own)
                proposal.on_undelivered = None

    def _fail(self, proposals: list[Proposal], error: RaftError) -> None:
        self._leave(proposals)
        for proposal in proposals:
            proposal.fail(error)

    def _leave(self, proposals: list[Proposal]) -> None:
        self.count -= len(proposals)
        for proposal in proposals:
            self.memory_bytes -= len(proposal.command) + PROPOSAL_OVERHEAD_BYTES
        if not self.count:
            # Clear the heap here. `expire` normally does that, but it is not called while no command is pending.
            self.appended.by_deadline.clear()
            if self._settling is not None and not self._settling.done():
                self._settling.set_result(None)


def _refusal_code(refusal: ProposalRefused) -> str:
    """Maps the core's error to a code that means either "retry with the next leader" or "overloaded"."""
    retry = isinstance(refusal, NotLeading | TransferInProgress)
    return REFUSED_NOT_LEADING if retry else REFUSED_OVERLOADED


def split(proposals: list[Proposal], count_max: int, bytes_max: int) -> list[list[Proposal]]:
    """Splits the proposals, in order, into lists within both limits. A command above `bytes_max` stands alone."""
    runs, start, size = [], 0, 0
    for position, proposal in enumerate(proposals):
        added = len(proposal.command)
        if position > start and (position - start >= count_max or size + added > bytes_max):
            runs.append(proposals[start:position])
            start, size = position, 0
        size += added
    runs.append(proposals[start:])
    return runs
