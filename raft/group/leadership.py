"""Moves the leadership of a group to another voter (thesis 3.10). `raft.core.transfer` has the protocol.

`hand_over` is for a leader that stops or leaves the group. `transfer` is for an operator, and works on any member.
`leave_to_another` is for a leader that lacks disk space. `watch_availability` reports that this node cannot follow
the log.
"""

import asyncio
from collections.abc import Callable, Container

from mufakat_server.common.telemetry.logs import get_logger

from ..core.types import NO_NODE, NodeId, Role
from ..errors import OutcomeUnknown, TransferFailed
from ..hooks import LEADERLESS_SECONDS, UNAVAILABLE_TOPIC
from ..messaging.peer_messages import TransferReply, Transport
from ..node_view import NodeView

#: Polling interval while a transfer is in progress. With an event, every role change would have to set it.
POLL_SECONDS = 0.005
#: A requested transfer waits for this many election timeouts: for the successor to catch up, to win, and to be heard.
TRANSFER_TIMEOUTS_MAX = 3
LEADERLESS_POLL_SECONDS = 0.5

logger = get_logger("raft.leadership")


async def hand_over(node: NodeView, within_seconds: float) -> None:
    """Tries to transfer the leadership to the connected voter with the highest match index."""
    core, give_up = node.core, asyncio.get_running_loop().time() + within_seconds
    # A requested transfer may be pending, and may fail.
    await _wait_until(lambda: not core.transfer.to, give_up)
    successors = _successors(node)
    if successors and node.transfer_leadership(successors[0]):
        await _wait_until(lambda: core.state.role is not Role.LEADER, give_up)


async def transfer(node: NodeView, transport: Transport, to: NodeId) -> tuple[NodeId, NodeId]:
    """Makes `to` the leader. If `to` is `NO_NODE`, the leader chooses its successor. Returns the old and new leader.

    The leader accepts no writes during a transfer, so a failed transfer is not repeated.

    Raises:
        TransferFailed: the leader has rejected the transfer, or the successor has not won in time.
        OutcomeUnknown: the leader has not replied.
        RaftError: there is no leader, or this node is closed.
    """
    core, time = node.core, asyncio.get_running_loop().time
    if node.id not in core.configuration.members or not node.admitted:
        raise TransferFailed(f"{node.id} is not a member of `{node.group}`; ask another node")
    await _wait_until(lambda: bool(core.state.leader or node.closed), time() + node.config.leader_wait_ms / 1000)
    leader = core.state.leader
    if node.closed is not None or leader == NO_NODE:
        raise node.closed or node.why_no_leader()
    try:
        reply = start_transfer(node, to) if leader == node.id else await transport.start_transfer(leader, to)
    except (ConnectionError, TimeoutError) as error:
        raise OutcomeUnknown(
            f"the leader {leader} did not reply; it is unreachable, or its release is too old for this request"
        ) from error
    if reply.refusal:
        raise TransferFailed(reply.refusal)
    if reply.successor == leader:
        return leader, leader
    give_up = time() + TRANSFER_TIMEOUTS_MAX * core.timeouts.max_ms / 1000
    await _wait_until(lambda: core.state.leader not in (NO_NODE, leader) or node.closed is not None, give_up)
    elected = core.state.leader
    if elected == NO_NODE or node.closed is not None:
        raise OutcomeUnknown(f"the transfer to {reply.successor} has begun, but this node has not seen its result")
    if elected == leader or to not in (NO_NODE, elected):
        raise TransferFailed(f"{reply.successor} did not take over in time, and {elected} is the leader; try again")
    return leader, elected


def start_transfer(node: NodeView, to: NodeId) -> TransferReply:
    """Starts a requested transfer if this node is the leader."""
    core = node.core
    if core.state.role is not Role.LEADER:
        return TransferReply(refusal=f"{node.id} has just lost the leadership; try again")
    if pending := core.transfer.to:
        is_same = to in (NO_NODE, pending)
        return TransferReply(pending, "" if is_same else f"a transfer to {pending} is in progress; try again")
    if to == node.id:
        return TransferReply(to)
    voters = core.configuration.voters
    if to and to not in voters:
        return TransferReply(refusal=f"{to} is not a voter of `{node.group}`; choose one of {', '.join(voters)}")
    alive = responsive_successors(node)
    if to and to not in alive:
        return TransferReply(refusal=f"{to} does not respond to the leader {node.id}; choose another node")
    if not alive:
        return TransferReply(refusal=f"no other voter of `{node.group}` responds; start or add one")
    successor = to or alive[0]
    node.transfer_leadership(successor)
    logger.info("leadership transfer requested", group=node.group, to=successor)
    return TransferReply(successor)


def leave_to_another(node: NodeView, avoided: Container[NodeId]) -> None:
    """Starts a transfer if this node leads, and a voter responds that is not `avoided`."""
    if node.core.state.role is Role.LEADER and not node.core.transfer.to:
        successor = next((each for each in responsive_successors(node) if each not in avoided), NO_NODE)
        if successor and node.transfer_leadership(successor):
            logger.info("leadership moves to a node with more disk space", group=node.group, to=successor)


def responsive_successors(node: NodeView) -> list[NodeId]:
    """Returns the voters that reply to this leader, best first. A frozen node stays connected, and a transfer to it
    would block all writes for an election timeout."""
    return [peer for peer in _successors(node) if (node.silence_ms(peer) or 0) <= node.core.timeouts.max_ms]


def _successors(node: NodeView) -> list[NodeId]:
    """Returns the connected voters, by their health, their match index and their last reply. The best is first."""
    connected, progress, avoided = node.connected_peers(), node.core.progress, node.core.avoided
    voters = [peer for peer in node.core.configuration.voters if peer in connected and peer in progress]
    return sorted(voters, key=lambda peer: (peer in avoided, -progress[peer].match_index, node.silence_ms(peer)))


async def _wait_until(is_done: Callable[[], bool], give_up: float) -> None:
    """Returns when `is_done`, or at the event loop's time `give_up`."""
    while not is_done() and asyncio.get_running_loop().time() < give_up:  # noqa: ASYNC110 - see POLL_SECONDS
        await asyncio.sleep(POLL_SECONDS)


async def watch_availability(node: NodeView) -> None:
    """Background task that announces `UNAVAILABLE_TOPIC`."""
    state, without_s = node.core.state, 0.0
    while True:
        if state.leader != NO_NODE:
            await node.pulse.wait_until(lambda: state.leader == NO_NODE or node.stuck_reason)
        if node.stuck_reason:
            node.applier.announce(UNAVAILABLE_TOPIC, node.why_no_writes())
        await asyncio.sleep(LEADERLESS_POLL_SECONDS)
        without_s = 0.0 if state.leader != NO_NODE else without_s + LEADERLESS_POLL_SECONDS
        # An election takes longer on a busy host.
        if without_s and without_s >= LEADERLESS_SECONDS * (node.core.timeouts.factor if node.has_majority() else 1):
            without_s = 0.0
            node.applier.announce(UNAVAILABLE_TOPIC, node.why_no_leader())
