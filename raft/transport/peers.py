"""Opens and closes this node's links to its peers as the configurations of its groups change.

This node has a link to a peer while any of these conditions holds:

- The peer is a member of one of this node's groups.
- This node's settings list the peer, and the Raft configuration of some group has no addresses yet.
- The peer has a stream (a long-lived connection) open to this node. If this node's log is behind, its configuration
  may not list the leader yet, but it must still be able to reply.

An address from the settings has priority over the configuration, because an operator can change the settings.
"""

import asyncio
from collections.abc import Callable, Mapping, Sequence
from functools import partial

import aiohttp
from msgspec.structs import replace

from mufakat_server.common.lookups import Lookups
from mufakat_server.common.net import outgoing
from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX
from mufakat_server.common.wire import WireError

from ..admission import trust
from ..admission.messages import OTHER_CLUSTER, JoinReply, JoinRequest
from ..core.types import Configuration, NodeId
from ..events import CONFIGURATION_TOPIC, TIMEOUTS_TOPIC
from ..messaging.peer_messages import (
    Beacon,
    MemberChange,
    MemberChangeReply,
    PeerMessage,
    SnapshotChunk,
    SnapshotChunkReply,
    TransferReply,
)
from ..node.node import RaftNode
from ..payload_refs import Listed
from ..reporting.observers import UNOBSERVED, Observers
from .arrivals import Arrivals
from .client import PeerLink
from .codec import decode_admission_reply, encode_admission_request
from .endpoint import Endpoint, PeerTls
from .identity import CLUSTER_HEADER, INVITES_HEADER, RECIPIENT_HEADER, Identity, PeerClaims, changing_headers
from .partition import Partition
from .recipient import PeerResponse
from .stream import SILENCE_MS
from .timeouts import PeerTimeouts

#: Timeout of a join request. The leader may wait for a commit before it replies.
ASK_TIMEOUT_S = 2.0
#: The group of a beacon that carries a report of `raft.health`.
REPORTS = ""


def peer_url(address: str, port_offset: int) -> str:
    """Returns the URL of the peer listener for a client address. Raises ValueError if the address is malformed."""
    host, _, port = address.rpartition(":")
    return f"http://{host}:{int(port) + port_offset}"


