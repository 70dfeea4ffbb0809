"""Which node a client is to use, told as a Redis Sentinel tells it: so libraries find the next node when theirs dies.

    asked for                       named
    a node, by its id               that node; while it does not serve, the next one that does
    any other name                  this node; while it does not serve, the next one that does

So clients that ask several nodes for one answer use the id of a node, which all nodes understand alike.

The rule of this file: a node knows of itself whether it serves, and of another one whether it is connected. It names
nobody else, and nobody where `redis_site` does not say how clients reach the others.
"""

from dataclasses import dataclass
from hashlib import sha1

from mufakat_server.common.parsers import Address
from mufakat_server.raft.node import CLOSED_TOPIC
from mufakat_server.services.cache import GROUP
from mufakat_server.services.node.context import NodeContext
from mufakat_server.services.node.leaderless import LEADERLESS_SECONDS
from mufakat_server.services.redis.channels import DOWN, SWITCHED, UP, Channels

#: Names of the service, beside the ids of its nodes. Some tools take the second one for granted.
SERVICE_NAMES = ("mufakat", "mymaster")

#: What a row of `SENTINEL masters` and its like says.
Row = dict[bytes, bytes]


@dataclass(frozen=True, slots=True)
class Place:
    """A node, and where clients reach it."""

    node: str
    host: str
    port: int

    def __str__(self) -> str:
        return f"{self.host} {self.port}"


class Sentinel:
    """See the module."""

    def __init__(self, context: NodeContext, channels: Channels) -> None:
        self.node_id = context.node_id
        self._node = context.nodes[GROUP]
        self._site = context.settings.redis_site
        self._channels = channels
        #: By this node's clock, when it was ready last; None: not since it started.
        self._ready_ms: int | None = None
        #: Nodes that serve, as found last.
        self._serving: frozenset[str] = frozenset()
        self.look()
        self._node.subscribe(CLOSED_TOPIC, lambda _: self.look())

    def serves(self) -> bool:
        """Whether this node does."""
        if self.node_id not in self._serving:
            self.look()
        return self.node_id in self._serving

    @property
    def names(self) -> tuple[str, ...]:
        """Those under which the service is listed, and that clients are told of."""
        return (*SERVICE_NAMES, *sorted(self._site))

    def look(self) -> None:
        """Find out who serves now, and tell of those who did until now, or do again."""
        found, now_ms = self._node.status(), self._node.now_ms()
        if found.ready:
            self._ready_ms = now_ms
        # An election is no reason to send clients away: it is one at the other nodes, too.
        was_ready = self._ready_ms is not None and now_ms - self._ready_ms < LEADERLESS_SECONDS * 1000
        serves = was_ready and self._node.closed is None and not found.disk_full
        before = self._serving
        self._serving = frozenset((*self._site.keys() & set(found.connected), *([self.node_id] if serves else [])))
        for node in sorted(before - self._serving):
            self._tell(node, is_gone=True)
        for node in sorted(self._serving - before):
            self._tell(node, is_gone=False)

    def master(self, name: str, reached: Address) -> Place | None:
        """The node that `name` stands for now; None where none is known to serve.

        Args:
            reached: where the client that asks has reached this node.
        """
        nodes = sorted({self.node_id, *self._site})
        first = nodes.index(name if name in self._site else self.node_id)
        serving = [node for node in (*nodes[first:], *nodes[:first]) if node in self._serving]
        return self._place(serving[0], reached) if serving else None

    def master_row(self, name: str, reached: Address) -> Row:
        master = self.master(name, reached)
        others = len(self._others(self.node_id))
        return {
            b"name": name.encode(),
            **self._row(master or self._place(self.node_id, reached), "master", is_down=master is None),
            b"num-slaves": b"%d" % others,
            b"num-other-sentinels": b"%d" % others,
            b"quorum": b"1",
        }

    def replica_rows(self, name: str, reached: Address) -> list[Row]:
        """All nodes but the one that `name` stands for. They serve as well as that one."""
        master = self.master(name, reached) or self._place(self.node_id, reached)
        return [
            {
                b"name": f"{place.host}:{place.port}".encode(),
                **self._row(place, "slave", is_down=place.node not in self._serving),
                b"master-link-status": b"ok" if place.node in self._serving else b"err",
                b"master-host": master.host.encode(),
                b"master-port": b"%d" % master.port,
                b"slave-priority": b"100",
            }
            for place in (self._place(node, reached) for node in self._others(master.node))
        ]

    def sentinel_rows(self, reached: Address) -> list[Row]:
        """The other nodes, each of which answers as this one."""
        places = [self._place(node, reached) for node in self._others(self.node_id)]
        return [
            {
                b"name": run_id(place.node),
                **self._row(place, "sentinel", is_down=place.node not in self._serving),
            }
            for place in places
        ]

    def _others(self, node: str) -> list[str]:
        return sorted({self.node_id, *self._site} - {node})

    def _place(self, node: str, reached: Address) -> Place:
        return Place(node, *self._site.get(node, reached))

    def _row(self, place: Place, kind: str, *, is_down: bool) -> Row:
        return {
            b"ip": place.host.encode(),
            b"port": b"%d" % place.port,
            b"runid": run_id(place.node),
            b"flags": f"s_down,{kind},disconnected".encode() if is_down else kind.encode(),
        }

    def _tell(self, node: str, *, is_gone: bool) -> None:
        """Tell who listens that this node has gone, and which one each name stands for now; or that it is back."""
        place = self._site.get(node)
        if place is None:
            # Nobody could be told where it is, or where others are.
            return
        node_text = "{} {}".format(*place)
        for name in self.names:
            master = self.master(name, place)
            if master is None:
                continue
            if is_gone:
                self._channels.tell(SWITCHED, f"{name} {node_text} {master}".encode())
            if master.node != node:
                about = "slave {}:{} ".format(*place) + f"{node_text} @ {name} {master}"
                self._channels.tell(DOWN if is_gone else UP, about.encode())


def run_id(node: str) -> bytes:
    """What stands for a node where Redis has 40 hexadecimal digits."""
    return sha1(node.encode(), usedforsecurity=False).hexdigest().encode()
