"""Acts on a *blocked link*, which carries heartbeats but no large messages, such as an MTU black hole.

    this node   for 5 s                                                       action
    follower    it lacks committed entries, and no data has arrived           releases its clients
    follower    as above, in another group with the same leader               releases its clients
    follower    its large probes do not reach the leader                      releases its clients
    leader      entries wait, and its large probes reach no majority          steps down, and releases its clients
    leader      a majority of the voters has released its clients, as above   steps down

Each action is allowed at any time, so safety does not depend on these rules. raft/health/DESIGN.md has the reasons.
"""

from collections.abc import Callable

from mufakat_server.common.system.runtime import Background
from mufakat_server.common.telemetry.logs import get_logger

from ..core.quorum import is_quorum
from ..core.raft import RaftCore
from ..core.types import NO_NODE, Index, NodeId, Role
from ..messaging.peer_messages import Transport
from ..messaging.queries import Queries
from ..runtime.condition import Condition
from ..snapshots.snapshotter import Snapshotter
from ..storage.disk_queue import DiskQueue
from .large_probes import LargeProbes

#: The time after which a link counts as blocked. It does not grow with the election timeout, which a blocked link
#: raises itself. It is at least twice the configured election timeout.
BLOCKED_MS = 5_000
#: A leader that has stepped down starts no election for this multiple of that time. It may have the longest log.
CAMPAIGN_DELAY_FACTOR = 2
#: A node without a leader forgets its findings after this multiple of that time. They could otherwise last for ever.
FORGET_FACTOR = 2
#: A wait for entries counts only if a message of the leader has arrived at least this long after its start.
HEARD_AFTER_MS = 1_000
#: The question of the beacon that a follower with a blocked link sends to its leader, and how long the beacon counts.
COMPLAINT, COMPLAINT_MS = b"raft.blocked", 1_500

ADVICE = "check the MTU of the network between these nodes, for example with `ping -M do -s 1472 HOST`"

logger = get_logger("raft.node")


class _Starvation:
    """Measures how long a follower has lacked committed entries without any progress."""

    def __init__(self, core: RaftCore, transport: Transport, disk: DiskQueue, snapshotter: Snapshotter) -> None:
        self._core = core
        self._transport = transport
        self._disk = disk
        self._snapshotter = snapshotter
        #: The time without progress in the current term, not counting pauses and waits for this node's own work.
        self.waited_ms = 0
        #: At the last call of `advance`: the time, the term and its leader, the log's indexes, and the arrived bytes.
        self._seen_ms = 0
        self._source = 0, NO_NODE
        self._indexes: tuple[Index, ...] = ()
        self._arrived_bytes = 0

    @property
    def is_running(self) -> bool:
        return bool(self._indexes)

    @property
    def has_heard_leader(self) -> bool:
        """False if the leader has sent nothing during the wait. It has then stopped leading, or removed this node."""
        silent_ms = self._core.timeouts.awake_ms(self._core.election.leader_contact_ms, self._seen_ms)
        return self.waited_ms >= silent_ms + HEARD_AFTER_MS

    def advance(self, leader: NodeId, now_ms: int) -> bool:
        """Returns True if this node lacks nothing, or has made progress since the last call."""
        core, log = self._core, self._core.log
        if core.heard_commit_index <= log.commit_index or leader in (NO_NODE, core.id):
            self.waited_ms, self._indexes = 0, ()
            return True
        source, arrived_bytes = (core.state.term, leader), self._transport.arrived_bytes(leader)
        indexes = log.last_index, log.commit_index, core.applied_index
        has_progress = indexes != self._indexes or (source == self._source and arrived_bytes != self._arrived_bytes)
        is_cut_off = core.state.leader == NO_NODE and not self._transport.is_connected(leader)
        if has_progress or is_cut_off or source != self._source:
            self.waited_ms = 0
        elif not self._has_own_work(leader):
            self.waited_ms += core.timeouts.awake_ms(self._seen_ms, now_ms)
        self._seen_ms, self._source, self._indexes, self._arrived_bytes = now_ms, source, indexes, arrived_bytes
        return has_progress

    def _has_own_work(self, leader: NodeId) -> bool:
        """Returns True if this node's disk or state machine may be the reason why nothing arrives or is applied, or
        if the leader may be waiting for a reply that is queued behind a large request."""
        core = self._core
        is_busy = self._disk.waiting > 0 or core.applied_index < core.log.commit_index
        waits_for_disk = core.append_bytes_left == 0 or self._snapshotter.waits_for_disk
        return is_busy or waits_for_disk or self._transport.is_backed_up(leader)


