"""Tests that a real node returns the memory of a drained backlog."""

import asyncio
import platform

import pytest

from bench.backlog.drained import MESSAGES, SMALL_BYTES
from bench.backlog.probes import anonymous_mib
from bench.backlog.traffic import Received, drain, fill
from tests.cluster.tools import free_node_port, start_node, wait_until

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc returns pages from the middle of its heap")
def test_a_node_returns_half_of_the_memory_of_a_backlog_within_five_minutes(tmp_path):
    received = Received(MESSAGES, SMALL_BYTES)
    with start_node(free_node_port(), data_dir=tmp_path, groups="queue") as node:
        addresses, (empty,) = [(node.host, node.port)], anonymous_mib([node.process])
        asyncio.run(fill(addresses, MESSAGES, clients=8, batch=100, size=SMALL_BYTES))
        (full,) = anonymous_mib([node.process])

        asyncio.run(drain(addresses, received, lambda: not received.missing))

        assert received.intact == MESSAGES
        wait_until(lambda: anonymous_mib([node.process])[0] < (empty + full) / 2, timeout_seconds=300)
