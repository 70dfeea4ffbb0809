"""Marks that decide when a test runs: in a later tier, or only if the host has what it needs."""

import os
import select
import shutil
import socket
import sys
from importlib.util import find_spec

import pytest

from tests import selection
from tests.services.over_stream import OverStream, over_http

#: For a test that compares with a real Redis server.
needs_redis = pytest.mark.skipif(not shutil.which("redis-server"), reason="Redis is not installed")
#: The path of a `redis-server` 7.4, the version that nodes claim. Debian has 7.0; conda-forge has 7.4.
REDIS_7_4 = os.environ.get("TEST_REDIS_7_4", "")
needs_redis_7_4 = pytest.mark.skipif(not REDIS_7_4, reason="TEST_REDIS_7_4 names no redis-server")
#: This package has no wheels for Python 3.15.
needs_theine = pytest.mark.skipif(not find_spec("theine_core"), reason="theine-core is not installed")
needs_proc = pytest.mark.skipif(sys.platform != "linux", reason="reads /proc")
needs_loopback_range = pytest.mark.skipif(sys.platform != "linux", reason="only Linux has several loopback addresses")
needs_user_timeout = pytest.mark.skipif(
    not hasattr(socket, "TCP_USER_TIMEOUT"), reason="only Linux has TCP_USER_TIMEOUT"
)
needs_pollrdhup = pytest.mark.skipif(
    not hasattr(select, "POLLRDHUP"), reason="only Linux reports a close before the data is read"
)
#: For a large table that does not depend on the transport. It replaces the `over` fixture.
STREAM_AT_NIGHT = pytest.mark.parametrize(
    "over", [pytest.param(over_http, id="http"), pytest.param(OverStream, id="stream", marks=pytest.mark.nightly)]
)


def seeds(always: int, nightly: int) -> pytest.MarkDecorator:
    """Runs a test with one seed in `make test`, `always` seeds in `.ci/run`, and `nightly` more at night."""
    gate = [pytest.param(seed, marks=pytest.mark.long) for seed in range(1, always)]
    # Each worker of the gate would collect thousands of these cases, only to drop them.
    end = always if selection.selected_tier in ("main", "long") else always + nightly
    further = [pytest.param(seed, marks=pytest.mark.nightly) for seed in range(always, end)]
    return pytest.mark.parametrize("seed", [0, *gate, *further])


def long_unless(is_main: bool) -> list[pytest.MarkDecorator]:
    """Returns the `marks` of a parameter that `make test` runs only if `is_main` is true."""
    return [] if is_main else [pytest.mark.long]
