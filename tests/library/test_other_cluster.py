"""Tests that the library and the commands do not follow an advertised address into another cluster."""

from contextlib import AsyncExitStack, nullcontext

import pytest

import mufakat
from mufakat._connection import other_clusters
from mufakat_cli.connection import ConnectionInfo
from mufakat_cli.errors import NoCluster
from mufakat_cli.site import Site
from tests.library.scripted import ScriptedNode


@pytest.fixture
async def start():
    """Yields a function that starts a fake node, which advertises the given queue nodes."""
    async with AsyncExitStack() as stack:

        async def start(group, cluster, *advertised):
            node = ScriptedNode()
            node.groups, node.cluster = [group], cluster
            node.site = {"queue": [f"127.0.0.1:{each.port}" for each in advertised]}
            if group != "queue":
                node.script["queue_push"] = 404, {"group": "queue", "addresses": node.site["queue"]}
            await node.start()
            stack.push_async_callback(node.close)
            return node

        yield start


async def test_message_goes_to_the_node_of_the_same_cluster(start):
    foreign = [await start("queue", "other") for _ in range(4)]
    own = await start("queue", "ours")
    first = await start("lock", "ours", *foreign, own)

    async with mufakat.connect(first.address) as client:
        await client.queue("jobs").send(1)

    assert [len(each.of("queue.push")) for each in (own, *foreign)] == [1, 0, 0, 0, 0]


@pytest.mark.long
async def test_error_names_the_other_cluster_also_on_the_connections_of_another_thread(start):
    foreign = await start("queue", "other")
    first = await start("lock", "ours", foreign)
    why = f"{foreign.address} leads to cluster other, not to ours"

    async with mufakat.connect(first.address, timeout=1) as client:
        with pytest.raises(mufakat.Unavailable, match=why):
            await client.queue("jobs").send(1)
        calls = client.new_calls()
        with pytest.raises(mufakat.Unavailable, match=why):
            await calls.ask("queue.push", {})
        await calls.nodes.close()

    assert foreign.asked == []


@pytest.mark.parametrize(("ours", "theirs", "is_listed"), [(None, "b", False), ("a", None, False), ("a", "b", True)])
async def test_node_without_an_id_and_a_listed_address_are_used(start, ours, theirs, is_listed):
    queue = await start("queue", theirs)
    first = await start("lock", ours, queue)

    async with mufakat.connect([first.address, *[queue.address] * is_listed]) as client, client.lock("first"):
        await client.queue("jobs").send(1)

    assert len(queue.of("queue.push")) == 1


async def test_running_client_follows_a_cluster_that_was_restored_with_a_new_id(start):
    queue = await start("queue", "old")
    first = await start("lock", "old", queue)

    async with mufakat.connect(first.address) as client, client.lock("first"):
        first.cluster = queue.cluster = "new"
        await client.queue("jobs").send(1)

    assert len(queue.of("queue.push")) == 1


@pytest.mark.parametrize(("lists_us", "sent"), [(True, 1), pytest.param(False, 0, marks=pytest.mark.long)])
async def test_remote_groups_with_different_ids_work_if_they_list_each_other(start, monkeypatch, lists_us, sent):
    """Releases did not compare the ids of different groups."""
    monkeypatch.setattr(other_clusters, "_is_loopback", lambda host: False)
    queue = await start("queue", "prod-queue")
    first = await start("lock", "prod-lock", queue)
    queue.site["lock"] = [f"127.0.0.1:{(first if lists_us else await start('lock', 'other')).port}"]

    with nullcontext() if lists_us else pytest.raises(mufakat.Unavailable, match="leads to cluster prod-queue"):
        async with mufakat.connect(first.address, timeout=10 if lists_us else 1) as client:
            await client.queue("jobs").send(1)

    assert len(queue.of("queue.push")) == sent


async def test_live_view_does_not_move_to_another_cluster_when_its_node_dies(start):
    foreign = await start("queue", "other")
    first = await start("lock", "ours", foreign)
    first.script["node_status"] = foreign.script["node_status"] = {}

    async with Site(ConnectionInfo((first.address,), None)) as site:
        await site.ask_all("node.status")
        assert await site.is_foreign(foreign.address)
        await site._gateway.close()
        await first.close()
        with pytest.raises(NoCluster):
            await site.ask_all("node.status")

    assert foreign.asked == []
