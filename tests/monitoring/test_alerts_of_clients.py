"""Runs clients that fail or misbehave, and checks which alerts the real metrics fire."""

import asyncio
from contextlib import ExitStack
from functools import partial
from unittest.mock import patch

import pytest

from mufakat_server.services.queue.local.reporting import metrics
from mufakat_server.services.queue.local.reporting.worst_queues import WORST_QUEUES_MAX
from mufakat_server.services.simulation.skipping import Skipping
from mufakat_server.services.simulation.world import CLIENT_PORT, mufakat_world
from tests.monitoring.actions import WITH_REDIS, call, post, redis, repeating, restart, sqs
from tests.monitoring.recording import alert, recorded, recording_of
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.nightly

MAIL_URL = "http://n1/000000000000/mail"
#: Requests of each protocol, by group and operation.
REQUESTS = {
    ("lock", "lock.acquire"): lambda world: post(world, "n1", "/lock/acquire", key="A", client_id="a"),
    ("cache", "redis.get"): lambda world: redis(world, "n1", "GET", "k"),
    ("cache", "redis.set"): lambda world: redis(world, "n1", "SET", "k", "v"),
    ("queue", "sqs.SendMessage"): lambda world: sqs(world, "n1", "SendMessage", QueueUrl=MAIL_URL, MessageBody="a"),
}


def delivery(world, queue):
    message = call(world, "/queue/deq", queue=queue)
    return {"msg_id": message["msg_id"], "receipt": message["receipt"]}


def reject_a_message(world, queue):
    call(world, "/queue/push", queue=queue, payload=1)
    call(world, "/queue/reject", **delivery(world, queue))


def test_traffic_and_a_rolling_restart_fire_nothing():
    rounds = []

    async def work(node):
        # Two of the three clients find the lock taken. Like an invalid request, that is no failure of the cluster.
        await post(world, node, "/lock/acquire", key="A", client_id=node, ttl=5)
        await post(world, node, "/lock/acquire", key="")
        await redis(world, node, "SET", "k", "v")
        await redis(world, node, "INCR", "k")
        await sqs(world, node, "SendMessage", QueueUrl=MAIL_URL, MessageBody="hello")
        message = await post(world, node, "/queue/deq", queue="mail")
        if message["ok"]:
            await post(world, node, "/queue/ack", msg_id=message["msg_id"])
            rounds.append(node)

    with recorded("lock", "queue", "cache", **WITH_REDIS) as (world, alerts), ExitStack() as clients:
        world.run(sqs(world, "n1", "CreateQueue", QueueName="mail"))
        for name in world.nodes:
            clients.enter_context(repeating(world, partial(work, name), 5))
        alerts.after(1)
        for node in world.nodes.values():
            restart(world, node)
        alerts.after(16)

    assert all(rounds.count(name) > 200 for name in world.nodes)


@pytest.mark.parametrize("pause_seconds", [0.5, 20], ids=["busy", "slow"])
@pytest.mark.parametrize(("group", "operation"), REQUESTS)
def test_only_client_fails_because_the_majority_is_lost(group, operation, pause_seconds):
    outage = alert("NoLeader", group=group), alert("NodeDown", instance="n2"), alert("NodeDown", instance="n3")
    with recorded(group, **WITH_REDIS) as (world, alerts):
        if group == "queue":
            world.run(sqs(world, "n1", "CreateQueue", QueueName="mail"))
        with repeating(world, partial(REQUESTS[group, operation], world), pause_seconds):
            alerts.after(1)
            world.nodes["n2"].kill()
            world.nodes["n3"].kill()
            alerts.after(4.5, *outage)
            alerts.after(4, *outage, alert("RequestsFail", operation=operation))

            world.heal()
            alerts.after(4)


@pytest.mark.parametrize(("listener", "port"), [("clients", CLIENT_PORT), ("redis", REDIS_PORT)])
def test_client_opens_too_many_connections(listener, port):
    async def connect():
        connections = [await asyncio.open_connection(world.nodes["n1"].host.address, port) for _ in range(30)]
        await asyncio.sleep(1)
        for _, writer in connections:
            writer.close()

    refused = alert("ConnectionsRefused", instance="n1", listener=listener, reason="too_many_connections")
    with recorded("cache", nodes=1, MUFAKAT_CONNECTIONS_MAX="20", **WITH_REDIS) as (world, alerts):
        with repeating(world, connect, 20):
            alerts.after(4)
            alerts.after(3, refused)
        alerts.after(6)


