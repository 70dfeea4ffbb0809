"""Discovers the nodes of the cluster, and chooses one node for each Raft group.

The client starts with a few addresses and learns the others from the nodes. It keeps using a node until that node
fails; a failed node is then tried last for a while. Nodes are tried in random order to spread the clients, and a
slow connection attempt does not block the next attempt.

A sick node still serves, so the client stays there until it is connected to a healthy node. The old connection
remains open, because closing it would cancel its waiting requests and requeue its delivered messages.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import dataclass
from random import random
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from .._runtime.tasks import start_task
from ..backoff import Backoff
from ..errors import Refused
from .blocking_pool import BlockingPool
from .blocking_socket import BlockingSocket
from .ca_file import CaFile
from .connector import Connector, NotUpgraded
from .link import CONNECT_SECONDS, OnLost, ParseFloat, Reader, Unreachable
from .other_clusters import OtherCluster, check_cluster
from .waiters import Flag, SharedTask
from .websocket import NoWebSocket, WebSocketLink, open_websocket

if TYPE_CHECKING:
    from .http import HttpLink

#: A connection to one node.
type Link = WebSocketLink | HttpLink
#: Any connection that can carry an attempt.
type Connection = Link | BlockingSocket

#: For this long after a node has failed, all other nodes are tried first.
AVOIDED_SECONDS = 5.0
#: If a connection attempt takes longer than this, the next node is tried concurrently.
HEAD_START_SECONDS = 0.25
#: Maximum number of known nodes.
NODES_MAX = 1_000
#: Delay between the searches for a healthy node, while the current node is sick.
BETWEEN_SEARCHES = Backoff(first=1.0, factor=2.0, longest=30.0, jitter=0.5)
#: Minimum time between two moves of a group. Behind load balancers, each address may seem sick in turn.
STAY_SECONDS = 10.0

logger: logging.Logger = logging.getLogger("mufakat")

_HANDSHAKE = {
    401: "This cluster requires a valid access token: pass `token=`.",
    403: "The node denied access: either the token's role does not allow this, or the node does not accept this "
    "host name (MUFAKAT_ALLOWED_HOSTS).",
}


@dataclass(slots=True, eq=False)
class Node:
    address: str
    #: The groups that the node hosts. None means not known yet.
    groups: frozenset[str] | None = None
    link: Link | None = None
    pool: BlockingPool | None = None
    #: The connection attempt in progress.
    connecting: SharedTask[Node] | None = None
    #: Until this time, other nodes are tried first.
    avoided_until_s: float = 0.0
    is_given: bool = False
    #: The cluster id of the node that has last advertised this address.
    cluster: str | None = None

    @property
    def is_sick(self) -> bool:
        return self.link is not None and self.link.is_open and self.link.is_sick


class Nodes:
    """The known nodes of one client, and the connections to them."""

    def __init__(
        self,
        addresses: Iterable[str],
        headers: Mapping[str, str],
        parse_float: ParseFloat | None = None,
        trust: CaFile | None = None,
        on_lost: OnLost | None = None,
        learned: Mapping[str, str | None] | None = None,
    ) -> None:
        self._nodes = {address: Node(address, is_given=True) for address in addresses}
        #: The addresses that the user has listed. Any thread may read them.
        self.given: frozenset[str] = frozenset(self._nodes)
        self._nodes |= {address: Node(address, cluster=id) for address, id in (learned or {}).items()}
        self._headers = headers
        self._parse_float = parse_float
        self._trust = trust
        self._on_lost = on_lost
        self._connector = Connector(trust)
        #: The current node of each group.
        self._chosen: dict[str, Node] = {}
        self._finding: dict[str, SharedTask[Link]] = {}
        #: The task that moves each group away from its sick node.
        self._moving: dict[str, asyncio.Task[None]] = {}
        self.is_closed: bool = False
        self._closed = Flag()

    @property
    def learned(self) -> dict[str, str | None]:
        """The discovered addresses, each with the cluster id that it must report. Any thread may read them."""
        return {node.address: node.cluster for node in tuple(self._nodes.values()) if not node.is_given}

    def chosen(self, group: str) -> Link | None:
        """Returns the open connection to the current node of the group, or None."""
        node = self._chosen.get(group)
        if node is None or node.link is None:
            return None
        if not node.link.is_open:
            # The node is shutting down or has failed.
            self.avoid(group, node.link)
            return None
        return node.link

    def pool_of(self, group: str) -> BlockingPool | None:
        """Returns the blocking sockets of the group's current node. Any thread may call this method."""
        node = self._chosen.get(group)
        return None if node is None else node.pool

    async def find(self, group: str) -> Link:
        """Chooses a node for the group and connects to it.

        If no node of the group is reachable, returns a link to any other node. That node rejects the request, but
        its response lists the addresses of the group's nodes.

        Raises:
            Unreachable: no node can be reached.
            Refused: the nodes deny access to this client.
        """
        if self.is_closed:
            raise Unreachable("the client was closed")
        finding = self._finding.get(group)
        if finding is None:
            finding = self._finding[group] = SharedTask(self._find(group), f"mufakat finds {group}")
            finding.task.add_done_callback(lambda _: self._finding.pop(group))
        await finding.wait()
        if finding.task.cancelled():
            raise Unreachable("the client was closed")
        return finding.task.result()

    async def find_other(self, group: str, tried: set[str]) -> Link | None:
        """Connects to a node of the group whose address is not in `tried`.

        Returns None if no such node is reachable.
        The group keeps its current node, so other requests are not affected. Adds unreachable nodes to `tried`.
        """
        while not self.is_closed and (left := [it for it in self._candidates(group) if it.address not in tried]):
            node = left[0]
            if node.link is None or not node.link.is_open:
                await self._connect(node).wait()
            if (link := node.link) is not None and link.is_open and group in link.groups:
                return link
            tried.add(node.address)
        return None

    def avoid(self, group: str, failed: Connection) -> None:
        """Marks the node as failed, so that the next request to the group uses another node."""
        node = self._nodes[failed.address]
        if isinstance(failed, BlockingSocket) and not failed.implicates_link:
            if node.pool is not None:
                node.pool.retire(failed)
            return
        if self._chosen.get(group) is node:
            del self._chosen[group]
        node.avoided_until_s = asyncio.get_running_loop().time() + AVOIDED_SECONDS

    def learn(self, link: Connection, site: Mapping[str, Iterable[str]]) -> bool:
        """Adds the nodes in `site` (group -> addresses). Returns True if each listed group has a node to try."""
        # New addresses get the scheme of `link`, so that a client of https never sends its token unencrypted.
        scheme = urlsplit(link.address).scheme
        for group, addresses in site.items():
            for address in (f"{scheme}://{each}" for each in addresses):
                if address not in self._nodes and len(self._nodes) < NODES_MAX:
                    self._nodes[address] = Node(address, frozenset())
                node = self._nodes.get(address)
                if node is not None:
                    node.cluster = link.cluster or node.cluster
                    node.groups = None if node.groups is None else node.groups | {group}
        return all(map(self._candidates, site))

    async def wait_cancelled(self, seconds: float) -> None:
        """Waits up to `seconds` for the late responses that may have an effect to undo."""
        links = (node.link for node in self._nodes.values())
        if late := [each for link in links if isinstance(link, WebSocketLink) for each in link.late]:
            await asyncio.wait(late, timeout=seconds)

    async def wait_closed(self, seconds: float) -> None:
        with suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self._closed.wait()

    async def close(self) -> None:
        self.is_closed = True
        self._closed.set()
        if self._on_lost is not None:
            self._on_lost()
        connecting = [node.connecting for node in self._nodes.values() if node.connecting is not None]
        shared: list[SharedTask[Any]] = [*self._finding.values(), *connecting]
        tasks = [*(each.task for each in shared), *self._moving.values()]
        for task in tasks:
            task.cancel()
        if tasks:
            await asyncio.wait(tasks)
        await asyncio.gather(*(node.link.close() for node in self._nodes.values() if node.link is not None))
        await self._connector.close()

    async def _find(self, group: str) -> Link:
        """Connects to a node of the group. If an attempt is slow, the next node is tried concurrently."""
        waiting = self._candidates(group)
        trying: set[asyncio.Task[Node]] = set()
        trouble: Exception = Unreachable(f"no known node hosts the group `{group}`")
        while waiting or trying:
            if waiting:
                trying.add(self._connect(waiting.pop(0)).task)
            done, trying = await asyncio.wait(
                trying, timeout=HEAD_START_SECONDS if waiting else None, return_when=asyncio.FIRST_COMPLETED
            )
            for each in done:
                try:
                    node = each.result()
                except (Unreachable, Refused) as error:
                    trouble = max(error, trouble, key=_relevance)
                    continue
                if node.link is not None and group in node.link.groups:
                    if node.is_sick and group not in self._moving:
                        with suppress(TimeoutError):
                            async with asyncio.timeout(HEAD_START_SECONDS):
                                node = await self._find_healthy(group, node) or node
                    return self._choose(group, node)
        for node in self._nodes.values():
            if node.link is not None and node.link.is_open and not isinstance(trouble, OtherCluster):
                return node.link
        raise trouble

    def _choose(self, group: str, node: Node) -> Link:
        assert node.link is not None, "the node was connected"
        self._chosen[group] = node
        self._leave_sick_nodes()
        return node.link

    def _leave_sick_nodes(self) -> None:
        """Starts to move each group whose node is sick. Subscriptions follow once their group has a healthy node."""
        if self.is_closed:
            return
        for group, node in self._chosen.items():
            if node.is_sick and group not in self._moving:
                self._moving[group] = start_task(self._move(group), name=f"mufakat moves {group}")
        healthy = {group for group, node in self._chosen.items() if not node.is_sick}
        for node in self._nodes.values():
            for events in node.link.subscriptions if node.link is not None and node.is_sick else ():
                if events.operation.partition(".")[0] in healthy:
                    events.move()

    async def _move(self, group: str) -> None:
        """Searches for a healthy node, for as long as the group's node is sick."""
        searches = 0
        try:
            while (sick := self._chosen.get(group)) is not None and sick.is_sick:
                searches += 1
                node = await self._find_healthy(group, sick)
                if node is not None and self._chosen.get(group) is sick and sick.is_sick:
                    logger.info("%s is sick, so `%s` moves to %s", sick.address, group, node.address)
                    self._choose(group, node)
                    await asyncio.sleep(STAY_SECONDS)
                else:
                    await asyncio.sleep(BETWEEN_SEARCHES.delay(searches))
        finally:
            del self._moving[group]

    async def _find_healthy(self, group: str, sick: Node) -> Node | None:
        """Connects to the healthy node of the group that responds first. Returns None if there is no such node."""
        now_s = asyncio.get_running_loop().time()
        nodes = [node for node in self._candidates(group) if node is not sick and node.avoided_until_s <= now_s]
        checks = {start_task(self._is_healthy(it), name=f"mufakat checks {it.address}"): it for it in nodes}
        try:
            while checks:
                await asyncio.wait(checks, return_when=asyncio.FIRST_COMPLETED)
                check = next(each for each in checks if each.done())
                node = checks.pop(check)
                if check.result():
                    await self._connect(node).wait()
                    if (link := node.link) is not None and link.is_open and not link.is_sick and group in link.groups:
                        return node
            return None
        finally:
            for check in checks:
                check.cancel()

    async def _is_healthy(self, node: Node) -> bool:
        """Asks the node. An open connection is no proof: the node may be frozen, starting or partitioned."""
        if self.is_closed or not await is_healthy(self._connector, node.address, self._headers):
            return False
        if node.link is not None and not isinstance(node.link, WebSocketLink):
            # An unused HTTP link does not notice that its node has recovered.
            node.link.note_health(is_sick=False)
        return True

    def _candidates(self, group: str) -> list[Node]:
        now_s = asyncio.get_running_loop().time()
        nodes = [node for node in self._nodes.values() if node.groups is None or group in node.groups]

        def rank(node: Node) -> tuple[bool, bool, bool, bool, float]:
            is_connected = node.link is not None and node.link.is_open
            return node.avoided_until_s > now_s, node.is_sick, not is_connected, node.groups is None, random()

        return sorted(nodes, key=rank)

    def _connect(self, node: Node) -> SharedTask[Node]:
        """Returns the task that connects to the node. Concurrent callers share one task, even across groups."""
        if node.connecting is None:

            def on_done(_: object) -> None:
                node.connecting = None

            node.connecting = SharedTask(self._open(node), f"mufakat connects to {node.address}")
            node.connecting.task.add_done_callback(on_done)
        return node.connecting

    async def _open(self, node: Node) -> Node:
        """Connects to the node, unless it is connected. Raises `Unreachable` or `Refused`."""
        if node.link is None or not node.link.is_open:
            try:
                link = await self._open_link(node.address)
                expected = None if node.is_given else node.cluster
                await check_cluster(self._connector, self._headers, link, expected, self.given)
            except Unreachable:
                node.avoided_until_s = asyncio.get_running_loop().time() + AVOIDED_SECONDS
                raise
            node.link, node.groups, node.pool = link, link.groups, None
            if isinstance(link, WebSocketLink) and link.peer:
                node.pool = BlockingPool(link, self._headers, Reader(self._parse_float), self._trust)
            self.learn(link, link.site)
        return node

    async def _open_link(self, address: str) -> Link:
        """Connects by WebSocket, or else by plain HTTP."""
        on_health = self._leave_sick_nodes
        try:
            return await open_websocket(
                self._connector,
                address,
                self._headers,
                parse_float=self._parse_float,
                on_lost=self._on_lost,
                on_health=on_health,
            )
        except NoWebSocket:
            return await self._connector.open_http(address, self._headers, self._parse_float, on_health)
        except NotUpgraded as error:
            reason = "unauthenticated" if error.status == 401 else "forbidden"
            raise Refused(_HANDSHAKE[error.status], reason=reason) from None


async def is_healthy(connector: Connector, address: str, headers: Mapping[str, str]) -> bool:
    """Returns True if the node responds, and is neither unready nor sick. A proxy may hide `/readyz` with a 4xx."""
    try:
        async with asyncio.timeout(CONNECT_SECONDS):
            status, is_sick = await connector.read_readiness(address, headers)
    except Unreachable, TimeoutError:
        return False
    return status < 500 and not is_sick


def _relevance(error: Exception) -> tuple[bool, bool]:
    """Denied access and a wrong cluster explain most. A TLS error explains more than a node that is down."""
    return isinstance(error, Refused | OtherCluster), isinstance(error, Unreachable) and error.is_about_tls
