"""Tests that connections reach only the wanted node, while addresses move and the name server fails."""

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from dataclasses import dataclass, replace
from typing import Any

import pytest
from aiohttp import ClientSession, WSMsgType, web

from mufakat_server.common import lookups as lookups_module
from mufakat_server.common.lookups import Lookups
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.admission.group_identity import given_group_id
from mufakat_server.raft.admission.messages import JoinRequest
from mufakat_server.raft.core.messages import AppendEntries, InstallSnapshot, RequestVote
from mufakat_server.raft.core.types import SnapshotMeta
from mufakat_server.raft.messaging.peer_messages import Beacon, SnapshotChunk
from mufakat_server.raft.transport import client as client_module
from mufakat_server.raft.transport.codec import encode, encode_chunk
from mufakat_server.raft.transport.identity import INCARNATIONS_HEADER, NODE_HEADER, RECIPIENT_HEADER, Identity
from mufakat_server.raft.transport.peers import REPORTS, JoinClient, Peers
from mufakat_server.raft.transport.routes import PeerListener
from tests.helpers import eventually
from tests.name_server import NameServer
from tests.raft.node.peer_stubs import (
    CONFIGURATION,
    SECRET,
    Receiver,
    StubNode,
    encode_frame,
    headers_of,
    linked,
    listening,
    peers_of,
)

#: Both loopback addresses have a node on the same port.
OLD, NEW = "127.0.0.1", "::1"
VOTE = RequestVote("b", "a", 4, 1, 9, 3)
HEARTBEAT = AppendEntries("b", "a", 4, 1, prev_log_index=9, prev_log_term=3, entries=(), leader_commit=9)
CHUNK = SnapshotChunk(InstallSnapshot("b", "a", 4, 1, SnapshotMeta(9, 3, 0, CONFIGURATION)), "s", 1, 0, b"x", 0)
OPERATIONS = (
    "request_vote", "append_entries", "install_snapshot", "payloads", "members", "transfer", "inquiry", "admission",
)  # fmt: skip


@dataclass
class Network:
    """Node b looks for node a under the name `a`."""

    stack: AsyncExitStack
    sockets: dict[str, socket.socket]
    port: int
    names: NameServer
    lookups: Lookups

    async def run(self, address: str, app: web.Application) -> None:
        runner = web.AppRunner(app, shutdown_timeout=0.01)
        await runner.setup()
        self.stack.push_async_callback(runner.cleanup)
        await web.SockSite(runner, self.sockets[address]).start()

    async def run_node(self, address: str, id: str = "a", secret: str = SECRET, **identity: Any) -> Peers:
        peers = peers_of(StubNode())
        peers.identity = replace(peers.identity, node=id, **identity)
        await self.run(address, PeerListener(peers.nodes, peers, secret).application())
        return peers

    async def link(self, receiver: Receiver | None = None, **options: Any) -> client_module.PeerLink:
        made = linked(self.port, receiver, host="a", lookups=self.lookups, cluster=ClusterId("ours"), **options)
        return await self.stack.enter_async_context(made)


@pytest.fixture
async def network(monkeypatch: pytest.MonkeyPatch) -> AsyncIterator[Network]:
    monkeypatch.setattr(lookups_module, "LOOKUP_PAUSE_S", 0)
    monkeypatch.setattr(client_module, "RECONNECT_MAX_S", 0.02)
    monkeypatch.setattr(client_module, "DOUBT_CHECK_S", 0.01)
    async with AsyncExitStack() as stack:
        old = stack.enter_context(socket.socket())
        old.bind((OLD, 0))
        port = old.getsockname()[1]
        try:
            new = stack.enter_context(socket.socket(socket.AF_INET6))
            new.bind((NEW, port))
        except OSError as error:
            pytest.skip(f"needs a second loopback address: {error}")
        names = NameServer(a=[OLD])
        lookups = Lookups(names.look_up)
        stack.push_async_callback(lookups.close)
        yield Network(stack, {OLD: old, NEW: new}, port, names, lookups)


async def assert_reaches(link: client_module.PeerLink, receiver: Receiver, peers: Peers) -> None:
    """Asserts that the stream and the POST requests lead to the node of `peers`."""
    await eventually(lambda: link.connected and peers.has_stream_from("b"))
    link.send("lock", HEARTBEAT)
    link.flush()
    link.send("lock", VOTE)
    await eventually(lambda: peers.nodes["lock"].received == [HEARTBEAT] and receiver.received)
    assert link.refusal == ""


# The recipient refuses


@pytest.mark.parametrize("path", ["stream", *(f"lock/{operation}" for operation in OPERATIONS)])
async def test_request_for_another_node_is_refused_and_its_connection_is_closed(path):
    async with listening(peers_of(StubNode())) as client:
        headers = {**headers_of("b", "b1"), RECIPIENT_HEADER: "c"}

        response = await client.request("GET" if path == "stream" else "POST", f"/raft/{path}", headers=headers)

        assert (response.status, response.headers[NODE_HEADER], response.headers["Connection"]) == (421, "a", "close")


@pytest.mark.parametrize(
    ("operation", "body"),
    [
        ("request_vote", encode(VOTE)),
        ("append_entries", encode(HEARTBEAT)),
        ("install_snapshot", encode_chunk(CHUNK)),
    ],
    ids=["vote", "heartbeat", "snapshot"],
)
async def test_post_without_the_header_is_refused_by_its_message(network, operation, body):
    await network.run_node(OLD, "c")
    url = f"http://{OLD}:{network.port}/raft/lock/{operation}"

    async with ClientSession() as session, session.post(url, data=body, headers=headers_of("b", "b1")) as response:
        assert (response.status, response.headers["Connection"]) == (421, "close")


