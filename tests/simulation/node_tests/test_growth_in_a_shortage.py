"""Tests on simulated nodes that a shortage also stops the smaller kinds of data, and that workers can continue."""

import asyncio
from contextlib import contextmanager

import aiohttp
import pytest

import mufakat
from mufakat_server.services.base.node.space import guard
from mufakat_server.services.protocols.redis.client_state import waiters as redis_waiters
from mufakat_server.services.simulation.world import mufakat_world
from tests.monitoring.actions import WITH_REDIS, call, leader_first, post, redis, sqs
from tests.services.protocols.redis.tools import RedisClient
from tests.simulation.fixtures.heartbeats import FEW_HEARTBEATS
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long
MIB = 1 << 20


@pytest.fixture(autouse=True)
def small_rooms(monkeypatch):
    monkeypatch.setattr(guard, "ROOM_BYTES_MIN", 20_000)


@contextmanager
def cluster(*groups):
    with mufakat_world(seed=5, groups=groups, settings=WITH_REDIS | FEW_HEARTBEATS) as world:
        world.until_all_serve()
        world.sleep(3)
        yield world
        assert world.failures == []


def fill_disks(world):
    for node in world.nodes.values():
        node.disk.free_bytes = 12 * MIB
    world.sleep(6)


def fill_memory(world):
    for node in world.nodes.values():
        node.memory_limit_bytes, node.resident_bytes = 100 * MIB, 70 * MIB
    world.sleep(6)


def end_shortage(world):
    world.heal()
    for node in world.nodes.values():
        node.memory_limit_bytes = 0
    world.sleep(6)


in_each_shortage = pytest.mark.parametrize("fill", [fill_disks, fill_memory])


def ask(world, path, retry_key=None, node="n1", **body):
    headers = None if retry_key is None else {"Idempotency-Key": retry_key}
    return world.run(post(world, node, path, headers, **body))


def ask_by_stream(world, operation, **body):
    async def exchange():
        async with aiohttp.ClientSession() as session, session.ws_connect(world.url("n1") + "/stream") as stream:
            await stream.receive_json()
            await stream.send_json([[1, operation, body]])
            return (await stream.receive_json())[0][2]

    return world.run(exchange())


def footprint(world, group):
    return world.leader(group).context.nodes[group].machine.inner.footprint()


# Reasons


def deliver(world, count):
    """Returns the ids and receipts of `count` messages in flight, in a queue that has a backlog."""
    call(world, "/queue/enq_batch", queue="q", messages=[{"payload": 1}] * 1_000)
    return [*map(named, call(world, "/queue/deq", queue="q", max=count, visibility=600)["messages"])]


def named(message):
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


def has_reason(world, delivery):
    messages = world.leader("queue").context.nodes["queue"].machine.inner.store.messages
    details = messages.get(int(delivery["msg_id"])).details
    return bool(details and details.failure and details.failure.reason)


@in_each_shortage
@pytest.mark.parametrize("operation", ["nack", "reject"])
def test_failed_delivery_ends_without_its_reason(fill, operation):
    with cluster("queue") as world:
        ids, path, reason = deliver(world, 4), f"/queue/{operation}", "x" * 1_000
        first = ask(world, path, "before", **ids[0], reason=reason)
        fill(world)
        size = footprint(world, "queue").data_bytes

        second = ask(world, path, "during", **ids[1], reason=reason)
        assert second["ok"] and ask_by_stream(world, f"queue.{operation}", **ids[2], reason=reason)["ok"]

        assert footprint(world, "queue").data_bytes < size + 100
        assert ask(world, path, "before", **ids[0], reason=reason) == {**first, "replayed": True}
        end_shortage(world)
        assert ask(world, path, "during", **ids[1], reason=reason) == {**second, "replayed": True}
        call(world, path, **ids[3], reason=reason)
        assert [has_reason(world, each) for each in ids] == [True, False, False, True]


def test_nearly_empty_queue_keeps_its_reasons_while_it_accepts_sends():
    with cluster("queue") as world:
        deliver(world, 2)
        fill_memory(world)
        call(world, "/queue/push", queue="small", payload=1)
        delivery = named(call(world, "/queue/deq", queue="small"))

        call(world, "/queue/nack", **delivery, reason="the database is down")

        assert has_reason(world, delivery)


# Queues and labels


def label(world, queue, size, retry_key=None):
    return ask(world, "/queue/config", retry_key, queue=queue, labels={"a": "x" * size})


def use_up_reserve(world):
    for number in range(11):
        assert label(world, f"q{number}", 100_000)["ok"]


def test_workers_declare_queues_and_labels_until_the_reserve_is_used():
    with cluster("queue") as world:
        fill_disks(world)

        found = [label(world, f"q{number}", 100_000).get("reason") for number in range(12)]

        assert found == [None] * 10 + ["quota"] * 2


