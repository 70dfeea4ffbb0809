"""Implements `member list`, `member add`, `member remove` and `scale`.

A node is "managed" if commands such as `mufakat down` can stop it. Without an address, `member add` starts a managed
node on this host. With an address, it adds a manually started node, which becomes managed if it runs on this host.
"""

import itertools
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from mufakat_server.common.settings.parsers import join_address, parse_node_id

from ..access import LOOPBACK_HOSTS, address_of
from ..backends.backend import Backend
from ..errors import ClusterError, Conflict, UsageError, as_usage_error
from ..inspection.local_view import LocalNode, cluster_view_of
from ..inspection.waiting import poll, wait_for_shutdown, wait_live, wait_votes
from ..node_client import NodeClient, first_response, of_cluster
from ..printing import echo, table
from ..processes import is_port_free
from ..redis_ports import redis_port
from ..resolver import reach, survey
from ..topology import PORT_MAX, Node
from .up_and_down import LauncherContext

#: Time that a manually started node may take to learn the cluster id from its leader.
LEARN_SECONDS_MAX = 5.0

#: Maximum group size for `scale`. Each extra node adds work to every write, and nine already tolerate four failures.
NODES_MAX = 9

HEADINGS = ("GROUP", "MEMBER", "ADDRESS", "ROLE", "LEADER")


@dataclass(frozen=True, slots=True)
class Target:
    """The cluster and the group that a membership command is meant for."""

    #: None selects all groups of the nodes.
    group: str | None = None
    #: The result of `remote_of`, which is empty for the local cluster.
    remote: Sequence[NodeClient] = ()
    #: True if `--node` named these nodes. That option selects the groups of the first one.
    is_named: bool = False


def list_members(context: LauncherContext, target: Target) -> str:
    """Returns a table with the members of each group."""
    rows: list[tuple[str, ...]] = []
    path = "/admin/members" + (f"?group={target.group}" if target.group else "")
    for clients in _recipients(context, target):
        for name, group in first_response(clients, path)["groups"].items():
            for member in group["members"]:
                leads = "leader" if member["id"] == group["leader"] else ""
                rows.append((name, member["id"], member["address"] or "-", member["role"], leads))
    return table(HEADINGS, rows)


def add_member(context: LauncherContext, target: Target, node_id: str, address: str) -> None:
    """Adds a server, which is a learner until it has caught up. Without an address, starts it on this host."""
    with as_usage_error(ValueError):
        parse_node_id(node_id)
    if address:
        identity = NodeClient(address_of(address)).fetch_identity()
        if not isinstance(identity, str) and identity[0] != node_id:
            echo(f"Note: {identity[0]} of {of_cluster(identity[1])} responds at {address} instead of {node_id}.")
    if not target.remote:
        _check_hosts_group(context, target, node_id)
    if not address:
        if target.remote:
            raise UsageError(f"Specify the address of {node_id}: `mufakat member add {node_id} HOST:PORT`.")
        address = _start_locally(context, target, node_id)
    if _change(context, target, node_id, "add", address=join_address(*address_of(address))):
        echo(f"{node_id} was added as a learner. It becomes a voter when it has caught up.")
    else:
        echo(f"{node_id} is already a member, at {address}.")
    if not target.remote:
        _adopt(context, node_id)


def remove_member(context: LauncherContext, target: Target, node_id: str) -> None:
    """Removes a server, and stops it if `add_member` started it."""
    with as_usage_error(ValueError):
        parse_node_id(node_id)
    # An earlier, interrupted command may have removed the member already. Then only its process must be stopped.
    if not target.remote and _stop_added(context, node_id):
        return
    _change(context, target, node_id, "remove")
    if not target.remote and _stop_added(context, node_id):
        return
    if target.group:
        echo(f"{node_id} was removed from `{target.group}`. Stop it, unless you still need it.")
    else:
        echo(f"{node_id} was removed. Stop it, unless you add it again.")


