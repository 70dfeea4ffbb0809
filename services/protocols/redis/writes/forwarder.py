"""Sends the Redis writes of this node's clients to the leader, and finds their replies in the log.

    queued ──> sent ──its entry is applied here──> applied ──no node serves an older value──> answered
       ^────────┘ an entry of a later term is applied here

A request is sent to the leader of one term, and no other leader accepts it. Once this node has applied an entry of
a later term, it has seen every entry that the old leader has committed. A request without a reply has then certainly
had no effect, and is sent again. So the death of the leader causes no error, and no command runs twice.
The module `stalls` limits the attempts of a command that has itself ended the term.
"""

import asyncio
from collections import defaultdict, deque
from collections.abc import Sequence
from functools import partial
from itertools import count

from msgspec import Struct

from mufakat_server.common.system.runtime import settle
from mufakat_server.common.wire import pack_known
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.errors import OutcomeUnknown, RaftError
from mufakat_server.raft.events import ENDED_TOPIC, RESTORED_TOPIC
from mufakat_server.raft.requests.deadlines import ENDLESS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import GROUP
from mufakat_server.services.cache.local.parts import local_cache
from mufakat_server.services.cache.replica import replica_of
from mufakat_server.services.cache.replicated.tables.kept_replies import REPLIED_TOPIC, Replied, RepliedEvent

from ..resp.replies import NO_ARRAY
from .link import FRAME, RECEIPT, Uplink, unpack_receipt
from .messages import SECTION_BYTES, CommandRequest, ForwardedRequests, Reply, unpack_replies
from .pending import OnDone, Pending
from .receiver import Receiver
from .stalls import StallReports

#: While this node is connected to a majority, a sent request waits this many request timeouts for progress.
PATIENCE = 3


class _Applied(Struct):
    replied: Replied
    answers: list[tuple[Pending, Reply]]
    keys: Sequence[str]


