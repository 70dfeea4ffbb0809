"""Tests when a node waits for its turn at a limited queue. The dequeues of other nodes are applied directly."""

import asyncio
from math import inf
from random import Random

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN, RaiseVersion
from mufakat_server.services.queue.local import sharing
from mufakat_server.services.queue.local.waiting import WaitLists
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, DequeueFromSet, Enqueue
from mufakat_server.services.queue.replicated.model.queue_sets import QueueSet
from tests.helpers import eventually
from tests.services.queue.server import LoneNode
from tests.tiers import seeds

HERE = "node1"
PREFIX = QueueSet.of_prefix("q")


class Node:
    """The node `HERE`, with the limited queue `q`."""

    def __init__(self):
        replica = LoneNode()
        self.apply, self.lists = replica.log.apply, WaitLists(replica, heartbeat_ms=50)
        self.apply(RaiseVersion(KNOWN))
        self.apply(Configure("q", concurrency=1_000))

    def miss(self, node, source="q", count=1):
        fields = {"max": count, "waits": True, "consumer": "worker", "node": node}
        self.apply(Dequeue(source, **fields) if isinstance(source, str) else DequeueFromSet(*source, **fields))

    def serve(self, node, source="q", count=1):
        self.apply(Enqueue("q", b"1"))
        self.miss(node, source, count)

    def has_turn(self):
        return self.lists.sharing.has_turn("q", "q", 0)

    async def sleep(self, waiter):
        sleeping = asyncio.create_task(self.lists.wait(waiter, inf))
        await asyncio.sleep(0)
        return sleeping


@pytest.fixture
async def node():
    return Node()


async def test_consumer_is_woken_when_the_waiting_node_has_had_its_turn(node):
    node.serve(HERE)
    node.miss("node2")
    with node.lists.waiter_in("q") as waiter:
        sleeping = await node.sleep(waiter)
        assert not node.lists.sharing._timers

        node.apply(Enqueue("q", b"1"))
        assert not waiter.claim
        node.serve("node2")

        assert "q" == waiter.claim and await sleeping
    assert not node.lists.sharing._timers


async def test_node_that_does_not_use_its_turn_is_ignored_for_a_while(node):
    node.serve(HERE)
    node.miss("node2")
    with node.lists.waiter_in("q") as waiter:
        sleeping = await node.sleep(waiter)
        node.apply(Enqueue("q", b"1"))

        await eventually(sleeping.done)
    node.miss(HERE)
    node.miss("node2")

    assert node.has_turn() and 1 == node.lists.sharing.unused_turns


async def test_unlimited_queue_of_a_shared_set_wakes_its_consumer_at_once(node):
    node.serve(HERE, PREFIX)
    node.miss("node2", PREFIX)
    with node.lists.waiter_in(PREFIX) as waiter:
        sleeping = await node.sleep(waiter)

        node.apply(Enqueue("q", b"1"))
        node.apply(Enqueue("q-unlimited", b"1"))

        assert "q-unlimited" == waiter.claim and await sleeping


@seeds(1, nightly=20)
async def test_lone_consumer_behind_a_load_balancer_never_waits(node, seed):
    random = Random(seed)
    for _ in range(100):
        at = random.choice([HERE, "node2", "node3"])
        if random.random() < 0.3:
            node.miss(at)
        assert at != HERE or node.has_turn()
        node.serve(at, count=random.choice([1, 10]))


async def test_least_recently_used_orders_are_forgotten(node, monkeypatch):
    monkeypatch.setattr(sharing, "SHARED_SOURCES_MAX", 2)

    for prefix in "abac":
        node.miss("node2", QueueSet.of_prefix(prefix))

    assert [("a",), ("c",)] == [*node.lists.sharing.orders]
