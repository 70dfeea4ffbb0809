"""Checks that a node which has just started uses the group's current state, not the older state on its disk.

The tests run whole nodes in a simulated world. Each request reaches the node as soon as it listens.
"""

import asyncio
import json

import aiohttp
import pytest

from mufakat_server.services.simulation.world import mufakat_world
from tests.services.protocols.redis.tools import RedisClient
from tests.simulation.fixtures.redis_world import once_listening
from tests.simulation.harness.plan import REDIS_PORT

pytestmark = pytest.mark.long

QUEUE_URL = "http://x/000000000000/"
SETTINGS = {"MUFAKAT_SNAPSHOT_ENTRIES": "20", "MUFAKAT_REDIS_PORT": str(REDIS_PORT)}
#: Requests that need a log version above the initial one.
NEWER = [
    ("/lock/acquire_many", {"locks": [{"key": "a"}, {"key": "b"}], "client_id": "me"}),
    ("/lock/acquire", {"key": "s", "client_id": "me", "slots": 3}),
    ("/queue/push", {"queue": "g", "payload": 1, "group": "g"}),
    ("/queue/schedule", {"name": "s", "queue": "a", "payload": 1, "every": 3600}),
    ("/cache/commit", {"items": [{"key": "c", "val": 1}]}),
]


@pytest.fixture
def world():
    with mufakat_world(seed=3, settings=SETTINGS) as world:
        yield world
        assert world.failures == []


async def request(url, body=None, headers=None):
    async with aiohttp.ClientSession() as session:
        data = None if body is None else json.dumps(body)
        headers = {"Content-Type": "application/json", **(headers or {})}
        method = "GET" if body is None else "POST"
        response = await once_listening(lambda: session.request(method, url, data=data, headers=headers))
        return response.status, json.loads(await response.text())


def ask(world, node, path, body=None, key=None):
    return world.run(request(world.url(node) + path, body, {"Idempotency-Key": key} if key else None))


def sqs(world, node, action, **body):
    headers = {"X-Amz-Target": f"AmazonSQS.{action}", "Content-Type": "application/x-amz-json-1.0"}
    status, answer = world.run(request(world.url(node) + "/", body, headers))
    assert status == 200, answer
    return answer


def take_snapshots(world):
    for number in range(25):
        ask(world, "n1", "/queue/push", {"queue": "other", "payload": number})
    world.until(lambda: world.nodes["n3"].context.nodes["queue"].snapshotter.taken, 10, "n3 has a snapshot")


def restart(world):
    world.nodes["n3"].kill()
    world.until(lambda: all(world.leader(group) for group in world.groups), 10, "all groups have a leader")
    world.nodes["n3"].start()


def test_newer_requests_work_in_a_new_cluster_and_after_a_restart(world):
    async def ask_all(node):
        return await asyncio.gather(*(request(world.url(node) + path, body) for path, body in NEWER))

    first = world.run(ask_all("n2"))
    restart(world)
    again = world.run(ask_all("n3"))

    assert [(status, answer["ok"]) for status, answer in first + again] == [(200, True)] * 2 * len(NEWER)


def test_repeated_request_gets_the_stored_response(world):
    ask(world, "n1", "/queue/push", {"queue": "q", "payload": 1})
    _, message = ask(world, "n1", "/queue/deq", {"queue": "q"})
    nack = {"msg_id": message["msg_id"], "receipt": message["receipt"], "reason": "greylisted"}
    _, first = ask(world, "n1", "/queue/nack", nack, key="k")

    restart(world)

    assert ask(world, "n3", "/queue/nack", nack, key="k") == (200, {**first, "replayed": True})


def test_a_rejected_message_keeps_its_reason(world):
    ask(world, "n1", "/queue/push", {"queue": "q", "payload": 1})
    _, message = ask(world, "n1", "/queue/deq", {"queue": "q"})

    restart(world)
    delivery = {"msg_id": message["msg_id"], "receipt": message["receipt"]}
    ask(world, "n3", "/queue/reject", {**delivery, "reason": "no such address"})

    _, dead = ask(world, "n1", "/queue/peek?queue=q&state=dead")
    assert dead["messages"][0]["failed"]["reason"] == "no such address"