class Peers:
    """Holds the links by node id. Call `start` on the running event loop, and `sync` after a configuration change."""

    def __init__(
        self,
        identity: Identity,
        nodes: Mapping[str, RaftNode],
        known: Mapping[NodeId, str],
        *,
        on_failure: Callable[[BaseException], None],
        silence_ms: int = SILENCE_MS,
        observers: Observers = UNOBSERVED,
        tls: PeerTls | None = None,
        lookups: Lookups | None = None,
    ) -> None:
        """Args:
        nodes: this node's replicas by group. The mapping may be filled until `start` is called.
        known: the addresses from the settings, with or without this node's own address.
        on_failure: called with an unexpected error of a link.
        silence_ms: on a quiet host, a stream counts as broken if sent data is not acknowledged for this long.
        tls: the TLS settings, or None for plain connections.
        """
        self.identity = identity
        self.nodes = nodes
        self.timeouts = PeerTimeouts(silence_ms)
        self.partition = Partition(self.timeouts)
        self.arrivals = Arrivals()
        self.tls = tls
        self.lookups = lookups or Lookups()
        self.links: dict[NodeId, PeerLink] = {}
        #: Called with each report of a peer (`raft.health`).
        self.report_listeners: list[Callable[[NodeId, bytes], None]] = []
        #: Called after each new stream, in either direction.
        self.stream_listeners: list[Callable[[], None]] = []
        self._known = known
        self._observers = observers
        self._on_failure = on_failure
        #: By peer: the identity that it sent on each of its open streams.
        self._streams: dict[NodeId, list[PeerClaims]] = {}
        #: By peer: the address that it reported when it last opened a stream.
        self._named: dict[NodeId, str] = {}
        #: By peer: the IP address from which it last opened a stream.
        self._sources: dict[NodeId, str] = {}
        self._closing: set[asyncio.Task[None]] = set()
        self._started = False

    def start(self) -> None:
        """Opens the links and subscribes to configuration changes."""
        self._started = True
        for node in self.nodes.values():
            node.subscribe(CONFIGURATION_TOPIC, self.sync)
            node.subscribe(TIMEOUTS_TOPIC, self._scale_timeouts)
        self.sync()

    def _scale_timeouts(self, _: float) -> None:
        self.timeouts.scale(max(node.core.timeouts.factor for node in self.nodes.values()))

    def sync(self, _: Configuration | None = None) -> None:
        """Opens and closes links to match the current configurations."""
        if not self._started:
            return
        wanted = self._wanted()
        for peer, link in tuple(self.links.items()):
            if wanted.get(peer) != link.url:
                self._close_link(peer)
        for peer in sorted(wanted.keys() - self.links.keys()):
            link = self.links[peer] = PeerLink(
                peer=peer,
                url=wanted[peer],
                headers=self.identity.request_headers(),
                group_ids=self.identity.group_ids,
                cluster=self.identity.cluster,
                floor=self.identity.floor,
                receivers=self.nodes,
                observers=self._observers,
                is_trusted=self._is_trusted,
                is_bound_disk=partial(self._is_bound_disk, peer),
                lookups=self.lookups,
                timeouts=self.timeouts,
                partition=self.partition,
                arrivals=self.arrivals,
                tls=self.tls,
                on_connected=self._on_connected,
            )
            link.start(self._on_failure)
            self._update_link(peer)

    def announce(self, group: str, incarnation: str) -> None:
        """Changes the incarnation of a group. Opens all links again, because a stream sends it only at its start."""
        if self.identity.incarnations[group] != incarnation:
            self.identity.incarnations[group] = incarnation
            for peer in tuple(self.links):
                self._close_link(peer)
                for node in self.nodes.values():
                    node.peer_lost(peer)
            self.sync()

    def _close_link(self, peer: NodeId) -> None:
        link = self.links.pop(peer)
        self.lookups.set_source(link.host, peer, "")
        task = asyncio.create_task(link.close(), name=f"close the link to {peer}")
        self._closing.add(task)
        task.add_done_callback(self._closing.discard)

    def on_request(self, peer: NodeId, claims: PeerClaims) -> None:
        """Notes the version in an authenticated request, even if the request is then rejected."""
        if peer in self.links:
            self.links[peer].version.on_request(claims.known)

    def stream_opened(self, peer: NodeId, claims: PeerClaims, address: str, *, source: str) -> None:
        """Registers an incoming stream from `peer`, with the identity and the address that the peer sent."""
        self._streams.setdefault(peer, []).append(claims)
        self._named[peer], self._sources[peer] = address, source
        if peer not in self.links:
            self.sync()
        self._update_link(peer)
        self._on_connected()

    def _on_connected(self) -> None:
        for listener in self.stream_listeners:
            listener()

    def stream_closed(self, peer: NodeId, claims: PeerClaims) -> None:
        left = self._streams[peer] = [each for each in self._streams[peer] if each is not claims]
        self._update_link(peer)
        if not left:
            del self._streams[peer]
            self.sync()

    def send_report(self, body: bytes) -> None:
        """Sends a report to each connected peer. A link that is backed up holds only one."""
        for peer, link in self.links.items():
            if peer in self._streams and link.connected and not link.waiting.lanes[REPORTS, False].size:
                link.send(REPORTS, Beacon(self.identity.node, peer, b"", body))
                link.flush()

    def refusals(self) -> dict[NodeId, str]:
        return {peer: link.refusal for peer, link in self.links.items() if link.refusal}

    def has_stream_from(self, peer: NodeId) -> bool:
        return peer in self._streams

    def known_by(self, group: str, peer: NodeId) -> int | None:
        """Returns the newest log version that `peer` supports, or None if it is disconnected or has a new disk.
        If its streams disagree, as when one from before its restart still looks open, the lowest version counts."""
        node = self.nodes[group]
        streams = self._streams.get(peer, ())
        versions = [each.known for each in streams if trust.is_expected_disk(node.core, peer, *each.of(group))]
        return min(versions, default=None)

    def _update_link(self, peer: NodeId) -> None:
        link = self.links.get(peer)
        if link is not None:
            count = len(self._streams.get(peer, ()))
            self.lookups.set_source(link.host, peer, self._sources[peer] if count else "")
            link.on_peer_streams(count)

    async def close(self) -> None:
        self._started = False
        await asyncio.gather(*(link.close() for link in self.links.values()), *self._closing)

    def _wanted(self) -> dict[NodeId, str]:
        """Returns the URL of each peer that needs a link."""
        addresses: dict[NodeId, str] = {peer: self._named[peer] for peer in self._streams}
        for node in self.nodes.values():
            configuration = node.core.configuration
            if configuration.addresses:
                addresses.update((peer, configuration.address_of(peer)) for peer in configuration.members)
            else:
                addresses.update(self._known)
        addresses.pop(self.identity.node, None)
        found, offset = {}, self.identity.peer_port_offset
        for peer, address in addresses.items():
            try:
                found[peer] = peer_url(self._known.get(peer) or address or self._named.get(peer, ""), offset)
            except ValueError:
                # Skip the member, because it has not reported its address yet.
                continue
        return found

    def _is_bound_disk(self, peer: NodeId, headers: Mapping[str, str]) -> bool:
        """Returns False if the response names a data directory to which a group has not bound the peer's id."""
        claims = PeerClaims(headers)
        pairs = [
            (claims.of(name)[0], node.core.configuration.incarnation_of(peer)) for name, node in self.nodes.items()
        ]
        return all(claimed == bound for claimed, bound in pairs if claimed and bound)

    def _is_trusted(self, group: str, peer: NodeId, headers: Mapping[str, str]) -> bool:
        node = self.nodes.get(group)
        if node is None:
            return False
        incarnation, group_id = PeerClaims(headers).of(group)
        trust.meet(node.core, peer, incarnation, group_id)
        return trust.does_reply_count(node.core, peer, incarnation, group_id)


