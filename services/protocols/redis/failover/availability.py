"""Finds out which nodes can serve Redis clients, and orders them by how long they have been available.

The order is used to choose the master for Redis Sentinel clients. The first node stays first until it fails, because
a client may send its unanswered commands a second time when its master changes.

At each pulse (`raft.runtime.pulse`), a node sends its peers a beacon with the time at which it became available. This
is cluster time, so all nodes find the same order. A node that returns after a failure, or is sick, comes last:

    node1 since 5000, node2 since 5200, node3 since 5300   ->   node1, node2, node3
    node1 restarts, and is available since 9000            ->   node2, node3, node1

A peer has failed if it refuses connections or is silent, and a majority agrees. Probes by HTTP check a suspicion,
because a stream can break or be backed up while its node is healthy.

The order only directs clients. Every node serves every command correctly, so a wrong order cannot corrupt data.
"""

import asyncio
from collections.abc import Callable
from dataclasses import dataclass, field

from msgspec import Struct

from mufakat_server.common.settings.parsers import Address
from mufakat_server.common.wire import WireError, pack, pack_known, unpacker
from mufakat_server.raft.core.quorum import is_quorum
from mufakat_server.raft.events import LEADERLESS_SECONDS, PEER_LOST_TOPIC
from mufakat_server.raft.runtime.pulse import PULSE_MS
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache.replica import replica_of

#: A peer is probed if it has been silent for this long. A probe that fails sooner than this was refused.
OVERDUE_MS = 500
#: A peer may be silent for this long, or for an election timeout and a pulse if that is longer.
SILENCE_MS_MIN = 1_150
#: The text of the probes and beacons, and the reply of a node that has no Redis port.
QUESTION, NO_PORT = b"", pack((None, None))


class _Report(Struct, frozen=True, array_like=True):
    """The body of a beacon. The reply to a probe has only the first two fields."""

    #: The cluster time since which the sender is available, or None.
    since_ms: float | None = None
    address: Address | None = None
    #: The sender's election timeout. Its pauses raise this value, even if no other node notices them.
    timeout_ms: int = 0
    #: The available peers that the sender reaches.
    reached: tuple[str, ...] = ()
    #: The sender's `_Peer.dropped_ms` for the receiver.
    dropped_ms: float | None = None


_unpack_report = unpacker(_Report)


@dataclass(slots=True)
class _Peer:
    #: The cluster time since which the peer is available, or None if it is unavailable.
    since_ms: float | None = None
    #: Its `since_ms` when it last failed. It must report another time, or clients would return to it.
    dropped_ms: float | None = None
    beacon: _Report = field(default_factory=_Report)
    #: Local time of the last beacon or reply.
    heard_ms: int = 0
    #: Local time at which the peer became unreachable. None while it is reachable.
    lost_ms: int | None = None
    is_probed: bool = False


