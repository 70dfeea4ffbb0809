"""Tests of the Redis protocol on simulated nodes that are partitioned, frozen or stopped."""

import asyncio

import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import said
from tests.simulation.fixtures.redis_world import connect, wait_applied
from tests.simulation.fixtures.redis_world import world as world
from tests.simulation.fixtures.script_world import roles, store_of, until
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long


@pytest.mark.parametrize("listing", [("KEYS", "*"), ("SCAN", 0), ("RANDOMKEY",)], ids=lambda words: words[0])
@pytest.mark.parametrize("removal", [("DEL", "k"), ("PEXPIRE", "k", 1)], ids=lambda words: words[0])
def test_key_missing_from_a_listing_is_not_served_by_another_node(world, listing, removal):
    """A partitioned follower serves the key until its read lease ends."""
    leader = world.leader("cache")
    follower = next(node for node in world.nodes.values() if node is not leader)

    async def list_then_get():
        writer, lister, reader = await connect(leader), await connect(leader), await connect(follower)
        await writer("SET", "k", "v")
        assert await reader("GET", "k") == b"v"
        world.isolate(follower.name)
        writer.writer.write(said(*removal))
        while await lister(*listing) not in ([], [b"0", []], None):
            pass
        return await reader("GET", "k")

    assert world.run(list_then_get()).startswith("LOADING")


@pytest.mark.catches("writer_reads_its_value_too_early")
def test_node_of_a_writer_does_not_serve_the_new_value_while_another_node_serves_the_old_one(world):
    """A partitioned follower serves the old value until its read lease ends."""
    leader, holder, _ = roles(world)

    async def read_at_both_nodes():
        writer, neighbour, reader = await connect(leader), await connect(leader), await connect(holder)
        await reader("SET", "k", "old")
        world.isolate(holder.name)
        writer.writer.write(said("SET", "k", "new"))
        await until(lambda: b"new" in store_of(leader).line("k").value)
        return await neighbour("GET", "k"), (await reader("GET", "k")).split()[0]

    assert world.run(read_at_both_nodes()) == (b"new", "LOADING")


@pytest.mark.catches("redis_write_wakes_no_blocked_client")
def test_blocked_client_gets_its_element_long_before_its_timeout(world):
    leader, follower, _ = roles(world)

    async def push_to_a_blocked_client():
        pusher, popper = await connect(leader), await connect(follower)
        popped = asyncio.create_task(popper("BLPOP", "jobs", 10))
        await asyncio.sleep(0.2)
        await pusher("RPUSH", "jobs", "job")
        return await asyncio.wait_for(popped, 0.1)

    assert world.run(push_to_a_blocked_client()) == [b"jobs", b"job"]


def test_listings_need_no_log_entry(world):
    leader = world.leader("cache")
    log = leader.context.nodes["cache"].core.log

    async def count_entries():
        client = await connect(leader)
        counts = []
        for command in (("MSET", "k", 1, "gone", 1), ("DEL", "gone"), ("PING",)):
            await client(*command)
            before = log.last_index
            assert await client("KEYS", "k") == [b"k"]
            counts.append(log.last_index - before)
        return counts

    assert world.run(count_entries()) == [0, 0, 0]


@pytest.mark.parametrize("name", ["n1", "n2", "n3"])
def test_pipelined_subscriptions_get_the_next_message_and_no_earlier_one(world, name):
    async def publish_before_the_confirmations():
        subscriber, publisher = await connect(world.nodes[name]), await connect(world.nodes[name])
        await (await connect(world.leader("cache")))("PUBLISH", "d", "too early")
        subscriber.writer.write(b"".join(said("SUBSCRIBE", channel) for channel in "abcd"))
        await asyncio.sleep(0.002)
        return await publisher("PUBLISH", "d", "hello"), [(await subscriber.heard())[2] for _ in range(5)]

    assert world.run(publish_before_the_confirmations()) == (1, [1, 2, 3, 4, b"hello"])