class HttpTransport:
    """The `Transport` of one group. Passes each message to the link of its recipient."""

    def __init__(self, group: str, peers: Peers) -> None:
        self._group = group
        self._links = peers.links
        self.known_by = partial(peers.known_by, group)
        self.arrived_bytes = partial(peers.arrivals.total_bytes, group)

    def send(self, message: PeerMessage | Beacon) -> bool:
        link = self._links.get(message.to)
        return link is not None and link.send(self._group, message)

    def flush(self) -> None:
        for link in self._links.values():
            if link.waiting.size:
                link.flush()

    def is_connected(self, peer: NodeId) -> bool:
        link = self._links.get(peer)
        return link is not None and link.connected

    def is_refused(self, peer: NodeId) -> bool:
        link = self._links.get(peer)
        return link is not None and link.version.refused is not None

    def is_backed_up(self, peer: NodeId) -> bool:
        link = self._links.get(peer)
        return link is not None and link.unsent_bytes > 0

    def give_up(self, peer: NodeId) -> None:
        if (link := self._links.get(peer)) is not None:
            link.give_up()

    async def change_members(self, to: NodeId, change: MemberChange) -> MemberChangeReply:
        return await self._link(to).change_members(self._group, change)

    async def start_transfer(self, to: NodeId, successor: NodeId) -> TransferReply:
        return await self._link(to).start_transfer(self._group, successor)

    async def inquire(self, to: NodeId, question: bytes, timeout_s: float | None = None) -> bytes:
        return await self._link(to).inquire(self._group, question, timeout_s)

    async def send_chunk(self, chunk: SnapshotChunk) -> SnapshotChunkReply:
        return await self._link(chunk.message.to).send_chunk(self._group, chunk)

    async def fetch_payloads(self, to: NodeId, group_id: str, listed: Sequence[Listed]) -> list[bytes | None]:
        return await self._link(to).fetch_payloads(self._group, group_id, listed)

    def _link(self, to: NodeId) -> PeerLink:
        link = self._links.get(to)
        if link is None:
            raise ConnectionError(f"there is no link to {to}")
        return link


class JoinClient:
    """Sends join requests, also to nodes to which this node has no link. The caller must call `close`."""

    def __init__(
        self,
        identity: Identity,
        lookups: Lookups,
        tls: PeerTls | None = None,
        partition: Partition | None = None,
        timeouts: PeerTimeouts | None = None,
    ) -> None:
        self._identity = identity
        self._tls = tls
        self._session = aiohttp.ClientSession(
            headers=identity.request_headers(),
            timeout=(timeouts or PeerTimeouts()).for_request(ASK_TIMEOUT_S),
            connector=outgoing.connector(lookups.current),
            response_class=PeerResponse,
            middlewares=() if partition is None else (partition.filter_request,),
        )

    async def ask(self, group: str, id: NodeId, address: str, request: JoinRequest) -> JoinReply | None:
        """Sends a join request to the node with this id and client address. Returns its reply, or None."""
        try:
            endpoint = Endpoint(id, peer_url(address, self._identity.peer_port_offset), self._tls)
        except ValueError:
            return None
        data = encode_admission_request(request)
        reply = await self._ask(group, endpoint, address, data)
        if reply is None and endpoint.maybe_toggle_tls():
            return await self._ask(group, endpoint, address, data)
        return reply

    async def _ask(self, group: str, endpoint: Endpoint, address: str, data: bytes) -> JoinReply | None:
        url = f"{endpoint.url}/raft/{group}/admission"
        headers = changing_headers(self._identity.group_ids(), self._identity.cluster.id)
        headers[RECIPIENT_HEADER] = endpoint.peer
        try:
            async with self._session.post(url, data=data, headers=headers, **endpoint.options) as response:
                body = await response.read()
                if self._identity.cluster.is_other(response.headers.get(CLUSTER_HEADER, "")):
                    return JoinReply(OTHER_CLUSTER, reason=self._other_cluster(address, response))
                if response.status != 200:
                    return None
                incarnation, invites = PeerClaims(response.headers).of(group)[0], INVITES_HEADER in response.headers
                return replace(decode_admission_reply(body), incarnation=incarnation, invites=invites)
        except aiohttp.ClientError, TimeoutError, OSError, ValueError, WireError:
            return None

    def _other_cluster(self, address: str, response: aiohttp.ClientResponse) -> str:
        peer_id, ours = response.headers[CLUSTER_HEADER], self._identity.cluster
        ours.log_other("node belongs to another cluster; its join reply is ignored", address, peer_id)
        return (
            f"the node at {address} belongs to cluster {peer_id[:CLUSTER_ID_LENGTH_MAX]} and this node to {ours.id}. "
            "Correct MUFAKAT_CLUSTER or MUFAKAT_CLUSTER_ID on the misconfigured node"
        )

    async def close(self) -> None:
        await self._session.close()
