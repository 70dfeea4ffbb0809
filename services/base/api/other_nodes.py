"""Finds the addresses of other nodes. A node may host only some of the Raft groups (lock, queue, cache)."""

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.services.base.node.context import NodeContext

from .advertising import site_for
from .errors import refused
from .operation import Operation

if TYPE_CHECKING:
    from mufakat_server.raft.reporting.status import NodeStatus


def members_of(context: NodeContext, statuses: Iterable[NodeStatus]) -> dict[str, str | None]:
    """Returns `{node id: address}` for all members of this node's groups. Uses the configured nodes if no group
    knows its members yet."""
    settings = context.settings
    addresses = {node_id: settings.address_of(node_id) for node_id in settings.cluster}
    members: set[str] = set()
    for each in statuses:
        addresses = {**dict(each.addresses), **addresses}
        members |= {*each.voters, *each.learners}
    return {node_id: addresses.get(node_id) for node_id in sorted(members or settings.cluster)}


def nodes_of(context: NodeContext) -> Mapping[str, str]:
    """Maps the id of each known node, including this one, to the address at which this node reaches it."""
    settings = context.settings
    members = members_of(context, [node.status() for node in context.nodes.values()])
    return {
        settings.node_id: settings.address_of(settings.node_id),
        **{node_id: address for node_id, address in members.items() if address is not None},
        **{node_id: join_address(*address) for node_id, address in settings.site_nodes.items()},
    }


def elsewhere(context: NodeContext, operation: Operation, beginning: str, authority: str) -> ApiError:
    """Returns the 404 error for an operation of a group that this node does not host. Its message starts with
    `beginning`, and names the addresses of that group if they are known. The client has used `authority`."""
    hosted = ", ".join(f"`{group}`" for group in context.settings.groups)
    addresses = site_for(context.settings, authority).get(operation.group, ())
    where = f"use {', '.join(addresses)}" if addresses else f"use a node of `{operation.group}`"
    facts = {"addresses": list(addresses)} if addresses else {}
    return refused(
        "no_such_route",
        f"{beginning} of the group `{operation.group}`, and this node hosts {hosted}; {where}.",
        operation=operation.name,
        group=operation.group,
        groups=list(context.settings.groups),
        **facts,
    )
