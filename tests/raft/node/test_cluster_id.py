"""Tests that the cluster id keeps clusters apart, even with the same node ids and secret
(raft/admission/cluster_id.py)."""

import asyncio
from unittest.mock import AsyncMock, Mock, call

import aiohttp
import pytest
from structlog.testing import capture_logs

from mufakat_server.common.lookups import Lookups
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.admission.messages import OTHER_CLUSTER, JoinRequest
from mufakat_server.raft.core.messages import AppendEntries, RequestVote
from mufakat_server.raft.core.types import NO_NODE
from mufakat_server.raft.messaging.peer_messages import ADD, MemberChange, MemberChangeReply
from mufakat_server.raft.transport import peers as peers_module
from mufakat_server.raft.transport.identity import CLUSTER_HEADER, Identity
from mufakat_server.raft.transport.peers import JoinClient
from tests.helpers import eventually
from tests.raft.node.peer_stubs import SECRET, Receiver, encode_frame, headers_of, linked, vote

REQUEST = JoinRequest("b", "b1", "b:1")


@pytest.fixture
def cluster(node, peers) -> ClusterId:
    """The cluster id of the listener. It is unknown at first, and the listener has no leader to learn it from."""
    node.follow(NO_NODE)
    return peers.identity.cluster


def heartbeat(sequence: int = 1) -> AppendEntries:
    return AppendEntries("b", "a", 3, sequence, 9, 3, 9)


# Incoming requests


@pytest.mark.parametrize(
    ("ours", "theirs", "status"),
    [("c-1", "c-1", 200), ("c-1", "", 200), ("", "c-1", 200), ("", "", 200), ("c-1", "c-2", 403), ("c-1", "é", 403)],
)
async def test_peer_of_another_cluster_is_rejected(cluster, client, ours, theirs, status):
    """The check is skipped if either side has no cluster id, as in earlier releases."""
    cluster.maybe_learn(ours)

    assert (await vote(client, headers_of("b", "b1", cluster=theirs))).status == status


async def test_every_peer_route_rejects_another_cluster_names_both_ids_and_logs_once(cluster, client):
    cluster.maybe_learn("c-1")
    headers = headers_of("b", "b1", cluster="c-2")
    with capture_logs() as logged:
        for path in ("request_vote", "append_entries", "members", "inquiry", "admission", "install_snapshot"):
            response = await client.post(f"/raft/lock/{path}", data=b"", headers=headers)
            assert (response.status, response.headers[CLUSTER_HEADER]) == (403, "c-1")
            assert "this node belongs to cluster c-1, and 'b' to 'c-2'" in (await response.json())["detail"]
        with pytest.raises(aiohttp.WSServerHandshakeError):
            await client.ws_connect("/raft/stream", headers=headers)

    rejections = [line for line in logged if "its requests are rejected" in line["event"]]
    assert [(line["peer"], line["its"], line["ours"]) for line in rejections] == [("b", "c-2", "c-1")]


@pytest.mark.parametrize("who", ["the listener", "the peer"])
async def test_a_stream_ends_once_both_ids_are_known_and_differ(cluster, node, client, who):
    """Either side may learn its id while the stream is open."""
    cluster.maybe_learn("c-1" if who == "the peer" else "")
    said = "" if who == "the peer" else "c-2"
    async with client.ws_connect("/raft/stream", headers=headers_of("b", "b1", cluster=said)) as stream:
        await stream.send_bytes(encode_frame([("lock", heartbeat(1))]))
        await eventually(lambda: len(node.received) == 1)
        if who == "the peer":
            await stream.send_str("lock=,cluster=c-2")
        else:
            cluster.maybe_learn("c-1")
        await stream.send_bytes(encode_frame([("lock", heartbeat(2))]))

        assert (await stream.receive(timeout=5)).type in (aiohttp.WSMsgType.CLOSE, aiohttp.WSMsgType.CLOSED)
    assert [message.sequence for message in node.received] == [1]


