"""Shared fixtures: a real node, a proxy to it that blocks WebSockets, and a three-node cluster."""

from collections.abc import AsyncIterator, Callable, Iterator
from contextlib import asynccontextmanager, nullcontext
from socket import socket
from typing import Any

import msgspec
import pytest
import pytest_asyncio
from aiohttp import ClientSession, hdrs, web
from click.testing import CliRunner, Result

import mufakat
from mufakat._caching import claims, uncached
from mufakat._connection import breaker
from mufakat._connection.websocket import WebSocketLink
from mufakat_cli.commands import DATA
from tests.cluster.tools import Cluster, running_cluster, single_node, wait_raised
from tests.helpers import serving
from tests.library.adapters import addresses_of
from tests.library.paths import CallPath

#: Headers that a proxy does not forward, because they apply to one connection.
HOP_BY_HOP = {hdrs.CONNECTION, hdrs.TRANSFER_ENCODING, hdrs.CONTENT_LENGTH, hdrs.CONTENT_ENCODING, hdrs.HOST}


@pytest.fixture(autouse=True)
def unclaimed_templates() -> None:
    """Lets each test use the key templates and get the warnings of `cached` as a new process would."""
    claims._claims.clear()
    claims._kept.clear()
    uncached.warn.cache_clear()


@pytest.fixture(scope="package")
def node(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """The address of a node with all three services. Tests share it, so each test must use its own keys."""
    with single_node(tmp_path_factory.mktemp("node")) as port:
        wait_raised(port)
        yield f"http://127.0.0.1:{port}"


@pytest.fixture(scope="package")
def running(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Cluster]:
    """Three nodes with all services. A test must leave all of them running."""
    with running_cluster(tmp_path_factory.mktemp("cluster")) as running:
        yield running


@pytest.fixture(scope="package")
def nodes(running: Cluster) -> str:
    """The addresses of the `running` cluster."""
    return addresses_of(running)


@pytest.fixture(scope="session")
def nowhere() -> Iterator[str]:
    """An address that refuses connections. The fixture reserves the port, so that no server can listen there."""
    with socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        yield f"http://127.0.0.1:{reserved.getsockname()[1]}"


@pytest.fixture
def node_in_environment(node: str, monkeypatch: pytest.MonkeyPatch) -> None:
    """Makes `mufakat` commands in child processes use `node`."""
    monkeypatch.setenv("MUFAKAT_NODES", node)


@pytest.fixture
def cli(node: str) -> Callable[..., Result]:
    """Runs a `mufakat` command in this process, optionally with text on standard input."""

    def run(*arguments: str, stdin: str | bytes | None = None) -> Result:
        return CliRunner(env={"MUFAKAT_NODES": node}).invoke(DATA, arguments, input=stdin, prog_name="mufakat")

    return run


@asynccontextmanager
async def proxy_to(node: str) -> AsyncIterator[str]:
    async with ClientSession(auto_decompress=False) as session:

        async def forward(request: web.Request) -> web.StreamResponse:
            if hdrs.UPGRADE in request.headers:
                return web.Response(status=400, text="What is this?")
            headers = {name: value for name, value in request.headers.items() if name not in HOP_BY_HOP}
            body = await request.read()
            asked = session.request(request.method, f"{node}{request.path_qs}", headers=headers, data=body or None)
            async with asked as answer:
                response = web.StreamResponse(status=answer.status)
                response.headers.extend({k: v for k, v in answer.headers.items() if k not in HOP_BY_HOP})
                await response.prepare(request)
                async for chunk in answer.content.iter_any():
                    await response.write(chunk)
                return response

        app = web.Application()
        app.router.add_route("*", "/{path:.*}", forward)
        async with serving(app) as client:
            yield str(client.make_url("/"))


@pytest_asyncio.fixture
async def proxy(node: str) -> AsyncIterator[str]:
    """The address of a proxy to `node` that rejects WebSockets."""
    async with proxy_to(node) as address:
        yield address


@pytest.fixture
def long_breaker_timeouts(monkeypatch: pytest.MonkeyPatch) -> None:
    """Raises the circuit breaker's timeouts, so that clients do not bypass the cache on a busy host."""
    for name in ("ANSWER_SECONDS", "NODE_TIMEOUT_SECONDS"):
        monkeypatch.setattr(breaker, name, 10.0)


@pytest_asyncio.fixture(params=["stream", "http"])
async def mk(request: pytest.FixtureRequest, node: str, long_breaker_timeouts: None) -> AsyncIterator[mufakat.Client]:
    """A client. Each test runs twice: over a WebSocket and over plain HTTP."""
    route = nullcontext(node) if request.param == "stream" else proxy_to(node)
    async with route as address, mufakat.connect(address, name="test") as client:
        yield client


@pytest_asyncio.fixture
async def other(node: str, long_breaker_timeouts: None) -> AsyncIterator[mufakat.Client]:
    """A second client, which represents another application."""
    async with mufakat.connect(node, name="other") as client:
        yield client


@pytest.fixture(params=["async", "blocking"])
def path(request: pytest.FixtureRequest) -> CallPath:
    """Each test runs with the asyncio client, and with the blocking sockets of a sync client."""
    return CallPath(request.param)


@pytest.fixture
def sent(monkeypatch: pytest.MonkeyPatch) -> list[tuple[str, Any]]:
    """The operation and the body of each request that a client sends through a WebSocket."""
    requests, send = [], WebSocketLink._send

    def record(link: WebSocketLink, number: int, data: bytes, **options: Any) -> None:
        requests.append(tuple(msgspec.json.decode(data)[1:3]))
        send(link, number, data, **options)

    monkeypatch.setattr(WebSocketLink, "_send", record)
    return requests


@pytest.fixture
def key(request: pytest.FixtureRequest) -> str:
    """A name that no other test uses."""
    return str(request.node.name)
