"""Checks the nodes that a command names, and sends each of them an admin request.

The library client cannot do this, because it chooses a node itself and retries on another one.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from contextlib import asynccontextmanager
from typing import NamedTuple, NoReturn

from mufakat._connection.link import NodeLost

from ..advice import suggest
from ..connection import Cluster
from ..errors import BadUsage, CommandFailed, NoCluster, UnknownOutcome
from ..reports import NodeReport
from ..site import NodeResponses, NoResponse, Site, reports_of

#: Timeout of a request. It covers a transfer on a busy host. The stream detects a frozen node sooner.
REQUEST_SECONDS = 20.0

_ERRORS_BY_STATUS = {400: BadUsage, 503: NoCluster, 504: UnknownOutcome}


class Outcomes(NamedTuple):
    """The results of one request to several nodes, by node id."""

    done: dict[str, Mapping[str, object]]
    failed: dict[str, CommandFailed]


class Nodes:
    """All nodes of a cluster, with the status that they reported when the command began."""

    def __init__(self, site: Site, status: NodeResponses) -> None:
        self._site = site
        self.status = status
        self.reports = reports_of(status)
        #: Why a node has no report, by node id.
        self.away = {node: each.why for node, each in status.items() if isinstance(each, NoResponse)}

    def check_known(self, node_ids: Iterable[str]) -> None:
        """Raises `BadUsage` if a name is not the id of a node."""
        if unknown := [f"`{node}`" for node in node_ids if node not in self.status]:
            raise BadUsage(f"There is no node {', '.join(unknown)}. The nodes are {', '.join(self.status)}.")

    def report_of(self, node: str) -> NodeReport:
        """Returns the report of a known node. Raises `NoCluster` if it has not responded."""
        if node in self.away:
            raise NoCluster(f"{node} {self.away[node]}, so nothing was changed. See {suggest('status')}.")
        return self.reports[node]

    def check_release(self, node: str) -> None:
        """Raises `CommandFailed` if the node's release lacks the operations of these commands."""
        report = self.report_of(node)
        # The field came with the same release as the operations.
        if report.partitions_allowed is None:
            raise CommandFailed(f"{node} runs the release {report.version}, which lacks this command. Upgrade it.")

    async def ask(self, node: str, operation: str, body: Mapping[str, object]) -> Mapping[str, object]:
        """Returns the response of a node that has a report. Raises `CommandFailed` unless it is a success."""
        try:
            status, response = await self._site.ask_one(node, operation, body, REQUEST_SECONDS)
        except NodeLost:
            lost = f"The node stopped responding, so the outcome is unknown. See {suggest('status')}."
            raise UnknownOutcome(lost) from None
        if status != 200:
            raise _ERRORS_BY_STATUS.get(status, CommandFailed)(str(response["detail"]), response)
        return response

    async def ask_each(self, node_ids: Sequence[str], operation: str, body: Mapping[str, object]) -> Outcomes:
        """Asks the nodes concurrently. A failure at one node does not stop the others."""
        asked = (self.ask(node, operation, body) for node in node_ids)
        outcomes = Outcomes({}, {})
        for node, result in zip(node_ids, await asyncio.gather(*asked, return_exceptions=True), strict=True):
            if isinstance(result, CommandFailed):
                outcomes.failed[node] = result
            elif isinstance(result, BaseException):
                raise result
            else:
                outcomes.done[node] = result
        return outcomes


@asynccontextmanager
async def nodes_of(cluster: Cluster) -> AsyncIterator[Nodes]:
    """Connects to all nodes. This needs no leader. Raises the errors of `Site.ask_all`."""
    async with Site(cluster.connection_info) as site:
        (status,) = await site.ask_all("node.status")
        yield Nodes(site, status)


def raise_failures(failed: Mapping[str, CommandFailed], document: Mapping[str, object]) -> NoReturn:
    """Raises one error for all failed nodes. Its JSON includes `document`, which tells what has succeeded."""
    by_message: dict[str, list[str]] = {}
    for node, error in failed.items():
        by_message.setdefault(error.message, []).append(node)
    message = " ".join(f"{', '.join(nodes)}: {message}" for message, nodes in by_message.items())
    # An unknown outcome has the highest exit code, and a script must not miss it.
    worst = max(failed.values(), key=lambda error: error.exit_code)
    raise type(worst)(message, {**document, **worst.response, "detail": message})