def test_a_stopped_node_leaves_no_task_for_a_client_that_does_not_read(world):
    node = world.nodes["n1"]
    process, left = node.process, []
    world.on_exit = lambda *_: left.append([task.get_name() for task in process.tasks])

    async def ask_without_reading():
        client = await connect(node)
        await client("SET", "k", "x" * 500_000)
        client.writer.transport.pause_reading()
        client.writer.write(said("GET", "k") * 50)
        return client

    client = world.run(ask_without_reading())
    world.until(lambda: "serve a client of Redis" in [task.get_name() for task in process.tasks], 5, "a task serves")
    node.stop()
    world.until(lambda: not node.is_running, 10, "the node has stopped")

    assert left == [[]] and client is not None


REDLOCK = "if redis.call('get', KEYS[1]) then return 0 end redis.call('set', KEYS[1], 'A', 'PX', 1000) return 1"


@pytest.mark.parametrize(
    ("command", "reply"),
    [
        (("SET", "k", "A", "NX", "PX", 1000), None),
        (("EVAL", REDLOCK, 1, "k"), "ERR the command was executed, but its key expired before this reply"),
    ],
    ids=["SET", "EVAL"],
)
def test_thawed_node_does_not_grant_a_lock_that_another_client_holds(world, command, reply):
    """After the freeze, the node reads a backlog of old messages. Its commit is in the first of them."""
    leader = world.leader("cache")
    follower = next(node for node in world.nodes.values() if node is not leader)

    async def compete():
        first, second = await connect(follower), await connect(leader)
        first.writer.write(said(*command))
        await wait_applied(leader, "k")
        follower.freeze()
        while await second("SET", "k", "B", "NX", "PX", 60_000) is None:
            await second("SET", "other", "x" * 20_000)
            await asyncio.sleep(0.02)
        follower.thaw()
        return await first.heard()

    assert world.run(compete()) == reply


def test_reconnected_node_does_not_grant_a_lock_that_another_client_holds(world):
    """The node is partitioned after its commit was applied. It learns the result after the lock has expired."""
    leader = world.leader("cache")
    follower = next(node for node in world.nodes.values() if node is not leader)

    async def compete():
        first, second = await connect(follower), await connect(leader)
        first.writer.write(said("SET", "k", "A", "NX", "PX", 1000))
        await wait_applied(leader, "k")
        world.isolate(follower.name)
        while await second("SET", "k", "B", "NX", "PX", 60_000) is None:  # noqa: ASYNC110 - as lock libraries do
            await asyncio.sleep(0.02)
        world.mend()
        return await first.heard(), await second("GET", "k")

    assert world.run(compete()) == (None, b"B")


@pytest.mark.parametrize("is_starting", [False, True])
def test_redis_clients_wait_while_a_node_has_too_many_pending_requests(is_starting):
    keys, settings = range(8), {"MUFAKAT_REDIS_PORT": str(REDIS_PORT), "MUFAKAT_PROPOSALS_MAX": "2"}

    async def run(node, commands):
        clients = [await connect(node) for _ in commands]
        world.loop.after(10_000, world.mend)
        return await asyncio.gather(*(client(*words) for client, words in zip(clients, commands, strict=True)))

    with mufakat_world(seed=5, groups=("cache",), settings=settings) as world:
        world.until_all_serve()
        follower = next(node for node in world.nodes.values() if node is not world.leader("cache"))
        world.run(run(world.leader("cache"), [("SET", key, "v") for key in keys]))
        if is_starting:
            follower.kill()
            world.isolate(follower.name)
            follower.start()
            world.until(lambda: REDIS_PORT in follower.host.listening, 10, "the node listens")

        assert world.run(run(follower, [("GET", key) for key in keys])) == [b"v"] * len(keys)


def test_a_cached_collection_is_not_served_after_its_expiry_or_the_end_of_the_lease(world):
    leader = world.leader("cache")
    follower = next(node for node in world.nodes.values() if node is not leader)

    async def run():
        writer, reader = await connect(leader), await connect(follower)
        await reader.together(("SADD", "short", "a"), ("PEXPIRE", "short", 100), ("SADD", "k", "a"))
        assert [await reader("SCARD", key) for key in ("short", "k")] == [1, 1]
        await asyncio.sleep(0.1)
        assert await reader("SCARD", "short") == 0
        world.isolate(follower.name)
        await writer("SADD", "k", "b")
        return await reader("SCARD", "k")

    assert world.run(run()).startswith("LOADING")
