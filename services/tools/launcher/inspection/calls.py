"""Sends requests to the nodes of the local cluster, after verifying their identity.

A cluster that was started from another folder may listen on the same ports. The node id and cluster id in a node's
response are therefore checked before the node receives a token or a command.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from mufakat_cli.reports import NodeReport
from mufakat_server.common.settings.parsers import join_address

from ..access import NO_RESPONSE, UNTRUSTED, Access, access, call
from ..backends.backend import Backend
from ..errors import ClusterError, Conflict
from ..probe import PROBE_TIMEOUT_SECONDS, ask_health, ask_status, of_cluster
from ..topology import Node

#: If a node responds with one of these statuses, the request is retried on the next node.
RETRY_STATUSES = frozenset({NO_RESPONSE, UNTRUSTED, 429, 502, 503, 504})


class Calls:
    """An HTTP client for the nodes of one running cluster."""

    def __init__(self, backend: Backend, probe_seconds: float = PROBE_TIMEOUT_SECONDS) -> None:
        self._probe_seconds = probe_seconds
        self._backend = backend
        self.access = access(backend.cluster.settings)

    def address(self, node: Node) -> tuple[str, int]:
        """Returns the node's client address as seen from this host."""
        return node.host or self._backend.host, node.client_port

    def fetch_status(self, node: Node) -> NodeReport | str:
        """Returns the node's status or an error text. Raises Conflict if a different node responds."""
        if self.access.token:
            # Do not send the token until the server has reported our cluster id.
            health = ask_health(*self.address(node), self._probe_seconds)
            if isinstance(health, str):
                return health
            self._check(node, *health)
        report = ask_status(*self.address(node), self.access, self._probe_seconds)
        if isinstance(report, str):
            return report
        self._check(node, report.id, report.cluster)
        if not self._backend.is_own(node, report.data_dir):
            raise Conflict(
                f"{join_address(*self.address(node))} is a copy of {node.id} that uses {report.data_dir}. It does "
                "not belong to this MUFAKAT_HOME. Stop it, or move one of the two clusters with `--port-offset`."
            )
        return report

    def fetch_statuses(self, nodes: Sequence[Node]) -> dict[str, NodeReport | str]:
        """Queries the nodes concurrently. Returns the status or an error text for each node id."""

        def ask(node: Node) -> NodeReport | str:
            try:
                return self.fetch_status(node)
            except Conflict as error:
                return str(error)

        with ThreadPoolExecutor(max_workers=len(nodes) or 1) as pool:
            return dict(zip((node.id for node in nodes), pool.map(ask, nodes), strict=True))

    def ask(self, node: Node, path: str, body: Any = None) -> dict[str, Any]:
        """Verifies the node's identity, sends the request and returns the response body."""
        report = self.fetch_status(node)
        if isinstance(report, str):
            raise ClusterError(f"{node.id} {report}. `mufakat status` shows which nodes are running.")
        return first_response([self.address(node)], path, body, access=self.access)

    def _check(self, node: Node, id: str, cluster: str | None) -> None:
        ours = self._backend.cluster.id
        is_ours = cluster == ours or (cluster is None and not self._backend.reports_cluster_id(node))
        if not is_ours or id != node.id:
            raise Conflict(
                f"{join_address(*self.address(node))} is {id or 'a node'} of {of_cluster(cluster)}, not {node.id} of "
                f"this cluster ({ours or 'without an id'}). Stop it, or move this cluster: "
                f"{self._backend.moving_advice()}."
            )


def first_response(addresses: Sequence[tuple[str, int]], path: str, body: Any, *, access: Access) -> dict[str, Any]:
    """Tries the addresses in order and returns the first successful response. Raises ClusterError on failure."""
    status, answer = NO_RESPONSE, dict[str, Any]()
    for address in addresses:
        status, answer = call(address, path, body, access=access)
        if status not in RETRY_STATUSES:
            break
    if status == 200 and answer.get("ok") is True:
        return answer
    if status in (NO_RESPONSE, UNTRUSTED):
        named = ", ".join(join_address(*address) for address in addresses)
        raise ClusterError(f"None of {named or 'its nodes'} responds. `mufakat status` shows the running nodes.")
    raise ClusterError(str(answer.get("detail") or f"A node returned status {status}. Its log may show why."))
