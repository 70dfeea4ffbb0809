"""Finishes the running sweeps, even if their clients or their nodes are gone."""

from contextlib import suppress

from mufakat_server.raft.errors import RaftError
from mufakat_server.services.base.replicated.envelope import propose
from mufakat_server.services.base.replicated.replica import Replica

from ...replica import features_of
from ...replicated.machine import QueueMachine
from ...replicated.sweeps.commands import ContinueSweep


async def finish_sweeps(node: Replica[QueueMachine]) -> None:
    """Proposes a step of each running sweep in turn while this node is the leader. Runs until the node stops."""
    while True:
        with suppress(RaftError):
            while node.leads and (running := [*features_of(node).sweeps.running]):
                for sweep_id in running:
                    await propose(node, ContinueSweep(sweep_id))
        await node.wait_until(lambda: node.leads and features_of(node).sweeps.running)
