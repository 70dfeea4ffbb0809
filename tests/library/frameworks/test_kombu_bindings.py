"""Tests how the `mufakat://` transport stores bindings: cost, leases, limits, roles and failures."""

import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from typing import Any
from uuid import uuid4

import pytest
from celery import Celery
from kombu import Connection, Consumer, Exchange, Queue
from kombu.common import Broadcast
from kombu.exceptions import ChannelError, OperationalError

import mufakat.celery  # noqa: F401 makes mufakat:// known
from mufakat import sync
from mufakat._adapters.celery import binding_store, bindings, routing
from mufakat._connection.calls import Calls
from mufakat.errors import Overloaded, Refused
from tests.cluster.tools import ask, kill_process_of, running_cluster, wait_raised, wait_until
from tests.library.adapters import addresses_of
from tests.library.brokers import declared, url_of

DAY_SECONDS = 86_400


@pytest.fixture
def url(node: str) -> str:
    return url_of(node)


@pytest.fixture
def mk(node: str) -> Iterator[sync.Client]:
    with sync.connect(node) as client:
        yield client


@pytest.fixture
def name() -> str:
    return uuid4().hex


@pytest.fixture
def skip_time(monkeypatch: pytest.MonkeyPatch) -> Callable[[float], None]:
    """Returns a function that sets the clock of the leases this many seconds ahead."""

    def skip(seconds: float) -> None:
        for module in binding_store, bindings:
            monkeypatch.setattr(module, "time", lambda: time.time() + seconds)

    return skip


@pytest.fixture
def frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(bindings, "CHECK_SECONDS", 0.01)


def publish(url: str, exchange: str, key: str) -> None:
    """Publishes one message as a program that has declared nothing."""
    with Connection(url) as connection:
        connection.Producer().publish(1, exchange=exchange, routing_key=key)


def labels_of(mk: sync.Client, exchange: str, page: int = 1) -> dict[str, str]:
    return mk.queue(f"kombu.bindings.{page}.{exchange}").stats()["settings"]["labels"]


def bound_to(url: str, exchange: str) -> list[str]:
    """Returns the queues that a new connection finds for an exchange."""
    with Connection(url) as connection:
        return sorted(queue for _, _, queue in connection.default_channel.get_table(exchange))


def test_only_a_task_for_an_exchange_needs_a_lookup(url, name, monkeypatch):
    operations = []
    original = Calls.ask

    def recording(self: Calls, operation: str, body: Any, **options: Any) -> Any:
        if name in body.get("queue", ""):
            operations.append(operation)
        return original(self, operation, body, **options)

    with Celery(broker=url, set_as_current=False) as app:
        app.conf.task_default_queue = name
        app.send_task("declares the queue")
        monkeypatch.setattr(Calls, "ask", recording)
        # Earlier tests may have made the shared client open further connections, which bypass `Calls.ask`.
        monkeypatch.setattr("mufakat._sync.calls.BlockingCalls.attempt", lambda *_: None)

        app.send_task("plain")
        assert ["queue.push"] == operations

        app.send_task("routed", exchange=name, routing_key=name)
        assert ["queue.push", "queue.stats", "queue.push"] == operations


def test_unroutable_messages_cause_one_warning_per_exchange(url, name, caplog):
    with Connection(url) as connection:
        for key in "a", "b":
            connection.Producer().publish(1, exchange=name, routing_key=key)

    assert [f"dropped a message: no queue is bound to exchange '{name}' with routing key 'a'"] == [
        message for message in caplog.messages if name in message
    ]


def test_task_waits_for_a_binding_unless_the_sender_has_just_warned(url, name, mk, monkeypatch):
    """A worker confirms `add_consumer` before it binds the queue."""
    pauses = []

    def bind_during(seconds):
        pauses.append(seconds)
        with Connection(url) as worker:
            Queue(name, Exchange(name), "late").declare(channel=worker.default_channel)

    monkeypatch.setattr(routing, "sleep", bind_during)
    monkeypatch.setattr(routing, "BINDING_WAIT_SECONDS", 60)
    with Connection(url) as connection:
        producer = connection.Producer(exchange=Exchange(name))
        producer.publish(1, routing_key="late", headers={"task": "job"})
        producer.publish(2, routing_key="never")
        with pytest.raises(OperationalError):
            producer.publish(3, routing_key="never", headers={"task": "job"})

    assert (1, 1) == (len(pauses), mk.queue(name).stats()["ready"])


