"""Exchanges this node's measurements with its peers, and applies the verdict to its replicas.

A quiet node sends a report every two seconds, within a pulse. Any unusual delay starts an *examination*, in which all
nodes measure closely and report many times per second. It ends when no node is slow.
"""

import asyncio
from collections import defaultdict, deque
from dataclasses import dataclass, field
from functools import partial

from msgspec.structs import replace

from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.wire import WireError, pack_known, unpacker

from ..core.types import NodeId
from ..events import CLOSED_TOPIC, CONFIGURATION_TOPIC, CURRENT_TOPIC, PAUSED_TOPIC, PEER_LOST_TOPIC
from ..node.node import RaftNode
from ..transport.peers import Peers
from .examination import TICK_MS, Examination, Processor
from .figures import REMEMBERED_MS, WINDOW_SECONDS, Figures, Report
from .sickness import Sickness
from .succession import FAILED_MS, Succession
from .verdict import STUCK_MS, Group, Verdict, symptoms
from .wall_clock import WRONG_MS, WallClock

#: The intervals of the reports without and with an examination, and of the verdicts in an examination.
QUIET_REPORT_MS, REPORT_MS, VERDICT_MS = 2_000, 50, 250
#: A peer's figures, and its request for an examination, count for this long.
FRESH_MS = 1_500
#: A backlog for a peer that has been silent for this long shows that the peer has stopped, and not the load.
SILENT_MS = 1_000
#: If an examination finds no sick node, the delay that it has seen is normal for this long.
NORMAL_MS = 60_000
#: Pauses of this total length between two quiet reports start an examination.
PAUSED_MS_MAX = 400
#: An older unfinished write starts one too, so that the figures of the peers arrive before the disk counts as stuck.
WRITE_AGE_MS_MAX = STUCK_MS // 6
#: A peer is unsteady while it was lost this many times within this time.
LOSSES_WITHIN_MS = {2: 10_000, 4: REMEMBERED_MS}
#: A node remembers at most this many losses of a peer.
LOSSES_MAX = 32
#: Losses within this time are one event, because two nodes have several connections.
SAME_LOSS_MS = 1_500

logger = get_logger("raft.health")
sparse_log = SparseLog(logger)
_unpack_report = unpacker(Report)


@dataclass(slots=True)
class _Peer:
    #: The last figures on the current connection, and the time of their arrival.
    figures: Figures | None = None
    heard_ms: int = 0
    #: True if both directions worked at that time. After an outage, a last attempt to connect can still fail.
    is_linked: bool = False
    #: A copy of `figures.doubted`, which is kept when the connection breaks.
    doubted: tuple[str, ...] = ()
    losses_ms: deque[int] = field(default_factory=lambda: deque(maxlen=LOSSES_MAX))

    def is_unsteady(self, now_ms: int) -> bool:
        losses = self.losses_ms
        return any(len(losses) >= count and now_ms - losses[-count] < ms for count, ms in LOSSES_WITHIN_MS.items())

    def recent_losses(self, now_ms: int) -> int:
        return sum([now_ms - each < REMEMBERED_MS for each in self.losses_ms])


