"""Provides a three-node cache cluster as a fixture."""

from collections.abc import AsyncIterator

import pytest

from tests.services.cache.tools import NODES
from tests.services.cluster import Cluster, serving_cluster
from tests.services.over_stream import Over


@pytest.fixture
async def cluster(over: Over) -> AsyncIterator[Cluster]:
    async with serving_cluster("cache", NODES, over) as cluster:
        yield cluster