class TestTaskWithoutABinding:
    @pytest.fixture
    def app(self, url: str, monkeypatch: pytest.MonkeyPatch) -> Iterator[Celery]:
        monkeypatch.setattr(routing, "BINDING_WAIT_SECONDS", 0)
        with Celery(broker=url, set_as_current=False) as app:
            yield app

    @pytest.mark.parametrize("protocol", [1, 2])
    @pytest.mark.parametrize("known_by", ["nothing", "declaration", "settings", "another binding"])
    def test_each_send_to_a_direct_exchange_raises(self, app, url, name, known_by, protocol):
        other = Queue(name, Exchange(name), "other")
        app.conf.update(task_protocol=protocol, task_queues=[other] if known_by == "settings" else None)
        if known_by == "another binding":
            with Connection(url) as worker:
                declared(worker, other)
        declare = [other.exchange] if known_by == "declaration" else []

        for _ in range(2):
            with pytest.raises(OperationalError, match=f"exchange '{name}' with routing key 'video'"):
                app.send_task("job", exchange=name, routing_key="video", declare=declare)

    @pytest.mark.parametrize("known_by", ["declaration", "settings", "another binding"])
    def test_topic_exchange_needs_no_subscriber(self, app, url, name, known_by, caplog):
        other = Queue(name, Exchange(name, "topic"), "other.#")
        app.conf.task_queues = [other] if known_by == "settings" else None
        if known_by == "another binding":
            with Connection(url) as worker:
                declared(worker, other)
        declare = [other.exchange] if known_by == "declaration" else []

        app.send_task("job", exchange=name, routing_key="video", declare=declare)

        assert f"dropped a message: no queue is bound to exchange '{name}'" in caplog.text

    def test_broadcast_needs_no_running_worker(self, app, name, caplog):
        """Celery does not declare the exchange of a broadcast."""
        app.conf.task_queues = [Broadcast(name)]

        app.send_task("job", queue=name)

        assert f"dropped a message: no queue is bound to exchange '{name}'" in caplog.text

    def test_deadletter_queue_keeps_the_task(self, app, name, mk):
        app.conf.broker_transport_options = {"deadletter_queue": name}

        with pytest.warns(UserWarning, match="could not be delivered"):
            app.send_task("job", exchange=name, routing_key="video")

        assert 1 == mk.queue(name).stats()["ready"]


@pytest.mark.parametrize("suffix", [" ", "\n", "ü" * 120], ids=["space", "control", "long"])
def test_exchange_name_need_not_be_a_valid_queue_name(url, name, suffix):
    with Connection(url) as connection:
        declared(connection, Queue(name, Exchange(name + suffix), "k\n" * 120))

    assert ([name], []) == (bound_to(url, name + suffix), bound_to(url, name))


@pytest.mark.long
def test_queue_can_be_bound_to_an_exchange_of_another_program(url, name):
    with Connection(url) as first, Connection(url) as second:
        declared(first, Queue(f"{name}-1", Exchange(name, "topic"), "a"))
        queue = declared(second, Queue(f"{name}-2"))

        queue.bind_to(name, "b.*")
        queue.bind_to("amq.topic", f"{name}.*")
        publish(url, name, "b.c")
        publish(url, "amq.topic", f"{name}.c")

        assert 2 == queue.queue_declare(passive=True).message_count
        with pytest.raises(ChannelError, match=r"\(404\) NOT_FOUND - no exchange"):
            queue.bind_to(f"{name}-missing", "k")


def test_delete_if_empty_keeps_a_queue_with_a_task_that_is_not_due(url, name, mk):
    mk.queue(name).send("later", delay=3_600)
    with Connection(url) as connection:
        declared(connection, Queue(name)).delete(if_empty=True)

    assert 1 == mk.queue(name).stats()["delayed"]


def test_delete_if_unused_keeps_an_exchange_with_a_binding(url, name):
    with Connection(url) as connection:
        declared(connection, Queue(name, Exchange(name), "k")).exchange.delete(if_unused=True)

    assert [name] == bound_to(url, name)


def test_control_commands_and_events_store_no_bindings(url, name, mk):
    with Celery(broker=url, set_as_current=False) as app, app.connection() as connection:
        app.control.ping(timeout=0.01)
        declared(connection, app.control.mailbox.get_queue(name))
        declared(connection, app.events.Receiver(connection).queue)

    assert [{}, {}, {}] == [labels_of(mk, each) for each in ("celery.pidbox", "reply.celery.pidbox", "celeryev")]


