"""What the commands ask the nodes of their own cluster, and no others.

Another cluster may listen on our ports: one that was started from another folder. So the node that answers first says
its cluster, and we compare that before we ask or change anything.
"""

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from mufakat_server.common.parsers import join_address
from mufakat_server.services.launcher.access import SILENT, UNTRUSTED, Access, access, call
from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.errors import ClusterError, Conflict
from mufakat_server.services.launcher.probe import NodeReport, ask_health, ask_status, of_cluster
from mufakat_server.services.launcher.topology import Node

#: Statuses after which another node may have a better answer.
ELSEWHERE = frozenset({SILENT, UNTRUSTED, 429, 502, 503, 504})


class Calls:
    """Questions to the nodes of one cluster that runs."""

    def __init__(self, backend: Backend) -> None:
        self._backend = backend
        self.access = access(backend.cluster.settings)

    def address(self, node: Node) -> tuple[str, int]:
        """The address at which the node serves its clients, seen from here."""
        return node.host or self._backend.host, node.client_port

    def told(self, node: Node) -> NodeReport | str:
        """What the node says about itself; else why it says nothing. Raises Conflict if a node of another cluster
        answers there."""
        if self.access.token:
            # A listener gets no token of ours before it has said that it is of this cluster.
            known = ask_health(*self.address(node))
            if isinstance(known, str):
                return known
            self._check(node, *known)
        answer = ask_status(*self.address(node), self.access)
        if isinstance(answer, str):
            return answer
        self._check(node, answer.id, answer.cluster)
        if not self._backend.is_own(node, answer.data_dir):
            raise Conflict(
                f"{join_address(*self.address(node))} is a copy of {node.id} that runs on {answer.data_dir}, and not "
                "the node of this home. End it, or move one of the two with `--port-offset`."
            )
        return answer

    def told_by_all(self, nodes: Sequence[Node]) -> dict[str, NodeReport | str]:
        """What each node says, by its id; for a node of another cluster, a sentence. All are asked at once."""

        def ask(node: Node) -> NodeReport | str:
            try:
                return self.told(node)
            except Conflict as error:
                return str(error)

        with ThreadPoolExecutor(max_workers=len(nodes) or 1) as pool:
            return dict(zip((node.id for node in nodes), pool.map(ask, nodes), strict=True))

    def ask(self, node: Node, path: str, body: Any = None) -> dict[str, Any]:
        """The answer of a node, which has to be one of ours."""
        told = self.told(node)
        if isinstance(told, str):
            raise ClusterError(f"{node.id} {told}. `mufakat status` shows which nodes run.")
        return first_answer([self.address(node)], path, body, access=self.access)

    def _check(self, node: Node, id: str, cluster: str | None) -> None:
        ours = self._backend.cluster.id
        is_ours = cluster == ours or (cluster is None and not self._backend.says_cluster(node))
        if not is_ours or id != node.id:
            raise Conflict(
                f"{join_address(*self.address(node))} is {id or 'a node'} of {of_cluster(cluster)}, and not "
                f"{node.id} of this one ({ours or 'without an id'}). End it, or move this cluster: `mufakat down`, "
                "then `mufakat up --port-offset 1000`."
            )


def first_answer(addresses: Sequence[tuple[str, int]], path: str, body: Any, *, access: Access) -> dict[str, Any]:
    """The answer of the first of these nodes that can give one; a refusal ends the command, in the node's words."""
    status, answer = SILENT, dict[str, Any]()
    for address in addresses:
        status, answer = call(address, path, body, access=access)
        if status not in ELSEWHERE:
            break
    if status == 200 and answer.get("ok") is True:
        return answer
    if status in (SILENT, UNTRUSTED):
        named = ", ".join(join_address(*address) for address in addresses)
        raise ClusterError(f"None of {named or 'its nodes'} answers. `mufakat status` shows which nodes run.")
    raise ClusterError(str(answer.get("detail") or f"A node answered {status}."))
