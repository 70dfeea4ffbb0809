"""Tests which requests and replies the peer listener accepts (raft/transport/identity.py)."""

import errno
from unittest.mock import AsyncMock, Mock

import aiohttp
import pytest
from aiohttp import WSMsgType, hdrs, web
from aiohttp.test_utils import TestClient, make_mocked_request
from structlog.testing import capture_logs

from mufakat_server.common.telemetry.logs import SparseLog
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.admission.group_identity import (
    ANY_GROUP_ID,
    UNKNOWN_GROUP_ID,
    given_group_id,
    restored_group_id,
)
from mufakat_server.raft.admission.messages import EMPTY, OTHER_GROUP_ID, JoinRequest
from mufakat_server.raft.admission.trust import does_reply_count
from mufakat_server.raft.core.messages import AppendEntriesReply, InstallSnapshot, RequestVote
from mufakat_server.raft.core.types import NO_NODE, Role, SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import SnapshotChunk
from mufakat_server.raft.transport import routes, timeouts
from mufakat_server.raft.transport.codec import decode_admission_reply, encode_admission_request, encode_chunk
from mufakat_server.raft.transport.identity import CLUSTER_HEADER, GROUP_IDS_HEADER
from mufakat_server.raft.transport.peers import peer_url
from mufakat_server.raft.transport.routes import PeerListener
from mufakat_server.raft.transport.stream import SILENCE_MS
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import (
    CONFIGURATION,
    SECRET,
    StubNode,
    encode_frame,
    headers_of,
    listening,
    peers_of,
    vote,
)

OURS, THEIRS = restored_group_id(1), restored_group_id(1)


async def ask_admission(client: TestClient, headers: dict[str, str], asked: str = "d") -> aiohttp.ClientResponse:
    data = encode_admission_request(JoinRequest(asked, f"{asked}1", f"{asked}:1"))
    return await client.post("/raft/lock/admission", data=data, headers=headers)


@pytest.mark.parametrize(("secret", "status"), [(SECRET, 200), ("second", 200), ("third", 401), ("", 401)])
async def test_either_of_two_secrets_is_accepted(node, secret, status):
    peers = peers_of(node)
    async with serving(PeerListener(peers.nodes, peers, SECRET, "second").application()) as client:
        assert (await vote(client, {**headers_of("b", "b1"), "Authorization": f"Bearer {secret}"})).status == status


async def test_non_member_or_replaced_disk_is_rejected_while_a_leader_is_known(node, client):
    """Without a leader the sender is accepted, because an outdated log may not list a new member (thesis 4.1)."""
    senders = [("b", "b1"), ("b", "b2"), ("c", "c7"), ("d", "d1")]
    assert [(await vote(client, headers_of(*sender))).status for sender in senders] == [200, 403, 200, 403]
    with pytest.raises(aiohttp.WSServerHandshakeError, match="403"):
        await client.ws_connect("/raft/stream", headers=headers_of("d", "d1"))

    node.follow(NO_NODE)

    assert (await vote(client, headers_of("d", "d1"))).status == 200


async def test_request_without_the_secret_is_rejected():
    """The response does not reveal the cluster id."""
    async with listening(peers_of(StubNode(), ClusterId("c-1"))) as client:
        for path in ("request_vote", "members", "inquiry", "admission", "install_snapshot"):
            response = await client.post(f"/raft/lock/{path}", data=b"", headers={"Authorization": "Bearer no"})
            assert (response.status, CLUSTER_HEADER in response.headers) == (401, False)


@pytest.mark.parametrize(
    ("path", "incarnation", "status", "reason"),
    [
        ("/raft/lock/request_vote", "b1", 400, "bad_request"),
        ("/raft/lock/request_vote", "b2", 403, "forbidden"),
        ("/raft/queue/request_vote", "b1", 404, "no_such_route"),
        ("/health", "b1", 404, "no_such_route"),
        ("/raft/lock/members", "", 401, "unauthenticated"),
    ],
)
async def test_error_responses_are_json(client, path, incarnation, status, reason):
    """A client that uses the peer port by mistake gets errors in the usual format."""
    headers = headers_of("b", incarnation) if incarnation else {}
    response = await client.post(path, data=b"", headers=headers)
    answer = await response.json()

    assert (response.status, answer["ok"], answer["reason"]) == (status, False, reason)
    assert answer["detail"]


