"""Implements `member list`, `member add`, `member remove` and `scale`.

A node that is added without an address is started on this host and then managed like the other nodes. The launcher
also manages a node that was started manually on this host and then added.
"""

import itertools
from collections.abc import Iterator
from dataclasses import dataclass, replace
from typing import Any

from mufakat_server.common.parsers import join_address, parse_node_id
from mufakat_server.services.launcher.access import LOOPBACK_HOSTS, Access, access_to, address_of
from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.calls import Calls, first_answer
from mufakat_server.services.launcher.cluster_view import ClusterMember, cluster_view_of
from mufakat_server.services.launcher.errors import ClusterError, Conflict, UsageError
from mufakat_server.services.launcher.lifecycle import Surroundings
from mufakat_server.services.launcher.printing import echo, table
from mufakat_server.services.launcher.probe import ask_health, of_cluster
from mufakat_server.services.launcher.processes import is_port_free
from mufakat_server.services.launcher.redis_ports import redis_port
from mufakat_server.services.launcher.topology import PORT_MAX, Node
from mufakat_server.services.launcher.waiting import let_end, looks, wait_live, wait_votes

#: Time that a manually started node may take to learn the cluster id from its leader.
LEARN_SECONDS_MAX = 5.0

#: Maximum group size for `scale`. Every write goes to all nodes, and nine nodes already tolerate four failures.
NODES_MAX = 9

HEADINGS = ("GROUP", "MEMBER", "ADDRESS", "ROLE", "LEADER")


@dataclass(frozen=True, slots=True)
class Whom:
    """The `--node` and `--group` options of a membership command."""

    #: host:port of a node of any cluster. If empty, the local cluster is used.
    address: str = ""
    #: None selects all groups of the nodes.
    group: str | None = None


@dataclass(frozen=True, slots=True)
class Audience:
    """The addresses of equivalent nodes, in the order in which a request tries them."""

    addresses: tuple[tuple[str, int], ...]
    #: The `group` parameter of the request. None selects all groups of the nodes.
    group: str | None
    access: Access


def list_members(surroundings: Surroundings, whom: Whom) -> str:
    """Returns a table with the members of each group."""
    rows: list[tuple[str, ...]] = []
    for audience in _audiences(surroundings, whom):
        path = "/admin/members" + (f"?group={audience.group}" if audience.group else "")
        answer = first_answer(audience.addresses, path, None, access=audience.access)
        for name, told in answer["groups"].items():
            for member in told["members"]:
                leads = "leader" if member["id"] == told["leader"] else ""
                rows.append((name, member["id"], member["address"] or "-", member["role"], leads))
    return table(HEADINGS, rows)


def add_member(surroundings: Surroundings, whom: Whom, member: str, address: str) -> None:
    """Adds a server, which is a learner until it has caught up. Without an address, starts it on this host."""
    _check_id(member)
    if address:
        there = ask_health(*address_of(address))
        if not isinstance(there, str) and there[0] != member:
            echo(f"Note: {there[0]} of {of_cluster(there[1])} answers at {address}, and not {member}.")
    if not whom.address:
        _check_carries(surroundings, whom, member)
    if not address:
        address = _start_here(surroundings, whom, member)
    if _change(surroundings, whom, member, "add", address=join_address(*address_of(address))):
        echo(f"{member} was added: a learner now, a voter once it has caught up.")
    else:
        echo(f"{member} is a member already, at {address}.")
    if not whom.address:
        _look_after(surroundings, member)


def remove_member(surroundings: Surroundings, whom: Whom, member: str) -> None:
    """Removes a server, and stops it if `add_member` started it."""
    _check_id(member)
    # After an interrupted command, the node may still run although it is not a member.
    if not whom.address and _stop_added(surroundings, member):
        return
    _change(surroundings, whom, member, "remove")
    if not whom.address and _stop_added(surroundings, member):
        return
    if whom.group:
        echo(f"{member} was removed from `{whom.group}`. Stop it where it runs still, unless it serves other groups.")
    else:
        echo(f"{member} was removed. It takes no part any more; stop it where it runs still.")


