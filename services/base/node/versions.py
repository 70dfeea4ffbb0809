"""Raises the log version of a Raft group after an upgrade. The log version decides which commands the log may hold.

The leader raises the version automatically once all members support a higher one. So an operator only has to restart
every node with the new release. Version 0 is the log format of the old release `fc3f489`. See `raft.versions` for
the protocol and `services.base.replicated.versions` for the list of versions.
"""

import asyncio
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metric_families import Row
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.raft.core.types import NodeId
from mufakat_server.raft.state_machine import VERSION_0
from mufakat_server.raft.storage.files import Files
from mufakat_server.raft.storage.incarnation import save_initial_version
from mufakat_server.services.base.replicated.envelope import encode_command, join_commands
from mufakat_server.services.base.replicated.machine import RAISED_TOPIC
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.versions import AFTER_VERSION_0, RaiseVersion

#: Interval at which a leader checks whether all members support a higher version. Starting nodes may wait for it.
POLL_S = 0.05

logger = get_logger("services.node.versions")


def attach_versions(node: Replica, version_of: Callable[[NodeId], int | None]) -> None:
    """Gives a Raft node its version information before it starts. `version_of` returns a member's highest version."""
    node.versions.known = node.machine.known
    node.versions.begins = node.machine.begins
    node.versions.in_force = lambda: node.machine.version
    node.versions.reported = version_of
    node.proposals.join = join_commands
    _let_agree(node)

    def log_version(version: int) -> None:
        logger.info("the log has a new version", group=node.group, version=version)

    node.subscribe(RAISED_TOPIC, log_version)


async def begin_version0(node: Replica, directory: Path, files: Files) -> None:
    """Prepares an empty replica to join a group whose log began with version 0. Raises OSError."""
    await asyncio.to_thread(save_initial_version, directory, VERSION_0, files=files)
    node.machine.begin_version0()
    node.versions.begins = VERSION_0


async def raise_versions(node: Replica) -> None:
    """Whenever this node leads, raises the log version to the highest one that all members support. Ends at the
    highest version of this node, because a log's version never falls."""
    while not node.admitted or node.versions.in_force() < node.versions.known:
        maybe_raise(node)
        await asyncio.sleep(POLL_S)
    _let_agree(node)


def maybe_raise(node: Replica) -> bool:
    """Proposes an entry that raises the log version, if that is possible now. Returns True if it did."""
    _let_agree(node)
    version = node.versions.to_raise()
    if version is None or (node.machine.version == VERSION_0 and version < AFTER_VERSION_0):
        return False
    try:
        node.versions.raise_to(version, encode_command(RaiseVersion(version)))
    except ProposalRefused:
        # Ignore the rejection, because the next check tries again.
        return False
    return True


def _let_agree(node: Replica) -> None:
    """Allows Raft configuration entries to contain the read lease duration, once the log version is above 0. At
    version 0, a member may still run the old release, which cannot decode that field."""
    node.core.may_agree = node.machine.version > VERSION_0


def watch_versions(metrics: Metrics, nodes: Mapping[str, Replica]) -> None:
    """Registers a metric for the log version of each group. Each scrape reads the versions from `nodes`."""

    def rows() -> Iterable[Row]:
        return [((group,), node.machine.version) for group, node in nodes.items()]

    metrics.mufakat_log_version.watch(rows)
