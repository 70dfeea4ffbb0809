"""Checks the nodes that a command names, and reports the requests to them that have failed."""

from collections.abc import Iterable, Mapping
from typing import NoReturn

from ..advice import suggest
from ..cluster_view import ClusterView, NodeView
from ..errors import BadUsage, CommandFailed, NoCluster
from ..reports import NodeReport


def check_known(view: ClusterView[NodeView], node_ids: Iterable[str]) -> None:
    """Raises `BadUsage` if a name is not the id of a node."""
    ids = [each.id for each in view.nodes]
    if unknown := [f"`{node}`" for node in node_ids if node not in ids]:
        raise BadUsage(f"There is no node {', '.join(unknown)}. The nodes are {', '.join(ids)}.")


def report_of(view: ClusterView[NodeView], node: str) -> NodeReport:
    """Returns the report of a known node. Raises `NoCluster` if it has not responded."""
    if node in view.away:
        raise NoCluster(f"{node} {view.away[node]}, so nothing was changed. See {suggest('status')}.")
    return view.reports[node]


def raise_failures(failed: Mapping[str, CommandFailed], document: Mapping[str, object]) -> NoReturn:
    """Raises one error for all failed nodes. Its JSON includes the successful results in `document`."""
    by_message: dict[str, list[str]] = {}
    for node, error in failed.items():
        by_message.setdefault(error.message, []).append(node)
    message = " ".join(f"{', '.join(nodes)}: {message}" for message, nodes in by_message.items())
    # An unknown outcome has the highest exit code, and a script must not miss it.
    worst = max(failed.values(), key=lambda error: error.exit_code)
    raise type(worst)(message, {**document, **worst.response, "detail": message})
