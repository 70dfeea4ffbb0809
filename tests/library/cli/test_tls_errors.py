"""Tests that each kind of command names the real cause of a failed TLS connection."""

import asyncio
from datetime import UTC, datetime

import pytest
from aiohttp import web
from click.testing import CliRunner

from mufakat_cli.commands import DATA
from mufakat_cli.connection import ConnectionInfo
from mufakat_cli.site import Site
from mufakat_server.common.net.tls import Tls
from mufakat_server.services.cli.main import main
from tests.cluster.tools import free_port
from tests.helpers import serving
from tests.library.cli.node_answers import LEADERLESS, LOCAL, findings_of
from tests.library.scripted import ScriptedNode
from tests.tls import Authority, serving_tls

CAUSES = {
    "expired": "certificate has expired; renew",
    "other CA": "set MUFAKAT_TLS_CA to a file with its CA",
    "plain node": "it does not use TLS",
}


@pytest.fixture
def run(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    environ = {"MUFAKAT_HOME": str(tmp_path / "home"), "MUFAKAT_TLS_CA": str(tmp_path / "ca.pem")}

    async def run(command, nodes):
        group = DATA if command == "doctor" else main
        result = await asyncio.to_thread(CliRunner().invoke, group, f"{command} --node {nodes}", env=environ)
        assert result.exit_code != 0
        return result.output

    return run


@pytest.mark.parametrize("fault", CAUSES)
@pytest.mark.parametrize("command", ["doctor", "backup file", "backup --group lock file", "member list"])
async def test_the_cause_is_named_although_another_node_is_down(run, tmp_path, command, fault):
    authority, app = Authority(tmp_path), web.Application()
    files = Authority(tmp_path / "other").issue("127.0.0.1")
    if fault == "expired":
        files = authority.issue("127.0.0.1", not_after=datetime(2020, 5, 17, tzinfo=UTC))

    async with serving(app) if fault == "plain node" else serving_tls(app, Tls(files)) as where:
        port = getattr(where, "port", where)
        output = await run(command, f"https://127.0.0.1:{port},https://127.0.0.1:{free_port()}")

    assert [fault] == [name for name, text in CAUSES.items() if text in output], output


async def test_a_plain_request_to_a_tls_port_gets_advice(run, tmp_path):
    async with serving_tls(web.Application(), Tls(Authority(tmp_path).issue("a"))) as port:
        assert "requires TLS: use https://" in await run("backup file", f"http://127.0.0.1:{port}")


async def test_nodes_that_the_gateway_distrusts_are_not_reported_as_down():
    @web.middleware
    async def refuse_relays(request, handler):
        if "node" not in request.query:
            return await handler(request)
        await (socket := web.WebSocketResponse()).prepare(request)
        error = {"reason": "unreachable", "detail": "It is old.", "untrusted_certificate": True}
        await socket.send_json([[0, 503, error]])
        return socket

    node = ScriptedNode(node_status=LEADERLESS)
    node.greeting = {"node": "a", "nodes": ["a", "b", "c"]}
    (app := node.application()).middlewares.append(refuse_relays)
    async with serving(app) as server, Site(ConnectionInfo((f"http://127.0.0.1:{server.port}",), None)) as site:
        (answers,) = await site.ask_all("node.status")

    assert [each.what + each.advice for each in findings_of(answers, {}, [], LOCAL, ["lock"])] == [
        f'{id} runs, but cannot be queried. a reports: "It is old".' for id in "bcd"
    ]