@in_each_shortage
def test_labels_and_queues_stop_growing_but_settings_can_change(fill):
    with cluster("queue") as world:
        use_up_reserve(world)
        first = label(world, "q0", 120_000, "k")
        assert label(world, "q0", 100_000)["ok"]
        fill(world)
        # Scarce memory leaves a reserve above the room.
        for number in range(1, 5):
            label(world, f"q{number}", 130_000)

        rejected = [
            label(world, "q5", 100_001),
            ask_by_stream(world, "queue.config", queue="q5", labels={"b": "x"}),
            ask(world, "/queue/config", queue="new"),
            ask(world, "/queue/config", queue="q5", dead_letter_queue="dead"),
            ask(world, "/queue/move", queue="q5", to="other"),
        ]

        assert [each.get("reason") for each in rejected] == ["quota"] * 5
        assert label(world, "q0", 120_000, "k") == {**first, "replayed": True}
        assert label(world, "q5", 100_000)["ok"]
        call(world, "/queue/config", queue="q5", message_ttl=1, dead_letter_queue="q6")
        call(world, "/queue/move", queue="q5", to="q6")
        call(world, "/queue/config", queue="q5", labels={"a": None, "b": "x"})
        end_shortage(world)
        assert label(world, "new", 100_000)["ok"]


def test_sqs_cannot_add_queues_tags_or_policies_but_can_remove_them():
    with cluster("queue") as world:

        def send(action, **body):
            return world.run(sqs(world, "n1", action, **body))

        use_up_reserve(world)
        url = send("CreateQueue", QueueName="jobs", tags={"old": "x"})["QueueUrl"]
        other_url = url.replace("jobs", "q0")
        permission = {"QueueUrl": url, "AWSAccountIds": ["1"], "Actions": ["*"]}
        send("AddPermission", Label="old", **permission)
        fill_disks(world)

        rejected = [
            send("CreateQueue", QueueName="new"),
            send("TagQueue", QueueUrl=url, Tags={"new": "x"}),
            send("AddPermission", Label="new", **permission),
            send("SetQueueAttributes", QueueUrl=url, Attributes={"Policy": f'{{"Id": "{"x" * 2_000}"}}'}),
        ]
        accepted = [
            send("CreateQueue", QueueName="jobs"),
            # SQS has not created this queue, so it has no label for the time of the last change yet.
            send("SetQueueAttributes", QueueUrl=other_url, Attributes={"MessageRetentionPeriod": "60"}),
            send("RemovePermission", QueueUrl=url, Label="old"),
            send("UntagQueue", QueueUrl=url, TagKeys=["old"]),
        ]

        assert all("RequestThrottled" in str(each) for each in rejected)
        assert not any("__type" in (each or {}) for each in accepted)


def test_footprint_counts_empty_queues():
    with cluster("queue") as world:
        call(world, "/queue/config", queue="q")
        assert footprint(world, "queue").data_bytes > 1_000

        call(world, "/queue/delete", queue="q")
        assert footprint(world, "queue").data_bytes == 0


def test_schedule_cannot_grow_by_its_other_fields():
    with cluster("queue") as world:
        body = {"queue": "q", "every": 600, "payload": "x" * 600_000}
        for name in "ab":
            call(world, "/queue/schedule", name=name, **body)
        fill_disks(world)

        assert ask(world, "/queue/schedule", name="a", dedup_id="x" * 100, **body).get("reason") == "quota"
        call(world, "/queue/schedule", name="a", **body)


# Values of locks


def acquire(world, key, size, retry_key=None, owner="a", **body):
    return ask(world, "/lock/acquire", retry_key, key=key, client_id=owner, ttl=600, value="x" * size, **body)


def hold_many(world):
    for number in range(20):
        assert acquire(world, f"k{number}", 4_000)["ok"]


@in_each_shortage
def test_value_of_a_held_lock_stops_growing(fill):
    with cluster("lock") as world:
        hold_many(world)
        first = acquire(world, "small", 4_000, "k")
        acquire(world, "small", 100)
        fill(world)
        size = footprint(world, "lock").data_bytes

        rejected = [
            acquire(world, "small", 101),
            acquire(world, "small", 4_000, "new", wait=5),
            ask_by_stream(world, "lock.acquire", key="small", client_id="a", value="x" * 4_000),
        ]

        assert all(each.get("limit", "").endswith("_room_bytes") for each in rejected)
        assert acquire(world, "small", 4_000, "k")["replayed"] and footprint(world, "lock").data_bytes == size
        assert acquire(world, "small", 4_000, owner="b")["reason"] == "locked"
        assert [acquire(world, "small", each)["token"] for each in (100, 0, 99)] == [first["token"]] * 3
        end_shortage(world)
        assert acquire(world, "small", 4_000, "new", wait=5)["ok"]


