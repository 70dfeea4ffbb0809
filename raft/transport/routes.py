"""Serves the peer port, which only other nodes of the cluster use. Never expose this port to clients.

    POST /raft/{group}/request_vote      RequestVote -> its reply (all bodies are msgpack)
    POST /raft/{group}/append_entries    AppendEntries -> its reply
    POST /raft/{group}/install_snapshot  snapshot chunk -> the next offset, or the final Raft reply
    POST /raft/{group}/payloads          keys and references -> the payloads that this node has
    POST /raft/{group}/members           MemberChange for the leader -> its outcome
    POST /raft/{group}/transfer          the id of a successor, sent to the leader -> TransferReply
    POST /raft/{group}/inquiry           a service's query or probe -> its reply (`raft.messaging.queries`)
    POST /raft/{group}/admission         JoinRequest -> JoinReply; also open to nodes that are not members
    GET  /raft/namesake                  200 if the sender is this process, else 409 (`raft.transport.duplicate_id`)
    GET  /raft/stream                    one-way WebSocket: binary frames with messages, and text frames with the
                                         sender's group identities (the unique id of each of its Raft groups)

A request without the cluster secret gets 401 and no other information. A sender gets 403 if it belongs to another
cluster, or if no group of this node accepts its requests (`raft.admission.trust`). A request for another node gets
421 (`raft.transport.recipient`), and a sender whose release is too old gets 426 (`raft.transport.peer_version`).
Error responses are JSON, as on the client port, because a user may have confused the two ports.
"""

import asyncio
import hmac
from collections.abc import Awaitable, Callable, Mapping
from functools import partial

from aiohttp import web

from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net.json_bodies import error_response
from mufakat_server.common.settings.parsers import CLUSTER_ID_LENGTH_MAX
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.common.wire import MESSAGE_BYTES_MAX, WireError

from ..admission import trust
from ..admission.group_identity import described_group_id
from ..core.messages import (
    AppendEntries,
    AppendEntriesReply,
    InstallSnapshotReply,
    Message,
    ReadIndex,
    RequestVote,
    RequestVoteReply,
)
from ..core.types import NodeId
from ..errors import RaftError
from ..messaging.peer_messages import Beacon
from ..node.node import RaftNode
from ..storage.disk_queue import DiskClosed
from . import duplicate_id
from .codec import (
    decode,
    decode_admission_request,
    decode_change,
    decode_chunk,
    decode_fetch,
    decode_frame,
    decode_transfer,
    encode,
    encode_admission_reply,
    encode_change_reply,
    encode_chunk_reply,
    encode_fetch_reply,
    encode_transfer_reply,
)
from .endpoint import is_named
from .identity import (
    ADDRESS_HEADER,
    AUTHORIZATION_HEADER,
    CLUSTER_HEADER,
    INVITES_HEADER,
    NODE_HEADER,
    RECIPIENT_HEADER,
    PeerClaims,
)
from .peer_version import TOO_OLD_STATUS
from .peers import REPORTS, Peers
from .recipient import remote_address
from .stream import TEXT, Stream

#: Maximum time that a POST waits for the reply of the Raft algorithm, which may need a disk write.
REPLY_TIMEOUT_S = 1.0
CONTENT_TYPE = "application/msgpack"
#: The `reason` of the error response for each status. Peers look only at the status.
_REASONS = {
    401: "unauthenticated",
    403: "forbidden",
    404: "no_such_route",
    405: "method_not_allowed",
    413: "too_large",
    421: "forbidden",
    TOO_OLD_STATUS: "forbidden",
    503: "not_ready",
    504: "outcome_unknown",
}
#: After these errors, the sender must connect again, because its peer may be at another address.
_STRANGERS = (401, 403, 421, TOO_OLD_STATUS)
_OPERATIONS: dict[str, type[RequestVote] | type[AppendEntries]] = {
    "request_vote": RequestVote,
    "append_entries": AppendEntries,
}
#: These replies count towards quorums, so they are rejected if the sender has lost its disk since it joined.
_REPLIES = (AppendEntriesReply, RequestVoteReply, InstallSnapshotReply)

_Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

logger = get_logger("raft.transport")
#: Rate-limited log for events that a peer can trigger at any rate.
sparse_log = SparseLog(logger)