# Leases


def test_closing_a_connection_removes_only_its_exclusive_bindings(url, name):
    exchange = Exchange(name)
    with Connection(url) as connection:
        declared(connection, Queue("", exchange, "k", exclusive=True))
        declared(connection, Queue(f"{name}-exclusive", exchange, "k", exclusive=True))
        declared(connection, Queue(f"{name}-auto", exchange, "k", auto_delete=True))
        declared(connection, Queue(f"{name}-durable", exchange, "k"))
        assert 4 == len(bound_to(url, name))

    assert [f"{name}-auto", f"{name}-durable"] == bound_to(url, name)


CRASHES = """
import os, sys
import mufakat.celery
from kombu import Connection, Exchange, Queue

channel, name = Connection(sys.argv[1]).channel(), sys.argv[2]
Queue(f"{name}-exclusive", Exchange(name), "k", exclusive=True).declare(channel=channel)
Queue(f"{name}-auto", Exchange(name), "k", auto_delete=True).declare(channel=channel)
Queue(f"{name}-expires", Exchange(name), "k", expires=3_600).declare(channel=channel)
Queue(f"{name}-durable", Exchange(name), "k").declare(channel=channel)
os._exit(0)
"""


@pytest.mark.long
def test_temporary_bindings_of_a_crashed_program_expire(url, name, mk, skip_time):
    subprocess.run([sys.executable, "-c", CRASHES, url, name], timeout=30, check=True)
    publish(url, name, "k")
    (message,) = mk.ask("queue.peek", {"queue": f"{name}-exclusive"}, changes=False)["messages"]
    assert DAY_SECONDS - 60 < message["expires_in_s"] <= DAY_SECONDS

    skip_time(601)
    assert [f"{name}-durable", f"{name}-expires"] == bound_to(url, name)
    skip_time(400 * DAY_SECONDS)
    assert [f"{name}-durable"] == bound_to(url, name)

    with Connection(url) as connection:
        declared(connection, Queue(f"{name}-new", Exchange(name), "k"))
    assert 2 == len(labels_of(mk, name)), "a new binding removes the expired ones"


@pytest.mark.usefixtures("frequent_checks")
@pytest.mark.parametrize("seconds", [300, DAY_SECONDS], ids=["in time", "after an outage"])
def test_open_connection_renews_its_temporary_binding(url, name, mk, skip_time, seconds):
    with Connection(url) as connection:
        declared(connection, Queue(name, Exchange(name), "k", auto_delete=True))
        before = labels_of(mk, name)

        skip_time(seconds)
        wait_until(lambda: labels_of(mk, name) != before)

    skip_time(seconds + 500)
    assert ([name], 1) == (bound_to(url, name), len(labels_of(mk, name)))


@pytest.mark.usefixtures("frequent_checks")
def test_renewal_does_not_restore_a_binding_that_another_program_removed(url, name, mk, skip_time):
    with Connection(url) as connection, Connection(url) as other:
        removed = declared(connection, Queue(f"{name}-removed", Exchange(name), "k", auto_delete=True))
        declared(connection, Queue(f"{name}-kept", Exchange(name), "k", auto_delete=True))
        removed(other.default_channel).queue_unbind()
        before = labels_of(mk, name)

        skip_time(300)
        wait_until(lambda: not before.keys() & labels_of(mk, name).keys())

        assert [f"{name}-kept"] == bound_to(url, name)


@pytest.mark.long
@pytest.mark.usefixtures("frequent_checks")
def test_new_exchange_sweeps_the_unused_bindings_of_other_exchanges(url, name, mk, skip_time):
    """Otherwise each `SimpleQueue` with a generated name would use up one of the cluster's queues forever."""
    names = {each: f"{name}-{each}" for each in ("unused", "buffer", "filled", "shared", "consumed")}
    with Connection(url) as connection, Connection(url) as worker:
        connection.SimpleQueue(names["unused"])
        connection.SimpleQueue(names["buffer"], queue_opts={"auto_delete": True})
        connection.SimpleQueue(names["filled"]).put(1)
        declared(connection, Queue(name, connection.SimpleQueue(names["shared"]).queue.exchange, "k"))
        Consumer(worker.channel(), [worker.SimpleQueue(names["consumed"]).queue]).consume()
        before = labels_of(mk, names["consumed"])
        connection.close()

        skip_time(8 * DAY_SECONDS)
        wait_until(lambda: labels_of(mk, names["consumed"]) != before)
        with Connection(url) as other:
            other.SimpleQueue(f"{name}-new")

    counts = {each: len(labels_of(mk, exchange)) for each, exchange in names.items()}
    assert {"unused": 0, "buffer": 0, "filled": 1, "shared": 2, "consumed": 1} == counts
    assert [names["filled"]] == bound_to(url, names["filled"])


