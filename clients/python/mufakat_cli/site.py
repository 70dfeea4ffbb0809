"""Queries every node of a cluster and combines the responses. A *site* means all nodes of all Raft groups.

The first node that responds becomes the gateway. It lists all nodes and relays a stream (a WebSocket) to each of
them, so one reachable port is enough. A node that does not respond is reported as `NoResponse`.

The members of a group are taken from its most up-to-date node, so a member is listed even if it does not respond.
"""

import asyncio
import time
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from types import TracebackType
from typing import Any

from aiohttp import WSServerHandshakeError
from msgspec import convert

from mufakat._arguments import ssl_context_for
from mufakat._connection.link import Answer, NodeLost, Unreachable
from mufakat._connection.other_clusters import OtherCluster, check_cluster
from mufakat._connection.sessions import open_session
from mufakat._connection.websocket import NoWebSocket, WebSocketLink, open_websocket

from .clock import ClockOffset
from .connection import ConnectionInfo
from .errors import TOKEN_WANTED, CommandFailed, NoCluster
from .reports import GroupReport, NodeReport, latest_reports

#: A node that does not respond within this time is shown as `away`.
RESPONSE_SECONDS = 2.0
#: Maximum number of nodes that are tried in turn as the gateway.
GATEWAYS_MAX = 2

_HANDSHAKE = {401: TOKEN_WANTED, 403: "The node does not accept this host name. Add it to MUFAKAT_ALLOWED_HOSTS."}


@dataclass(frozen=True, slots=True)
class NoResponse:
    """A node that did not respond.

    Attributes:
        why: the reason, as a phrase that follows the node's name, such as "does not respond".
    """

    why: str


#: The response of each node, by node id.
NodeResponses = Mapping[str, dict[str, Any] | NoResponse]


class Site:
    """Streams to all nodes of a site. Use it with `async with`."""

    def __init__(self, connection_info: ConnectionInfo) -> None:
        self._given = connection_info.addresses
        #: The advertised addresses, each with the cluster id of the node that has advertised it.
        self._learned: dict[str, str | None] = {}
        self._headers = {} if connection_info.token is None else {"Authorization": f"Bearer {connection_info.token}"}
        self._trust = ssl_context_for(connection_info.ca)
        self._gateway: WebSocketLink | None = None
        self._streams: dict[str, WebSocketLink] = {}
        #: The clock offset of each node that has responded to `node.elections`.
        self.clocks: dict[str, ClockOffset] = {}

    async def __aenter__(self) -> "Site":
        self._session = open_session(self._trust)
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        streams = (*self._streams.values(), *([] if self._gateway is None else [self._gateway]))
        await asyncio.gather(*(each.close() for each in streams))
        await self._session.close()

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
        except (Unreachable, NoWebSocket, WSServerHandshakeError) as error:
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
        answers: dict[str, list[dict[str, Any] | NoResponse]] = {}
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
            if not isinstance(answers.get(gateway.node, [None])[0], NoResponse):
                break
            # The gateway itself does not respond, so it cannot relay. Try another node.
            await asyncio.gather(gateway.close(), *(each.close() for each in self._streams.values()))
        return [{node: found[index] for node, found in answers.items()} for index in range(len(operations))]

    async def ask_one(self, node: str, operation: str, body: Mapping[str, object], seconds: float) -> Answer:
        """Calls an operation on a node that has responded to `ask_all`. Returns the response, with any status.

        Raises:
            NodeLost: the node did not respond. It may have executed the request.
        """
        gateway = self._gateway
        stream = gateway if gateway is not None and node == gateway.node else self._streams[node]
        return await stream.ask(operation, body, None, seconds)

    async def _ask(
        self, gateway: WebSocketLink, node: str, operations: Sequence[str], body: Mapping[str, Any], via: str = ""
    ) -> list[dict[str, Any] | NoResponse]:
        """Returns the responses of one node, in the order of the operations."""
        stream = gateway if node == gateway.node else self._streams.get(node)
        try:
            if stream is None or not stream.is_open:
                stream = await open_websocket(self._session, gateway.address, self._headers, node, via=via)
                self._streams[node] = stream
            if stream.node != node:
                return [NoResponse(f"is not at its address: {stream.node} responds there")] * len(operations)
            sent_s = time.time()
            asked = (stream.ask(operation, body, None, RESPONSE_SECONDS) for operation in operations)
            answers = await asyncio.gather(*asked)
        except (NodeLost, Unreachable, NoWebSocket):
            return [NoResponse("does not respond")] * len(operations)
        for operation, response in zip(operations, answers, strict=True):
            if operation == "node.elections" and response.status == 200:
                self.clocks.setdefault(node, ClockOffset()).add(sent_s, response.body["now"], time.time())
            if response.status in (401, 403):
                raise CommandFailed(str(response.body["detail"]), response.body)
        return [
            each.body if each.status == 200 else NoResponse(f"returns an error: {each.body['detail']}")
            for each in answers
        ]

    async def _open_gateway(self) -> WebSocketLink:
        """Returns the stream to the gateway, and connects to a new gateway if necessary."""
        if self._gateway is None or not self._gateway.is_open:
            self._gateway = await self._first_of((*self._given, *self._learned))
            advertised = (each for group in self.groups for each in self.addresses_of(group))
            self._learned |= {each: self._gateway.cluster for each in advertised if each not in self._given}
        return self._gateway

    async def _open(self, address: str) -> WebSocketLink:
        stream = await open_websocket(self._session, address, self._headers)
        await check_cluster(self._session, self._headers, stream, self._learned.get(address), self._given)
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
                except WSServerHandshakeError as error:
                    trouble = CommandFailed(_HANDSHAKE[error.status])
                except Unreachable as error:
                    trouble = trouble or NoCluster(f"No node can be reached ({error}).")
                except NoWebSocket as error:
                    why = (
                        "the port needs https://, a proxy blocks WebSockets, or the node runs an older release "
                        "without WebSocket support"
                    )
                    trouble = trouble or NoCluster(f"No node can be queried ({error}: {why}).")
        finally:
            # Collect the other tasks, also on cancellation. Otherwise asyncio would print their exceptions.
            for task in trying:
                task.cancel()
            for stream in await asyncio.gather(*trying, return_exceptions=True):
                if isinstance(stream, WebSocketLink) and stream is not found:
                    await stream.close()
        if found is None:
            assert trouble is not None, "every attempt failed"
            raise trouble
        return found


