"""Compares the figures of the dashboards with what real clients did, on a real cluster and a real Prometheus."""

import threading
import time
from contextlib import contextmanager, suppress
from string import Template

import pytest
import redis
from botocore.exceptions import BotoCoreError, ClientError

from docker.monitoring.boards import BOARDS
from docker.monitoring.grafana import expression
from docker.monitoring.server import prometheus, write_settings, write_targets
from tests.cluster.tools import NODES, ask, free_port, kill_process_of, running_cluster, wait_raised, wait_until
from tests.monitoring.recording import PATIENCE_SECONDS, needs_prometheus
from tests.redis_clients.work import redis_ports
from tests.sqs_clients.work import client_of

pytestmark = [pytest.mark.nightly, pytest.mark.cluster, needs_prometheus]

WINDOW_SECONDS = 20
#: Keeps the client so slow that the three scrapes per second would add more than 10 % to its rate.
PAUSE_SECONDS = 0.1


@pytest.fixture
def cluster(tmp_path):
    with running_cluster(tmp_path / "home") as running:
        wait_raised(running.port("node1"))
        yield running


@pytest.fixture
def panel(cluster, tmp_path):
    """Returns a function that evaluates the first panel with a title, and adds up its series."""

    def evaluate(title, node=".*"):
        panels = (each for board in BOARDS.values() for line in board.lines for each in line)
        (query,) = next(each for each in panels if each.title == title).queries.values()
        variables = {"__rate_interval": f"{WINDOW_SECONDS}s", "cluster": "test", "instance": node}
        found = server.query(Template(expression(query)).substitute(variables))
        return sum(float(each["value"][1]) for each in found)

    write_targets(tmp_path, "test", {node: f"127.0.0.1:{cluster.port(node)}" for node in NODES})
    write_settings(tmp_path, interval="1s")
    with prometheus(tmp_path, free_port()) as (server, _):
        until(lambda: len(server.query("up == 1")) == len(NODES))
        yield evaluate


def until(condition):
    wait_until(condition, timeout_seconds=PATIENCE_SECONDS)


def redis_calls(cluster):
    client = redis.Redis("127.0.0.1", redis_ports(cluster)["node1"])
    return lambda: client.set("key", "value"), lambda: client.get("key")


def sqs_calls(cluster):
    client = client_of(cluster.port("node1"))
    queue = {"QueueUrl": client.create_queue(QueueName="jobs")["QueueUrl"]}
    return lambda: client.send_message(MessageBody="hello", **queue), lambda: client.receive_message(**queue)


@contextmanager
def repeating(calls):
    """Repeats the calls in a thread. Yields a list that collects the end time of each call."""
    ends, is_over = [], threading.Event()

    def repeat():
        while not is_over.wait(PAUSE_SECONDS):
            with suppress(redis.RedisError, BotoCoreError, ClientError):
                calls[len(ends) % len(calls)]()
            ends.append(time.monotonic())

    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield ends
    finally:
        is_over.set()
        thread.join()


@pytest.mark.parametrize("calls_of", [redis_calls, sqs_calls])
def test_panels_show_the_rate_and_the_failures_of_one_protocol(cluster, panel, calls_of):
    with repeating(calls_of(cluster)) as ends:
        until(lambda: ends and ends[-1] - ends[0] > WINDOW_SECONDS + 2)
        sent = sum(end > time.monotonic() - WINDOW_SECONDS for end in ends) / WINDOW_SECONDS
        shown = [panel("Requests by operation"), panel("Requests by outcome")]
        print(f"{calls_of.__name__}: sent {sent:.2f}/s, the panels show {shown[0]:.2f}/s and {shown[1]:.2f}/s")
        assert shown == pytest.approx([sent, sent], rel=0.1)
        assert panel("Failed requests") == 0 < panel("Response time")

        for node in NODES[1:]:
            kill_process_of(cluster, node)

        until(lambda: panel("Failed requests") > 0.2)
        cluster.start(*NODES)


def test_node_filter_does_not_hide_the_leader_of_a_group(cluster, panel):
    kill_process_of(cluster, "node3")
    until(lambda: panel("Nodes down") == 1 and panel("Groups without a leader", "node3") == 0)

    kill_process_of(cluster, "node2")
    until(lambda: panel("Groups without a leader", "node3") == 3)


def test_dead_letters_are_counted_wherever_they_are(cluster, panel):
    port = cluster.port("node1")
    ask(port, "/queue/config", {"queue": "forwarding", "dead_letter_queue": "failed"})
    for queue in ("forwarding", "forwarding", "keeping"):
        ask(port, "/queue/push", {"queue": queue, "payload": 1})
        _, message = ask(port, "/queue/deq", {"queue": queue})
        ask(port, "/queue/reject", {"msg_id": message["msg_id"], "receipt": message["receipt"]})

    until(lambda: panel("Dead letters") == 3)