# Limits


@pytest.mark.long
def test_large_exchange_continues_on_further_pages(url, name, mk):
    """The labels of these bindings exceed the node's limit for one queue."""
    keys = [f"{number}-{'k' * 5_000}" for number in range(45)]
    with Connection(url) as connection:
        queues = [declared(connection, Queue(f"{name}-{key[:2]}", Exchange(name), key)) for key in keys]

        publish(url, name, keys[-1])
        queues[-2].delete()

        assert 1 == queues[-1].get().payload
        assert sorted(each.name for each in queues if each is not queues[-2]) == bound_to(url, name)
        assert [20, 20, 6] == [len(labels_of(mk, name, page)) for page in (1, 2, 3)]

        queues[0].exchange.delete()
        assert [{}, {}, {}] == [labels_of(mk, name, page) for page in (1, 2, 3)]


def test_binding_beyond_the_limit_is_refused(url, name, monkeypatch):
    monkeypatch.setattr(binding_store, "BINDINGS_PER_EXCHANGE_MAX", 2)
    with Connection(url) as connection:
        queue = declared(connection, Queue(name, Exchange(name), "a"))
        queue.bind_to(name, "b")

        with pytest.raises(ChannelError, match=f"exchange '{name}' has 2 bindings, which is the limit"):
            queue.bind_to(name, "c")

        queue.bind_to(name, "b")
        queue.unbind_from(queue.exchange, "a")
        queue.bind_to(name, "c")


# Clusters


@pytest.mark.cluster
@pytest.mark.long
def test_bindings_need_only_a_client_token_and_survive_failures(tmp_path):
    admin, client, reader = "a" * 32, "c" * 32, "r" * 32
    tokens = {"MUFAKAT_AUTH_TOKENS": f"admin:{admin},client:{client},reader:{reader}"}
    as_admin = {"Authorization": f"Bearer {admin}"}
    with running_cluster(tmp_path, tokens) as cluster:
        wait_raised(cluster.ports()[0], as_admin)
        url = url_of(addresses_of(cluster)).replace("://", f"://:{client}@")
        with Connection(url) as connection:
            videos = declared(connection, Queue("videos", Exchange("media", "topic"), "video.#"))
            declared(connection, Queue("unbound", videos.exchange, "#")).queue_unbind()
            declared(connection, Queue("deleted", videos.exchange, "#")).delete()
            declared(connection, Queue("exclusive", videos.exchange, "#", exclusive=True))

        leader = cluster.leader("queue")
        kill_process_of(cluster, leader)
        publish(url, "media", "video.after.failover")
        nodes = [node.id for node in cluster.backend.topology.nodes]
        for node in nodes:
            if node != leader:
                kill_process_of(cluster, node)
        cluster.start(*nodes)
        publish(url, "media", "video.after.restart")

        assert ["videos"] == bound_to(url, "media")
        with Connection(url) as connection, pytest.raises(Refused, match="admin"):
            videos(connection.default_channel).delete()
        with Connection(url.replace(client, reader)) as monitor:
            assert 2 == monitor.SimpleQueue("videos").qsize()


@pytest.mark.cluster
@pytest.mark.nightly
def test_only_a_plain_queue_can_be_bound_at_the_limit_of_queues(tmp_path):
    """A plain queue works without a stored binding. Any other binding would lose messages, so it fails."""
    with running_cluster(tmp_path) as cluster, Connection(url_of(addresses_of(cluster))) as connection:
        wait_raised(cluster.ports()[0])
        connection.Producer().publish(1, routing_key="videos")
        assert 200 == ask(cluster.ports()[0], "/admin/limits", {"group": "queue", "limits": {"queues_max": 1}})[0]

        plain = connection.SimpleQueue("videos")
        plain.put(2)

        assert 2 == plain.qsize()
        with pytest.raises(Overloaded, match="queues_max"):
            declared(connection, Queue("videos", Exchange("other"), "k"))