def scale(context: LauncherContext, group: str, count: int) -> None:
    """Adds nodes, or removes added nodes, one at a time until the group has `count` voters.

    An interrupted call can be repeated. A new node starts as a learner, so commits do not wait while it catches up.
    """
    backend = context.require_backend()
    least = sum(node.id not in backend.topology.added for node in backend.topology.members(group))
    if not least <= count <= NODES_MAX:
        raise UsageError(
            f"The group {group} can have {least} to {NODES_MAX} nodes, not {count}. (`mufakat member remove` also "
            "removes one of the initial nodes.)"
        )
    # If all nodes host the same groups, a new node joins all of them. Otherwise it joins only `group`.
    is_separated = len({node.groups for node in backend.topology.nodes}) > 1
    target = Target(group=group if is_separated else None)
    groups = [group] if is_separated else backend.topology.groups()
    for member in cluster_view_of(backend, group).nodes:
        # Clean up after an interrupted command: remove each added node that is not a member of all `groups`.
        if member.id not in backend.topology.added or _stop_added(context, member.id):
            continue
        if len({member.memberships.get(each, "none") != "none" for each in groups}) > 1:
            remove_member(context, target, member.id)
    backend = context.require_backend()
    while len(ids := _member_ids(backend, group, count)) != count:
        if len(ids) < count:
            node_id = _free_id(backend, group)
            add_member(context, target, node_id, "")
            backend = context.require_backend()
            wait_votes(backend, node_id, groups, timeout_seconds=context.timeout_seconds)
        else:
            added = [node_id for node_id in ids if node_id in backend.topology.added]
            if not added:
                raise ClusterError(
                    f"The group {group} has {len(ids)} nodes, but `scale` removes only nodes that were added on this "
                    "host. Find the others with `mufakat member list`, and remove them with `mufakat member remove`."
                )
            remove_member(context, target, added[-1])
            backend = context.require_backend()
    for node_id in ids:
        wait_votes(backend, node_id, groups, timeout_seconds=context.timeout_seconds)
    echo(f"The group {group} has {count} nodes: {', '.join(ids)}.")


def _member_ids(backend: Backend, group: str, count: int) -> list[str]:
    """Returns the ids of the group's members. Raises ClusterError if their number cannot change to `count`."""
    view = cluster_view_of(backend, group)
    ids = [member.id for member in view.members(group)]
    # Check this before a new node starts, because that node would keep running without joining the group.
    if len(ids) != count and not view.has_majority(group):
        raise ClusterError(f"The group {group} needs a majority to change its size. {' '.join(view.absences(group))}")
    return ids


def _free_id(backend: Backend, group: str) -> str:
    """Returns the first unused node id for the group, for example queue4 if it has queue1 to queue3."""
    prefix = backend.topology.members(group)[0].id.rstrip("0123456789")
    return next(name for number in itertools.count(1) if not backend.topology.find(name := f"{prefix}{number}"))


def _check_hosts_group(context: LauncherContext, target: Target, node_id: str) -> None:
    """Raises UsageError if the node is managed by the launcher but does not host the requested group."""
    known = context.require_backend().topology.find(node_id)
    if known is not None and target.group is not None and target.group not in known.groups:
        groups = ", ".join(known.groups)
        raise UsageError(f"{node_id} hosts {groups}, not {target.group!r}. Add another node to that group.")


def _stop_added(context: LauncherContext, node_id: str) -> bool:
    """Stops and unregisters a node that `add_member` started, unless it is still in a group. Returns True if done."""
    home = context.home
    with home.exclusive():
        cluster = home.require_cluster()
        backend = context.backend(cluster)
        node = backend.topology.find(node_id)
        if node is None or node.data_dir or node_id not in backend.topology.added:
            return False
        member = cluster_view_of(backend).find(node_id)
        if member is not None and member.memberships and not member.is_removed:
            return False
        backend.dismiss(node)
        home.keep(cluster.with_added_here(tuple(each for each in cluster.added_here() if each.id != node_id)))
    echo(f"{node_id} was removed and stopped. Its data is kept.")
    return True


def _start_locally(context: LauncherContext, target: Target, node_id: str) -> str:
    """Starts a node with this id on this host, on the next free port. Returns its address."""
    home = context.home
    with home.exclusive():
        cluster = context.settled(home.require_cluster())
        backend = context.backend(cluster)
        node = backend.topology.find(node_id)
        if node is None:
            node = _new_node(backend, target.group, node_id)
            assert cluster.record is not None
            stored = replace(node, client_port=node.client_port - cluster.record.port_offset)
            cluster = cluster.with_added_here((*cluster.added_here(), stored))
            # Save the node before starting it, so that it is known even if this command is interrupted.
            home.keep(cluster)
            backend = context.backend(cluster)
        wait_for_shutdown(backend, [node], timeout_seconds=context.timeout_seconds)
        if not backend.process_of(node).is_running:
            backend.start(node)
            echo(f"Starting {node.id} on {backend.host}:{node.client_port}.")
    wait_live(backend, [node], timeout_seconds=context.timeout_seconds)
    return backend.member_address(node)