def scale(surroundings: Surroundings, group: str, count: int) -> None:
    """Adds nodes, or removes added nodes, one at a time until the group has `count` voters.

    An interrupted call can be repeated. A new node starts as a learner, so it never delays the group.
    """
    backend = surroundings.require_backend()
    least = sum(node.id not in backend.topology.added for node in backend.topology.members(group))
    if not least <= count <= NODES_MAX:
        raise UsageError(
            f"The group {group} can have {least} to {NODES_MAX} nodes, not {count}. (`mufakat member remove` also "
            "removes one that it began with.)"
        )
    # If all nodes host the same groups, a new node joins all of these groups.
    is_alone = len({node.groups for node in backend.topology.nodes}) > 1
    whom, groups = Whom(group=group if is_alone else None), [group] if is_alone else backend.topology.groups()
    for seat in cluster_view_of(backend, group).seats:
        # Clean up after an interrupted command: an added node may be a member of no group, or of only some.
        if seat.node.id not in backend.topology.added or _stop_added(surroundings, seat.node.id):
            continue
        if len({seat.memberships.get(each, "none") != "none" for each in groups}) > 1:
            remove_member(surroundings, whom, seat.node.id)
    backend = surroundings.require_backend()
    while len(members := [seat.node.id for seat in cluster_view_of(backend, group).members(group)]) != count:
        if len(members) < count:
            member = _free_id(backend, group)
            add_member(surroundings, whom, member, "")
            backend = surroundings.require_backend()
            wait_votes(backend, member, groups)
        else:
            added = [member for member in members if member in backend.topology.added]
            if not added:
                raise ClusterError(f"The nodes of {group} beyond {count} were not added here: `mufakat member list`.")
            remove_member(surroundings, whom, added[-1])
            backend = surroundings.require_backend()
    for member in members:
        wait_votes(backend, member, groups)
    echo(f"The group {group} has {count} nodes: {', '.join(members)}.")


def _free_id(backend: Backend, group: str) -> str:
    """Returns the first unused id with the prefix of the group's first node, for example queue4."""
    taken = {node.id for node in backend.topology.nodes}
    prefix = backend.topology.members(group)[0].id.rstrip("0123456789")
    return next(name for number in itertools.count(1) if (name := f"{prefix}{number}") not in taken)


def _check_id(member: str) -> None:
    try:
        parse_node_id(member)
    except ValueError as error:
        raise UsageError(f"{error}.") from error


def _managed(backend: Backend, member: str) -> Node | None:
    """Returns the managed node with this id, or None."""
    return next((node for node in backend.topology.nodes if node.id == member), None)


def _check_carries(surroundings: Surroundings, whom: Whom, member: str) -> None:
    """Raises UsageError if the node is managed by the launcher but does not host the requested group."""
    known = _managed(surroundings.require_backend(), member)
    if known is not None and whom.group is not None and whom.group not in known.groups:
        groups = ", ".join(known.groups)
        raise UsageError(f"{member} carries {groups}, not {whom.group!r}. Add another node to that group.")


def _stop_added(surroundings: Surroundings, member: str) -> bool:
    """Stops and forgets a node that `add_member` started and that is in no group. Returns True if it did so."""
    home = surroundings.home
    with home.exclusive():
        cluster = home.require_cluster()
        backend = surroundings.backend(cluster)
        node = _managed(backend, member)
        if node is None or node.data_dir or member not in backend.topology.added:
            return False
        seat = cluster_view_of(backend).seat(member)
        if seat is not None and seat.memberships and not seat.is_removed:
            return False
        backend.dismiss(node)
        home.keep(cluster.with_added_here(tuple(each for each in cluster.added_here() if each.id != member)))
    echo(f"{member} was removed and stopped. What it stored is kept.")
    return True


def _start_here(surroundings: Surroundings, whom: Whom, member: str) -> str:
    """Starts a node with this id on this host, on the next free port. Returns its address."""
    home = surroundings.home
    if whom.address:
        raise UsageError(f"Where is {member}? `mufakat member add {member} HOST:PORT`.")
    home.require_cluster()
    with home.exclusive():
        cluster = surroundings.settled(home.require_cluster())
        backend = surroundings.backend(cluster)
        node = _managed(backend, member)
        if node is None:
            node = _new_node(backend, whom.group, member)
            assert cluster.record is not None
            stored = replace(node, client_port=node.client_port - cluster.record.port_offset)
            cluster = cluster.with_added_here((*cluster.added_here(), stored))
            # Save the node before starting it, so that it is known even if this command is interrupted.
            home.keep(cluster)
            backend = surroundings.backend(cluster)
        let_end(backend, [node])
        if not backend.process_of(node).is_running:
            backend.start(node)
            echo(f"Starting {node.id} on {backend.host}:{node.client_port}.")
    wait_live(backend, node)
    return backend.address_among_nodes(node)


