"""Marks that decide when a test runs: in the `nightly` tier, or only if Redis is installed."""

import shutil

import pytest

from tests.services.over_stream import OverStream, over_http

#: For a test that compares with a real Redis server.
needs_redis = pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")
#: For a large table that does not depend on the transport. It replaces the `over` fixture.
STREAM_AT_NIGHT = pytest.mark.parametrize(
    "over", [pytest.param(over_http, id="http"), pytest.param(OverStream, id="stream", marks=pytest.mark.nightly)]
)


def seeds(always: int, nightly: int) -> pytest.MarkDecorator:
    """Runs a test with `always` seeds in `make test`, and with `nightly` further seeds at night."""
    further = [pytest.param(seed, marks=pytest.mark.nightly) for seed in range(always, always + nightly)]
    return pytest.mark.parametrize("seed", [*range(always), *further])