class Forwarder:
    def __init__(self, context: NodeContext, receiver: Receiver) -> None:
        self._context = context
        node = self._node = replica_of(context)
        self._receiver = receiver
        self._stalls = StallReports(context)
        self._loop = asyncio.get_running_loop()
        self._latency = context.metrics.raft_propose_seconds.labels(GROUP)
        self._numbers = count(1)
        self._queued: deque[Pending] = deque()
        self._sent: dict[int, Pending] = {}
        self._applied: deque[_Applied] = deque()
        self._withdrawn: list[int] = []
        #: The term to whose leader the requests were sent, and the link to it. The leader itself needs no link.
        self._term = 0
        self._link: Uplink | None = None
        #: This node has all its replies up to this log index.
        self._seen_index = 0
        node.peers.receive_beacons(RECEIPT, self._on_receipt)
        node.subscribe(REPLIED_TOPIC, self._on_replied)
        node.subscribe(RESTORED_TOPIC, self._on_restored)
        node.subscribe(ENDED_TOPIC, self._on_ended)
        node.on_stop(self._drain)

    def submit(self, request: CommandRequest, on_done: OnDone | None = None) -> Pending:
        """Runs the commands in order. The future `answered` of the result gets their outcomes.

        An outcome is a reply, a `RedisError` or an error of `Call.replicate`. If there are fewer outcomes than
        commands, the remaining commands did not run. Only a transaction with watched keys may get no outcome.
        """
        request.number = next(self._numbers)
        now_ms = self._node.now_ms()
        pending = Pending(request, self._loop.create_future(), on_done, now_ms, now_ms)
        if self._context.starting:
            self._context.background.start("wait for the start", self._queue_once_started(pending))
        else:
            self._queue(pending)
        return pending

    def withdraw(self, pending: Pending) -> None:
        """Gives the request a null reply if it has not run yet."""
        pending.is_withdrawn = True
        if pending.request.number in self._sent:
            self._withdrawn.append(pending.request.number)
            self._node.wake()

    async def _queue_once_started(self, pending: Pending) -> None:
        try:
            await self._context.wait_started(GROUP, ENDLESS)
        except RaftError as error:
            pending.fail(error)
        else:
            self._queue(pending)

    async def _queue_once_reported(self, pending: Pending) -> None:
        await self._stalls.wait(pending)
        pending.since_ms = self._node.now_ms()
        self._queue(pending)

    def _queue(self, pending: Pending) -> None:
        node = self._node
        if (error := node.why_no_writes()) is not None:
            pending.fail(error)
        else:
            if not self._queued:
                node.add_turn_hook(self._on_turn)
                node.wake()
            self._queued.append(pending)

    def _on_turn(self, now_ms: int) -> None:
        node, term = self._node, self._node.term
        self._seen_index = node.applied_index()
        if self._applied:
            self._answer_released(now_ms)
        if self._term != term and node.has_applied_term():
            self._follow_term(now_ms)
        if self._term == term and (self._queued or self._withdrawn):
            self._send(node.leader)
        if self._link is not None:
            self._link.flush(now_ms)
        if self._queued or self._sent or self._applied:
            self._expire(now_ms)
        else:
            node.remove_turn_hook(self._on_turn)

    # Sending

    def _follow_term(self, now_ms: int) -> None:
        """Queues the sent requests again, once this node has applied an entry of the current term."""
        # The new leader completes a large commit that is decided. Its reply is still to come.
        large = self._node.machine.inner.store.large
        decided = set()
        if large is not None and large.progress.is_decided and large.progress.node == self._node.id:
            decided = {reply.number for reply in self._own(large.replies)}
        for number in reversed([number for number in self._sent if number not in decided]):
            pending = self._sent.pop(number)
            if self._node.closed is not None:
                pending.fail(self._node.closed)
            elif self._stalls.on_lost(pending, self._term):
                self._context.background.start("wait for stall reports", self._queue_once_reported(pending))
            else:
                pending.since_ms = now_ms
                self._queued.appendleft(pending)
        self._stalls.ask()
        self._term, self._link, self._withdrawn = self._node.term, None, []

    def _send(self, leader: str) -> None:
        node = self._node
        if leader == NO_NODE or (leader != node.id and not node.peers.is_connected(leader)):
            return
        message = ForwardedRequests(self._context.boot, self._seen_index, [], self._withdrawn)
        for pending in self._queued:
            if pending.is_withdrawn:
                settle(pending.answered, [NO_ARRAY])
            else:
                self._sent[pending.request.number] = pending
                message.requests.append(pending.request)
        self._queued, self._withdrawn, self._stalls.leader = deque(), [], leader
        if leader == node.id:
            self._receiver.accept(leader, message)
            self._receiver.on_turn()
            return
        if self._link is None:
            self._link = Uplink(self._context.new_waiter_id(), self._term, partial(self._send_frame, leader))
        _add_to(self._link, message)

    def _send_frame(self, leader: str, frame: bytes) -> bool:
        return self._node.peers.send_in_turn(leader, FRAME, frame)

    def _on_receipt(self, peer: str, body: bytes) -> None:
        if self._link is not None and self._link.on_receipt(unpack_receipt(body), self._node.now_ms()):
            self._node.wake()

    # Replies

    def _own(self, pieces: Sequence[bytes]) -> list[Reply]:
        boot, replies = unpack_replies(pieces[0])
        return replies if boot == self._context.boot else []

    def _on_replied(self, event: RepliedEvent) -> None:
        node, replied, keys = event
        if node == self._node.id and self._sent:
            sent = self._sent
            answers = [(sent.pop(reply.number), reply) for reply in self._own(replied.pieces) if reply.number in sent]
            if answers:
                self._applied.append(_Applied(replied, answers, keys))

    def _on_restored(self, _: object) -> None:
        kept, removed_index = self._node.machine.inner.store.replies.of(self._node.id)
        for replied in kept:
            self._on_replied((self._node.id, replied, ()))
        if removed_index > self._seen_index:
            self._give_up("a snapshot replaced the request's log entry")

    def _answer_released(self, now_ms: int) -> None:
        context, released_index = self._context, self._node.released_index()
        #: Number of commands by the time of their submission. Those of one millisecond need only one observation.
        commands: defaultdict[int, int] = defaultdict(int)
        while self._applied and self._applied[0].replied.index <= released_index:
            applied, served = self._applied.popleft(), context.metrics.served
            local_cache(context).coherence.grant_all(applied.keys, applied.replied.index)
            for pending, reply in applied.answers:
                served.cache_writes += reply.changes
                commands[pending.submitted_ms] += 1 if pending.request.is_transaction else len(reply.outcomes)
                pending.answer(context, applied.replied, reply)
        for submitted_ms in commands:
            self._latency.observe_many(max(0, now_ms - submitted_ms) / 1000, commands[submitted_ms])

    # Failures

    def _expire(self, now_ms: int) -> None:
        """Fails the requests if the log or the link stands still. A request may wait for any time otherwise."""
        node, link, timeout_ms = self._node, self._link, self._node.config.request_timeout_ms
        while self._queued and self._is_stuck(self._queued[0].since_ms, node.config.leader_wait_ms, now_ms):
            self._queued.popleft().fail(node.why_no_leader())
        oldest = self._applied[0].answers[0][0] if self._applied else next(iter(self._sent.values()), None)
        if oldest is None or now_ms - oldest.since_ms < timeout_ms:
            return
        timeout_ms *= PATIENCE if node.has_majority() else 1
        if link is not None and link.unconfirmed:
            is_stuck = node.deadlines.has_timed_out(link.progress_ms, timeout_ms, now_ms)
        else:
            is_stuck = node.deadlines.is_stuck(oldest.since_ms, timeout_ms, now_ms)
        if is_stuck:
            self._give_up("no quorum confirmed the request in time; it may still be executed")

    def _is_stuck(self, since_ms: int, timeout_ms: int, now_ms: int) -> bool:
        """Entries may arrive although this node cannot send to the leader, so the wait has an upper limit."""
        is_overdue = now_ms - since_ms >= max(timeout_ms, self._node.config.request_timeout_limit_ms)
        return is_overdue or self._node.deadlines.is_stuck(since_ms, timeout_ms, now_ms)

    def _unanswered(self) -> list[Pending]:
        return [*(pending for applied in self._applied for pending, _ in applied.answers), *self._sent.values()]

    def _give_up(self, why: str) -> None:
        if self._link is not None and self._link.unconfirmed:
            self._node.peers.give_up(self._stalls.leader)
        for pending in self._unanswered():
            pending.fail(OutcomeUnknown(why))
        self._sent, self._applied, self._link, self._withdrawn = {}, deque(), None, []

    async def _drain(self) -> None:
        if waiting := [pending.answered for pending in (*self._queued, *self._unanswered())]:
            await asyncio.wait(waiting)

    def _on_ended(self, error: RaftError) -> None:
        self._give_up("this node stopped before the outcome was known")
        while self._queued:
            self._queued.popleft().fail(error)


def _add_to(link: Uplink, message: ForwardedRequests) -> None:
    """Splits a message by the size of its requests."""

    def encode(requests: list[CommandRequest]) -> bytes:
        return pack_known(ForwardedRequests(message.boot, message.seen_index, requests, message.withdrawn))

    small: list[CommandRequest] = []
    total = 0
    for request in message.requests:
        size = request.size()
        if size > SECTION_BYTES:
            link.add_large(encode([section]) for section in request.sections())
            continue
        small.append(request)
        total += size
        if total > SECTION_BYTES:
            link.add(encode(small))
            small, total = [], 0
    if small or message.withdrawn:
        link.add(encode(small))