class Monitor:
    """Updates `verdict` and `clock`. Create it before the links and the replicas start.

    Args:
        margin_ms: a disk or a link is never slow because of a shorter delay.
        transfers: False if a sick leader keeps its role.
    """

    def __init__(
        self,
        links: Peers,
        verdict: Verdict,
        clock: WallClock,
        *,
        margin_ms: int,
        transfers: bool,
        processor: Processor,
    ) -> None:
        self._links, self._verdict, self._clock = links, verdict, clock
        self._margin_ms, self._transfers, self._processor = margin_ms, transfers, processor
        self._id = links.identity.node
        self._replicas = tuple(links.nodes.values())
        # Unlike `RaftNode.now_ms`, this clock includes the time that a simulation skips.
        self._now_ms = clock.steady_ms
        self._peers: dict[NodeId, _Peer] = defaultdict(_Peer)
        self._transits_ms: dict[NodeId, int] = {}
        self._examination: Examination | None = None
        #: The end of this node's own request for an examination, and the end of all requests.
        self._wanted_until_ms = self._examined_until_ms = 0
        self._report_due_ms = self._verdict_due_ms = 0
        self._normal_ms = self._normal_until_ms = 0
        self._paused_ms = 0
        self._succession = Succession(self._replicas, verdict)
        self._logged: dict[NodeId, str] = {}
        self._members: set[NodeId] = set()
        self._on_configuration()
        links.report_listeners.append(self._on_report)
        links.stream_listeners.append(self._report)
        links.partition.listeners.append(self._report)
        verdict.listeners.append(self._on_verdict)
        for replica in self._replicas:
            replica.blocked_links.blocked_streams = self._replicas[0].blocked_links.blocked_streams
            replica.on_pulse(partial(self._on_pulse, replica))
            replica.subscribe(CONFIGURATION_TOPIC, self._on_configuration)
            replica.subscribe(CURRENT_TOPIC, self._report)
            replica.subscribe(CLOSED_TOPIC, self._report)
        # All replicas share the process and its links, so they all get these events.
        self._replicas[0].subscribe(PEER_LOST_TOPIC, self._on_lost)
        self._replicas[0].subscribe(PAUSED_TOPIC, self._on_pause)

    # Reasons for an examination

    def _on_pulse(self, replica: RaftNode) -> None:
        core, now_ms = replica.core, self._now_ms()
        if core.take_was_delayed() or (replica.disk.waiting and _write_age_ms(replica) > WRITE_AGE_MS_MAX):
            self._request_examination(now_ms)
        if self._examination is None and (self._clock.was_set() or now_ms >= self._report_due_ms):
            self._paused_ms = 0
            if writes_ms := sorted(self._take_writes_ms()):
                self._on_delay(writes_ms[len(writes_ms) // 2], now_ms)
            self._report()
            if self._verdict.sick or self._clock.symptoms(self._id):
                self._judge(now_ms)

    def _on_pause(self, pause_ms: int) -> None:
        self._paused_ms += pause_ms
        if self._paused_ms > PAUSED_MS_MAX:
            self._paused_ms = 0
            self._request_examination(self._now_ms())

    def _on_lost(self, name: NodeId) -> None:
        peer, now_ms = self._peers[name], self._now_ms()
        figures, peer.figures = peer.figures, None
        # The peer may return with another monotonic clock.
        self._transits_ms.pop(name, None)
        if figures is None or not peer.is_linked:
            return
        if self._examination is not None:
            self._examination.on_lost(name)
        if figures.is_serving and not (peer.losses_ms and now_ms - peer.losses_ms[-1] < SAME_LOSS_MS):
            peer.losses_ms.append(now_ms)
            if peer.is_unsteady(now_ms):
                self._request_examination(now_ms)

    def _on_delay(self, delay_ms: int, now_ms: int) -> None:
        if delay_ms > self._margin_ms + (self._normal_ms if now_ms < self._normal_until_ms else 0):
            self._request_examination(now_ms)

    def _request_examination(self, now_ms: int) -> None:
        self._wanted_until_ms = now_ms + 1000 * WINDOW_SECONDS
        # All nodes end together. Otherwise the last one would take the silence of the others for an outage.
        self._examine(self._wanted_until_ms + FRESH_MS, now_ms)

    # The examination

    def _examine(self, until_ms: int, now_ms: int) -> None:
        self._examined_until_ms = max(self._examined_until_ms, until_ms)
        if self._examination is None and self._links.links:
            self._examination = Examination(self._margin_ms, self._replicas[0].now_ms(), self._processor)
            self._report_due_ms = now_ms
            asyncio.get_running_loop().call_later(TICK_MS / 1000, self._on_tick, self._examination)

    def _on_tick(self, examination: Examination) -> None:
        if self._replicas[0].closed is not None:
            return
        now_ms, links = self._now_ms(), self._links.links
        running = {name for name, peer in self._peers.items() if now_ms - peer.heard_ms < SILENT_MS}
        backlog_bytes = max((links[name].unsent_bytes for name in running & links.keys()), default=0)
        examination.on_tick(self._replicas[0].now_ms(), self._take_writes_ms(), backlog_bytes)
        if now_ms >= self._verdict_due_ms:
            self._judge(now_ms)
        if now_ms >= self._report_due_ms:
            self._report()
        if now_ms < self._examined_until_ms or self._verdict.avoided:
            asyncio.get_running_loop().call_later(TICK_MS / 1000, self._on_tick, examination)
        else:
            self._examination = None
            self._normal_ms, self._normal_until_ms = examination.usual_delay_ms(), now_ms + NORMAL_MS

    def _take_writes_ms(self) -> list[int]:
        writes_ms: list[int] = []
        for replica in self._replicas:
            if latest := replica.disk.latest_seconds:
                writes_ms += [round(1000 * each) for each in latest]
                latest.clear()
        return writes_ms

    # Reports

    def _figures(self, now_ms: int) -> Figures:
        is_serving = all([each.is_current and each.closed is None for each in self._replicas])
        is_serving &= not self._links.partition.is_active
        doubted = self._succession.doubted(now_ms)
        if (found := self._examination) is None:
            return Figures(is_serving, doubted=doubted)
        return replace(
            found.figures,
            is_serving=is_serving,
            write_age_ms=max(map(_write_age_ms, self._replicas)),
            unsteady=tuple([name for name, peer in self._peers.items() if peer.is_unsteady(now_ms)]),
            losses={name: count for name, peer in self._peers.items() if (count := peer.recent_losses(now_ms))},
            doubted=doubted,
            corrections=self._succession.corrections,
        )

    def _report(self, _: object = None) -> None:
        now_ms, examination = self._now_ms(), self._examination
        self._report_due_ms = now_ms + (QUIET_REPORT_MS if examination is None else REPORT_MS)
        report = Report(
            steady_ms=now_ms,
            wall_ms=self._clock.own_us() // 1000,
            agreed_ms=self._clock.agreed_ms(),
            transits_ms=self._transits_ms,
            late_ms=0 if examination is None else examination.late_ms(self._replicas[0].now_ms()),
            wants_examination=now_ms < self._wanted_until_ms or bool(self._verdict.avoided),
            figures=self._figures(now_ms),
        )
        self._links.send_report(pack_known(report))

    def _on_report(self, name: NodeId, body: bytes) -> None:
        try:
            report: Report = _unpack_report(body)
        except WireError:
            return
        peer, now_ms = self._peers[name], self._now_ms()
        is_first = peer.figures is None
        peer.figures, peer.heard_ms, peer.doubted = report.figures, now_ms, report.figures.doubted
        peer.is_linked = name in self._links.links and self._links.links[name].connected
        transit_ms = self._transits_ms[name] = now_ms - report.steady_ms
        if report.wants_examination:
            self._examine(now_ms + FRESH_MS, now_ms)
        # The round trip of a first report is unknown, so that report only corrects a large error of the clock.
        round_trip_ms = WRONG_MS
        if is_first:
            self._report()
        elif self._id in report.transits_ms:
            round_trip_ms = max(0, transit_ms + report.transits_ms[self._id])
            if self._examination is None:
                self._on_delay(round_trip_ms, now_ms)
            else:
                self._examination.on_round_trip(name, round_trip_ms, report.late_ms, self._replicas[0].now_ms())
        if name in self._members:
            self._clock.on_report(name, report, now_ms, round_trip_ms)

    def _on_configuration(self, _: object = None) -> None:
        self._members = {name for each in self._replicas for name in each.configuration.members}
        self._clock.keep(self._members)

    # The verdict and its consequences

    def _judge(self, now_ms: int) -> None:
        self._verdict_due_ms = now_ms + VERDICT_MS
        figures = {self._id: self._figures(now_ms)}
        for name, link in self._links.links.items():
            peer = self._peers[name]
            if link.connected and peer.figures is not None and now_ms - peer.heard_ms < FRESH_MS:
                figures[name] = peer.figures
        groups = self._groups()
        found = [each for group in groups for each in symptoms(group, figures, self._margin_ms)]
        found = self._without_those_of_the_load(found, now_ms)
        # A leader writes in parallel with its followers, so a slow disk delays commits equally in either role.
        causes = sorted({each.cause for each in found if each.node == self._id} - {"slow_disk"})
        found += [each for each in self._clock.symptoms(self._id) if each.node in (self._id, *self._transits_ms)]
        self._verdict.update(found, groups, now_ms)
        self._succession.review(causes, figures, now_ms)
        # Without a current symptom, a transfer would gain nothing.
        if self._transfers and causes and self._verdict.is_avoided:
            self._succession.leave(causes, figures, now_ms)

    def _without_those_of_the_load(self, found: list[Sickness], now_ms: int) -> list[Sickness]:
        """Omits a leader's new symptom if the same symptom ended at a former leader after its transfer."""
        peers = [each for each in self._peers.values() if now_ms - each.heard_ms < FAILED_MS]
        doubted = set(self._succession.doubted(now_ms)).union(*(each.doubted for each in peers))
        leaders = {each.leader for each in self._replicas} - self._verdict.avoided
        omitted = [each for each in found if each.node in leaders and each.cause in doubted]
        for each in omitted:
            sparse_log.info("a symptom has followed the leadership", each.node, node=each.node, cause=each.cause)
        return [each for each in found if each not in omitted]

    def _groups(self) -> list[Group]:
        """Returns one group for each set of members. With two leaders, both ends of a slow link would be sick. The
        group with read leases is preferred, because only its writes wait for a follower."""
        replicas = sorted(self._replicas, key=lambda each: (each.config.core.lease_ms, each.group))
        by_members = {(each.configuration.members, each.configuration.voters): each.leader for each in replicas}
        return [Group(members, voters, leader) for (members, voters), leader in by_members.items()]

    def _on_verdict(self) -> None:
        verdict = self._verdict
        stuck_reason = verdict.sick[self._id].problem if self._id in verdict.stuck else ""
        for replica in self._replicas:
            replica.on_verdict(verdict.avoided, stuck_reason)
        before, self._logged = self._logged, {name: each.cause for name, each in verdict.sick.items()}
        for name, each in verdict.sick.items():
            if before.get(name) != each.cause:
                logger.warning(each.problem, evidence=each.evidence, advice=each.advice)
        for name in sorted(before.keys() - verdict.sick.keys()):
            logger.info(f"{name} is no longer sick")


def _write_age_ms(replica: RaftNode) -> int:
    since_ms = replica.core.oldest_persist_ms
    return 0 if since_ms is None else replica.deadlines.awake_ms(since_ms)
