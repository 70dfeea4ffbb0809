"""Provides a lock state machine and a two-node lock cluster as fixtures."""

from collections.abc import AsyncIterator

import pytest

from tests.services.cluster import Cluster, serving_cluster
from tests.services.lock.driver import Driver
from tests.services.over_stream import Over


@pytest.fixture
def driver() -> Driver:
    return Driver()


@pytest.fixture
async def cluster(over: Over) -> AsyncIterator[Cluster]:
    async with serving_cluster("lock", ("node1", "node2"), over) as cluster:
        yield cluster
