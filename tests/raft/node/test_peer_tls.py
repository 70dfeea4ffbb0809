"""Tests TLS between nodes. A certificate is valid only for the node that it names."""

from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web

from mufakat_server.common.net.peer_refusals import MIXED_TLS, OWN_CERTIFICATE, WRONG_SECRET
from mufakat_server.common.net.tls import Tls
from mufakat_server.raft.core.messages import RequestVote
from mufakat_server.raft.transport.codec import encode
from mufakat_server.raft.transport.endpoint import Endpoint, PeerTls
from mufakat_server.raft.transport.identity import AUTHORIZATION_HEADER
from mufakat_server.raft.transport.routes import PeerListener
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import SECRET, StubNode, headers_of, linked, peers_of
from tests.tls import Authority, serving_tls

OVER = {"not_before": datetime(2020, 5, 1, tzinfo=UTC), "not_after": datetime(2020, 5, 17, tzinfo=UTC)}


def tls_of(authority: Authority, node: str, **options: Any) -> Tls:
    return Tls(authority.issue(node, file=node, **options), mutual_name=node)


@pytest.fixture
def authority(tmp_path: Path) -> Authority:
    return Authority(tmp_path / "authority")


def listener(secret: str = SECRET) -> PeerListener:
    """Returns the peer listener of node a."""
    peers = peers_of(StubNode())
    return PeerListener(peers.nodes, peers, secret)


def test_reconnect_tries_tls_first(authority):
    """While TLS is optional, both schemes work. Otherwise half of the nodes would continue without TLS."""
    way = Endpoint("a", "http://a:1", PeerTls(tls_of(authority, "a"), is_optional=True))

    tries = [(way.url, way.maybe_toggle_tls()) for _ in range(4)]

    assert [("https://a:1", True), ("http://a:1", False)] * 2 == tries


async def test_node_is_accepted_only_under_the_name_in_its_certificate(authority):
    """All nodes share the secret, but a compromised node must not be able to vote for the other nodes."""
    b, served = tls_of(authority, "b"), serving_tls(listener().application(), tls_of(authority, "a"))
    async with served as port, aiohttp.ClientSession() as session:
        statuses = {}
        for sender in ("b", "c"):
            vote = encode(RequestVote(sender, "a", 4, 1, 9, 3, False, False))
            async with session.post(
                f"https://127.0.0.1:{port}/raft/lock/request_vote",
                data=vote,
                headers=headers_of(sender, f"{sender}1"),
                ssl=b.client,
                server_hostname="a",
            ) as response:
                statuses[sender] = response.status

    assert {"b": 200, "c": 403} == statuses


@pytest.mark.parametrize("wrong", ["another node's", "over", "of another authority", "none"])
async def test_secret_is_never_sent_to_a_server_with_a_wrong_certificate(wrong, authority, tmp_path):
    """With the secret, the server could act as a node."""
    heard: list[str] = []

    async def hear(request: web.Request) -> web.Response:
        heard.append(request.headers[AUTHORIZATION_HEADER])
        return web.Response()

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", hear)
    foreign = Authority(tmp_path / "foreign")
    shown = {
        "another node's": lambda: tls_of(authority, "c"),
        "over": lambda: tls_of(authority, "a", **OVER),
        "of another authority": lambda: tls_of(foreign, "a"),
    }
    served = serving_tls(app, shown[wrong]()) if wrong in shown else serving(app)
    async with served as where, linked(getattr(where, "port", where), tls=PeerTls(tls_of(authority, "b"))) as link:
        with pytest.raises(ConnectionError):
            await link.inquire("lock", b"")

    assert heard == []


async def test_a_node_without_a_certificate_is_not_served(authority):
    served = serving_tls(listener().application(), tls_of(authority, "a"))
    async with served as port, linked(port) as link:
        with pytest.raises(ConnectionError, match="answered 400"):
            await link.inquire("lock", b"")


async def test_nodes_connect_with_or_without_tls_during_a_migration(authority):
    """The nodes restart with TLS one at a time, while the cluster stays available."""
    asked, b = listener(), tls_of(authority, "b")
    async with serving(asked.application()) as old, linked(old.port, tls=PeerTls(b, is_optional=True)) as link:
        await eventually(lambda: link.connected)
    served = serving_tls(asked.application(), tls_of(authority, "a"), is_plain_served=True)
    async with served as port, linked(port) as plain, linked(port, tls=PeerTls(b)) as encrypted:
        await eventually(lambda: plain.connected and encrypted.connected)


@pytest.mark.parametrize("is_optional", [False, True])
@pytest.mark.parametrize(("expired", "why"), [("a", "certificate has expired; renew it"), ("b", OWN_CERTIFICATE)])
async def test_a_link_reports_an_expired_certificate_until_it_is_renewed(authority, expired, why, is_optional):
    tls = {node: tls_of(authority, node, **(OVER if node == expired else {})) for node in "ab"}
    served = serving_tls(listener().application(), tls["a"])
    async with served as port, linked(port, tls=PeerTls(tls["b"], is_optional)) as link:
        await eventually(lambda: why in link.refusal)

        authority.issue(expired, file=expired)
        tls[expired].renew()

        await eventually(lambda: link.connected)
        assert link.refusal == ""


async def test_a_link_reports_a_wrong_secret_only_while_the_peer_runs():
    async with serving(listener("another secret").application()) as server, linked(server.port) as link:
        await eventually(lambda: link.refusal == WRONG_SECRET)

        await server.close()

        await eventually(lambda: link.refusal == "")


async def test_a_link_reports_that_only_one_side_uses_tls(authority):
    async with (
        serving(listener().application()) as plain,
        serving_tls(listener().application(), tls_of(authority, "a")) as port,
        linked(plain.port, tls=PeerTls(tls_of(authority, "b"))) as one,
        linked(port) as other,
    ):
        await eventually(lambda: one.refusal == other.refusal == MIXED_TLS)