def _new_node(backend: Backend, group: str | None, node_id: str) -> Node:
    """Returns a new node with the next free port. It hosts the same groups as the other nodes of `group`."""
    nodes = backend.topology.nodes
    kinds = {node.groups for node in nodes if group is None or group in node.groups}
    if len(kinds) != 1:
        groups = "|".join(backend.topology.groups())
        raise UsageError(f"Which service should {node_id} host? Choose one with `--group {groups}`.")
    (hosted,) = kinds
    taken = {port for node in nodes for port in _ports(backend, node)}
    first = max(node.client_port for node in nodes if node.groups == hosted) + 1
    for port in itertools.count(first):
        node = Node(node_id, hosted, port)
        if max(port, backend.topology.peer_port(node)) > PORT_MAX:
            break
        ports = _ports(backend, node)
        if not taken.intersection(ports) and all(is_port_free(backend.host, each) for each in ports):
            return node
    raise Conflict(
        f"There is no free port for {node_id} above the ports of {', '.join(hosted)}. Move the cluster to lower "
        "ports with `--port-offset`."
    )


def _ports(backend: Backend, node: Node) -> tuple[int, ...]:
    ports = (node.client_port, backend.topology.peer_port(node), redis_port(backend.cluster, node))
    return tuple(filter(None, ports))


def _adopt(context: LauncherContext, node_id: str) -> None:
    """Records a member that was started manually on this host, so that `down` stops it too."""
    with context.home.exclusive():
        cluster = context.home.require_cluster()
        backend = context.backend(cluster)
        if backend.topology.find(node_id) is not None:
            return
        for _ in poll(LEARN_SECONDS_MAX):
            member = cluster_view_of(backend).find(node_id)
            if member is None or member.node.host not in LOOPBACK_HOSTS:
                return
            if member.node.data_dir:
                context.home.keep(cluster.with_added_here((*cluster.added_here(), member.node)))
                return


def _change(context: LauncherContext, target: Target, node_id: str, action: str, **fields: str) -> bool:
    """Adds or removes a member. Returns False if the membership was already as requested."""
    candidates = list(_recipients(context, target, node_id))
    if len(candidates) > 1:
        raise UsageError(f"Which group does {node_id} belong to? Choose one with `--group lock|queue|cache`.")
    body = {"id": node_id, **fields} | ({} if target.group is None else {"group": target.group})
    return bool(first_response(candidates[0], "/admin/members", {action: body}).get("changed", True))


def _recipients(context: LauncherContext, target: Target, node_id: str = "") -> Iterator[Sequence[NodeClient]]:
    """Yields the nodes to try for a request. There is one item for each set of nodes that host the same groups."""
    if target.remote:
        yield from _remote_recipients(target, node_id)
        return
    backend = context.require_backend()
    view = cluster_view_of(backend)
    if target.group is not None:
        backend.topology.members(target.group)
        yield _responding(backend, [each for each in view.nodes if target.group in each.node.groups], node_id)
        return
    # If `node_id` is in one of the sets, skip the others.
    kinds = dict.fromkeys(node.groups for node in backend.topology.nodes)
    own = [member.node.groups for member in view.nodes if member.id == node_id and member.node.groups in kinds]
    for groups in own or kinds:
        yield _responding(backend, [each for each in view.nodes if each.node.groups == groups], node_id)


def _remote_recipients(target: Target, node_id: str) -> Iterator[Sequence[NodeClient]]:
    """If the node of `--node` is not ready, as with a wiped disk, other members are asked."""
    try:
        nodes = reach(target.remote)
    except ClusterError:
        if not target.is_named:
            raise
        # The request itself gets a more specific error.
        yield target.remote
        return
    own = nodes[0].report.hosted
    if not target.is_named or nodes[0].report.not_ready:
        nodes = survey(target.remote, nodes)
    kinds = [*dict.fromkeys(each.report.hosted for each in nodes if target.group in (None, *each.report.hosted))]
    if target.is_named or not kinds:
        kinds = [own]
    elif node_id:
        listing = {each.report.hosted for each in nodes if node_id in each.report.addresses}
        kinds = [groups for groups in kinds if groups in listing] or kinds
    nodes.sort(key=lambda each: bool(each.report.not_ready))
    for groups in kinds:
        yield [each.client for each in nodes if each.report.hosted == groups]


def _responding(backend: Backend, members: list[LocalNode], node_id: str) -> list[NodeClient]:
    silent = [member for member in members if member.report is None and member.process.is_running]
    reachable = [member for member in members if member.report is not None]
    if not reachable and silent:
        raise ClusterError(f"{silent[0].id}: {silent[0].reasons()[''].text}")
    # Try connected members first. Removed nodes have old member lists, and `node_id` may exit when it is removed.
    reachable.sort(key=lambda member: (bool(member.fault), member.id == node_id, member.is_removed))
    return [backend.client(member.node) for member in reachable]
