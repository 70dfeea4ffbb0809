"""Tests that the cluster id keeps clusters apart, even with the same node ids and secret (raft/cluster_id.py)."""

import asyncio
from types import SimpleNamespace

import aiohttp
import pytest
from aiohttp.test_utils import TestClient
from structlog.testing import capture_logs

from mufakat_server.raft.cluster_id import ClusterId
from mufakat_server.raft.core.messages import AppendEntries, RequestVote
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.joining import OTHER_CLUSTER, JoinRequest
from mufakat_server.raft.membership import ADD
from mufakat_server.raft.peer_messages import MemberChange, MemberChangeReply
from mufakat_server.raft.transport import peers
from mufakat_server.raft.transport.codec import encode
from mufakat_server.raft.transport.identity import CLUSTER_HEADER, Identity
from mufakat_server.raft.transport.peers import JoinClient
from tests.helpers import eventually
from tests.node.peer_stubs import SECRET, Receiver, StubNode, encode_frame, headers_of, linked, listening

REQUEST = JoinRequest("b", "b1", "b:1")


async def vote(client: TestClient, *, cluster: str) -> aiohttp.ClientResponse:
    message = RequestVote("b", "a", 4, 1, 9, 3)
    headers = headers_of("b", "b1", cluster=cluster)
    return await client.post("/raft/lock/request_vote", data=encode(message), headers=headers)


def heartbeat(sequence: int = 1) -> AppendEntries:
    return AppendEntries("b", "a", 3, sequence, 9, 3, 9)


# Incoming requests


@pytest.mark.parametrize(
    ("ours", "theirs", "status"),
    [("c-1", "c-1", 200), ("c-1", "", 200), ("", "c-1", 200), ("", "", 200), ("c-1", "c-2", 403), ("c-1", "é", 403)],
)
async def test_peer_of_another_cluster_is_rejected(ours: str, theirs: str, status: int) -> None:
    """The check is skipped if either side has no cluster id, as in earlier releases."""
    async with listening(StubNode(leader=NO_NODE), cluster=ClusterId(ours)) as client:
        assert (await vote(client, cluster=theirs)).status == status


async def test_rejection_names_both_ids_and_is_logged_once() -> None:
    async with listening(StubNode(leader=NO_NODE), cluster=ClusterId("c-1")) as client:
        with capture_logs() as logged:
            answers = [await vote(client, cluster="c-2") for _ in range(3)]
        detail = (await answers[0].json())["detail"]

    assert "this node belongs to cluster c-1, and 'b' to 'c-2'" in detail
    assert answers[0].headers[CLUSTER_HEADER] == "c-1"
    lines = [
        (line["peer"], line["its"], line["ours"]) for line in logged if "its requests are rejected" in line["event"]
    ]
    assert lines == [("b", "c-2", "c-1")]


async def test_every_peer_route_rejects_another_cluster() -> None:
    async with listening(StubNode(leader=NO_NODE), cluster=ClusterId("c-1")) as client:
        for path in ("append_entries", "members", "inquiry", "admission", "install_snapshot"):
            response = await client.post(f"/raft/lock/{path}", data=b"", headers=headers_of("b", "b1", cluster="c-2"))
            assert response.status == 403
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await client.ws_connect("/raft/stream", headers=headers_of("b", "b1", cluster="c-2"))


@pytest.mark.parametrize("who", ["the listener", "the peer"])
async def test_a_stream_ends_once_both_ids_are_known_and_differ(who: str) -> None:
    """Either side may learn its id while the stream is open."""
    node, ours = StubNode(leader=NO_NODE), ClusterId("c-1" if who == "the peer" else "")
    said = "" if who == "the peer" else "c-2"
    async with (
        listening(node, cluster=ours) as client,
        client.ws_connect("/raft/stream", headers=headers_of("b", "b1", cluster=said)) as stream,
    ):
        await stream.send_bytes(encode_frame([("lock", heartbeat(1))]))
        await eventually(lambda: len(node.received) == 1)
        if who == "the peer":
            await stream.send_str("lock=,cluster=c-2")
        else:
            ours.maybe_learn("c-1")
        await stream.send_bytes(encode_frame([("lock", heartbeat(2))]))

        assert (await stream.receive(timeout=5)).type in (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED)
    assert [message.sequence for message in node.received] == [1]


# Replies


