"""Measures outages of the cache group, so that values expire on time although cluster time pauses without a leader.

The log has the *offsets* of each member: its clocks minus the cluster time. They are constant while the group has a
leader. Without a leader they grow, by the time that cluster time has lost. Each clock is compared only with itself,
so the clocks of the nodes need not agree.

A new leader opens its term with a `SetClocks` entry, and serves no client before that entry:

- If its own offset has grown only a little, this was an ordinary election. The entry just shifts all offsets.
- Otherwise it reads the clocks of the other members. The entry has the lost time that a majority confirms.

A pause of the leader stops cluster time only if it is as long as an outage. The leader then opens its term again.
It first applies its earlier `SetClocks` entries, because the offsets before them would show the same outage again.

A process that has kept running uses its steady clock, which cannot jump. Only a restarted node needs its wall clock.
The leader keeps the offsets current, so an earlier jump of a wall clock does not count at the next restart.
"""

import asyncio
from collections.abc import Mapping
from contextlib import suppress
from statistics import median_high
from typing import NamedTuple

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.wire import WireError, pack, unpacker
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.quorum import quorum_value
from mufakat_server.raft.errors import StateDropped
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import append_as_leader
from mufakat_server.services.base.replicated.machine import RAISED_TOPIC

from ..replica import CacheReplica
from ..replicated.commands import Offsets, SetClocks

#: Without a restart, a time without a leader is an outage if it reaches this multiple of `election_timeout_max_ms`.
OUTAGE_TIMEOUTS_MIN = 3
#: Interval at which each member reports its clocks. The leader probes them only if they differ from the log.
REFRESH_SECONDS = 2.0
#: An offset may be wrong by this much before the leader logs it again. An outage counts as that much shorter.
TOLERANCE_MS = 100
#: Once a majority has replied, the leader waits this long for the other members. They can outvote a wrong clock.
MINORITY_WAIT_SECONDS = 0.2
#: If a majority does not reply for this long, the leader opens its term without an outage.
MEASURING_MS_MAX = 10_000

#: The probe for a node's clocks. The reply is `(boot id, steady clock, wall clock)`.
_PROBE = b"clocks"
_unpack_clocks = unpacker(tuple[str, int, int])

#: See `LeaderLog.period`.
_Period = tuple[int, int]

logger = get_logger("services.cache.outages")


class Reading(NamedTuple):
    """Bounds of a node's offsets. They differ by the round-trip time of the probe."""

    lowest: Offsets
    highest: Offsets

    def matches(self, logged: Offsets) -> bool:
        return (
            logged.boot == self.lowest.boot
            and self.lowest.steady_ms - TOLERANCE_MS <= logged.steady_ms <= self.highest.steady_ms + TOLERANCE_MS
            and self.lowest.wall_ms - TOLERANCE_MS <= logged.wall_ms <= self.highest.wall_ms + TOLERANCE_MS
        )


