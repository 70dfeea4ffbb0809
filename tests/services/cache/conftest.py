"""Provides a three-node cache cluster as a fixture."""

from collections.abc import AsyncIterator
from contextlib import aclosing

import pytest

from tests.services.cache.tools import NODES
from tests.services.cluster import Cluster
from tests.services.over_stream import Over


@pytest.fixture
async def cluster(over: Over) -> AsyncIterator[Cluster]:
    """The HTTP servers of the other nodes start on demand, because many tests use only the first node."""
    async with aclosing(Cluster("cache", NODES, over)) as cluster:
        await cluster.client("node1")
        yield cluster