@pytest.mark.parametrize(
    "message", [("lock", HEARTBEAT), (REPORTS, Beacon("b", "a", b"", b""))], ids=["raft", "report"]
)
async def test_stream_without_the_header_ends_at_its_first_message(network, message):
    peers = await network.run_node(OLD, "c")
    url = f"http://{OLD}:{network.port}/raft/stream"
    async with ClientSession(headers=headers_of("b", "b1")) as session:
        opened = await session.ws_connect(url)

        await opened.send_bytes(encode_frame([message]))

        assert (await opened.receive(timeout=5)).type is WSMsgType.CLOSE
        assert peers.nodes["lock"].received == []


@pytest.mark.parametrize(
    "message", [("lock", HEARTBEAT), (REPORTS, Beacon("b", "a", b"", b""))], ids=["raft", "report"]
)
async def test_stream_to_an_empty_node_ends_when_that_node_has_joined_another_group(message):
    node = StubNode()
    node.condition.admitted = False
    node.group_id = given_group_id()
    async with listening(peers_of(node)) as client:
        opened = await client.ws_connect("/raft/stream", headers=headers_of("b", "b1", given_group_id()))
        node.condition.admitted = True

        await opened.send_bytes(encode_frame([message]))

        assert (await opened.receive(timeout=5)).type is WSMsgType.CLOSE


# The caller moves on


@pytest.mark.parametrize("stranger", ["node", "cluster", "secret", "program", "nothing"])
async def test_link_finds_its_peer_once_the_name_follows(network, stranger):
    starts = {
        "node": lambda: network.run_node(OLD, "c"),
        "cluster": lambda: network.run_node(OLD, cluster=ClusterId("theirs")),
        "secret": lambda: network.run_node(OLD, secret="another secret"),
        "program": lambda: network.run(OLD, web.Application()),
        "nothing": lambda: asyncio.sleep(0),
    }
    await starts[stranger]()
    peers, receiver = await network.run_node(NEW), Receiver()
    network.lookups.on_reached("a", OLD)
    link = await network.link(receiver)
    await eventually(lambda: receiver.lost >= 2)
    with pytest.raises(ConnectionError):
        await link.inquire("lock", b"")
    assert not link.connected
    assert ("the node c responds" in link.refusal) == (stranger == "node")

    network.names.records["a"] = [NEW]

    await assert_reaches(link, receiver, peers)


async def test_link_leaves_a_node_with_the_same_id_and_another_disk_when_the_name_moves(network):
    await network.run_node(OLD, incarnations={"lock": "other"})
    peers, receiver = await network.run_node(NEW), Receiver()
    link = await network.link(receiver, is_bound_disk=lambda headers: headers[INCARNATIONS_HEADER] == "lock=a1")
    await eventually(lambda: link.connected and len(network.names.asked) > 3)
    assert receiver.lost == 0

    network.names.records["a"] = [NEW]

    await assert_reaches(link, receiver, peers)


async def test_join_request_counts_only_the_wanted_node_and_follows_the_name(network):
    await network.run_node(OLD, "c")
    await network.run_node(NEW)
    asker = JoinClient(Identity("b", "b:1", SECRET, {"lock": "b1"}), network.lookups)
    network.stack.push_async_callback(asker.close)
    request = "lock", "a", f"a:{network.port - PEER_PORT_OFFSET}", JoinRequest("b", "b1", "b:1")
    assert await asker.ask(*request) is None

    network.names.records["a"] = [NEW]

    assert (await asker.ask(*request)).incarnation == "a1"


# The name server fails


@pytest.mark.parametrize(
    "fault",
    [
        NameServer.hang,
        NameServer.fail,
        lambda names: names.records.clear(),
        lambda names: names.records.update(a=[NEW]),
    ],
    ids=["hangs", "fails", "forgets", "lies"],
)
async def test_votes_and_new_streams_need_no_name_server(network, fault):
    peers, receiver = await network.run_node(OLD), Receiver()
    await network.run_node(NEW, "c")
    first = await network.link()
    await eventually(lambda: first.connected)
    await first.close()

    fault(network.names)

    await assert_reaches(await network.link(receiver), receiver, peers)


@pytest.mark.parametrize("fault", [pytest.param(NameServer.hang, marks=pytest.mark.long), NameServer.fail])
async def test_node_that_starts_without_a_name_server_reaches_the_peers_that_reach_it(network, fault):
    fault(network.names)
    await network.run_node(OLD, "b")
    node = StubNode()
    node.subscribe = lambda *_: None
    node.peer_lost = lambda _: None
    known = {"b": f"b:{network.port - PEER_PORT_OFFSET}", "c": "c:1"}
    peers = Peers(peers_of(node).identity, {"lock": node}, known, on_failure=print, lookups=network.lookups)
    peers.start()
    network.stack.push_async_callback(peers.close)
    await eventually(lambda: "b" in network.names.asked)

    async with listening(peers) as client, client.ws_connect("/raft/stream", headers=headers_of("b", "b1")):
        await eventually(lambda: peers.links["b"].connected)

    assert not peers.links["c"].connected