class BlockedLinks:
    """Sets `Condition.blocked_reason`. Call `on_pulse` at each pulse, and `on_peer_lost` for each lost connection."""

    def __init__(
        self,
        group: str,
        core: RaftCore,
        condition: Condition,
        transport: Transport,
        queries: Queries,
        tasks: Background,
        clock_ms: Callable[[], int],
        disk: DiskQueue,
        snapshotter: Snapshotter,
    ) -> None:
        self._group = group
        self._core = core
        self._condition = condition
        self._queries = queries
        self._snapshotter = snapshotter
        self._clock_ms = clock_ms
        self._limit_ms = max(BLOCKED_MS, 2 * core.config.election_timeout_max_ms)
        self._starvation = _Starvation(core, transport, disk, snapshotter)
        self._probes = LargeProbes(transport, tasks, self._limit_ms)
        #: The last known leader. A blocked link also delays heartbeats, so the core often forgets its leader.
        self._leader = NO_NODE
        #: The last pulse at which the core knew a leader.
        self._led_ms = 0
        #: True from a lost connection to the leader until a large probe reaches that leader.
        self._has_lost_leader = False
        #: Why this node receives no entries, and why it cannot send; otherwise empty.
        self._receiving_problem = self._sending_problem = ""
        #: By group: the leader whose stream to this node is blocked, and the problem. The groups of a process share
        #: this object, because the lost entries of one group also block the messages of the others.
        self.blocked_streams: dict[str, tuple[NodeId, str]] = {}
        #: Leader: the commit index at the last pulse, and the time of each follower's last complaint.
        self._commit_index: Index = 0
        self._complaints_ms: dict[NodeId, int] = {}
        queries.receive_beacons(COMPLAINT, self._on_complaint)

    def on_peer_lost(self, peer: NodeId) -> None:
        """A lost large packet stalls the stream, which then times out. So each blocked request leads to this call."""
        if peer == self._leader:
            self._has_lost_leader = True

    def on_pulse(self) -> None:
        core, now_ms = self._core, self._clock_ms()
        if core.state.leader != NO_NODE:
            self._led_ms = now_ms
        elif now_ms - self._led_ms >= FORGET_FACTOR * self._limit_ms:
            self._leader, self._sending_problem = NO_NODE, ""
        if core.state.leader not in (NO_NODE, self._leader):
            self._leader, self._has_lost_leader, self._complaints_ms = core.state.leader, False, {}
            self._probes.reset()
        if core.heard_commit_index > core.log.commit_index or self._starvation.is_running:
            self._check_receiving(now_ms)
        if core.state.role is Role.LEADER:
            self._sending_problem = ""
            self._check_leadership(now_ms)
        elif core.state.leader != NO_NODE and (self._has_lost_leader or self._sending_problem):
            self._check_sending(now_ms)
        reason = self._receiving_problem or self._sending_problem
        if self.blocked_streams and not reason:
            reason = dict(self.blocked_streams.values()).get(self._leader, "")
        if reason != self._condition.blocked_reason:
            self._publish(reason)

    def _publish(self, reason: str) -> None:
        before, self._condition.blocked_reason = self._condition.blocked_reason, reason
        if not before:
            logger.warning("a link is blocked: this node releases its clients", group=self._group, reason=reason)
        elif not reason:
            logger.info("the link is no longer blocked", group=self._group)

    def _problem(self, what: str) -> str:
        return f"{what} for {self._limit_ms / 1000:g} s, although small messages arrive; {ADVICE}"

    # Follower

    def _check_receiving(self, now_ms: int) -> None:
        if self._starvation.advance(self._leader, now_ms):
            self._receiving_problem = ""
        elif self._starvation.waited_ms >= self._limit_ms and self._starvation.has_heard_leader:
            # An incomplete snapshot may know a more exact cause, such as a payload that no node can read.
            cause = f"{reason.text}; " if (reason := self._snapshotter.not_ready_reason) else ""
            self._receiving_problem = self._problem(f"{cause}no entries have arrived from {self._leader}")
            self.blocked_streams[self._group] = self._leader, self._receiving_problem
            self._complain()
        # A snapshot has its own connections, so it blocks no other group.
        if not self._receiving_problem or self._snapshotter.not_ready_reason:
            self.blocked_streams.pop(self._group, None)

    def _check_sending(self, now_ms: int) -> None:
        probes, leader = self._probes, self._leader
        if probes.carries_large(leader):
            self._has_lost_leader, self._sending_problem = False, ""
            probes.reset()
            return
        peers = sorted({leader, *self._other_voters()})
        probes.advance(peers, now_ms, at_once=bool(self._sending_problem))
        if probes.loses_large(leader):
            self._sending_problem = self._problem(f"no large message has reached {leader}")
            # If no link of this node works, another leader would not help.
            if any(map(probes.carries_large, peers)):
                self._complain()

    def _complain(self) -> None:
        self._queries.send_beacon(self._leader, COMPLAINT, b"")

    # Leader

    def _on_complaint(self, peer: NodeId, _: bytes) -> None:
        if self._core.state.role is Role.LEADER:
            self._complaints_ms[peer] = self._clock_ms()

    def _check_leadership(self, now_ms: int) -> None:
        log = self._core.log
        before, self._commit_index = self._commit_index, log.commit_index
        if before == log.commit_index < log.last_index:
            self._check_replication(now_ms)
        elif self._probes.due_ms is not None:
            self._probes.reset()
        if self._complaints_ms:
            recent = {peer: at_ms for peer, at_ms in self._complaints_ms.items() if now_ms - at_ms < COMPLAINT_MS}
            self._complaints_ms = recent
            if is_quorum(recent, self._core.configuration.voters):
                self._step_down(self._problem(f"{', '.join(sorted(recent))} have had a blocked link to this node"))

    def _check_replication(self, now_ms: int) -> None:
        core, probes, voters = self._core, self._probes, self._core.configuration.voters
        others = self._other_voters()
        probes.advance(others, now_ms)
        replying = [peer for peer in others if probes.replies(peer)]
        lacking = [peer for peer in replying if core.progress[peer].match_index < core.log.last_index]
        blocked = [peer for peer in lacking if probes.loses_large(peer)]
        # Unless the others are a majority, they need this node's vote. It has the longer log, and would refuse.
        if is_quorum(replying, voters) and not is_quorum({core.id, *replying} - {*blocked}, voters):
            self._sending_problem = self._problem(f"no large message has reached {', '.join(blocked)}")
            self._step_down(self._sending_problem)

    def _step_down(self, reason: str) -> None:
        core = self._core
        self._condition.blocked_step_downs += 1
        self._condition.step_down_term = core.state.term
        self._condition.step_down_reason = f"in term {core.state.term}, {reason}"
        logger.warning("a link is blocked: this leader steps down", group=self._group, reason=reason)
        core.step_down(core.now_ms, campaign_delay_ms=CAMPAIGN_DELAY_FACTOR * self._limit_ms)
        self._complaints_ms = {}
        self._probes.reset()

    def _other_voters(self) -> list[NodeId]:
        return [peer for peer in self._core.configuration.voters if peer != self._core.id]
