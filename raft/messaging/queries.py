"""Lets a service, such as the cache, send a query to its counterpart on another node of the Raft group.

Only the leader answers a normal query. Every node answers a *probe*, which is a query with a fixed text. An unknown
probe gets an empty reply. Each query is an HTTP request. So a service that needs an answer regularly lets its peers
send it as a *beacon*, a one-way message on the stream.

A node replies from memory, without a log entry or a quorum check. A reply may therefore come from a deposed leader,
and safety must never depend on it.
"""

from collections.abc import Callable

from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId, Role
from ..runtime.condition import Condition
from .peer_messages import Beacon, Transport


class Queries:
    """Implements `raft.capabilities.ServicePeers`, and passes the queries of peers to the service."""

    def __init__(
        self,
        core: RaftCore,
        condition: Condition,
        transport: Transport,
        send: Callable[[Beacon], bool],
        answer: Callable[[bytes], bytes],
    ) -> None:
        self._send = send
        self._answer = answer
        self._core = core
        self._condition = condition
        self._transport = transport
        self._probes: dict[bytes, Callable[[], bytes]] = {b"": lambda: b""}
        self._beacons: dict[bytes, Callable[[NodeId, bytes], None]] = {}

    async def ask_leader(self, question: bytes) -> bytes:
        leader = self._core.state.leader
        if leader == self._core.id:
            return self.answer_here(question)
        if leader == NO_NODE:
            return b""
        try:
            return await self._transport.inquire(leader, question)
        except ConnectionError, TimeoutError:
            return b""

    async def probe(self, peer: NodeId, question: bytes) -> bytes | None:
        try:
            return await self._transport.inquire(peer, question)
        except ConnectionError, TimeoutError:
            return None

    def is_connected(self, peer: NodeId) -> bool:
        return self._transport.is_connected(peer)

    def send_beacon(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        is_awaited = self._condition.admitted and self._transport.known_by(peer) is not None
        return is_awaited and self._transport.send(Beacon(self._core.id, peer, question, body))

    def send_in_turn(self, peer: NodeId, question: bytes, body: bytes) -> bool:
        return self._send(Beacon(self._core.id, peer, question, body))

    def give_up(self, peer: NodeId) -> None:
        self._transport.give_up(peer)

    def answer_probes(self, question: bytes, handler: Callable[[], bytes]) -> None:
        self._probes[question] = handler

    def receive_beacons(self, question: bytes, handler: Callable[[NodeId, bytes], None]) -> None:
        self._beacons[question] = handler

    def on_beacon(self, beacon: Beacon) -> None:
        if beacon.question in self._beacons:
            self._beacons[beacon.question](beacon.sender, beacon.body)

    def answer_here(self, question: bytes) -> bytes:
        """Handles a query at this node. Any node answers a probe. For other queries, only the leader has a reply."""
        if question in self._probes:
            return self._probes[question]()
        return self._answer(question) if self._core.state.role is Role.LEADER else b""
