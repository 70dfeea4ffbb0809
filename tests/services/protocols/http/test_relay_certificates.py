"""Tests what a relay reports if it rejects the certificate of the target node."""

from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from aiohttp import ClientSession, web

from mufakat._connection.websocket import NotRelayed
from mufakat_server.common.api_error import ApiError
from mufakat_server.common.net.tls import Tls
from mufakat_server.common.settings.loading import load_settings
from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.protocols.http.relaying import Relaying
from mufakat_server.services.protocols.http.stream.relay import Relays
from tests.tls import Authority, serving_tls


async def test_an_expired_certificate_is_named_and_the_commands_know_that_its_node_runs(tmp_path):
    tls = Tls(Authority(tmp_path).issue("127.0.0.1", not_after=datetime(2020, 5, 17, tzinfo=UTC)))
    settings = load_settings({})
    context = NodeContext(settings=settings, metrics=Metrics(), boot="b", nodes={})
    relays = Relays(Relaying(1, context, tls), settings)

    async with serving_tls(web.Application(), tls) as port, ClientSession() as session:
        with pytest.raises(ApiError, match="certificate has expired; renew it") as caught:
            await relays._connect(session, Mock(), Mock(address=f"127.0.0.1:{port}", node_id="b"))

    assert NotRelayed({"reason": caught.value.reason, "detail": caught.value.detail, **caught.value.facts}).is_running