def test_only_limits_that_reject_data_are_reported():
    with recorded("lock", "queue", "cache") as (world, alerts):
        Skipping(world)
        call(world, "/admin/limits", group="lock", limits={"holds_max": 20, "idempotency_keys_max": 10})
        call(world, "/admin/limits", group="queue", limits={"queues_max": 25})
        call(world, "/admin/limits", group="cache", limits={"lines_max": 10})
        for name in map(str, range(19)):
            call(world, "/lock/acquire", headers={"Idempotency-Key": name}, key=name, client_id="a", ttl=3600)
            call(world, "/queue/config", queue=name, visibility=5)
            call(world, "/cache/put", key=name, val=1, evictable=True)
        alerts.after(14)
        alerts.after(2, alert("LimitNear", group="lock", limit="holds_max"))

        call(world, "/lock/release", key="0", client_id="a")
        alerts.after(1)


def test_largest_queue_is_named_before_sends_fail():
    with recorded("queue") as (world, alerts):
        call(world, "/admin/limits", group="queue", limits={"disk_bytes_max": 1 << 20})
        call(world, "/queue/push", queue="mail", payload="x")
        call(world, "/queue/push", queue="reports", payload="x" * 900_000)
        alerts.after(1, alert("QueueFull", limit="disk_bytes_max", queue="reports"))

        call(world, "/queue/purge", queue="reports")
        alerts.after(1)


def test_dead_letters_are_reported_before_they_stop_sends():
    with recorded("queue") as (world, alerts):
        call(world, "/queue/config", queue="mail", max_bytes=1_000)
        for _ in range(2):
            reject_a_message(world, "mail")
        alerts.after(1, alert("DeadLetters", queue="mail"), alert("DeadLettersFull", limit="max_bytes", queue="mail"))

        call(world, "/queue/config", queue="mail", max_bytes="default")
        alerts.after(1, alert("DeadLetters", queue="mail"))


def test_forgotten_idempotency_keys_are_not_reported_again_when_nodes_replay_their_logs():
    with recorded("lock", MUFAKAT_SNAPSHOT_ENTRIES="100") as (world, alerts):
        Skipping(world)
        call(world, "/admin/limits", limits={"idempotency_keys_max": 10, "idempotency_archive_bytes_max": 1000})
        for name in map(str, range(180)):
            call(world, "/lock/acquire", headers={"Idempotency-Key": name}, key=name, client_id="a")
        alerts.after(1, alert("KeysForgotten", group="lock"))
        alerts.after(15)

        for node in world.nodes.values():
            restart(world, node)
        alerts.after(1)


def test_only_the_eviction_of_permanent_keys_is_reported_and_not_again_after_a_restart():
    with recorded("cache", **WITH_REDIS) as (world, alerts):
        Skipping(world)
        call(world, "/admin/limits", limits={"lines_max": 10})
        call(world, "/cache/set_eviction", policy="volatile-first")
        for name in map(str, range(20)):
            world.run(redis(world, "n1", "SETEX", name, "3600", "page"))
        alerts.after(1)
        for name in map(str, range(20)):
            world.run(redis(world, "n1", "SET", name, "data"))
        alerts.after(1, alert("PermanentKeysEvicted"))
        alerts.after(15)

        for node in world.nodes.values():
            restart(world, node)
        alerts.after(1)


def test_dead_letter_is_not_reported_again_after_a_restart_or_a_purge():
    with recorded("queue") as (world, alerts):
        Skipping(world)
        call(world, "/queue/config", queue="mail", visibility=5)
        alerts.after(1)
        reject_a_message(world, "mail")
        alerts.after(1, alert("DeadLetters", queue="mail"))
        alerts.after(16)

        for node in world.nodes.values():
            restart(world, node)
        call(world, "/queue/purge", queue="mail")
        alerts.after(1)


def test_queue_has_a_dead_letter_before_its_first_scrape():
    with mufakat_world(groups=("queue",)) as world:
        Skipping(world)
        reject_a_message(world, "older")
        with recording_of(world) as alerts:
            alerts.after(1.1, alert("DeadLetters", queue="older"))
            alerts.after(15)

            reject_a_message(world, "newer")
            alerts.after(1, alert("DeadLetters", queue="newer"))
            alerts.after(15)


@pytest.mark.parametrize("is_consumed", [False, True])
def test_message_moves_to_a_dead_letter_queue(is_consumed):
    with recorded("queue") as (world, alerts):
        Skipping(world)
        call(world, "/queue/config", queue="failed", visibility=5)
        call(world, "/queue/config", queue="mail", dead_letter_queue="failed")
        alerts.after(1)
        reject_a_message(world, "mail")
        if is_consumed:
            call(world, "/queue/ack", msg_id=call(world, "/queue/deq", queue="failed", wait=5)["msg_id"])
        alerts.after(1, alert("DeadLetters", queue="mail"))