class Outages:
    """Implements `raft.hooks.LateOpening`. Keep `run` running."""

    def __init__(self, context: NodeContext, node: CacheReplica) -> None:
        self._context = context
        self._node = node
        self._outage_ms_min = OUTAGE_TIMEOUTS_MIN * context.settings.election_timeout_max_ms
        #: Set if `run` has work.
        self._is_due = asyncio.Event()
        self._report_due_ms = 0
        #: The latest period whose preceding outage `run` must measure.
        self._measured: _Period | None = None
        #: The term and index of the latest `SetClocks` entry that this node has appended.
        self._appended = (0, 0)
        # The margin ensures that the lost time counts as an outage, although the logged offsets are inexact.
        self.stop_ms_min = self._outage_ms_min + 2 * TOLERANCE_MS
        node.peers.answer_probes(_PROBE, self._answer_probe)
        node.peers.receive_beacons(_PROBE, self._on_report)
        node.on_pulse(self._report)
        node.subscribe(RAISED_TOPIC, lambda _: self._is_due.set())

    async def run(self) -> None:
        node = self._node
        while True:
            await self._is_due.wait()
            self._is_due.clear()
            if self._leads(self._measured):
                await self._open_after_outage(node.leader_log.period())
            elif node.leads and node.leader_log.has_applied_opening():
                await self._refresh(node.leader_log.period())

    def _report(self) -> None:
        node, now_ms = self._node, self._node.now_ms()
        if now_ms < self._report_due_ms:
            return
        self._report_due_ms = now_ms + round(REFRESH_SECONDS * 1000)
        if node.leads:
            self._on_report(node.id, self._answer_probe())
        else:
            node.peers.send_beacon(node.leader, _PROBE, self._answer_probe())

    def _on_report(self, member: str, body: bytes) -> None:
        """A report may have been delayed, so it can only start a refresh."""
        with suppress(WireError, StateDropped):
            offsets = Offsets(*_unpack_clocks(body)).shifted(-self._node.cluster_time_ms())
            if member not in self._logged or not Reading(offsets, offsets).matches(self._logged[member]):
                self._is_due.set()

    @property
    def _logged(self) -> Mapping[str, Offsets]:
        logged: Mapping[str, Offsets] = self._node.machine.inner.store.offsets
        return logged

    def on_unopened_term(self) -> None:
        node = self._node
        if self._leads(self._measured) or (node.term, node.applied_index()) < self._appended:
            return
        # In this order, a pause between the two readings cannot make the offsets too low.
        time_ms = node.cluster_time_ms()
        own = self._clocks().shifted(-time_ms)
        if not self._logged:
            node.leader_log.append_and_open(None)
        elif self._is_after_election(node.id, own):
            # The logged offsets of this node may be too high. Lowering all offsets would lengthen the next outage.
            self._append(0, max(0, self._lost_ms(node.id, own)), {node.id: Reading(own, own)})
        else:
            self._measured = node.leader_log.period()
            self._is_due.set()

    async def _open_after_outage(self, period: _Period) -> None:
        node, readings = self._node, dict[str, Reading]()
        give_up_ms = node.now_ms() + MEASURING_MS_MAX
        while True:
            readings |= await self._read_members()
            if not self._leads(period):
                return
            if self._is_majority(readings):
                break
            if node.now_ms() >= give_up_ms:
                logger.warning("too few nodes reported their clocks, so values may expire late")
                break
            await asyncio.sleep(self._context.settings.heartbeat_ms / 1000)
        voters = node.configuration.voters
        lost = {member: self._lost_ms(member, each.lowest) for member, each in readings.items()}
        outages = {each: lost[each] for each in lost if not self._is_after_election(each, readings[each].lowest)}
        outage_ms = max(0, quorum_value(outages, voters) - TOLERANCE_MS)
        if outage_ms:
            logger.info("values have aged during an outage", outage_ms=outage_ms, measured_ms=lost)
        self._measured = None
        # Shift absent members by the largest loss. Otherwise they could report this outage later, and age new values.
        self._append(outage_ms, max(lost.values(), default=0), readings)

    async def _refresh(self, period: _Period) -> None:
        node = self._node
        if not node.has_applied_term():
            return
        readings = await self._read_members()
        if not node.machine.has_state:
            return
        logged = self._logged
        is_current = all(member in logged and each.matches(logged[member]) for member, each in readings.items())
        if self._leads(period) and not is_current:
            with suppress(ProposalRefused):
                self._append(0, 0, readings)

    def _append(self, outage_ms: int, lost_ms: int, readings: Mapping[str, Reading]) -> None:
        """Appends a `SetClocks` entry. The offsets of members without a reading grow by `lost_ms`."""
        members = self._node.configuration.members
        offsets = {member: each.shifted(lost_ms) for member, each in self._logged.items() if member in members}
        offsets |= {member: each.highest for member, each in readings.items()}
        append_as_leader(self._node, SetClocks(outage_ms, tuple((each, *offsets[each]) for each in sorted(offsets))))
        self._appended = self._node.term, self._node.leader_log.last_index()

    def _lost_ms(self, member: str, now: Offsets) -> int:
        """Returns how much time the cluster time has lost by the clock of `member`."""
        logged = self._logged.get(member)
        if logged is None:
            # The member is new, for example because a backup was restored on other nodes.
            return now.wall_ms - median_high(each.wall_ms for each in self._logged.values())
        return now.steady_ms - logged.steady_ms if now.boot == logged.boot else now.wall_ms - logged.wall_ms

    def _is_after_election(self, member: str, now: Offsets) -> bool:
        """Returns True if `member` has kept running, and was without a leader only briefly."""
        logged = self._logged.get(member)
        return logged is not None and logged.boot == now.boot and self._lost_ms(member, now) < self._outage_ms_min

    def _leads(self, period: _Period | None) -> bool:
        return self._node.leads and self._node.leader_log.period() == period

    def _is_majority(self, readings: Mapping[str, Reading]) -> bool:
        return quorum_value(dict.fromkeys(readings, 1), self._node.configuration.voters) == 1

    def _answer_probe(self) -> bytes:
        return pack(tuple(self._clocks()))

    def _clocks(self) -> Offsets:
        environment = self._context.environment
        return Offsets(self._context.boot, environment.steady_ms(), environment.wall_ms())

    async def _read_members(self) -> dict[str, Reading]:
        """Returns the readings of the members that reply. They are valid only within the current period."""
        node, readings = self._node, dict[str, Reading]()

        async def read(member: str) -> None:
            sent_ms = node.cluster_time_ms()
            reply = self._answer_probe() if member == node.id else await node.peers.probe(member, _PROBE)
            with suppress(WireError):
                clocks = Offsets(*_unpack_clocks(reply or b""))
                readings[member] = Reading(clocks.shifted(-node.cluster_time_ms()), clocks.shifted(-sent_ms))
            if self._is_majority(readings) and limit.when() is None:
                limit.reschedule(asyncio.get_running_loop().time() + MINORITY_WAIT_SECONDS)

        with suppress(TimeoutError):
            async with asyncio.timeout(None) as limit:
                await asyncio.gather(*map(read, node.configuration.members))
        # A pause spoils the readings, but ends the period only in the node's next turn. So let that turn run first.
        node.wake()
        await asyncio.sleep(0)
        return readings
