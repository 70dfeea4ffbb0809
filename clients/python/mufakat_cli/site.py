"""Queries every node of a cluster and combines the responses. A *site* means all nodes of all Raft groups.

The first node that responds becomes the gateway. It lists all nodes and relays a stream (a WebSocket) to each of
them, so one reachable port is enough. A firewall may close the client ports between the nodes. So if a relay fails or
is slow, the node is also sought at the given and the advertised addresses.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from math import inf
from typing import Any

from msgspec import convert

# A live view may need these modules only after an upgrade has replaced their files.
import mufakat._connection.old_sentences
import mufakat._connection.sessions  # noqa: F401
from mufakat._connection.ca_file import ca_file_of
from mufakat._connection.connector import Connector, NotUpgraded
from mufakat._connection.link import NodeLost, Unreachable
from mufakat._connection.other_clusters import OtherCluster, check_cluster
from mufakat._connection.websocket import NotRelayed, NoWebSocket, WebSocketLink, open_websocket

from .advice import suggest
from .cluster_view import SILENT, ClusterView, NodeView
from .connection import ConnectionInfo
from .errors import TOKEN_WANTED, BadUsage, CommandFailed, NoCluster, UnknownOutcome
from .reports import NodeReport, Reason

#: A node that does not respond within this time is shown as `away`.
RESPONSE_SECONDS = 2.0
#: Timeout of `Site.ask`. It covers a transfer on a busy host. The stream detects a frozen node sooner.
REQUEST_SECONDS = 20.0
#: Time that a relay has, before its node is also sought directly.
RELAY_SECONDS = 0.5
#: Maximum number of nodes that are tried in turn as the gateway.
GATEWAYS_MAX = 2

_ERRORS_BY_STATUS = {400: BadUsage, 503: NoCluster, 504: UnknownOutcome}
_HANDSHAKE = {401: TOKEN_WANTED, 403: "The node does not accept this host name. Add it to MUFAKAT_ALLOWED_HOSTS."}

#: A node's response, or the reason why there is none. Its text follows the node's name in a sentence. The codes are:
#:
#:     silent        no response has arrived
#:     unqueried     the node runs, but the gateway rejects it, or it rejects the token
#:     error         the response is an error
#:     other_node    another node responds at its address
NodeResponse = dict[str, Any] | Reason
NodeResponses = Mapping[str, NodeResponse]


class ClockOffset:
    """Estimates the offset between this host's clock and a node's clock.

    A node reads its clock between the request and the response, so each round trip gives a lower and an upper bound
    of the offset. The fastest request and the fastest response give the tightest bounds.
    """

    def __init__(self) -> None:
        self._least_s, self._most_s = -inf, inf
        #: The time by which this host's clock is ahead of the node's.
        self.seconds = 0.0

    def add(self, sent_s: float, node_s: float, received_s: float) -> None:
        """Adds a round trip. `node_s` is the time in the response. All times are Unix times."""
        least_s, most_s = sent_s - node_s, received_s - node_s
        # If the bounds contradict the earlier ones, a clock was set or has drifted.
        if least_s > self._most_s or most_s < self._least_s:
            self._least_s, self._most_s = -inf, inf
        self._least_s, self._most_s = max(least_s, self._least_s), min(most_s, self._most_s)
        self.seconds = (self._least_s + self._most_s) / 2


class Site:
    """Streams to all nodes of a site. Use it with `async with`."""

    def __init__(self, connection_info: ConnectionInfo) -> None:
        self._given = connection_info.addresses
        #: The advertised addresses, each with the cluster id of the node that has advertised it.
        self._learned: dict[str, str | None] = {}
        self._headers = {} if connection_info.token is None else {"Authorization": f"Bearer {connection_info.token}"}
        self._connector = Connector(ca_file_of(connection_info.ca))
        self._gateway: WebSocketLink | None = None
        self._streams: dict[str, WebSocketLink] = {}
        #: The node that has last responded at an address. The search for another node skips that address.
        self._node_at: dict[str, str | None] = {}
        #: The clock offset of each node that has responded to `node.elections`.
        self.clocks: dict[str, ClockOffset] = {}

    async def __aenter__(self) -> Site:
        return self

    async def __aexit__(self, *_: object) -> None:
        streams = (*self._streams.values(), *([] if self._gateway is None else [self._gateway]))
        await asyncio.gather(*(each.close() for each in streams))
        await self._connector.close()

    @property
    def groups(self) -> tuple[str, ...]:
        """All groups that the current gateway knows, even if their nodes do not respond."""
        return () if self._gateway is None else tuple(sorted({*self._gateway.site, *self._gateway.groups}))

    def addresses_of(self, group: str) -> list[str]:
        """Returns the URLs of a group's nodes, as the current gateway knows them."""
        if self._gateway is None:
            return []
        scheme = self._gateway.address.partition("://")[0]
        return [f"{scheme}://{each}" for each in self._gateway.site.get(group, ())]

    async def is_foreign(self, address: str) -> bool:
        """Returns True if an advertised address leads to another cluster."""
        try:
            stream = await self._open(address)
        except (Unreachable, NoWebSocket, NotUpgraded) as error:
            return isinstance(error, OtherCluster)
        await stream.close()
        return False

    async def ask_all(self, *operations: str, **body: Any) -> list[NodeResponses]:
        """Calls each operation on every node. Returns one mapping per operation, sorted by node id.

        If the first operation is `node.status`, members that it lists but the gateway does not know are called too.

        Raises:
            NoCluster: no node can be reached.
            CommandFailed: the token is invalid or does not allow an operation.
        """
        answers: dict[str, list[NodeResponse]] = {}
        for _ in range(GATEWAYS_MAX):
            gateway = await self._open_gateway()
            nodes = sorted(gateway.nodes)
            found = await asyncio.gather(*(self._ask(gateway, node, operations, body) for node in nodes))
            answers = dict(zip(nodes, found, strict=True))
            # The gateway may not know new members of groups that it is not in. Reach each via a node that lists it.
            added = {
                node: via for via, (first, *_) in answers.items() for node in _members_in(first) if node not in nodes
            }
            found = await asyncio.gather(*(self._ask(gateway, node, operations, body, added[node]) for node in added))
            answers = dict(sorted((answers | dict(zip(added, found, strict=True))).items()))
            if not isinstance(answers.get(gateway.node, [None])[0], Reason):
                break
            # The gateway itself does not respond, so it cannot relay. Try another node.
            await asyncio.gather(gateway.close(), *(each.close() for each in self._streams.values()))
        return [{node: found[index] for node, found in answers.items()} for index in range(len(operations))]

    async def fetch_view(self) -> ClusterView[NodeView]:
        """Asks every node for its status. This needs no leader. Raises the errors of `ask_all`."""
        (status,) = await self.ask_all("node.status")
        return view_of(status)

    async def ask(self, node: str, operation: str, body: Mapping[str, object]) -> Mapping[str, object]:
        """Calls an operation on a node that has responded to `ask_all`. Raises `CommandFailed` unless it succeeds.

        The library client cannot do this, because it chooses a node itself and retries on another one.
        """
        try:
            status, response = await self._stream_to(node).ask(operation, body, None, REQUEST_SECONDS)
        except NodeLost:
            lost = f"The node stopped responding, so the outcome is unknown. See {suggest('status')}."
            raise UnknownOutcome(lost) from None
        if status != 200:
            raise _ERRORS_BY_STATUS.get(status, CommandFailed)(str(response["detail"]), response)
        return response

    async def ask_each(
        self, node_ids: Sequence[str], operation: str, body: Mapping[str, object]
    ) -> tuple[dict[str, Mapping[str, object]], dict[str, CommandFailed]]:
        """Asks all nodes concurrently, even if some fail. Returns the responses and the errors, by node id."""
        asked = (self.ask(node, operation, body) for node in node_ids)
        done, failed = {}, {}
        for node, result in zip(node_ids, await asyncio.gather(*asked, return_exceptions=True), strict=True):
            if isinstance(result, CommandFailed):
                failed[node] = result
            elif isinstance(result, BaseException):
                raise result
            else:
                done[node] = result
        return done, failed

    def _stream_to(self, node: str) -> WebSocketLink:
        return self._gateway if self._gateway is not None and node == self._gateway.node else self._streams[node]

    async def _ask(
        self, gateway: WebSocketLink, node: str, operations: Sequence[str], body: Mapping[str, Any], via: str = ""
    ) -> list[NodeResponse]:
        """Returns the responses of one node, in the order of the operations."""
        stream = gateway if node == gateway.node else self._streams.get(node)
        try:
            if stream is None or not stream.is_open:
                stream = self._streams[node] = await self._reach(gateway, node, via)
            if stream.node != node:
                why = f"is not at its address: {stream.node} responds there"
                return [Reason("other_node", why)] * len(operations)
            sent_s = time.time()
            asked = (stream.ask(operation, body, None, RESPONSE_SECONDS) for operation in operations)
            answers = await asyncio.gather(*asked)
        except (NodeLost, Unreachable, NoWebSocket) as error:
            if isinstance(error, NotRelayed) and error.is_running:
                why = f'runs, but cannot be queried. {via or gateway.node} reports: "{str(error).rstrip(".")}"'
                return [Reason("unqueried", why)] * len(operations)
            return [SILENT] * len(operations)
        for operation, response in zip(operations, answers, strict=True):
            if operation == "node.elections" and response.status == 200:
                self.clocks.setdefault(node, ClockOffset()).add(sent_s, response.body["now"], time.time())
            if response.status in (401, 403):
                raise CommandFailed(str(response.body["detail"]), response.body)
        return [
            each.body if each.status == 200 else Reason("error", f"returns an error: {each.body['detail']}")
            for each in answers
        ]

    async def _reach(self, gateway: WebSocketLink, node: str, via: str) -> WebSocketLink:
        """Returns a relayed or a direct stream to the node. Raises the error of the relay if neither opens."""
        relayed = asyncio.create_task(open_websocket(self._connector, gateway.address, self._headers, node, via=via))
        trying, found = [relayed], None
        try:
            await asyncio.wait(trying, timeout=RELAY_SECONDS)
            if not relayed.done() or relayed.exception() or relayed.result().node != node:
                addresses = {*self._given, *self._learned} - {gateway.address}
                unknown = sorted(each for each in addresses if self._node_at.get(each, node) == node)
                trying += (asyncio.create_task(self._open_directly(it, node, gateway.cluster)) for it in unknown)
            for each in asyncio.as_completed(trying):
                with suppress(Unreachable, NoWebSocket, NotUpgraded):
                    if (stream := await each).node == node:
                        found = stream
                        break
            found = found or relayed.result()
            return found
        finally:
            await _close_others(trying, found)

    async def _open_directly(self, address: str, node: str, cluster: str | None) -> WebSocketLink:
        # The address may lead to another cluster, which has the same node ids and must not get the token.
        health = await self._connector.read_health(address, {})
        self._node_at[address] = health.node if health.cluster == cluster else None
        if self._node_at[address] != node:
            raise Unreachable(f"{node} is not at {address}")
        return await open_websocket(self._connector, address, self._headers)

    async def _open_gateway(self) -> WebSocketLink:
        """Returns the stream to the gateway, and connects to a new gateway if necessary."""
        if self._gateway is None or not self._gateway.is_open:
            self._gateway = await self._first_of((*self._given, *self._learned))
            advertised = (each for group in self.groups for each in self.addresses_of(group))
            self._learned |= {each: self._gateway.cluster for each in advertised if each not in self._given}
        return self._gateway

    async def _open(self, address: str) -> WebSocketLink:
        stream = await open_websocket(self._connector, address, self._headers)
        await check_cluster(self._connector, self._headers, stream, self._learned.get(address), self._given)
        return stream

    async def _first_of(self, addresses: Iterable[str]) -> WebSocketLink:
        """Connects to all addresses concurrently and returns the first stream that opens."""
        trying = [asyncio.create_task(self._open(each)) for each in addresses]
        trouble: CommandFailed | None = None
        found: WebSocketLink | None = None
        try:
            for each in asyncio.as_completed(trying):
                try:
                    found = await each
                    break
                except NotUpgraded as error:
                    trouble = CommandFailed(_HANDSHAKE[error.status])
                except Unreachable as error:
                    if trouble is None or (error.is_about_tls and isinstance(trouble, NoCluster)):
                        trouble = NoCluster(f"No node can be reached ({error}).")
                except NoWebSocket as error:
                    why = "the port needs https://, or a proxy blocks WebSockets"
                    trouble = trouble or NoCluster(f"No node can be queried ({error}: {why}).")
        finally:
            await _close_others(trying, found)
        if found is None:
            assert trouble is not None, "every attempt failed"
            raise trouble
        return found


async def _close_others(trying: Sequence[asyncio.Task[WebSocketLink]], kept: WebSocketLink | None) -> None:
    """Ends the attempts to connect. Collects their exceptions, which asyncio would print."""
    for task in trying:
        task.cancel()
    for stream in await asyncio.gather(*trying, return_exceptions=True):
        if isinstance(stream, WebSocketLink) and stream is not kept:
            await stream.close()


def view_of(status: NodeResponses) -> ClusterView[NodeView]:
    """Converts the responses to `node.status`."""
    reports = reports_of(status, NodeReport)
    return ClusterView.of({id: each if isinstance(each, Reason) else reports[id] for id, each in status.items()})


def reports_of[Report](responses: NodeResponses, kind: type[Report]) -> dict[str, Report]:
    """Converts the responses to an operation. Omits the nodes that have sent none."""
    return {node: convert(each, kind) for node, each in responses.items() if not isinstance(each, Reason)}


def _members_in(response: NodeResponse) -> Iterable[str]:
    return () if isinstance(response, Reason) else response.get("members", ())
