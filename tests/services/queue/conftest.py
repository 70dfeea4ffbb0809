"""Provides a queue state machine and a queue server as fixtures."""

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from tests.services.queue.driver import Driver
from tests.services.queue.server import queues


@pytest.fixture
def queue():
    return Driver()


@pytest.fixture
async def not_upgraded(over):
    """A server at the lowest log version that serves, as during a rolling upgrade."""
    async with queues(over) as served:
        yield served


@pytest.fixture
def served(not_upgraded):
    """A server at the newest log version."""
    not_upgraded.node.log.apply(RaiseVersion(KNOWN))
    return not_upgraded
