"""Helpers for transport tests: a peer listener with a stub node, peer headers and frames, and a peer link."""

from collections import deque
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from types import SimpleNamespace
from typing import Any

from aiohttp import ClientResponse
from aiohttp.test_utils import TestClient

from mufakat_server.raft.admission.cluster_id import ClusterId
from mufakat_server.raft.admission.group_identity import UNKNOWN_GROUP_ID
from mufakat_server.raft.admission.joining import JoinResponder
from mufakat_server.raft.admission.trust import reported_group_id
from mufakat_server.raft.core.messages import RequestVote, RequestVoteReply
from mufakat_server.raft.core.types import Configuration, HardState
from mufakat_server.raft.messaging.peer_messages import PeerMessage
from mufakat_server.raft.messaging.queries import Queries
from mufakat_server.raft.runtime.condition import Condition
from mufakat_server.raft.state_machine import FIRST_VERSION
from mufakat_server.raft.transport.client import PeerLink
from mufakat_server.raft.transport.codec import encode, encode_for, take_frame
from mufakat_server.raft.transport.identity import NODE_HEADER, Identity
from mufakat_server.raft.transport.peers import Peers
from mufakat_server.raft.transport.routes import PeerListener
from tests.helpers import serving
from tests.raft.core.replica import Disk, Replica, entries

SECRET = "sixteen letters!"
#: Node b is bound to a data directory. Node c is not bound yet.
CONFIGURATION = Configuration(("a", "b", "c"), (), (("a", "h:1"), ("b", "h:2"), ("c", "h:3")), (("b", "b1"),))


class StubNode:
    """The parts of a node that the listener uses. It follows c and grants every vote."""

    def __init__(self) -> None:
        self.id, self.group = "a", "lock"
        self.condition = Condition()
        self.config = SimpleNamespace(group="lock", replaces_empty=False)
        self.received: list[Any] = []
        self.machine = SimpleNamespace(floor=FIRST_VERSION)
        self.core = Replica("a", CONFIGURATION, disk=Disk(HardState(3), entries(*[3] * 9))).core
        self.join_responder = JoinResponder(self.config, self.core, self.machine, None, None)
        self.peers = Queries(self.core, self.condition, None, None, lambda question: question + b"?")
        self.follow("c")

    @property
    def group_id(self) -> str:
        return reported_group_id(self.core)

    @group_id.setter
    def group_id(self, group_id: str) -> None:
        self.core.admission.group_id = group_id

    def follow(self, leader: str) -> None:
        self.core.state.leader = leader

    async def call(self, message: Any, timeout_s: float) -> RequestVoteReply:
        return RequestVoteReply("a", message.sender, message.term, message.sequence, True)

    def receive(self, message: Any) -> None:
        self.received.append(message)


def peers_of(node: StubNode, cluster: ClusterId | None = None) -> Peers:
    """Returns a `Peers` object for this node and this cluster id."""
    identity = Identity("a", "h:1", SECRET, {"lock": "a1"}, lambda: {"lock": node.group_id}, cluster or ClusterId())
    return Peers(identity, {"lock": node}, {}, on_failure=lambda _: None)


def listening(peers: Peers):
    """Serves a peer listener and returns a test client as a context manager."""
    return serving(PeerListener(peers.nodes, peers, SECRET).application())


def encode_frame(messages: list[tuple[str, PeerMessage]]) -> bytes:
    """Encodes (group, message) pairs as one frame of the peer stream."""
    return take_frame(deque(encode_for(*each) for each in messages))


def headers_of(peer: str, incarnation: str, group_id: str = UNKNOWN_GROUP_ID, *, cluster: str = "") -> dict[str, str]:
    """Returns the headers that `peer` sends with each request."""
    identity = Identity(
        peer, f"{peer}:1", SECRET, {"lock": incarnation}, lambda: {"lock": group_id}, ClusterId(cluster)
    )
    return identity.request_headers()


async def vote(client: TestClient, headers: dict[str, str]) -> ClientResponse:
    """Requests a vote for the peer that the headers name."""
    message = RequestVote(headers[NODE_HEADER], "a", 4, 1, 9, 3)
    return await client.post("/raft/lock/request_vote", data=encode(message), headers=headers)


class Receiver:
    """A stub group that receives from a link. It reports that peers have all entries up to index 7."""

    def __init__(self) -> None:
        self.received: list[Any] = []
        self.lost = 0

    def receive(self, message: Any) -> None:
        self.received.append(message)

    def peer_lost(self, peer: str) -> None:
        self.lost += 1

    def is_known_to_hold(self, peer: str, index: int) -> bool:
        return index <= 7


@asynccontextmanager
async def linked(
    port: int, receiver: Receiver | None = None, *, host: str = "127.0.0.1", **options: Any
) -> AsyncIterator[PeerLink]:
    """Yields a link from node b to node a, which listens on `port`."""
    link = PeerLink(
        peer="a",
        url=f"http://{host}:{port}",
        receivers={} if receiver is None else {"lock": receiver},
        is_trusted=lambda *_: True,
        **{"headers": headers_of("b", "b1"), **options},
    )
    failures: list[BaseException] = []
    link.start(failures.append)
    try:
        yield link
    finally:
        await link.close()
        assert failures == []
