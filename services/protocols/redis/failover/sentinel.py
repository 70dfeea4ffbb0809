"""Emulates Redis Sentinel, so that client libraries fail over to another node when their node dies or freezes.

Every node is a Sentinel, and any available node can be a master. A client should use two different nodes for these
roles, because a frozen master cannot report its own failure. All nodes order the available nodes in the same way:
longest available first. The master name that the client asks for selects a node:

    `mufakat-agreed` the first node. That node *declines* to answer as a Sentinel, so the client asks another node.
    a node id        that node; while it is unavailable, the available node with the next id
    any other name   the first node other than the Sentinel that is asked

Some libraries reconnect and repeat their running commands if two Sentinels report different masters. They need
`mufakat-agreed`, on which all agree. It is not the default: one Sentinel declines, so the client must know two.

The other nodes are listed as replicas, but they report the role `master`. Predis reads from any listed replica and
rejects that role, so it needs `mufakat-no-replicas`.

Without the setting `redis_site` (node id -> Redis address), a node always reports itself as the master. A client
in the nodes' container network cannot use the published ports in that setting, so it gets the nodes' own addresses.
"""

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from hashlib import sha1

from mufakat_server.common.settings.parsers import Address, parse_address
from mufakat_server.raft.events import CLOSED_TOPIC
from mufakat_server.services.base.api.other_nodes import nodes_of
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.cache import GROUP

from ..pubsub.channels import DOWN, SWITCHED, UP, Channels
from ..session import Session
from .availability import Availability

AGREED_NAME, NO_REPLICAS_NAME = "mufakat-agreed", "mufakat-no-replicas"
#: Master names in addition to the node ids. Some tools assume `mymaster`.
SERVICE_NAMES = ("mufakat", "mymaster", AGREED_NAME, NO_REPLICAS_NAME)

#: One row of `SENTINEL MASTERS` and similar replies.
Row = dict[bytes, bytes]


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """A node and the address at which clients reach it."""

    node: str
    host: str
    port: int


