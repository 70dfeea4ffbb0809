"""Counts how often a command has stalled a leader, so that it does not stall one leader after another.

A script can block its node within one Lua operation. The leader then loses its term, or discards the command's large
commit, and the command runs again. After `STALLS_MAX` such attempts, the leader replies with an error instead.

Only the stalled node knows the cause, and by then it cannot write to the log. So an origin asks each former leader
about the requests that it sends again. Each request carries its stalls to the next leader, and later reports are
passed on. Elections with another cause count nothing.
"""

import asyncio

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.wire import pack_known, unpacker
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replica import replica_of

from .batch import Job
from .messages import STALLS_MAX
from .pending import Pending

#: The names of the beacons (`raft.messaging.queries`) with an origin's question and a former leader's report.
QUESTION, REPORT = b"redis.stalls?", b"redis.stalls"
#: A node remembers the stalls of this many requests.
KEPT_MAX = 1_000
#: A batch or a slice of a long run with less processor time has caused no stall. Its process was frozen.
STALL_CPU_S_MIN = 0.05
#: If missing reports could bring a request to `STALLS_MAX`, it waits for them: briefly without a known stall,
#: because the former leaders may be dead, and longer with one.
WAIT_MS, SUSPECT_WAIT_MS = 1_000, 10_000

#: Request number -> `CommandRequest.stalls`.
Known = dict[int, dict[str, int]]
#: Decodes a question or its report: the origin's process and term, and the stalls that the sender knows.
_unpack = unpacker(tuple[str, int, Known])

log = SparseLog(get_logger("services.redis"))


class StallRecords:
    """The leader's side. The records outlast its term."""

    def __init__(self, context: NodeContext) -> None:
        self._context = context
        self._node = replica_of(context)
        #: `(origin's process, request number)` -> the request's own `CommandRequest.stalls`, oldest first.
        self._kept: dict[tuple[str, int], dict[str, int]] = {}
        self._node.peers.receive_beacons(QUESTION, self._on_question)

    def has_worked(self, since_cpu_s: float) -> bool:
        """Returns False if this process has used too little processor time to have stalled itself."""
        cpu_s = self._context.environment.cpu_s()
        # A simulated node has no processor time, so its clock alone decides.
        return not cpu_s or cpu_s - since_cpu_s >= STALL_CPU_S_MIN

    def is_stall(self, blocked_ms: int) -> bool:
        """Returns True if a block of this length endangers a leader's term."""
        return 2 * blocked_ms >= self._context.settings.election_timeout_min_ms

    def on_blocked(self, boot: str, job: Job, position: int, blocked_ms: int) -> None:
        """Counts the job's attempt, at most once, if the command has stalled this node."""
        if job.has_stalled or not self.is_stall(blocked_ms):
            return
        request, job.has_stalled = job.request, True
        stalls = request.stalls = self._kept[boot, request.number] = request.stalls or {}
        stalls[self._context.new_waiter_id()] = position
        if len(self._kept) > KEPT_MAX:
            del self._kept[next(iter(self._kept))]
        log.warning("a Redis command has stalled this node", "", blocked_ms=blocked_ms, client=request.address)

    def _on_question(self, peer: str, body: bytes) -> None:
        # The question may have arrived during a stall that the long write is about to count.
        asyncio.get_running_loop().call_soon(self._report, peer, *_unpack(body))

    def _report(self, peer: str, boot: str, term: int, known: Known) -> None:
        stalls = {number: each for (asker, number), each in self._kept.items() if asker == boot}
        # This node may have kept its term, and is then about to run the request again by itself.
        for number in known.keys() & stalls.keys():
            stalls[number] |= known[number]
        self._node.peers.send_in_turn(peer, REPORT, pack_known((boot, term, stalls)))
        self._node.wake()


class StallReports:
    """The origin's side."""

    def __init__(self, context: NodeContext) -> None:
        self._boot, self._node = context.boot, replica_of(context)
        #: The node to which the requests were last sent.
        self.leader = NO_NODE
        #: Request -> each former leader that has not reported on it, with the term in which it got the request.
        self._unreported: dict[Pending, dict[str, int]] = {}
        self._node.peers.receive_beacons(REPORT, self._on_report)
        self._node.on_pulse(self.ask)

    def on_lost(self, pending: Pending, term: int) -> bool:
        """Takes a request that the leader of `term` has not committed. Returns True if it must `wait`."""
        terms = self._unreported.setdefault(pending, {})
        if self.leader != self._node.id:
            terms[self.leader] = term
        return self._is_in_doubt(pending)

    async def wait(self, pending: Pending) -> None:
        """Waits, for a limited time, for the reports that decide whether the request may run again."""
        began_ms = self._node.now_ms()

        def is_over() -> bool:
            wait_ms = SUSPECT_WAIT_MS if pending.request.stalls else WAIT_MS
            is_overdue = self._node.now_ms() - began_ms >= wait_ms
            return is_overdue or self._node.closed is not None or not self._is_in_doubt(pending)

        await self._node.wait_until(is_over)

    def ask(self) -> None:
        """Sends the open questions. A question or its report can be lost, so each pulse repeats them."""
        if not self._unreported:
            return
        self._unreported = {each: terms for each, terms in self._unreported.items() if not each.answered.done()}
        known = {each.request.number: each.request.stalls for each in self._unreported if each.request.stalls}
        peers = {peer for terms in self._unreported.values() for peer in terms}
        if known and self.leader != self._node.id:
            peers.add(self.leader)
        question = pack_known((self._boot, self._node.term, known))
        for peer in sorted(peers):
            self._node.peers.send_in_turn(peer, QUESTION, question)

    def _is_in_doubt(self, pending: Pending) -> bool:
        known = len(pending.request.stalls or ())
        return known < STALLS_MAX <= known + len(self._unreported.get(pending, ())) and not pending.is_withdrawn

    def _on_report(self, peer: str, body: bytes) -> None:
        boot, asked_term, stalls = _unpack(body)
        for pending, terms in self._unreported.items() if boot == self._boot else ():
            request = pending.request
            if request.number in stalls:
                request.stalls = request.stalls or {}
                request.stalls |= stalls[request.number]
            # The report to an older question says nothing about a later attempt.
            if terms.get(peer, asked_term) < asked_term:
                del terms[peer]
