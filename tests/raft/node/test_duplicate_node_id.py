"""Tests that two nodes with the same id both report the conflict (raft/transport/duplicate_id.py)."""

import asyncio
from dataclasses import replace
from typing import Any

import pytest
from aiohttp import web
from structlog.testing import capture_logs

from mufakat_server.common.lookups import Lookups
from mufakat_server.common.net.tls import Tls
from mufakat_server.common.settings.config import PEER_PORT_OFFSET
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.logs import SparseLog, get_logger
from mufakat_server.raft.transport import duplicate_id
from mufakat_server.raft.transport.duplicate_id import detect_duplicate_id
from mufakat_server.raft.transport.endpoint import PeerTls
from mufakat_server.raft.transport.identity import Identity
from mufakat_server.raft.transport.routes import PeerListener
from mufakat_server.services.app import create_app
from tests.cluster.tools import free_node_port
from tests.helpers import eventually, serving
from tests.raft.node.peer_stubs import SECRET, StubNode, peers_of
from tests.tls import Authority, serving_tls

HERE = "another node has the same node id"
THERE = "another node responds at this node's address in MUFAKAT_CLUSTER"


@pytest.fixture(autouse=True)
def new_log(monkeypatch: pytest.MonkeyPatch) -> None:
    """Resets the rate-limited logger."""
    monkeypatch.setattr(duplicate_id, "log", SparseLog(get_logger("raft.transport")))


def node_a() -> tuple[web.Application, Identity]:
    """Returns the peer application and the identity of node a."""
    peers = peers_of(StubNode())
    peers.identity = replace(peers.identity, boot="first")
    return PeerListener(peers.nodes, peers, SECRET).application(), peers.identity


def at(port: int, identity: Identity, **changed: Any) -> Identity:
    """Returns a copy of the identity with `port` as its peer port."""
    return replace(identity, address=f"127.0.0.1:{port - PEER_PORT_OFFSET}", **changed)


async def logged_by_looking(identity: Identity) -> list[str]:
    """Runs the check for a duplicate id until it logs the conflict, and returns the logged events."""
    with capture_logs() as logged:
        looking = asyncio.create_task(detect_duplicate_id(identity, Lookups(), None, print))
        await eventually(lambda: THERE in [line["event"] for line in logged])
        looking.cancel()
    return [line["event"] for line in logged]


async def test_node_that_reaches_itself_logs_nothing_and_stops_checking():
    app, identity = node_a()
    async with serving(app) as client:
        with capture_logs() as logged:
            await detect_duplicate_id(at(client.port, identity), Lookups(), None, print)

    assert logged == []


@pytest.mark.parametrize(("name", "said"), [("a", [HERE, THERE]), ("b", [THERE])])
async def test_another_process_at_the_nodes_address_is_logged(name, said):
    """After a node's settings were copied, perhaps with its data, both logs must show the conflict."""
    app, identity = node_a()
    async with serving(app) as client:
        assert await logged_by_looking(at(client.port, identity, node=name, boot="second")) == said


@pytest.mark.long
async def test_two_nodes_with_the_same_settings_log_the_conflict_and_readyz_reports_it(tmp_path):
    """Otherwise the duplicate looks like a replaced disk, and an operator might remove the correct node."""
    port = free_node_port()
    copied = {"cluster": f"node1=127.0.0.1:{port},node2=127.0.0.1:{port + 1}", "cluster_secret": SECRET}
    first = load_settings({}, {**copied, "data_dir": str(tmp_path / "1")})
    second = load_settings({}, {**copied, "data_dir": str(tmp_path / "2"), "peer_port": port + PEER_PORT_OFFSET + 2})
    with capture_logs() as logged:
        async with serving(create_app(first)), serving(create_app(second)) as client:

            async def is_told() -> bool:
                reasons = (await (await client.get("/readyz")).json())["reasons"].values()
                return bool(reasons) and all("correct MUFAKAT_NODE_ID" in reason for reason in reasons)

            await eventually(is_told)

    assert {HERE, THERE} <= {line["event"] for line in logged}


async def test_node_recognizes_itself_over_tls(tmp_path):
    app, identity = node_a()
    tls = Tls(Authority(tmp_path).issue("a"), mutual_name="a")
    async with serving_tls(app, tls) as port:
        await detect_duplicate_id(at(port, identity), Lookups(), PeerTls(tls), print)
