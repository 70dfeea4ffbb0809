"""Shows each service and each protocol once on real nodes. test_failover.py kills these nodes under load."""

import urllib.request

import pytest
import redis

from tests.cluster.tools import ask, kill_process_of, wait_until
from tests.redis_clients.work import redis_ports
from tests.services.protocols.sqs.server import client_of

pytestmark = pytest.mark.cluster


def test_every_node_reads_the_latest_write_although_it_caches_an_older_one(shared):
    for value, writer in enumerate(shared.ports()):
        ask(writer, "/cache/put", {"key": "coherent", "val": value})

        assert [ask(port, "/cache/get", {"key": "coherent"})[1]["val"] for port in shared.ports()] == [value] * 3


def test_a_lock_stays_with_its_holder_when_the_leader_dies(shared):
    leader = shared.leader("lock")
    one, other = shared.ports(without=leader)
    _, first = ask(shared.port(leader), "/lock/acquire", {"key": "kept", "client_id": "a", "ttl": 600})

    kill_process_of(shared, leader)

    assert ask(one, "/lock/acquire", {"key": "kept", "client_id": "b"})[1]["reason"] == "locked"
    assert ask(other, "/lock/release", {"key": "kept", "client_id": "a"})[1]["ok"]
    assert ask(one, "/lock/acquire", {"key": "kept", "client_id": "b"})[1]["token"] > first["token"]


def test_a_retried_message_is_stored_once_and_delivered_until_it_is_acknowledged(shared):
    one, other, third = shared.ports()
    for port in (one, other):
        ask(port, "/queue/push", {"queue": "once", "payload": 7}, headers={"Idempotency-Key": "the only message"})

    _, lost = ask(other, "/queue/deq", {"queue": "once", "visibility": 0.1})
    _, again = ask(third, "/queue/deq", {"queue": "once", "wait": 20}, timeout_seconds=30)

    assert (again["msg_id"], again["payload"]) == (lost["msg_id"], 7)
    assert ask(one, "/queue/ack", {"msg_id": again["msg_id"]})[1]["ok"]
    assert ask(one, "/queue/deq", {"queue": "once"})[1]["reason"] == "empty"


def test_redis_clients_of_all_nodes_see_the_keys_of_http_clients(shared):
    ask(shared.ports()[0], "/cache/put", {"key": "for redis", "val": 41})

    for port in redis_ports(shared).values():
        with redis.Redis(port=port) as client:
            assert client.get("for redis") == b"41"


def test_an_http_client_receives_the_message_of_an_sqs_client(shared):
    one, other, _ = shared.ports()
    sqs = client_of(one, retries={"total_max_attempts": 10})

    sqs.send_message(QueueUrl=sqs.create_queue(QueueName="mixed")["QueueUrl"], MessageBody="hello")

    assert ask(other, "/queue/deq", {"queue": "mixed"})[1]["payload"] == "hello"


def test_a_node_serves_its_metrics_and_its_openapi_document(shared):
    port = shared.ports()[0]

    def metrics():
        with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics") as response:
            return response.read().decode()

    assert ask(port, "/lock/acquire", {"key": "counted", "client_id": "a"})[1]["ok"]

    wait_until(lambda: 'route="/lock/acquire"' in metrics())
    assert "/lock/acquire" in ask(port, "/openapi.json", timeout_seconds=30)[1]["paths"]