class Sentinel:
    """Chooses the masters and announces changes. Calls `on_declining` when this node starts to decline clients."""

    def __init__(self, context: NodeContext, channels: Channels, on_declining: Callable[[], None]) -> None:
        self._context = context
        self._on_declining = on_declining
        self.node_id = context.node_id
        self._channels = channels
        self.availability = Availability(context, self.look)
        self._site = self.availability.addresses
        #: Master name -> the node that was last chosen. Kept while no node is available: clients may still use it.
        self._named: dict[str, str] = {}
        #: The available nodes at the last check, in order, each with the time since which it is available.
        self._serving: dict[str, float] = {}
        self._is_declining = False
        self.look()
        context.nodes[GROUP].subscribe(CLOSED_TOPIC, lambda _: self.look())

    def serves(self) -> bool:
        """Returns whether this node is available to clients."""
        if self.node_id not in self._serving:
            self.look()
        return self.node_id in self._serving

    @property
    def names(self) -> tuple[str, ...]:
        """The master names that are listed and announced to clients."""
        return (*SERVICE_NAMES, *sorted(self._site))

    def look(self) -> None:
        """Refreshes the set of available nodes, and notifies subscribers of each change."""
        before, self._serving = self._serving, self.availability.current()
        if list(before) != list(self._serving):
            for name in self.names:
                self._announce(name, before)
        was_declining = self._is_declining
        is_master = len(self._serving) > 1 and self._choose(AGREED_NAME, self._serving) == self.node_id
        # Decline only if the group keeps its majority without this node. Otherwise no failover is possible anyway.
        self._is_declining = is_master and self.availability.is_spare()
        if self._is_declining and not was_declining:
            self._on_declining()

    def master(self, name: str, client: Session) -> NodeAddress | None:
        """Returns the available node for the master name, if any."""
        node = self._choose(name, self._serving)
        return None if node is None else self._address(node, client)

    def declines(self, name: str) -> bool:
        """Returns True if the client must ask another Sentinel, because this node is the master of `AGREED_NAME`."""
        return name == AGREED_NAME and self._is_declining

    def _choose(self, name: str, serving: dict[str, float]) -> str | None:
        if name in self._site:
            return min(serving, key=lambda node: (node < name, node), default=None)
        # Prefer another node as the master. For `AGREED_NAME`, all Sentinels must choose the same node, so this node
        # is a normal candidate, unless it is missing from `redis_site` and the others therefore cannot choose it.
        avoided = self.node_id if name != AGREED_NAME or self.node_id not in self._site else None
        return min(serving, key=lambda node: node == avoided, default=None)

    def master_row(self, name: str, client: Session) -> Row:
        master = self.master(name, client)
        others = len(self._others(self.node_id))
        return {
            b"name": name.encode(),
            **self._row(master or self._address(self.node_id, client), "master", is_down=master is None),
            b"num-slaves": b"%d" % (0 if name == NO_REPLICAS_NAME else others),
            b"num-other-sentinels": b"%d" % others,
            b"quorum": b"1",
        }

    def replica_rows(self, name: str, client: Session) -> list[Row]:
        """Returns a row for each node except the master of `name`. These nodes can serve all commands, too."""
        if name == NO_REPLICAS_NAME:
            return []
        master = self.master(name, client) or self._address(self.node_id, client)
        return [
            {
                b"name": f"{address.host}:{address.port}".encode(),
                **self._row(address, "slave", is_down=address.node not in self._serving),
                b"master-link-status": b"ok" if address.node in self._serving else b"err",
                b"master-host": master.host.encode(),
                b"master-port": b"%d" % master.port,
                b"slave-priority": b"100",
            }
            for address in (self._address(node, client) for node in self._others(master.node))
        ]

    def sentinel_rows(self, name: str, client: Session) -> list[Row]:
        """Returns a row for each other node. For `AGREED_NAME` the master is left out: the Java client Redisson asks
        the listed Sentinels at random, and would hang if it asked a frozen master."""
        master = self._choose(name, self._serving) if name == AGREED_NAME else None
        addresses = [self._address(node, client) for node in self._others(self.node_id) if node != master]
        return [
            {
                b"name": run_id(address.node),
                **self._row(address, "sentinel", is_down=address.node not in self._serving),
            }
            for address in addresses
        ]

    def _others(self, node: str) -> list[str]:
        return sorted({self.node_id, *self._site} - {node})

    def _address(self, node: str, client: Session) -> NodeAddress:
        known = node in self._site
        return NodeAddress(node, *(self._listed(node, client.is_internal) if known else client.reached))

    def _listed(self, node: str, is_internal: bool) -> Address:
        """Returns the address of a node in `redis_site`, for clients inside or outside the nodes' network."""
        if is_internal and (member := nodes_of(self._context).get(node)):
            return parse_address(member)[0], self._context.settings.redis_port
        return self._site[node]

    def _row(self, address: NodeAddress, kind: str, *, is_down: bool) -> Row:
        return {
            b"ip": address.host.encode(),
            b"port": b"%d" % address.port,
            b"runid": run_id(address.node),
            b"flags": f"s_down,{kind},disconnected".encode() if is_down else kind.encode(),
        }

    def _announce(self, name: str, before: dict[str, float]) -> None:
        """Announces a new master of `name`, and each node that has failed or returned."""
        master = self._choose(name, self._serving)
        if master is None or master not in self._site:
            return
        previous, self._named[name] = self._named.get(name, master), master
        # Include the previous master. If it failed while no other node was available, that was never announced.
        down = {previous, *(node for node in before if node in self._site)} - self._serving.keys()
        up = {node for node in self._serving if node in self._site and node not in before}
        # If `name` is a node id, such as n1, clients may still be connected to any node that was the master while n1
        # was down. So announce a switch away from every failed node.
        replaced = down if name in self._site else {previous} - {master}
        for is_internal in (False, True) if self._context.settings.site_internal else (False,):
            announce = partial(self._channels.announce, is_internal=is_internal)
            address = partial(self._listed, is_internal=is_internal)
            master_text = "{} {}".format(*address(master))
            for node in sorted(replaced):
                announce(SWITCHED, "{} {} {} {}".format(name, *address(node), master_text).encode())
            for node in sorted(down | (up - {master})):
                about = "slave {0}:{1} {0} {1} @ {2} {3}".format(*address(node), name, master_text)
                announce(DOWN if node in down else UP, about.encode())


def run_id(node: str) -> bytes:
    """Returns a node's run id, which has 40 hexadecimal digits as in Redis."""
    return sha1(node.encode(), usedforsecurity=False).hexdigest().encode()
