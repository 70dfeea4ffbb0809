"""The versions of the logs of this node's groups: telling raft what is known, and raising what all members know.

The rule of the file: raising is the leader's, and happens by itself. Who upgrades a cluster has nothing to do but to
start every node with the new release. `raft.versions` has the reasons, `services.replicated.versions` the numbers.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from mufakat_server.common.logs import get_logger
from mufakat_server.common.metric_families import Row
from mufakat_server.common.metrics import Metrics
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.types import NodeId
from mufakat_server.raft.node import RaftNode
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.raft.storage.files import Files
from mufakat_server.raft.storage.incarnation import keep_beginning
from mufakat_server.services.replicated.envelope import encode_command, join_commands
from mufakat_server.services.replicated.machine import RAISED_TOPIC, machine_of
from mufakat_server.services.replicated.versions import AFTER_VERSION_0, RaiseVersion

#: How often a leader looks whether all members know more by now.
LOOK_S = 0.5
#: The same while the group's version is below this node's. Nodes that have just started wait for the new version.
LOOK_WHILE_LOWER_S = 0.05

logger = get_logger("services.node.versions")


def attach_versions(node: RaftNode, said: Callable[[NodeId], int | None]) -> None:
    """Before a node starts: tell it what this release knows, what is in force, and what its members say."""
    node.versions.known = machine_of(node).known
    node.versions.begins = machine_of(node).begins
    node.versions.in_force = lambda: machine_of(node).version
    node.versions.said = said
    node.proposals.join = join_commands
    _let_agree(node)

    def tell(version: int) -> None:
        logger.info("the log has a new version", group=node.group, version=version)

    node.subscribe(RAISED_TOPIC, tell)


async def begin_version0(node: RaftNode, directory: Path, files: Files) -> None:
    """The group that this empty replica joins has a log that began with version 0. Raises OSError."""
    await asyncio.to_thread(keep_beginning, directory, VERSION_0, files=files)
    machine_of(node).begin_version0()
    node.versions.begins = VERSION_0


async def keep_raised(node: RaftNode) -> None:
    """Runs as long as the node does: where it leads, raise the group's version to what all members know."""
    while True:
        maybe_raise(node)
        await asyncio.sleep(LOOK_S if node.versions.in_force() == node.versions.known else LOOK_WHILE_LOWER_S)


def maybe_raise(node: RaftNode) -> bool:
    """One look. Whether there is an entry on its way now that raises the version."""
    _let_agree(node)
    version = node.versions.to_raise()
    if version is None or (machine_of(node).version == VERSION_0 and version < AFTER_VERSION_0):
        return False
    try:
        node.versions.raise_to(version, encode_command(RaiseVersion(version)))
    except ProposalRefused:
        # The next look finds a leader that takes it.
        return False
    return True


def _let_agree(node: RaftNode) -> None:
    """As long as a member may be of `fc3f489`, the log gets no configuration that this cannot read."""
    node.core.may_agree = machine_of(node).version > VERSION_0


def watch_versions(metrics: Metrics, nodes: Mapping[str, RaftNode]) -> None:
    """Let a scrape read the versions of the groups that `nodes` then holds."""

    def rows() -> Iterable[Row]:
        return [((group,), machine_of(node).version) for group, node in nodes.items()]

    metrics.mufakat_log_version.watch(rows)
