"""Tests that a stopping node closes its idle connections at once. A proxy would send more requests on them."""

import asyncio

from mufakat_server.common.net.listening import listen
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.operations.catalogue import OPERATIONS
from mufakat_server.services.protocols.http.listeners import client_runner, connection_quotas
from mufakat_server.services.server.web_app import application
from tests.helpers import WITHIN_SECONDS


async def test_idle_connection_is_closed_before_the_node_hands_over_its_leadership():
    settings, handed_over = load_settings({}), asyncio.Event()
    app = application(NodeContext(settings, Metrics(), "boot", {}), OPERATIONS)
    app.on_shutdown.append(lambda _: handed_over.wait())
    runner = client_runner(app, connection_quotas(settings, 100_000))
    await runner.setup()
    await listen(runner, "127.0.0.1", 0, backlog=1)
    reader, writer = await asyncio.open_connection(*runner.addresses[0])
    writer.write(b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n")
    await reader.readuntil(b"}\n")

    stopping = asyncio.create_task(runner.cleanup())

    try:
        assert await asyncio.wait_for(reader.read(), WITHIN_SECONDS) == b""
    finally:
        handed_over.set()
        await stopping
        writer.close()