@dataclass(frozen=True, slots=True)
class Member:
    """One node in one Raft group.

    Attributes:
        state: `running` (ready for requests), `unready` (see `why`), `removed` (running, but no longer a member) or
            `away` (not responding).
        membership: `voter`, `learner` or `none`.
        known: the node's `/status` of the group; None if the node did not report it.
    """

    node: str
    group: str
    state: str
    membership: str
    why: str
    known: GroupReport | None


def reports_of(status: NodeResponses) -> dict[str, NodeReport]:
    """Converts the responses to `node.status`. Omits the nodes that did not respond."""
    return {node: convert(each, NodeReport) for node, each in status.items() if isinstance(each, dict)}


def members_of(status: NodeResponses) -> list[Member]:
    """Returns an entry for each node in each of its groups, ordered by group and then by node."""
    reports = reports_of(status)
    views = latest_reports(reports.values())
    members = []
    for group in dict.fromkeys(group for report in reports.values() for group in _hosted(report)):
        for node, response in status.items():
            membership = views[group].membership_of(node) if group in views else "none"
            if isinstance(response, NoResponse):
                if membership != "none":
                    members.append(Member(node, group, "away", membership, response.why, None))
            elif group in _hosted(report := reports[node]):
                why = report.not_ready.get(group, "")
                state = "removed" if membership == "none" and group in views else "unready" if why else "running"
                members.append(Member(node, group, state, membership, why, report.groups.get(group)))
    return members


def _members_in(response: Mapping[str, Any] | NoResponse) -> Iterable[str]:
    return () if isinstance(response, NoResponse) else response.get("members", ())


def _hosted(report: NodeReport) -> tuple[str, ...]:
    """Returns all groups of a node, including those whose data is damaged (`refused`) or too new for its release."""
    return (*report.groups, *report.refused, *report.too_new)


def leader_of(members: Sequence[Member], group: str) -> str | None:
    """Returns the leader of the group's latest term, or None if there is no leader or it does not respond."""
    known = [member.known for member in members if member.group == group and member.known is not None]
    latest = max((each.term for each in known), default=0)
    leaders = {each.leader for each in known if each.term == latest and each.leader}
    running = {member.node for member in members if member.group == group and member.state != "away"}
    return next(iter(sorted(leaders & running)), None)