def test_queue_has_no_consumer_while_others_are_slow_or_paused():
    """The delivery counter of the slow queue first appears with the value 1."""
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in ("mail", "slow", "paused") * 5:
            call(world, "/queue/push", queue=queue, payload=1)
        call(world, "/queue/config", queue="paused", paused=True)
        with repeating(world, lambda: post(world, "n2", "/queue/deq", queue="paused", wait=100), 0):
            alerts.after(8)
            with repeating(world, lambda: post(world, "n3", "/queue/deq", queue="slow"), 9 * 60):
                alerts.after(6)
                alerts.after(20, alert("QueueWithoutConsumers", queue="mail"))

                call(world, "/queue/deq", queue="mail")
                alerts.after(1)


def test_hung_job_blocks_its_schedule_while_its_busy_worker_counts_as_a_consumer():
    with recorded("queue") as (world, alerts):
        Skipping(world)
        call(world, "/queue/schedule", name="sync", queue="mail", payload=1, every=60, dedup_id="sync")
        hung = call(world, "/queue/deq", queue="mail", wait=100, visibility=7_200)
        call(world, "/queue/push", queue="mail", payload="waits for the worker")
        alerts.after(14)
        alerts.after(3, alert("ScheduleBlocked", queue="mail"))
        alerts.after(45, alert("ScheduleBlocked", queue="mail"), alert("JobRunsLong", queue="mail"))

        call(world, "/queue/pop", queue="mail")
        call(world, "/queue/ack", msg_id=hung["msg_id"])
        alerts.after(1)


def test_job_that_snoozes_for_an_hour_is_reported_despite_a_rolling_restart():
    def snooze(queue, seconds):
        call(world, "/queue/nack", **delivery(world, queue), snooze=True, delay=seconds)

    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in ("stuck", "brief"):
            call(world, "/queue/push", queue=queue, payload=1)
        snooze("stuck", 1_790)
        snooze("brief", 1_790)
        alerts.after(30)
        snooze("stuck", 7_200)
        call(world, "/queue/pop", queue="brief")
        for node in world.nodes.values():
            restart(world, node)
        alerts.after(28)
        alerts.after(4, alert("JobSnoozedLong", queue="stuck"))

        call(world, "/queue/purge", queue="stuck")
        alerts.after(4)


def test_batch_without_progress_is_reported_but_one_with_delayed_members_is_not():
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for name in ("delayed", "forgotten"):
            call(world, "/queue/batch/open", name=name)
        call(world, "/queue/push", queue="mail", payload=1, delay=86_400, batch="delayed", member="1")
        alerts.after(72)
        alerts.after(6, alert("BatchIdle"))

        call(world, "/queue/batch/close", name="forgotten")
        alerts.after(4)


@pytest.fixture
def crowd(monkeypatch):
    """The names of more queues than have labels or fit into a ranking. Fewer labels keep `promtool` fast."""
    monkeypatch.setattr(metrics, "QUEUE_LABELS_MAX", 2)
    return [f"customer{number}" for number in range(WORST_QUEUES_MAX + 5)]


def test_limits_are_named_instead_of_polling_consumers_but_a_stuck_group_is_no_limit(crowd):
    """The first two queues have labels."""

    async def poll():
        for queue in ("held", "slow"):
            await post(world, "n2", "/queue/pop", queue=queue)

    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue, hold in (("held", {"hold": "queue"}), ("ordinary", {})):
            call(world, "/queue/enq_batch", queue=queue, messages=[{"value": 1, "group": "a"}] * 2)
            call(world, "/queue/nack", **delivery(world, queue), delay=7_200, **hold)
        call(world, "/queue/config", queue="slow", per_second=1 / 7_200)
        call(world, "/queue/enq_batch", queue="slow", messages=[{"value": 1}] * 2)
        stuck = alert("QueueWithoutConsumers", queue="ordinary")
        slow = alert("QueueLimited", queue="slow", limit="per_second")
        with repeating(world, poll, 60):
            alerts.after(14)
            alerts.after(3, stuck, slow, alert("QueueLimited", queue="held", limit="hold"))

            call(world, "/queue/config", queue="held", paused=False)
            call(world, "/queue/purge", queue="held")
            alerts.after(3, stuck, slow)