def test_kept_place_in_a_wait_list_gets_no_larger_value():
    with cluster("lock") as world:
        hold_many(world)
        leader, follower, _ = leader_first(world, "lock")
        body = {"key": "k0", "client_id": "b", "wait": 60}
        world.new_client().start(post(world, follower.name, "/lock/acquire", value="x", **body), "wait")
        fill_disks(world)
        follower.stop()
        waiters = leader.context.nodes["lock"].machine.inner.state.tables.waiters
        world.until(lambda: any(each.is_away for each in waiters.values()), 10, "the place is kept")
        # A kept place is a little smaller than a request. Another value takes the difference.
        assert ask(world, "/lock/acquire", node=leader.name, key="k1", client_id="a", value="x" * 4_090)["ok"]

        body["wait"] = 0.5
        assert ask(world, "/lock/acquire", node=leader.name, value="xx", **body)["reason"] == "quota"
        assert ask(world, "/lock/acquire", node=leader.name, value="x", **body)["reason"] == "timeout"


# Fill leases and subscriptions


def lease(world, key, retry_key=None, node="n1", **body):
    return ask(world, "/cache/get", retry_key, node, key=key, lease_ttl=300, **body)


def fill_cache(world, fill):
    call(world, "/cache/put", key="page", val="x" * 60_000)
    fill(world)


@in_each_shortage
def test_fill_leases_stop_at_their_share_and_existing_ones_continue(fill):
    with cluster("cache") as world:
        fill_cache(world, fill)

        found = [lease(world, f"k{number}", f"claim{number}") for number in range(40)]

        assert "lease" in found[5] and found[-1]["reason"] == "quota" and found[-1]["limit"].endswith("_room_bytes")
        assert ask_by_stream(world, "cache.get", key="new", wait=60)["reason"] == "quota"
        assert 0 < footprint(world, "cache").other_bytes < 10_000
        assert lease(world, "page")["hit"] and lease(world, "k0", node="n2")["filling"]
        assert lease(world, "k0", "claim0", "n3")["lease"] == found[0]["lease"]
        call(world, "/cache/renew", key="k0", lease_ttl=10, lease=found[0]["lease"])
        call(world, "/cache/delete", key="k0", lease=found[0]["lease"])
        assert "lease" in lease(world, "k0")


def test_python_caller_without_a_lease_computes_its_value_at_once():
    with cluster("cache") as world:
        fill_cache(world, fill_disks)
        assert [lease(world, f"k{number}") for number in range(40)][-1]["reason"] == "quota"

        async def compute(key):
            return "computed"

        async def read():
            async with mufakat.Client(world.url("n1")) as client, asyncio.timeout(1):
                return await client.cache().get_or_set("report", compute)

        assert world.run(read()) == "computed"


@in_each_shortage
def test_redis_channels_stop_growing_after_their_reserve_but_workers_can_block(fill, monkeypatch):
    monkeypatch.setattr(redis_waiters, "UNUSED_SECONDS_MAX", 1)
    with cluster("cache") as world:
        fill_cache(world, fill)

        async def subscribe():
            client = RedisClient(*await asyncio.open_connection(world.nodes["n1"].host.address, REDIS_PORT))
            names = [f"{number:0250}" for number in range(1_500)]
            replies = [await client("SUBSCRIBE", *names[:1_000]), *[await client.heard() for _ in range(999)]]
            for name in names[1_000:]:
                replies.append(await client("SUBSCRIBE", name))
                if "OOM" in str(replies[-1]):
                    break
            commands = ("PSUBSCRIBE", "x" * 250), ("SUBSCRIBE", "0" * 250), ("BLPOP", "x" * 250, "1")
            others = [await redis(world, "n1", *each) for each in commands]
            size = footprint(world, "cache").other_bytes
            client.writer.close()
            return replies, others, size

        replies, (new, known, popped), size = world.run(subscribe())

        assert "OOM" not in str(replies[1_000]) and "OOM" in str(replies[-1])
        assert "OOM" in str(new) and "OOM" not in str(known) and "OOM" not in str(popped)
        assert MIB - 2_000 < size < MIB + 10_000
        world.sleep(redis_waiters.UNUSED_SECONDS_MAX + 2)
        assert footprint(world, "cache").other_bytes == 0


def test_unused_rows_of_blocked_commands_leave_the_reserve_to_channels():
    with cluster("cache") as world:
        fill_cache(world, fill_memory)
        for first in range(0, 2_000, 500):
            world.run(redis(world, "n1", "BLPOP", *(f"{first + number:050}" for number in range(500)), "0.1"))
        assert footprint(world, "cache").other_bytes > MIB

        assert "OOM" not in str(world.run(redis(world, "n1", "SUBSCRIBE", "news")))
