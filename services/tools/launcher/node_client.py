"""The launcher's client for one node, which may belong to the cluster of `mufakat up` or to any other.

A cluster that was started from another folder may listen on the same ports as the local one. So a client from
`Backend.client` checks the node id and the cluster id in `fetch_status` and `ask`, before it sends a token. Other
requests may go only to a node that has just passed this check.
"""

from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from msgspec import ValidationError, convert

from mufakat_cli.reports import NodeReport
from mufakat_server.common.settings.parsers import Address, join_address

from .access import NO_RESPONSE, PUBLIC, TLS_FAILED, Access, call
from .errors import AccessDenied, ClusterError, Conflict

#: A node that does not respond within this time counts as unreachable.
PROBE_TIMEOUT_SECONDS = 2.0
#: The same for nodes that are known to be starting or ready. On an overloaded host, they need seconds to respond.
SLOW_PROBE_TIMEOUT_SECONDS = 20.0

#: If a node responds with one of these statuses, the request is retried on the next node.
RETRY_STATUSES = frozenset({NO_RESPONSE, TLS_FAILED, 429, 502, 503, 504})


class Denial(str):
    """The error text for a node that responds, but rejects the command's token or its TLS settings."""


@dataclass(frozen=True, slots=True)
class NodeClient:
    address: Address
    access: Access = PUBLIC
    probe_seconds: float = PROBE_TIMEOUT_SECONDS
    #: The expected node, and a function that raises Conflict for any other. It receives the reported node id, cluster
    #: id and data directory. An address that the user gave has neither.
    node_id: str = ""
    check_identity: Callable[[str, str | None, str | None], None] | None = None

    def __str__(self) -> str:
        return join_address(*self.address)

    def probe(self, path: str) -> tuple[int, dict[str, Any]]:
        """Requests a public route, such as `/readyz`. Uses neither the token nor TLS."""
        return call(self.address, path, timeout_seconds=self.probe_seconds)

    def fetch_identity(self) -> tuple[str, str | None] | str:
        """Returns the node id and the cluster id, or an error text."""
        status, answer = self.probe("/health")
        if status == NO_RESPONSE:
            return "does not answer"
        if status != 200 or not answer:
            return f"returns {status} for /health: it is another program, or another version of mufakat"
        return str(answer.get("id", "")), answer.get("cluster") or None

    def fetch_status(self) -> NodeReport | str:
        """Returns the node's `/status`, or an error text. Raises Conflict if an unexpected node responds."""
        if self.check_identity and self.access.token:
            # Do not send the token until the server has reported our cluster id.
            identity = self.fetch_identity()
            if isinstance(identity, str):
                return identity
            self.check_identity(*identity, None)
        status, answer = call(self.address, "/status", access=self.access, timeout_seconds=self.probe_seconds)
        if status == NO_RESPONSE:
            return "does not answer"
        if status == TLS_FAILED:
            return Denial(f"runs, but {answer['detail']}")
        # This request has no parameters, so a node can only object to its scheme.
        if answer.get("reason") == "bad_request":
            return Denial("requires TLS: use https://, and set MUFAKAT_TLS_CA for a private CA")
        if status in (401, 403) and not self.access.token:
            return Denial("needs an admin token: set MUFAKAT_TOKEN")
        if status in (401, 403):
            return Denial("rejects the admin token of this cluster")
        if status != 200 or "groups" not in answer:
            return f"returns {status} for /status: it is another program, or another version of mufakat"
        try:
            report = convert(answer, NodeReport)
        except ValidationError:
            return "sends an unreadable /status response: it runs another version of mufakat"
        if self.check_identity:
            self.check_identity(report.id, report.cluster, report.data_dir)
        return report

    def ask(self, path: str, body: Any = None, *, accepted: str = "") -> dict[str, Any]:
        """Checks the identity of a local node, and then works like `first_response`."""
        if self.check_identity and isinstance(problem := self.fetch_status(), str):
            raise ClusterError(f"{self.node_id} {problem}. `mufakat status` shows which nodes are running.")
        return first_response([self], path, body, accepted=accepted)


def fetch_statuses[Key](clients: Mapping[Key, NodeClient]) -> dict[Key, NodeReport | str]:
    """Queries the nodes concurrently. Returns the status of each, or an error text."""

    def fetch(client: NodeClient) -> NodeReport | str:
        try:
            return client.fetch_status()
        except Conflict as error:
            return str(error)

    with ThreadPoolExecutor(max_workers=len(clients) or 1) as pool:
        return dict(zip(clients, pool.map(fetch, clients.values()), strict=True))


def first_response(
    clients: Sequence[NodeClient], path: str, body: Any = None, *, accepted: str = ""
) -> dict[str, Any]:
    """Tries the nodes in order and returns the first successful response. Raises ClusterError on failure.

    This function checks no identity, so pass a local node only if it has just reported its status.

    Args:
        accepted: a response with this `reason` also counts as successful.
    """
    status, answer = NO_RESPONSE, dict[str, Any]()
    tls_failure = ""
    for client in clients:
        status, answer = call(client.address, path, body, access=client.access)
        if status == TLS_FAILED:
            tls_failure = f"{client} runs, but {answer['detail']}."
        if status not in RETRY_STATUSES:
            break
    if status == 200 and (answer.get("ok") is True or answer.get("reason") == accepted):
        return answer
    if status in (NO_RESPONSE, TLS_FAILED):
        named = ", ".join(map(str, clients))
        silence = f"None of {named or 'its nodes'} responds. `mufakat status` shows the running nodes."
        raise ClusterError(tls_failure or silence)
    kind = AccessDenied if status in (401, 403) else ClusterError
    raise kind(str(answer.get("detail") or f"A node returned status {status}. Its log may show why."))


def of_cluster(id: str | None) -> str:
    return f"the cluster {id}" if id else "a cluster without an id"
