"""Tests that the fixture `undeclared` sees an error on each path that a request can take."""

import pytest

from mufakat_server.services.base.api.errors import refused
from tests.services.cluster import serving_cluster
from tests.services.over_stream import OverStream, over_http


@pytest.mark.parametrize(
    ("path", "over", "options"),
    [("fast path", over_http, {}), ("normal path", over_http, {"chunked": True}), ("stream", OverStream, {})],
)
async def test_an_undeclared_error_of_a_lock_operation_is_found(path, over, options, undeclared, monkeypatch):
    def refuse(*_, **__):
        raise refused("membership_refused")

    async with serving_cluster("lock", ("node1",), over) as cluster:
        monkeypatch.setattr(cluster.replica(), "propose", refuse)

        await cluster.post("/lock/acquire", {"key": "a", "client_id": "x"}, status=409, **options)

    assert undeclared == [(path, "lock.acquire", "membership_refused")]
    # Otherwise the fixture would fail this test, as it does any other.
    undeclared.clear()