async def test_reply_from_another_cluster_is_ignored() -> None:
    """The link checks the reply itself, even if the other side did not notice the mismatch."""

    async def done(change: MemberChange) -> MemberChangeReply:
        return MemberChangeReply("done")

    receiver, node = Receiver(), StubNode(leader=NO_NODE)
    node.membership = SimpleNamespace(change_here=done)
    async with (
        listening(node, cluster=ClusterId("c-1")) as client,
        linked(client.port, receiver, cluster=ClusterId("c-2")) as link,
    ):
        link._current_headers = dict
        with capture_logs() as logged:
            link.send("lock", RequestVote("b", "a", 4, 1, 9, 3))
            with pytest.raises(ConnectionError, match="another cluster"):
                await link.change_members("lock", MemberChange(ADD, "d", "d:1"))
            await eventually(lambda: not link._posts)

    assert receiver.received == []
    assert ("a", "c-1", "c-2") in [(line["peer"], line["its"], line["ours"]) for line in logged if "its" in line]


async def test_link_sends_its_cluster_id_on_the_stream_as_soon_as_it_learns_it() -> None:
    node, theirs = StubNode(leader=NO_NODE), ClusterId()
    async with (
        listening(node, cluster=ClusterId("c-1")) as client,
        linked(client.port, Receiver(), cluster=theirs) as link,
    ):
        await eventually(lambda: link.connected)
        link.send("lock", heartbeat(1))
        link.flush()
        await eventually(lambda: node.received)

        theirs.maybe_learn("c-2")
        with capture_logs() as logged:
            link.send("lock", heartbeat(2))
            link.flush()
            await eventually(lambda: any("replies are ignored" in line["event"] for line in logged))

    assert [message.sequence for message in node.received] == [1]
    assert any("its requests are rejected" in line["event"] for line in logged)


async def test_admission_request_to_another_cluster_reports_the_mismatch(monkeypatch: pytest.MonkeyPatch) -> None:
    """`/readyz` can then name the wrong address instead of reporting that no node responds."""
    async with listening(StubNode(leader=NO_NODE), cluster=ClusterId("c-1")) as client:
        monkeypatch.setattr(peers, "peer_url", lambda address: f"http://127.0.0.1:{client.port}")
        verdicts = []
        for ours in ("c-1", "", "c-2"):
            asker = JoinClient(Identity("b", "b:1", SECRET, {"lock": "b1"}, cluster=ClusterId(ours)))
            reply = await asker.ask("lock", "a", "h:1", REQUEST)
            await asker.close()
            verdicts.append(reply.verdict if reply else None)

    assert verdicts[2] == OTHER_CLUSTER
    assert OTHER_CLUSTER not in verdicts[:2]
    assert "the node at h:1 belongs to cluster c-1 and this node to c-2" in reply.reason


# Learning the id


async def test_node_learns_the_cluster_id_only_from_its_leader() -> None:
    """Any other node with the secret could belong to another cluster."""
    node, cluster = StubNode(leader="c"), ClusterId()
    async with listening(node, cluster=cluster) as client:
        async def send(peer: str, said: str) -> None:
            headers = headers_of(peer, "b1", cluster=said)
            async with client.ws_connect("/raft/stream", headers=headers) as stream:
                before = len(node.received)
                message = AppendEntries(peer, "a", 3, 1, 9, 3, 9)
                await stream.send_bytes(encode_frame([("lock", message)]))
                await eventually(lambda: len(node.received) > before)

        await send("b", "c-2")
        assert cluster.id == ""
        node.admitted = False
        await send("c", "c-2")
        assert cluster.id == ""
        node.admitted = True
        await send("c", "c-1")

    assert cluster.id == "c-1"


async def test_cluster_id_is_also_learned_from_a_post_of_the_leader() -> None:
    """Heartbeats are sent by POST while the stream is down."""
    node, cluster = StubNode(leader="b"), ClusterId()
    async with listening(node, cluster=cluster) as client:
        await vote(client, cluster="c-1")

    assert cluster.id == "c-1"


@pytest.mark.parametrize("said", ["", "a b", "x" * 61, "a,lock=b"])
def test_invalid_cluster_id_is_not_learned(said: str) -> None:
    cluster = ClusterId()

    assert not cluster.maybe_learn(said)
    assert cluster.id == ""


async def test_storing_a_learned_id_is_retried_while_the_disk_is_full(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("mufakat_server.raft.cluster_id.KEEP_SECONDS", 0.01)
    kept: list[str] = []

    def keep(id: str) -> None:
        kept.append(id)
        if len(kept) < 3:
            raise OSError("no room")

    cluster = ClusterId(keep=keep)
    keeping = asyncio.create_task(cluster.keep_learned())
    cluster.maybe_learn("c-1")
    cluster.maybe_learn("c-2")

    await asyncio.wait_for(keeping, 5)

    assert kept == ["c-1"] * 3