def test_forgotten_queue_is_named_although_older_and_deeper_queues_are_read(crowd):
    """The labelled queues deliver last, so they have no delivery counter of their own."""

    async def pop_each():
        for queue in reversed(crowd):
            await post(world, "n2", "/queue/pop", queue=queue)

    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in crowd:
            call(world, "/queue/enq_batch", queue=queue, messages=[{"value": 1}] * 50)
        with repeating(world, pop_each, 120):
            alerts.after(3)
            for _ in range(2):
                call(world, "/queue/push", queue="forgotten", payload=1)
            call(world, "/queue/pop", queue="forgotten")
            alerts.after(14)
            alerts.after(2, alert("QueueWithoutConsumers", queue="forgotten"))

            restart(world, world.nodes["n3"])
            alerts.after(1, alert("QueueWithoutConsumers", queue="forgotten"))
            call(world, "/queue/pop", queue="forgotten")
            alerts.after(1)


def test_new_dead_letter_is_named_although_other_queues_have_more_old_ones(crowd):
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in crowd[:2]:
            call(world, "/queue/push", queue=queue, payload=1)
            call(world, "/queue/pop", queue=queue)
        for queue in crowd[2:-3] * 2:
            reject_a_message(world, queue)
        alerts.after(4, *(alert("DeadLetters", queue=queue) for queue in crowd[2:-3]))
        alerts.after(13)

        # Neither a backlog that enters a ranking nor a restart makes old dead letters new.
        call(world, "/queue/enq_batch", queue=crowd[5], messages=[{"value": 1}] * 50)
        restart(world, world.nodes["n2"])
        call(world, "/queue/purge", queue=crowd[5])
        alerts.after(1)
        reject_a_message(world, "mail")
        alerts.after(1, alert("DeadLetters", queue="mail"))
        alerts.after(16)


def test_old_dead_letters_are_not_reported_when_their_queue_gets_or_loses_a_label(crowd):
    first, second, third, fourth, *_ = crowd
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in (first, second):
            call(world, "/queue/push", queue=queue, payload=1)
            call(world, "/queue/pop", queue=queue)
        reject_a_message(world, third)
        alerts.after(1, alert("DeadLetters", queue=third))
        alerts.after(16)

        call(world, "/queue/delete", queue=first)
        alerts.after(2)

        with patch.object(metrics, "QUEUE_LABELS_MAX", 1):
            alerts.after(21)

        # This queue has its dead letter at its first scrape, and gets a label at once.
        reject_a_message(world, fourth)
        call(world, "/queue/delete", queue=second)
        alerts.after(1, alert("DeadLetters", queue=fourth))
        alerts.after(16)


def test_slow_consumer_is_not_missed_and_an_unread_queue_stays_reported_when_they_get_labels(crowd):
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in crowd[:2]:
            call(world, "/queue/push", queue=queue, payload=1)
            call(world, "/queue/pop", queue=queue)
        for queue in ("slow", "unread") * 5:
            call(world, "/queue/push", queue=queue, payload=1)
        with repeating(world, lambda: post(world, "n1", "/queue/pop", queue="slow"), 9 * 60):
            alerts.after(18.5, alert("QueueWithoutConsumers", queue="unread"))

            for queue in crowd[:2]:
                call(world, "/queue/delete", queue=queue)
            for _ in range(12):
                alerts.after(1, alert("QueueWithoutConsumers", queue="unread"))


def test_hung_job_and_its_schedule_are_named_among_many_queues(crowd):
    """The old messages of the paused queues block no schedule."""
    with recorded("queue") as (world, alerts):
        Skipping(world)
        for queue in crowd[:2]:
            call(world, "/queue/push", queue=queue, payload=1)
            call(world, "/queue/pop", queue=queue)
        for queue in crowd[2:]:
            call(world, "/queue/config", queue=queue, paused=True)
            call(world, "/queue/push", queue=queue, payload=1)
        alerts.after(10)
        call(world, "/queue/schedule", name="sync", queue="mail", payload=1, every=60, dedup_id="sync")
        hung = call(world, "/queue/deq", queue="mail", wait=100, visibility=7_200)
        alerts.after(14)
        alerts.after(3, alert("ScheduleBlocked", queue="mail"))
        alerts.after(45, alert("ScheduleBlocked", queue="mail"), alert("JobRunsLong", queue="mail"))

        call(world, "/queue/ack", msg_id=hung["msg_id"])
        alerts.after(1)


def test_two_clients_wait_for_each_other():
    with recorded("lock") as (world, alerts):
        Skipping(world)
        for name in "ab":
            call(world, "/lock/acquire", key=name, client_id=name, ttl=3600)
        with repeating(world, lambda: post(world, "n2", "/lock/acquire", key="b", client_id="a", wait=100), 0):
            alerts.after(1)
            world.run(post(world, "n3", "/lock/acquire", key="a", client_id="b", wait=5))
        alerts.after(1, alert("Deadlocks"))
        alerts.after(15)

        restart(world, world.nodes["n3"])
        alerts.after(1)
