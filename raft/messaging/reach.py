"""Tells which members of a group this node can reach."""

from ..core.raft import RaftCore
from ..core.types import NodeId
from ..errors import NoLeader, NoQuorum, RaftError
from .peer_messages import Transport


class Reach:
    def __init__(self, core: RaftCore, transport: Transport) -> None:
        self._core = core
        self._transport = transport

    def connected_peers(self) -> tuple[NodeId, ...]:
        peers = (peer for peer in self._core.configuration.members if peer != self._core.id)
        return tuple(peer for peer in peers if self._transport.is_connected(peer))

    def refused_peers(self) -> tuple[NodeId, ...]:
        """Returns the members whose release is known to be below the floor."""
        peers = (peer for peer in self._core.configuration.members if peer != self._core.id)
        return tuple(filter(self._transport.is_refused, peers))

    def silence_ms(self, member: NodeId) -> int | None:
        """Returns how long `member` has not replied to this leader, without own pauses. Non-leaders get None."""
        core, progress = self._core, self._core.progress.get(member)
        return None if progress is None else core.timeouts.awake_ms(progress.acked_sent_ms, core.now_ms)

    def why_no_leader(self) -> RaftError:
        """Returns NoQuorum if the connections explain why no leader is known, and otherwise NoLeader."""
        voters = self._core.configuration.voters
        reachable = len(set(voters) & {self._core.id, *self.connected_peers()})
        if reachable <= len(voters) // 2:
            return NoQuorum(f"{reachable} of {len(voters)} nodes can be reached; a majority is needed")
        return NoLeader("no leader is known yet; try again shortly")