async def test_peer_listener_rejects_compressed_bodies(client):
    """This also holds without the secret and for unknown paths."""
    for path in ("/raft/lock/request_vote", "/nowhere"):
        response = await client.post(path, data=b"x", headers={"Content-Encoding": "gzip"})
        assert (response.status, (await response.json())["reason"]) == (415, "unsupported_media_type")


async def test_non_member_may_request_admission_but_not_for_another_node(node, client):
    """The other node's id would be bound to the wrong disk, and that node could never join."""
    node.follow(NO_NODE)
    node.core.log.last_index = 0

    own = await ask_admission(client, headers_of("d", "d1"))

    assert decode_admission_reply(await own.read()).verdict == EMPTY
    assert (await ask_admission(client, headers_of("b", "b1"))).status == 400


@pytest.mark.parametrize(("role", "answer"), [(Role.LEADER, b"what?"), (Role.FOLLOWER, b"")])
async def test_only_the_leader_answers_a_service_query(node, client, role, answer):
    node.core.state.role = role
    response = await client.post("/raft/lock/inquiry", data=b"what", headers=headers_of("b", "b1"))
    stranger = await client.post("/raft/lock/inquiry", data=b"what", headers=headers_of("d", "d1"))

    assert (response.status, await response.read()) == (200, answer)
    assert stranger.status == 403


async def test_node_that_is_not_admitted_rejects_vote_requests(node, client):
    node.follow(NO_NODE)
    node.condition.admitted = False
    assert (await vote(client, headers_of("b", "b1"))).status == 503


@pytest.mark.parametrize("data", [b"", b"\xc1", b"\x93\x01\x02\x03", b"\x93\xa1d\xa1x\x00"])
async def test_malformed_body_gets_400(client, data):
    for path in ("request_vote", "members", "admission", "install_snapshot"):
        response = await client.post(f"/raft/lock/{path}", data=data, headers=headers_of("b", "b1"))
        assert response.status == 400


async def test_acknowledgements_on_a_stream_count_only_from_the_known_disk(node, client):
    """Without a leader, requests from an unknown disk are accepted, but replies are not."""
    node.follow(NO_NODE)
    acknowledgement = AppendEntriesReply("b", "a", 3, 1, True, 9)
    question = RequestVote("b", "a", 4, 1, 9, 3)
    frame = encode_frame([("lock", acknowledgement), ("lock", question)])
    for incarnation, heard in (("b2", 1), ("b1", 3)):
        async with client.ws_connect("/raft/stream", headers=headers_of("b", incarnation)) as stream:
            await stream.send_bytes(frame)
            await eventually(lambda heard=heard: len(node.received) >= heard)

    assert node.received == [question, acknowledgement, question]


async def test_logging_of_unreadable_frames_is_rate_limited(node, client, monkeypatch):
    """A peer of another release can send an unreadable frame with every heartbeat."""
    monkeypatch.setattr(routes, "sparse_log", SparseLog(routes.logger))
    with capture_logs() as lines:
        async with client.ws_connect("/raft/stream", headers=headers_of("b", "b1")) as stream:
            for _ in range(50):
                await stream.send_bytes(b"\xc1")
            await stream.send_bytes(encode_frame([("lock", RequestVote("b", "a", 4, 1, 9, 3))]))
            await eventually(lambda: node.received)

    assert [line["peer"] for line in lines if line["event"] == "unreadable frame"] == ["b"]


@pytest.mark.parametrize(
    ("group_id", "is_accepted"),
    [(OURS, True), (ANY_GROUP_ID, True), (THEIRS, False), (UNKNOWN_GROUP_ID, False)],
    ids=["same", "empty log", "other", "unknown"],
)
async def test_requests_and_replies_with_another_group_identity_are_always_rejected(
    node, client, group_id, is_accepted
):
    """This holds even for a known member while there is no leader."""
    node.group_id = OURS
    assert does_reply_count(node.core, "b", "b1", group_id) is is_accepted

    node.follow(NO_NODE)

    assert (await vote(client, headers_of("b", "b1", group_id))).status == (200 if is_accepted else 403)


async def test_earlier_release_is_accepted_unless_the_group_was_restored(node, client):
    """An earlier release sends no group identity, and restored data always has one."""
    node.follow(NO_NODE)
    headers = headers_of("b", "b1")
    del headers[GROUP_IDS_HEADER]

    for node.group_id, status in ((UNKNOWN_GROUP_ID, 200), (given_group_id(), 200), (OURS, 403)):
        assert (await vote(client, headers)).status == status


