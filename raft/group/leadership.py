"""Moves the leadership of a group to another voter (thesis 3.10). `raft.core.transfer` has the protocol.

`hand_over` is for a leader that stops or leaves the group. `transfer` is for an operator, and works on any member.
`leave_to_another` is for a leader that lacks disk space.
"""

import asyncio
from collections.abc import Callable, Container

from mufakat_server.common.telemetry.logs import get_logger

from ..config import NodeConfig
from ..core.raft import RaftCore
from ..core.types import NO_NODE, NodeId, Role
from ..errors import OutcomeUnknown, RaftError, TransferFailed
from ..messaging.peer_messages import TransferReply, Transport
from ..messaging.reach import Reach
from ..runtime.condition import Condition

#: Polling interval while a transfer is in progress. With an event, every role change would have to set it.
POLL_SECONDS = 0.005
#: A requested transfer waits for this many election timeouts: for the successor to catch up, to win, and to be heard.
TRANSFER_TIMEOUTS_MAX = 3

logger = get_logger("raft.leadership")


class Leadership:
    def __init__(
        self,
        config: NodeConfig,
        core: RaftCore,
        condition: Condition,
        transport: Transport,
        reach: Reach,
        wake: Callable[[], None],
        why_no_leader: Callable[[], RaftError],
    ) -> None:
        self._config = config
        self._core = core
        self._condition = condition
        self._transport = transport
        self._reach = reach
        self._wake = wake
        self._why_no_leader = why_no_leader

    def maybe_start(self, to: NodeId) -> bool:
        """Starts a transfer to `to`. Returns False if that is not possible now."""
        self._wake()
        return self._core.transfer_leadership(to, self._core.now_ms)

    async def hand_over(self, within_seconds: float) -> None:
        """Tries to transfer the leadership to the connected voter with the highest match index."""
        core, give_up = self._core, asyncio.get_running_loop().time() + within_seconds
        # A requested transfer may be pending, and may fail.
        await _wait_until(lambda: not core.transfer.to, give_up)
        successors = self._successors()
        if successors and self.maybe_start(successors[0]):
            await _wait_until(lambda: core.state.role is not Role.LEADER, give_up)

    async def transfer(self, to: NodeId) -> tuple[NodeId, NodeId]:
        """Makes `to` the leader. If `to` is `NO_NODE`, the leader chooses its successor. Returns the
        old and the new leader.

        The leader accepts no writes during a transfer, so a failed transfer is not repeated.

        Raises:
            TransferFailed: the leader has rejected the transfer, or the successor has not won in time.
            OutcomeUnknown: the leader has not replied.
            RaftError: there is no leader, or this node is closed.
        """
        core, condition, time = self._core, self._condition, asyncio.get_running_loop().time
        if core.id not in core.configuration.members or not condition.admitted:
            raise TransferFailed(f"{core.id} is not a member of `{self._config.group}`; ask another node")
        await _wait_until(
            lambda: bool(core.state.leader or condition.closed), time() + self._config.leader_wait_ms / 1000
        )
        leader = core.state.leader
        if condition.closed is not None or leader == NO_NODE:
            raise condition.closed or self._why_no_leader()
        try:
            reply = self.start_transfer(to) if leader == core.id else await self._transport.start_transfer(leader, to)
        except (ConnectionError, TimeoutError) as error:
            raise OutcomeUnknown(f"the leader {leader} did not reply; check who leads, and try again") from error
        if reply.refusal:
            raise TransferFailed(reply.refusal)
        if reply.successor == leader:
            return leader, leader
        give_up = time() + TRANSFER_TIMEOUTS_MAX * core.timeouts.max_ms / 1000
        await _wait_until(lambda: core.state.leader not in (NO_NODE, leader) or condition.closed is not None, give_up)
        elected = core.state.leader
        if elected == NO_NODE or condition.closed is not None:
            raise OutcomeUnknown(
                f"the transfer to {reply.successor} has begun, but this node has not seen its result"
            )
        if elected == leader or to not in (NO_NODE, elected):
            raise TransferFailed(
                f"{reply.successor} did not take over in time, and {elected} is the leader; try again"
            )
        return leader, elected

    def start_transfer(self, to: NodeId) -> TransferReply:
        """Starts a requested transfer if this node is the leader."""
        core = self._core
        if core.state.role is not Role.LEADER:
            return TransferReply(refusal=f"{core.id} has just lost the leadership; try again")
        if pending := core.transfer.to:
            is_same = to in (NO_NODE, pending)
            return TransferReply(pending, "" if is_same else f"a transfer to {pending} is in progress; try again")
        if to == core.id:
            return TransferReply(to)
        voters = core.configuration.voters
        if to and to not in voters:
            return TransferReply(
                refusal=f"{to} is not a voter of `{self._config.group}`; choose one of {', '.join(voters)}"
            )
        alive = self.responsive_successors()
        if to and to not in alive:
            return TransferReply(refusal=f"{to} does not respond to the leader {core.id}; choose another node")
        if not alive:
            return TransferReply(refusal=f"no other voter of `{self._config.group}` responds; start or add one")
        successor = to or alive[0]
        self.maybe_start(successor)
        logger.info("leadership transfer requested", group=self._config.group, to=successor)
        return TransferReply(successor)

    def leave_to_another(self, avoided: Container[NodeId]) -> None:
        """Starts a transfer if this node leads, and a voter responds that is not `avoided`."""
        if self._core.state.role is Role.LEADER and not self._core.transfer.to:
            successor = next((each for each in self.responsive_successors() if each not in avoided), NO_NODE)
            if successor and self.maybe_start(successor):
                logger.info("leadership moves to a node with more disk space", group=self._config.group, to=successor)

    def responsive_successors(self) -> list[NodeId]:
        """Returns the voters that reply to this leader, best first. A frozen node stays connected, and a transfer to
        it would block all writes for an election timeout."""
        return [
            peer for peer in self._successors() if (self._reach.silence_ms(peer) or 0) <= self._core.timeouts.max_ms
        ]

    def _successors(self) -> list[NodeId]:
        """Returns the connected voters, best first: by their health, their match index and their last reply."""
        connected, silence_ms = self._reach.connected_peers(), self._reach.silence_ms
        progress, avoided = self._core.progress, self._core.avoided
        voters = [peer for peer in self._core.configuration.voters if peer in connected and peer in progress]
        return sorted(voters, key=lambda peer: (peer in avoided, -progress[peer].match_index, silence_ms(peer)))


async def _wait_until(is_done: Callable[[], bool], give_up: float) -> None:
    """Returns when `is_done`, or at the event loop's time `give_up`."""
    while not is_done() and asyncio.get_running_loop().time() < give_up:  # noqa: ASYNC110 - see POLL_SECONDS
        await asyncio.sleep(POLL_SECONDS)