# Replies


async def test_reply_from_another_cluster_is_ignored(cluster, node, client):
    """The link checks the reply itself, even if the other side did not notice the mismatch."""
    cluster.maybe_learn("c-1")
    node.membership = Mock(change_here=AsyncMock(return_value=MemberChangeReply("done")))
    receiver = Receiver()
    async with linked(client.port, receiver, cluster=ClusterId("c-2")) as link:
        link._current_headers = dict
        with capture_logs() as logged:
            link.send("lock", RequestVote("b", "a", 4, 1, 9, 3))
            with pytest.raises(ConnectionError, match="another cluster"):
                await link.change_members("lock", MemberChange(ADD, "d", "d:1"))
            await eventually(lambda: not link._posts)

    assert receiver.received == []
    assert ("a", "c-1", "c-2") in [(line["peer"], line["its"], line["ours"]) for line in logged if "its" in line]


async def test_link_sends_its_cluster_id_on_the_stream_as_soon_as_it_learns_it(cluster, node, client):
    cluster.maybe_learn("c-1")
    theirs = ClusterId()
    async with linked(client.port, Receiver(), cluster=theirs) as link:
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


async def test_admission_request_to_another_cluster_reports_the_mismatch(cluster, client, monkeypatch):
    """`/readyz` can then name the wrong address instead of reporting that no node responds."""
    cluster.maybe_learn("c-1")
    monkeypatch.setattr(peers_module, "peer_url", lambda *_: f"http://127.0.0.1:{client.port}")
    verdicts = []
    for ours in ("c-1", "", "c-2"):
        asker = JoinClient(Identity("b", "b:1", SECRET, {"lock": "b1"}, cluster=ClusterId(ours)), Lookups())
        reply = await asker.ask("lock", "a", "h:1", REQUEST)
        await asker.close()
        verdicts.append(reply.verdict if reply else None)

    assert verdicts[2] == OTHER_CLUSTER
    assert OTHER_CLUSTER not in verdicts[:2]
    assert "the node at h:1 belongs to cluster c-1 and this node to c-2" in reply.reason


# Learning the id


async def test_node_learns_the_cluster_id_only_from_its_leader_and_after_its_admission(cluster, node, client):
    """Any other node with the secret could belong to another cluster."""
    node.follow("c")
    for peer, node.condition.admitted, learned in (("b", True, ""), ("c", False, ""), ("c", True, "c-1")):
        node.received.clear()
        async with client.ws_connect("/raft/stream", headers=headers_of(peer, "b1", cluster="c-1")) as stream:
            await stream.send_bytes(encode_frame([("lock", AppendEntries(peer, "a", 3, 1, 9, 3, 9))]))
            await eventually(lambda: node.received)

        assert cluster.id == learned


async def test_cluster_id_is_also_learned_from_a_post_of_the_leader(cluster, node, client):
    """Heartbeats are sent by POST while the stream is down."""
    node.follow("b")

    await vote(client, headers_of("b", "b1", cluster="c-1"))

    assert cluster.id == "c-1"


@pytest.mark.parametrize("said", ["", "a b", "x" * 61, "a,lock=b"])
def test_invalid_cluster_id_is_not_learned(said):
    cluster = ClusterId()

    assert not cluster.maybe_learn(said)
    assert cluster.id == ""


async def test_storing_a_learned_id_is_retried_while_the_disk_is_full(monkeypatch):
    monkeypatch.setattr("mufakat_server.raft.admission.cluster_id.KEEP_SECONDS", 0.01)
    keep = Mock(side_effect=[OSError("no room"), OSError("no room"), None])
    cluster = ClusterId(keep=keep)
    keeping = asyncio.create_task(cluster.keep_learned())
    cluster.maybe_learn("c-1")
    cluster.maybe_learn("c-2")

    await asyncio.wait_for(keeping, 5)

    assert keep.call_args_list == [call("c-1")] * 3
