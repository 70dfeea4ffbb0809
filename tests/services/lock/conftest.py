"""Provides a lock state machine and a two-node lock cluster as fixtures."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

from tests.services.cluster import Cluster
from tests.services.lock.driver import Driver
from tests.services.over_stream import Over


@pytest.fixture
def driver() -> Driver:
    return Driver()


@pytest.fixture
async def cluster(over: Over) -> AsyncIterator[Cluster]:
    """The HTTP servers of the other nodes start on demand, because many tests use only the first node."""
    async with aclosing(Cluster("lock", ("node1", "node2"), over)) as cluster:
        await cluster.client("node1")
        yield cluster