async def test_stream_can_update_the_group_identity_of_its_sender(node, client):
    """A node may learn its group identity while the stream is open."""
    node.follow(NO_NODE)
    node.group_id = OURS
    questions = [RequestVote("b", "a", 4, sequence, 9, 3) for sequence in (1, 2)]
    headers = headers_of("b", "b1", ANY_GROUP_ID)
    async with client.ws_connect("/raft/stream", headers=headers) as stream:
        for said, question in zip((OURS, THEIRS), questions, strict=True):
            await stream.send_str(f"lock={said}")
            await stream.send_bytes(encode_frame([("lock", question)]))
        assert (await stream.receive(timeout=5)).type is WSMsgType.CLOSE

    assert node.received == questions[:1]


async def test_reply_carries_the_current_incarnation_and_group_identity(node, client):
    """The receiver can then ignore replies from a replaced disk or from another group identity."""
    for node.group_id in (ANY_GROUP_ID, OURS):
        said = (await vote(client, headers_of("b", "b1", OURS))).headers

        assert (said["X-Mufakat-Incarnations"], said[GROUP_IDS_HEADER]) == ("lock=a1", f"lock={node.group_id}")


async def test_admission_request_with_another_group_identity_reports_the_mismatch(node, client):
    node.follow(NO_NODE)
    node.group_id = OURS

    response = await ask_admission(client, headers_of("b", "b1", THEIRS), "b")

    reply = decode_admission_reply(await response.read())
    assert reply.verdict == OTHER_GROUP_ID
    assert "stop b, move its folder of the group lock away and restart it" in reply.reason


async def test_accepted_stream_is_not_compressed_and_is_watched_for_silence(client, monkeypatch):
    """Decompressing a frame could block the event loop. On a dead stream, the node would wait forever for replies."""
    watched = []
    monkeypatch.setattr(timeouts, "break_on_silence", lambda connection, silence_ms: watched.append(silence_ms))

    async with client.ws_connect("/raft/stream", headers=headers_of("b", "b1"), compress=15) as stream:
        await eventually(lambda: watched)

    assert (stream.compress, watched) == (0, [SILENCE_MS])


async def test_snapshot_chunk_gets_503_if_the_disk_fails(node, client):
    """The disk failure stops the node and is reported elsewhere, so the chunk gets the reply of a stopping node."""
    node.snapshotter = Mock(receive=AsyncMock(side_effect=OSError(errno.EIO, "the disk")))
    message = InstallSnapshot("b", "a", 4, 1, SnapshotMeta(9, 3, 0, CONFIGURATION))
    data = encode_chunk(SnapshotChunk(message, "1-1-1-00000000", 1, 0, b"", 0))
    response = await client.post("/raft/lock/install_snapshot", data=data, headers=headers_of("b", "b1"))
    refusal = await response.json()

    assert (response.status, refusal["reason"]) == (503, "not_ready")


async def test_peer_that_disconnects_during_the_stream_handshake_causes_no_error(peers):
    """aiohttp calls the handler even though the connection is already closed."""
    asked = {hdrs.UPGRADE: "websocket", hdrs.CONNECTION: "Upgrade", hdrs.SEC_WEBSOCKET_VERSION: "13"}
    headers = {**headers_of("b", "b1"), **asked, hdrs.SEC_WEBSOCKET_KEY: "MTIzNDU2Nzg5MDEyMzQ1Ng=="}
    request = make_mocked_request("GET", "/raft/stream", headers)
    request.protocol.transport = None

    answer = await routes._refuse_in_json(request, PeerListener(peers.nodes, peers, SECRET).stream)

    assert not isinstance(answer, web.WebSocketResponse)
    assert peers.known_by("lock", "b") is None


async def test_peer_that_disconnects_during_a_request_causes_no_error():
    """The connection is reset while a snapshot chunk is being read."""
    handler = AsyncMock(side_effect=ConnectionResetError)

    answer = await routes._refuse_in_json(make_mocked_request("POST", "/raft/lock/install_snapshot"), handler)

    assert answer.status == 200


@pytest.mark.parametrize(("address", "url"), [("h:8000", "http://h:18000"), ("[::1]:8001", "http://[::1]:18001")])
def test_the_peer_port_follows_from_the_address(address, url):
    assert peer_url(address, 10_000) == url