class PeerListener:
    def __init__(self, nodes: Mapping[str, RaftNode], peers: Peers, *secrets: str) -> None:
        self._nodes = nodes
        self._peers = peers
        self._cluster = peers.identity.cluster
        self._authorizations = [f"Bearer {secret}".encode() for secret in secrets]
        #: The `(group, peer, group identity)` mismatches that were already logged.
        self._logged_mismatches: set[tuple[str, NodeId, str]] = set()
        #: Number of rejected requests and messages: wrong secret, malformed data, sender is not a member.
        self.refused = 0

    def application(self) -> web.Application:
        app = web.Application(client_max_size=MESSAGE_BYTES_MAX, middlewares=[_refuse_in_json, self._filter])
        app.router.add_get("/raft/stream", self.stream)
        app.router.add_get(duplicate_id.NAMESAKE_PATH, self.check_duplicate_id)
        app.router.add_post("/raft/{group}/install_snapshot", self.install_snapshot)
        app.router.add_post("/raft/{group}/payloads", self.serve_payloads)
        app.router.add_post("/raft/{group}/members", self.change_members)
        app.router.add_post("/raft/{group}/transfer", self.start_transfer)
        app.router.add_post("/raft/{group}/inquiry", self.inquire)
        app.router.add_post("/raft/{group}/admission", self.admit)
        app.router.add_post("/raft/{group}/{operation}", self.call)
        return app

    @web.middleware
    async def _filter(self, request: web.Request, handler: _Handler) -> web.StreamResponse:
        """Delays or drops the request if this node has a requested partition."""
        partition = self._peers.partition
        if partition.delay_ms:
            await asyncio.sleep(partition.delay_ms / 1000)
        if not partition.is_active:
            return await handler(request)
        await partition.wait_given_up()
        request.protocol.force_close()
        raise ConnectionResetError

    async def call(self, request: web.Request) -> web.Response:
        node, claims = self._accepting_node(request)
        expected = _OPERATIONS.get(request.match_info["operation"])
        if expected is None:
            raise web.HTTPNotFound
        message = await self._read(request, decode)
        if not isinstance(message, expected) or message.sender != request.headers.get(NODE_HEADER):
            self.refused += 1
            raise web.HTTPBadRequest(text=f"expected a {expected.__name__} with the sender's node id")
        self._check_sender(node, claims, message)
        reply = await node.call(message, self._peers.timeouts.scaled_s(REPLY_TIMEOUT_S))
        if reply is None:
            raise web.HTTPGatewayTimeout
        return self._answer(encode(reply))

    async def install_snapshot(self, request: web.Request) -> web.Response:
        node, claims = self._accepting_node(request)
        with self._peers.arrivals.reading(node.group, request.content):
            chunk = await self._read(request, decode_chunk)
        if chunk.message.sender != request.headers.get(NODE_HEADER):
            self.refused += 1
            raise web.HTTPBadRequest(text="the node id in the body differs from the header")
        self._check_sender(node, claims, chunk.message)
        try:
            reply = await node.snapshotter.receive(chunk)
        except (DiskClosed, OSError) as error:
            # Do not log the error. After a disk failure, the node stops and logs the cause itself.
            raise web.HTTPServiceUnavailable(text="this node's storage has failed or is closed") from error
        return self._answer(encode_chunk_reply(reply))

    async def serve_payloads(self, request: web.Request) -> web.Response:
        node, _ = self._accepting_node(request)
        try:
            found = await node.payloads.serve(await self._read(request, decode_fetch))
        except RaftError as error:
            raise web.HTTPServiceUnavailable(text=str(error)) from error
        return self._answer(encode_fetch_reply(found))

    async def change_members(self, request: web.Request) -> web.Response:
        node, _ = self._accepting_node(request)
        change = await self._read(request, decode_change)
        return self._answer(encode_change_reply(await node.membership.change_here(change)))

    async def start_transfer(self, request: web.Request) -> web.Response:
        node, _ = self._accepting_node(request)
        successor = await self._read(request, decode_transfer)
        return self._answer(encode_transfer_reply(node.leadership.start_transfer(successor)))

    async def inquire(self, request: web.Request) -> web.Response:
        node, _ = self._accepting_node(request)
        return self._answer(node.peers.answer_here(await request.read()))

    async def admit(self, request: web.Request) -> web.Response:
        peer, claims = self._authenticate(request)
        node = self._node(request)
        asked = await self._read(request, decode_admission_request)
        if asked.node != peer:
            self.refused += 1
            raise web.HTTPBadRequest(text="the node id in the body differs from the header")
        # A sender below the floor gets a reply too. Without one, it could create a second group.
        reply = await node.join_responder.answer(asked, claims.of(node.group)[1], known=claims.known)
        response = self._answer(encode_admission_reply(reply))
        if reply.invites:
            response.headers[INVITES_HEADER] = "1"
        return response

    async def check_duplicate_id(self, request: web.Request) -> web.Response:
        self._authenticate(request)
        return duplicate_id.respond_to_check(request, self._peers.identity)

    async def stream(self, request: web.Request) -> web.StreamResponse:
        peer, claims = self._supported_sender(request)
        if not any([self._may_stream(node, peer, claims) for node in self._nodes.values()]):
            raise self._refusal(peer)
        opened = web.WebSocketResponse(compress=False)
        opened.headers.update(self._peers.identity.answer_headers())
        await opened.prepare(request)
        transport = request.transport
        assert transport is not None, "the handshake has just succeeded"
        on_partial = partial(self._peers.arrivals.on_stream, peer)
        stream = Stream(transport, partial(self._on_message, peer, claims), on_partial=on_partial)
        address = request.headers.get(ADDRESS_HEADER, "")
        self._peers.stream_opened(peer, claims, address, source=remote_address(transport))
        try:
            connection = transport.get_extra_info("socket")
            with self._peers.timeouts.watching(connection), self._peers.partition.watching(stream):
                await stream.ended
        finally:
            self._peers.stream_closed(peer, claims)
            stream.close()
        return opened

    def _on_message(self, peer: NodeId, claims: PeerClaims, kind: int, data: bytearray) -> bool:
        """Handles a frame from a peer's stream. Returns False to close the stream."""
        if kind == TEXT:
            claims.update(data.decode("utf-8", "replace"))
        if claims.cluster != self._cluster.id and self._is_of_other_cluster(peer, claims):
            # Wrong cluster. The handshake passed because a cluster id was still unknown. A reconnect gets a 403.
            return False
        if kind == TEXT:
            return True
        try:
            messages = decode_frame(data)
        except WireError as error:
            self.refused += 1
            sparse_log.warning("unreadable frame", peer, peer=peer, error=str(error))
            return True
        link, own_id = self._peers.links.get(peer), self._peers.identity.node
        for group, message in messages:
            if message.to != own_id:
                self.refused += 1
                return False
            if group == REPORTS and type(message) is Beacon:
                if self._is_foreign(peer, claims):
                    return False
                for listener in self._peers.report_listeners:
                    listener(peer, message.body)
                continue
            node = self._nodes.get(group)
            if node is None or message.sender != peer:
                self.refused += 1
                continue
            accepted, counts = claims.verdicts(node, peer)
            if not (counts if isinstance(message, _REPLIES) else accepted or self._accepts(node, peer, claims)):
                self.refused += 1
                if self._is_foreign(peer, claims):
                    return False
                continue
            if not counts and type(message) is ReadIndex:
                # This request confirms the leader, like a reply.
                continue
            if not node.core.admission.group_id:
                trust.meet(node.core, peer, *claims.of(group), message)
            if type(message) is Beacon:
                node.peers.on_beacon(message)
                continue
            if link is not None and isinstance(message, AppendEntriesReply):
                link.on_reply(group, message)
            node.receive(message)
            if claims.cluster and not self._cluster.id:
                self._maybe_learn_cluster(node, peer, claims)
        return True

    def _is_foreign(self, peer: NodeId, claims: PeerClaims) -> bool:
        """Returns True if the peer shares no group with this node. Its handshake passed if this node was empty."""
        return all(
            trust.is_foreign(node.core, claims.of(group)[1]) and not self._may_stream(node, peer, claims)
            for group, node in self._nodes.items()
        )

    def _accepting_node(self, request: web.Request) -> tuple[RaftNode, PeerClaims]:
        """Returns the replica that the URL names, and the sender's claims. Raises an HTTP error to reject it."""
        peer, claims = self._supported_sender(request)
        node = self._node(request)
        if not self._accepts(node, peer, claims):
            raise self._refusal(peer)
        if not node.condition.admitted:
            raise web.HTTPServiceUnavailable(text="this node has not joined the group yet")
        self._maybe_learn_cluster(node, peer, claims)
        return node, claims

    def _check_sender(self, node: RaftNode, claims: PeerClaims, message: Message) -> None:
        """Checks the sender again, because this node may have got its group while it read the request's body."""
        self._check_recipient(message.to)
        if not self._accepts(node, message.sender, claims):
            raise self._refusal(message.sender)
        trust.meet(node.core, message.sender, *claims.of(node.group), message)

    def _may_stream(self, node: RaftNode, peer: NodeId, claims: PeerClaims) -> bool:
        """A stream carries both requests and replies, so either kind is a reason to accept it."""
        may_reply = peer in node.core.configuration.members and claims.verdicts(node, peer)[1]
        return may_reply or not node.condition.admitted or self._accepts(node, peer, claims)

    def _maybe_learn_cluster(self, node: RaftNode, peer: NodeId, claims: PeerClaims) -> None:
        """Adopts the sender's cluster id if this node has none yet and the sender is the group's leader."""
        if node.condition.admitted and peer == node.core.state.leader:
            self._cluster.maybe_learn(claims.cluster)

    def _node(self, request: web.Request) -> RaftNode:
        node = self._nodes.get(request.match_info["group"])
        if node is None:
            raise web.HTTPNotFound
        return node

    def _supported_sender(self, request: web.Request) -> tuple[NodeId, PeerClaims]:
        """Like `_authenticate`, but also rejects a sender that does not support the floor."""
        peer, claims = self._authenticate(request)
        self._peers.on_request(peer, claims)
        if claims.known < (floor := self._peers.identity.floor):
            self.refused += 1
            sparse_log.warning("peer's release is too old; upgrade it", peer, peer=peer, log_version=claims.known)
            raise web.HTTPUpgradeRequired(
                text=f"{peer!r} supports log version {claims.known}, and this node needs log version {floor}"
            )
        return peer, claims

    def _authenticate(self, request: web.Request) -> tuple[NodeId, PeerClaims]:
        """Checks the cluster secret, the TLS certificate, the cluster id and the recipient. Returns the sender."""
        given = request.headers.get(AUTHORIZATION_HEADER, "").encode("utf-8", "surrogateescape")
        if not any(hmac.compare_digest(given, each) for each in self._authorizations):
            self.refused += 1
            raise web.HTTPUnauthorized(text="this port is for the nodes of the cluster; it needs the cluster secret")
        peer, claims = request.headers.get(NODE_HEADER, ""), PeerClaims(request.headers)
        if not is_named(request.get_extra_info("peercert"), peer):
            self.refused += 1
            sparse_log.warning("peer's certificate does not match its node id", peer, peer=peer)
            raise web.HTTPForbidden(text=f"this connection's certificate does not name {peer!r}")
        if self._is_of_other_cluster(peer, claims):
            self.refused += 1
            raise web.HTTPForbidden(
                text=f"this node belongs to cluster {self._cluster.id}, and {peer!r} to "
                f"{claims.cluster[:CLUSTER_ID_LENGTH_MAX]!r}. Correct MUFAKAT_CLUSTER or "
                "MUFAKAT_CLUSTER_ID on the misconfigured node",
                headers={CLUSTER_HEADER: self._cluster.id},
            )
        self._check_recipient(request.headers.get(RECIPIENT_HEADER, self._peers.identity.node))
        return peer, claims

    def _check_recipient(self, recipient: NodeId) -> None:
        if recipient != self._peers.identity.node:
            self.refused += 1
            own_id = self._peers.identity.node
            raise web.HTTPMisdirectedRequest(
                text=f"this is {own_id!r}, not the wanted node", headers={NODE_HEADER: own_id}
            )

    def _is_of_other_cluster(self, peer: NodeId, claims: PeerClaims) -> bool:
        if not self._cluster.is_other(claims.cluster):
            return False
        self._cluster.log_other("peer belongs to another cluster; its requests are rejected", peer, claims.cluster)
        return True

    def _refusal(self, peer: NodeId) -> web.HTTPException:
        self.refused += 1
        return web.HTTPForbidden(text=f"{peer!r} is not a member, or has unexpected data")

    async def _read[Body](self, request: web.Request, decoder: Callable[[bytes], Body]) -> Body:
        try:
            return decoder(await request.read())
        except WireError as error:
            self.refused += 1
            raise web.HTTPBadRequest(text=str(error)) from error

    def _answer(self, body: bytes) -> web.Response:
        return web.Response(body=body, content_type=CONTENT_TYPE, headers=self._peers.identity.answer_headers())

    def _accepts(self, node: RaftNode, peer: NodeId, claims: PeerClaims) -> bool:
        incarnation, group_id = claims.of(node.group)
        if trust.is_request_accepted(node.core, peer, incarnation, group_id):
            return True
        mismatch = (node.group, peer, group_id)
        if mismatch not in self._logged_mismatches and trust.is_foreign(node.core, group_id):
            self._logged_mismatches.add(mismatch)
            logger.warning(
                "peer's data has a different group identity; its requests are rejected",
                group=node.group,
                peer=peer,
                its=described_group_id(group_id),
                ours=described_group_id(node.group_id),
            )
        return False


@web.middleware
async def _refuse_in_json(request: web.Request, handler: _Handler) -> web.StreamResponse:
    try:
        return await handler(request)
    except ConnectionResetError:
        # The peer disconnected during the handshake or the request, so this response is never delivered.
        return web.Response()
    except web.HTTPException as error:
        reason = _REASONS.get(error.status, "bad_request")
        response = error_response(ApiError(error.status, reason, error.text or error.reason))
        for name in (CLUSTER_HEADER, NODE_HEADER):
            if name in error.headers:
                response.headers[name] = error.headers[name]
        if error.status in _STRANGERS:
            response.force_close()
        return response
