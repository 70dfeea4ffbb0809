"""Removes the waiting lock requests of nodes that have stopped or are unreachable.

The clients of a stopped node have lost their connections, so their requests must not get a lock. When a node
starts, it removes the requests of its own earlier boots (runs of its process). While a node is down, the leader
removes that node's requests after `waiter_gone_ms` without contact. If the node was only partitioned, it later
proposes the requests again (`services.lock.local.waiting`). The owners keep their places for a short time.
"""

import asyncio
from collections.abc import Container
from contextlib import suppress

from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ..replicated.commands import DropWaiters
from ..replicated.machine import LockMachine
from .waiting import KEEP_PLACE_MS

#: Interval at which the leader checks for silent nodes while requests are waiting.
LOOK_S = 0.5
#: Pause between retries while no leader is reachable.
RETRY_S = 0.5


async def drop_absent_waiters(context: NodeContext, node: Replica[LockMachine]) -> None:
    """Removes waiting requests: first from this node's earlier boots, then from absent nodes. Runs forever."""

    def has_late_waiters() -> bool:
        """A request of an earlier boot can be delayed in the network, and reach the leader after the removal."""
        return any(name == context.node_id and boot != context.boot for name, boot in node.machine.inner.boots)

    drop_earlier_boots = DropWaiters(context.node_id, context.boot, KEEP_PLACE_MS)
    await _drop_own(node, drop_earlier_boots)
    while True:
        if node.leads and node.machine.inner.boots:
            await asyncio.sleep(LOOK_S)
        else:
            await node.wait_until(lambda: node.machine.inner.boots and (node.leads or has_late_waiters()))
        if has_late_waiters():
            await _drop_own(node, drop_earlier_boots)
        for absent in absent_nodes(node, context.settings.waiter_gone_ms, context.host_state.verdict.stuck):
            # Ignore a failure. The next check tries again, unless the node is reachable by then.
            with suppress(RaftError):
                await _drop(node, DropWaiters(absent, keep_ms=KEEP_PLACE_MS))


def absent_nodes(node: Replica[LockMachine], gone_ms: int, stuck: Container[str] = ()) -> list[str]:
    """Returns the other nodes that have waiting requests and are absent. A node is absent if it is not a member,
    is `stuck`, or has been silent for `gone_ms`. Only the leader knows this, so other nodes return an empty list."""
    if not node.leads:
        return []
    waited_at = sorted({name for name, _ in node.machine.inner.boots} - {node.id})
    silences = ((name, node.silence_ms(name)) for name in waited_at)
    return [name for name, silence_ms in silences if silence_ms is None or silence_ms >= gone_ms or name in stuck]


async def _drop_own(node: Replica[LockMachine], command: DropWaiters) -> None:
    """Retries the command until it succeeds. Applying it twice is harmless: it keeps this boot's requests."""
    while True:
        try:
            return await _drop(node, command)
        except RaftError:
            await asyncio.sleep(RETRY_S)


async def _drop(node: Replica[LockMachine], command: DropWaiters) -> None:
    """Proposes the command repeatedly until no matching request is left. Raises `RaftError`."""
    while (await propose(node, command))["more"]:
        pass