def _new_node(backend: Backend, group: str | None, member: str) -> Node:
    """Returns a new node with the next free port. It hosts the same groups as the other nodes of `group`."""
    nodes = backend.topology.nodes
    kinds = {node.groups for node in nodes if group is None or group in node.groups}
    if len(kinds) != 1:
        groups = "|".join(backend.topology.groups())
        raise UsageError(f"Which service shall {member} carry? Say it with `--group {groups}`.")
    (carried,) = kinds
    taken = {port for node in nodes for port in _ports(backend, node)}
    first = max(node.client_port for node in nodes if node.groups == carried) + 1
    for port in itertools.count(first):
        node = Node(member, carried, port)
        if node.peer_port > PORT_MAX:
            break
        ports = _ports(backend, node)
        if not taken.intersection(ports) and all(is_port_free(backend.host, each) for each in ports):
            return node
    raise Conflict(f"There is no free port for {member} above those of {', '.join(carried)}.")


def _ports(backend: Backend, node: Node) -> tuple[int, ...]:
    return tuple(filter(None, (node.client_port, node.peer_port, redis_port(backend.cluster, node))))


def _look_after(surroundings: Surroundings, member: str) -> None:
    """Records a member that was started manually on this host, so that `down` stops it too."""
    with surroundings.home.exclusive():
        cluster = surroundings.home.require_cluster()
        backend = surroundings.backend(cluster)
        if _managed(backend, member) is not None:
            return
        for _ in looks(LEARN_SECONDS_MAX):
            seat = cluster_view_of(backend).seat(member)
            if seat is None or seat.node.host not in LOOPBACK_HOSTS:
                return
            if seat.node.data_dir:
                surroundings.home.keep(cluster.with_added_here((*cluster.added_here(), seat.node)))
                return


def _change(surroundings: Surroundings, whom: Whom, member: str, action: str, **how: str) -> bool:
    """Adds or removes a member. Returns False if the membership was already as requested."""
    audiences = list(_audiences(surroundings, whom, member))
    if len(audiences) > 1:
        raise UsageError(f"Which service's nodes is {member} one of? Say it with `--group lock|queue|cache`.")
    (audience,) = audiences
    body: dict[str, Any] = {"id": member, **how}
    if audience.group is not None:
        body["group"] = audience.group
    answer = first_answer(audience.addresses, "/admin/members", {action: body}, access=audience.access)
    return bool(answer.get("changed", True))


def _audiences(surroundings: Surroundings, whom: Whom, member: str = "") -> Iterator[Audience]:
    """Yields the nodes to send a request to: the node of `--node`, or the local cluster's responding nodes."""
    if whom.address:
        address, access = access_to(whom.address, surroundings.environ)
        yield Audience((address,), whom.group, access)
        return
    backend = surroundings.require_backend()
    calls, now = Calls(backend), cluster_view_of(backend)
    if whom.group is not None:
        backend.topology.members(whom.group)
        yield _audience(calls, [seat for seat in now.seats if whom.group in seat.node.groups], whom.group, member)
        return
    # Yield one entry per set of hosted groups. For a known member, yield only the entry of its own set.
    kinds = dict.fromkeys(node.groups for node in backend.topology.nodes)
    own = [seat.node.groups for seat in now.seats if seat.node.id == member and seat.node.groups in kinds]
    for groups in own or kinds:
        yield _audience(calls, [seat for seat in now.seats if seat.node.groups == groups], None, member)


def _audience(calls: Calls, seats: list[ClusterMember], group: str | None, member: str) -> Audience:
    strangers = [seat.told for seat in seats if isinstance(seat.told, str) and seat.process.is_running]
    asked = [seat for seat in seats if seat.answer is not None]
    if not asked and strangers:
        raise ClusterError(strangers[0])
    # Try the node that is being removed last, because it may have exited.
    asked.sort(key=lambda seat: seat.node.id == member)
    return Audience(tuple(calls.address(seat.node) for seat in asked), group, calls.access)