def test_sqs_uses_the_current_attributes_of_a_queue(world):
    """In the snapshot, the queue has a delay and no content-based deduplication. Both change afterwards."""
    url = QUEUE_URL + "jobs.fifo"
    sqs(world, "n1", "CreateQueue", QueueName="jobs.fifo", Attributes={"FifoQueue": "true", "DelaySeconds": "5"})
    take_snapshots(world)
    attributes = {"DelaySeconds": "0", "ContentBasedDeduplication": "true"}
    sqs(world, "n1", "SetQueueAttributes", QueueUrl=url, Attributes=attributes)

    restart(world)
    sqs(world, "n3", "SendMessage", QueueUrl=url, MessageBody="first", MessageGroupId="g")

    assert [each["Body"] for each in sqs(world, "n1", "ReceiveMessage", QueueUrl=url)["Messages"]] == ["first"]


def test_sqs_accepts_the_receipt_of_a_message_that_moved_since_the_snapshot(world):
    def receive(queue):
        (message,) = sqs(world, "n1", "ReceiveMessage", QueueUrl=QUEUE_URL + queue, WaitTimeSeconds=5)["Messages"]
        return {"QueueUrl": QUEUE_URL + queue, "ReceiptHandle": message["ReceiptHandle"]}

    arn = "arn:aws:sqs:us-east-1:000000000000:dead"
    policy = json.dumps({"deadLetterTargetArn": arn, "maxReceiveCount": 1})
    sqs(world, "n1", "CreateQueue", QueueName="dead")
    sqs(world, "n1", "CreateQueue", QueueName="mail", Attributes={"RedrivePolicy": policy})
    sqs(world, "n1", "SendMessage", QueueUrl=QUEUE_URL + "mail", MessageBody="hello")
    for queue in ("mail", "dead"):
        sqs(world, "n1", "ChangeMessageVisibility", **receive(queue), VisibilityTimeout=0)
    take_snapshots(world)
    sqs(world, "n1", "StartMessageMoveTask", SourceArn=arn)
    receipt = receive("mail")

    restart(world)

    assert sqs(world, "n3", "DeleteMessage", **receipt) == {}


def test_stream_keeps_the_order_of_requests_that_arrive_during_startup(world):
    async def push_all():
        async with aiohttp.ClientSession() as session:
            stream = await once_listening(lambda: session.ws_connect(world.url("n3") + "/stream"))
            await stream.receive()
            for first in range(1, 600, 20):
                body = {"queue": "q", "payload": 0, "group": "g"}
                await stream.send_json([[number, "queue.push", body] for number in range(first, first + 20)])
                await asyncio.sleep(0.005)
            answers = []
            while len(answers) < 600:
                answers += await stream.receive_json()
            return [int(answer["msg_id"]) for _, _, answer in sorted(answers)]

    restart(world)

    assert world.run(push_all()) == list(range(1, 601))


def test_redis_finds_a_script_that_was_loaded_before_the_restart(world):
    async def command(node, *words):
        address = world.nodes[node].host.address
        client = RedisClient(*await once_listening(lambda: asyncio.open_connection(address, REDIS_PORT)))
        return await client(*words)

    digest = world.run(command("n1", "SCRIPT", "LOAD", "return redis.call('incr', KEYS[1])"))

    restart(world)

    assert world.run(command("n3", "EVALSHA", digest, 1, "count")) == 1


def test_node_rejects_requests_until_it_has_caught_up(world):
    ask(world, "n1", "/cache/put", {"key": "k", "val": 1})
    world.isolate("n3")
    restart(world)

    refused = [ask(world, "n3", *each) for each in (*NEWER, ("/cache/read?key=k&stale_ok=true",))]
    assert {(status, answer["reason"]) for status, answer in refused} == {(503, "no_quorum")}
    assert ask(world, "n3", "/readyz")[0] == 503
    assert ask(world, "n3", "/health")[0] == 200

    world.mend()
    world.until_all_serve()
    assert ask(world, "n3", "/readyz")[0] == 200
    assert ask(world, "n3", "/cache/read?key=k&stale_ok=true")[1]["value"]["value"] == 1
