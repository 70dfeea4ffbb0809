"""Tests that a node refuses a peer below the floor, in both directions (raft/transport/peer_version.py)."""

from dataclasses import replace

import aiohttp
import pytest
from aiohttp import web

from mufakat_server.raft.admission.messages import EMPTY, REFUSED, JoinRequest
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, RequestVote, RequestVoteReply
from mufakat_server.raft.core.types import NO_NODE, Entry, EntryKind, SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import SnapshotChunk
from mufakat_server.raft.transport import peer_version
from mufakat_server.raft.transport.codec import decode_admission_reply, encode, encode_admission_request
from mufakat_server.raft.transport.identity import KNOWN_HEADER, NODE_HEADER
from mufakat_server.raft.transport.peer_version import TOO_OLD_STATUS, PeerVersion
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import CONFIGURATION, Receiver, headers_of, linked, peers_of, vote

FLOOR, OLD = 22, 18
ENTRIES = AppendEntries("b", "a", 3, 7, 4, 2, 4, (Entry(5, 3, 90, EntryKind.COMMAND, b"x"),))
VOTE = RequestVote("b", "a", 4, 1, 9, 3)


@pytest.fixture
def peers(node):
    peers = peers_of(node)
    peers.identity, node.machine.floor = replace(peers.identity, known=FLOOR, floor=FLOOR), FLOOR
    return peers


def of_version(known: int) -> dict[str, str]:
    return {**headers_of("b", "b1"), KNOWN_HEADER: str(known)}


# Requests of the peer


@pytest.mark.parametrize(
    "operation", ["request_vote", "append_entries", "install_snapshot", "payloads", "members", "transfer", "inquiry"]
)
async def test_each_request_of_a_peer_below_the_floor_is_rejected(client, operation):
    response = await client.post(f"/raft/lock/{operation}", data=encode(VOTE), headers=of_version(FLOOR - 1))

    assert response.status == TOO_OLD_STATUS
    assert f"supports log version {FLOOR - 1}, and this node needs log version {FLOOR}" in await response.text()


async def test_only_a_peer_at_the_floor_opens_a_stream_and_gets_a_vote(client):
    with pytest.raises(aiohttp.WSServerHandshakeError, match=str(TOO_OLD_STATUS)):
        await client.ws_connect("/raft/stream", headers=of_version(FLOOR - 1))

    await (await client.ws_connect("/raft/stream", headers=of_version(FLOOR))).close()
    response = await vote(client, of_version(FLOOR))
    assert (response.status, response.headers[KNOWN_HEADER]) == (200, str(FLOOR))


async def test_a_refused_node_learns_whether_the_group_exists(node, client):
    """Silence would let it create a second group. False evidence would block the first group after its upgrade."""

    async def ask():
        data = encode_admission_request(JoinRequest("b", "b1", "h:2", joins=True))
        response = await client.post("/raft/lock/admission", data=data, headers=of_version(OLD))
        return decode_admission_reply(await response.read())

    with_data = await ask()
    node.follow(NO_NODE)
    node.core.log.last_index = 0
    empty = await ask()

    assert (with_data.verdict, with_data.proves_group) == (REFUSED, True)
    assert f"it supports log version {OLD}, and a needs log version {FLOOR}; upgrade b" in with_data.reason
    assert (empty.verdict, empty.proves_group) == (EMPTY, False)


async def test_a_refused_node_says_that_it_needs_an_upgrade(client):
    async with linked(client.port) as link:
        await eventually(lambda: "upgrade this node" in link.refusal)


# Messages to the peer


@pytest.fixture
async def port():
    """A peer that grants every vote. Like release 0.4.0 and all older ones, it sends no version in its responses."""

    async def stream(request):
        opened = web.WebSocketResponse()
        opened.headers[NODE_HEADER] = "a"
        await opened.prepare(request)
        async for _ in opened:
            pass
        return opened

    async def grant(request):
        return web.Response(body=encode(RequestVoteReply("a", "b", 4, 1, True)))

    app = web.Application()
    app.add_routes([web.get("/raft/stream", stream), web.post("/raft/lock/request_vote", grant)])
    async with serving(app) as client:
        yield client.port


async def does_vote_count(link, receiver: Receiver) -> bool:
    receiver.received.clear()
    link.send("lock", VOTE)
    await eventually(lambda: not link._posts)
    return bool(receiver.received)


async def test_a_peer_that_reports_no_version_gets_no_entries_and_its_votes_do_not_count(port):
    receiver = Receiver()
    async with linked(port, receiver, floor=FLOOR) as link:
        await eventually(lambda: link.connected)
        # This may be the stream of an earlier process, which only looks open.
        link.on_peer_streams(1)

        assert (link.send("lock", ENTRIES), await does_vote_count(link, receiver)) == (False, False)
        snapshot = InstallSnapshot("b", "a", 3, 7, SnapshotMeta(7, 3, 90, CONFIGURATION))
        with pytest.raises(ConnectionError, match="has not reported"):
            await link.send_chunk("lock", SnapshotChunk(snapshot, "id", 1, 0, b"x", 0))


async def test_a_response_of_this_release_is_a_report(client):
    receiver = Receiver()
    async with linked(client.port, receiver, floor=FLOOR, headers=of_version(FLOOR)) as link:
        await eventually(lambda: link.connected)

        assert (link.send("lock", ENTRIES), await does_vote_count(link, receiver)) == (True, True)


async def test_a_refused_peer_gets_nothing_until_it_has_sent_a_request_of_the_floor(port):
    async with linked(port, Receiver(), floor=FLOOR) as link:
        await eventually(lambda: link.connected)

        link.version.on_request(OLD)

        assert (link.send("lock", ENTRIES), link.send("lock", VOTE), link.connected) == (False, False, False)
        assert f"it supports log version {OLD}, and this node needs log version {FLOOR}" in link.refusal
        with pytest.raises(ConnectionError, match="too old"):
            await link.inquire("lock", b"")
        link.version.on_request(FLOOR)
        assert (link.send("lock", VOTE), link.connected, link.refusal) == (True, True, "")


async def test_a_delayed_request_of_an_old_process_does_not_cut_off_the_upgraded_peer(monkeypatch):
    monkeypatch.setattr(peer_version, "REFUSED_SECONDS", 0.01)
    unreported, reported = PeerVersion(FLOOR), PeerVersion(FLOOR)
    reported.on_outgoing_stream({KNOWN_HEADER: str(FLOOR)})

    for version in (unreported, reported):
        version.on_request(OLD)

    assert (unreported.refused, reported.has_reported, reported.refused) == (OLD, True, None)
    await eventually(lambda: unreported.refused is None)


def test_a_report_ends_with_its_stream():
    version = PeerVersion(FLOOR)
    version.on_outgoing_stream({KNOWN_HEADER: str(FLOOR)})

    version.on_outgoing_stream(None)

    assert not version.has_reported
