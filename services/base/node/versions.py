"""Raises the log version of a Raft group after an upgrade. The log version decides which commands the log may hold.

The leader raises the version automatically once all members support a higher one. So an operator only has to restart
every node with the new release. See `raft.group.versions` for the protocol and
`services.base.replicated.versions` for the list of versions.
"""

import asyncio
from collections.abc import Iterable, Mapping
from contextlib import suppress

from mufakat_server.common.telemetry.logs import get_logger
from mufakat_server.common.telemetry.metric_families import Row
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.raft.administration import Administration
from mufakat_server.raft.core.errors import ProposalRefused
from mufakat_server.services.base.replicated.envelope import encode_command
from mufakat_server.services.base.replicated.machine import RAISED_TOPIC
from mufakat_server.services.base.replicated.replica import Replica
from mufakat_server.services.base.replicated.versions import RaiseVersion

#: Interval at which a leader checks whether all members support a higher version. Starting nodes may wait for it.
POLL_S = 0.05

logger = get_logger("services.node.versions")


def log_versions(node: Replica) -> None:
    """Logs each new log version of the node's group."""

    def log_version(version: int) -> None:
        logger.info("the log has a new version", group=node.group, version=version)

    node.subscribe(RAISED_TOPIC, log_version)


async def raise_versions(node: Replica, admin: Administration) -> None:
    """Whenever this node leads, raises the log version to the highest one that all members support. Ends at the
    highest version of this node, because a log's version never falls."""
    while node.machine.version < node.machine.known or not node.status().admitted:
        if (version := admin.version_to_raise()) is not None:
            # The next check tries again.
            with suppress(ProposalRefused):
                admin.raise_version(version, encode_command(RaiseVersion(version)))
        await asyncio.sleep(POLL_S)


def watch_versions(metrics: Metrics, nodes: Mapping[str, Replica]) -> None:
    """Registers the metrics for each group's log version and floor. Each scrape reads the versions from `nodes`."""

    def rows() -> Iterable[Row]:
        return [((group,), node.machine.version) for group, node in nodes.items()]

    metrics.mufakat_log_version.watch(rows)
    metrics.mufakat_log_version_needed.watch(lambda: [((name,), node.machine.floor) for name, node in nodes.items()])