class Availability:
    """One node's view of the available nodes. Calls `on_change` whenever the view may have changed."""

    def __init__(self, context: NodeContext, on_change: Callable[[], None]) -> None:
        self._node = replica_of(context)
        self._background = context.background
        self._verdict = context.host_state.verdict
        self._on_change = on_change
        self._election_timeout_ms = context.settings.election_timeout_max_ms
        self._site = context.settings.redis_site
        #: The Redis address of each node. It comes from `redis_site`, or else from the node itself.
        self.addresses = dict(self._site)
        self._peers: dict[str, _Peer] = {}
        #: The cluster time since which this node is available, or None.
        self._since_ms: int | None = None
        #: Local time at which this node was last ready.
        self._ready_ms = 0
        self._is_leaving = False
        #: Unset until each peer has been probed once. Before that, the order may lack its first node.
        self.is_complete = asyncio.Event()
        self.is_complete.set()

    async def start(self) -> None:
        node = self._node
        node.peers.answer_probes(QUESTION, self._answer_probe)
        node.peers.receive_beacons(QUESTION, self._on_beacon)
        node.subscribe(PEER_LOST_TOPIC, self._on_lost)
        node.on_pulse(self._on_pulse)
        if self._site:
            self.is_complete.clear()
            self._update_members()
            await asyncio.gather(*(self._probe(*each) for each in self._peers.items()))
            self.is_complete.set()

    def leave(self) -> None:
        """Makes this node unavailable, and tells its peers."""
        self._is_leaving = True
        self._on_change()

    def current(self) -> dict[str, float]:
        """Returns the available nodes in their order, each with the cluster time since which it is available."""
        self._check_self()
        found = [] if self._since_ms is None else [(float(self._since_ms), self._node.id)]
        for name, peer in self._peers.items():
            if peer.since_ms is not None and peer.lost_ms is not None:
                if self._has_failed(name, peer.lost_ms):
                    peer.since_ms, peer.dropped_ms = None, peer.since_ms
                elif self._since_ms is None and not any(name in each for each in self._witnesses(0).values()):
                    continue
            if peer.since_ms is not None and name in self.addresses:
                found.append((peer.since_ms, name))
        return {name: since_ms for since_ms, name in sorted(found)}

    def is_spare(self) -> bool:
        """Returns True if the group would keep its majority without this node."""
        return is_quorum(self._healthy_peers(), self._node.configuration.voters)

    def _healthy_peers(self) -> list[str]:
        return [name for name, peer in self._peers.items() if peer.since_ms is not None]

    def _has_failed(self, lost: str, lost_ms: int) -> bool:
        """Returns True if a majority was heard since `lost_ms` and does not reach `lost` either."""
        agreeing = [name for name, reached in self._witnesses(lost_ms).items() if lost not in reached]
        return is_quorum([self._node.id, *agreeing], self._node.configuration.voters)

    def _witnesses(self, since_ms: int) -> dict[str, tuple[str, ...]]:
        """Returns the peers that were heard since `since_ms`, each with the nodes that it reaches."""
        heard = ((name, peer) for name, peer in self._peers.items() if peer.heard_ms >= since_ms)
        return {name: peer.beacon.reached for name, peer in heard if peer.lost_ms is None}

    def _check_self(self) -> None:
        node, status, before = self._node, self._node.status(), self._since_ms
        if self._is_leaving or node.why_no_writes() is not None:
            self._since_ms = None
        elif status.ready:
            self._ready_ms = node.now_ms()
            if before is None or (self._verdict.is_avoided and self._precedes_healthy_peer(before)):
                self._go_last()
        else:
            # Stay available during an election. Other nodes have no leader either, so a failover would not help.
            timeout_ms = node.deadlines.stretched_ms(self._election_timeout_ms)
            if node.deadlines.awake_ms(self._ready_ms) >= max(LEADERLESS_SECONDS * 1000, 2 * timeout_ms):
                self._since_ms = None
        if self._since_ms != before:
            self._pulse_now()

    def _precedes_healthy_peer(self, since_ms: int) -> bool:
        healthy = (self._peers[name] for name in self._healthy_peers() if name not in self._verdict.avoided)
        return any(since_ms <= (peer.since_ms or 0) for peer in healthy)

    def _go_last(self) -> None:
        # After a pause, this node's estimate of the cluster time may be behind.
        times = [self._since_ms, *(peer.since_ms for peer in self._peers.values()), self._node.cluster_time_ms()]
        self._since_ms = 1 + max(int(each) for each in times if each is not None)

    def _pulse_now(self) -> None:
        self._node.hurry_pulse(0)
        self._node.wake()

    def _update_members(self) -> None:
        members, own = self._node.configuration.members, self._node.id
        self._peers = {name: self._peers.get(name) or _Peer() for name in members if name != own}

    def _on_pulse(self) -> None:
        node, now_ms = self._node, self._node.now_ms()
        timeout_ms = node.deadlines.stretched_ms(self._election_timeout_ms)
        self._update_members()
        reached, is_in_doubt = [], False
        for name, peer in self._peers.items():
            if peer.since_ms is None:
                continue
            silent_ms = node.deadlines.awake_ms(peer.heard_ms, now_ms)
            left_ms = max(SILENCE_MS_MIN, timeout_ms + PULSE_MS, peer.beacon.timeout_ms + PULSE_MS) - silent_ms
            if peer.lost_ms is None and left_ms > 0:
                reached.append(name)
                node.hurry_pulse(now_ms + left_ms)
            elif peer.lost_ms is None:
                peer.lost_ms = now_ms
            is_in_doubt |= silent_ms >= OVERDUE_MS or peer.lost_ms is not None
        self._on_change()
        own = self._since_ms, self._site.get(node.id), timeout_ms, reached
        for name, peer in self._peers.items():
            node.peers.send_beacon(name, QUESTION, pack_known((*own, peer.dropped_ms)))
            if is_in_doubt:
                self._start_probe(name, peer)

    def _on_beacon(self, name: str, body: bytes) -> None:
        if (peer := self._peers.get(name)) is not None:
            peer.beacon = _read(body)
            if self._since_ms is not None and peer.beacon.dropped_ms == self._since_ms:
                self._go_last()
                self._pulse_now()
            self._on_report(name, peer, peer.beacon)

    def _on_report(self, name: str, peer: _Peer, report: _Report) -> None:
        peer.heard_ms, peer.lost_ms = self._node.now_ms(), None
        before, peer.since_ms = peer.since_ms, None if report.since_ms == peer.dropped_ms else report.since_ms
        if report.address is not None and self._site and name not in self._site:
            self.addresses[name] = report.address
        if peer.since_ms != before or any([each.lost_ms is not None for each in self._peers.values()]):
            self._on_change()

    def _answer_probe(self) -> bytes:
        self._check_self()
        return pack((self._since_ms, self._site.get(self._node.id)))

    def _on_lost(self, name: str) -> None:
        if (peer := self._peers.get(name)) is not None and peer.since_ms is not None:
            self._start_probe(name, peer)

    def _start_probe(self, name: str, peer: _Peer) -> None:
        if not peer.is_probed and self._node.closed is None:
            peer.is_probed = True
            self._background.start(f"probe {name}", self._probe(name, peer))

    async def _probe(self, name: str, peer: _Peer) -> None:
        began_ms, beacon = self._node.now_ms(), peer.beacon
        reply = await self._node.peers.probe(name, QUESTION)
        peer.is_probed, now_ms = False, self._node.now_ms()
        if reply is not None:
            # A beacon that has arrived in the meantime may be newer than the reply.
            self._on_report(name, peer, _read(reply) if peer.beacon == beacon else peer.beacon)
        elif peer.lost_ms is None and now_ms - began_ms < OVERDUE_MS:
            peer.lost_ms = now_ms
            self._pulse_now()


def _read(body: bytes) -> _Report:
    try:
        report: _Report = _unpack_report(body)
    except WireError:
        # A starting node sends an empty reply.
        return _Report()
    return report
