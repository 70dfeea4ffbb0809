"""Provides a running group of three voters, which a module can override, and a peer listener with a stub node."""

import pytest

from tests.raft.node.group import Group
from tests.raft.node.peer_stubs import StubNode, listening, peers_of


@pytest.fixture
async def group():
    async with Group() as group:
        yield group


@pytest.fixture
async def leader(group):
    return await group.leader()


@pytest.fixture
async def follower(group):
    return await group.follower()


@pytest.fixture
def node():
    return StubNode()


@pytest.fixture
def peers(node):
    return peers_of(node)


@pytest.fixture
async def client(peers):
    async with listening(peers) as client:
        yield client
