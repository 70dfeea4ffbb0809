"""Emulates Redis Sentinel, so that client libraries fail over to another node when their node dies.

Any available node can act as the master. The master name that a client requests selects the node:

    a node id        that node, or the next available node while it is unavailable
    any other name   this node, or the next available node while it is unavailable

Clients that require several Sentinels to agree must use a node id, because all nodes resolve it in the same way.
A node checks its own health, and treats another node as available if it is connected. It reports another node to
clients only if the setting `redis_site` (node id -> Redis address) has that node's address.
"""

from dataclasses import dataclass
from hashlib import sha1

from mufakat_server.common.parsers import Address
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.services.cache import GROUP
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.node.leaderless import LEADERLESS_SECONDS
from mufakat_server.services.redis.channels import DOWN, SWITCHED, UP, Channels

#: Master names in addition to the node ids. Some tools assume `mymaster`.
SERVICE_NAMES = ("mufakat", "mymaster")

#: One row of `SENTINEL MASTERS` and similar replies.
Row = dict[bytes, bytes]


@dataclass(frozen=True, slots=True)
class NodeAddress:
    """A node and the address at which clients reach it."""

    node: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host} {self.port}"


class Sentinel:
    """One node's view of the nodes that can serve Redis clients."""

    def __init__(self, context: NodeContext, channels: Channels) -> None:
        self.node_id = context.node_id
        self._node = context.nodes[GROUP]
        self._site = context.settings.redis_site
        self._channels = channels
        #: Local time at which this node was last ready, or None if it has not been ready since its start.
        self._ready_ms: int | None = None
        #: The available nodes at the last check.
        self._serving: frozenset[str] = frozenset()
        self.look()
        self._node.subscribe(CLOSED_TOPIC, lambda _: self.look())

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
        found, now_ms = self._node.status(), self._node.now_ms()
        if found.ready:
            self._ready_ms = now_ms
        # Stay available during a short election. Other nodes have no leader either, so a failover would not help.
        was_ready = self._ready_ms is not None and now_ms - self._ready_ms < LEADERLESS_SECONDS * 1000
        serves = was_ready and self._node.closed is None and not found.disk_full
        before = self._serving
        self._serving = frozenset((*self._site.keys() & set(found.connected), *([self.node_id] if serves else [])))
        for node in sorted(before - self._serving):
            self._announce(node, is_gone=True)
        for node in sorted(self._serving - before):
            self._announce(node, is_gone=False)

    def master(self, name: str, reached: Address) -> NodeAddress | None:
        """Returns the available node for the master name, if any. `reached` is the address that the client used."""
        nodes = sorted({self.node_id, *self._site})
        first = nodes.index(name if name in self._site else self.node_id)
        serving = [node for node in (*nodes[first:], *nodes[:first]) if node in self._serving]
        return self._address(serving[0], reached) if serving else None

    def master_row(self, name: str, reached: Address) -> Row:
        master = self.master(name, reached)
        others = len(self._others(self.node_id))
        return {
            b"name": name.encode(),
            **self._row(master or self._address(self.node_id, reached), "master", is_down=master is None),
            b"num-slaves": b"%d" % others,
            b"num-other-sentinels": b"%d" % others,
            b"quorum": b"1",
        }

    def replica_rows(self, name: str, reached: Address) -> list[Row]:
        """Returns a row for each node except the master of `name`. These nodes can serve all commands, too."""
        master = self.master(name, reached) or self._address(self.node_id, reached)
        return [
            {
                b"name": f"{address.host}:{address.port}".encode(),
                **self._row(address, "slave", is_down=address.node not in self._serving),
                b"master-link-status": b"ok" if address.node in self._serving else b"err",
                b"master-host": master.host.encode(),
                b"master-port": b"%d" % master.port,
                b"slave-priority": b"100",
            }
            for address in (self._address(node, reached) for node in self._others(master.node))
        ]

    def sentinel_rows(self, reached: Address) -> list[Row]:
        """Returns a row for each other node, because every node acts as a Sentinel."""
        addresses = [self._address(node, reached) for node in self._others(self.node_id)]
        return [
            {
                b"name": run_id(address.node),
                **self._row(address, "sentinel", is_down=address.node not in self._serving),
            }
            for address in addresses
        ]

    def _others(self, node: str) -> list[str]:
        return sorted({self.node_id, *self._site} - {node})

    def _address(self, node: str, reached: Address) -> NodeAddress:
        return NodeAddress(node, *self._site.get(node, reached))

    def _row(self, address: NodeAddress, kind: str, *, is_down: bool) -> Row:
        return {
            b"ip": address.host.encode(),
            b"port": b"%d" % address.port,
            b"runid": run_id(address.node),
            b"flags": f"s_down,{kind},disconnected".encode() if is_down else kind.encode(),
        }

    def _announce(self, node: str, *, is_gone: bool) -> None:
        """Announces that `node` is down or up again. If it is down, also announces the new master for each name."""
        address = self._site.get(node)
        if address is None:
            # Without an address in `redis_site`, there is nothing to announce.
            return
        node_text = "{} {}".format(*address)
        for name in self.names:
            master = self.master(name, address)
            if master is None:
                continue
            if is_gone:
                self._channels.announce(SWITCHED, f"{name} {node_text} {master}".encode())
            if master.node != node:
                about = "slave {}:{} ".format(*address) + f"{node_text} @ {name} {master}"
                self._channels.announce(DOWN if is_gone else UP, about.encode())


def run_id(node: str) -> bytes:
    """Returns a node's run id, which has 40 hexadecimal digits as in Redis."""
    return sha1(node.encode(), usedforsecurity=False).hexdigest().encode()
