"""Tests `mufakat_group`, the header or label with the message group of a Celery or taskiq task."""

import asyncio
from datetime import UTC, datetime, timedelta
from uuid import uuid4

import pytest
from celery import Celery
from kombu import Connection
from taskiq import Context, SendTaskError, SimpleRetryMiddleware, TaskiqDepends
from taskiq.kicker import AsyncKicker
from taskiq.receiver import Receiver

import mufakat.celery
import mufakat.sync
from mufakat._adapters.celery import early_tasks
from mufakat.taskiq import MufakatBroker
from tests.cluster.tools import wait_until
from tests.library.adapters import Process
from tests.library.brokers import url_of
from tests.library.queue_tools import simulated
from tests.library.scripted import concurrently

BAD_VALUES = [("", "is empty"), *((each, "a string or an integer") for each in (True, 1.5, b"a", ["a"], uuid4()))]
PROGRAM = """
import time
from celery import Celery
import mufakat.celery, mufakat.sync

app = Celery(broker={broker!r})
app.conf.update(task_default_queue={queue!r})
mk = mufakat.sync.connect({node!r})

@app.task(name="note", bind=True)
def note(self, name, action=""):
    shown = mk.ask("queue.peek", dict(queue={queue!r}, state="in_flight"), changes=False)["messages"]
    (group,) = (each.get("group") for each in shown if each["payload"]["headers"]["id"] == self.request.id)
    with open("started", "a") as started:
        started.write(f"{{name}}:{{group}} ")
    if action == "retry" and self.request.retries < 2:
        raise self.retry(countdown=0.1 * self.request.retries)
    if action == "child":
        note.delay("child")
    if action == "block":
        time.sleep(3_600)
"""


@pytest.fixture
def app(node, key):
    with Celery(broker=url_of(node), set_as_current=False) as made:
        made.conf.task_default_queue = key
        yield made


def groups_in(node: str, queue: str, state: str) -> list[str | None]:
    with mufakat.sync.connect(node) as mk:
        page = mk.ask("queue.peek", {"queue": queue, "state": state}, changes=False)
    return [each.get("group") for each in page["messages"]]


def test_only_the_header_sets_the_group_of_a_celery_task(app, node, key):
    for value in ("acme", 42, None):
        app.send_task("task", headers={"mufakat_group": value})
    app.send_task("task", group_id="of celery")
    app.send_task("task", headers={"mufakat_group": "later"}, countdown=3_600)

    assert ["acme", "42", None, None] == groups_in(node, key, "ready")
    assert ["later"] == groups_in(node, key, "delayed")


def test_celery_rejects_a_bad_group(app, node, key):
    for value, text in BAD_VALUES:
        with pytest.raises((TypeError, ValueError), match=f"`mufakat_group` .*{text}"):
            app.send_task("task", headers={"mufakat_group": value})

    assert [] == groups_in(node, key, "ready")


def test_requeued_task_keeps_its_place_and_a_countdown_takes_none(app, node, key):
    for name, countdown in (("later", 3_600), ("first", None), ("second", None)):
        app.send_task(name, headers={"mufakat_group": "acme"}, countdown=countdown)

    with Connection(url_of(node)) as connection:
        connection.default_channel.basic_get(key).requeue()
        assert "first" == connection.default_channel.basic_get(key).headers["task"]
        assert connection.default_channel.basic_get(key) is None
    with Connection(url_of(node)) as connection:
        message = connection.default_channel.basic_get(key)
        assert "first" == message.headers["task"]
        message.ack()
        assert "second" == connection.default_channel.basic_get(key).headers["task"]


def test_requeued_task_gets_no_backoff(app, node, key):
    app.send_task("task")

    with Connection(url_of(node)) as connection:
        for _ in range(4):
            connection.default_channel.basic_get(key).requeue()

            assert [None] == groups_in(node, key, "ready")


@pytest.mark.cluster
@pytest.mark.nightly
def test_celery_retry_keeps_the_group_and_other_tasks_do_not_inherit_it(app, node, key, tmp_path):
    (tmp_path / "tasks.py").write_text(PROGRAM.format(broker=url_of(node), node=node, queue=key))
    (started := tmp_path / "started").touch()

    def note(*arguments: str, **headers: str):
        return app.signature("note", arguments, immutable=True, queue=key).set(headers=headers)

    note("retried", "retry", mufakat_group="a").delay()
    note("parent", "child", mufakat_group="b").delay()
    (note("first", mufakat_group="c") | note("second") | note("third", mufakat_group="d")).delay()
    expected = ["child:None", "first:c", "parent:b", *["retried:a"] * 3, "second:None", "third:d"]
    with Process(tmp_path, "celery", "-A", "tasks", "worker", "--concurrency", "1", "--without-mingle"):
        wait_until(lambda: len(started.read_text().split()) == len(expected), timeout_seconds=60)

    assert expected == sorted(started.read_text().split())


@pytest.mark.cluster
@pytest.mark.nightly
def test_task_with_a_countdown_does_not_make_a_busy_worker_prefetch(app, node, key, tmp_path):
    """Celery raises its prefetch limit for each task with an `eta`. A node keeps that credit."""
    (tmp_path / "tasks.py").write_text(PROGRAM.format(broker=url_of(node), node=node, queue=key))
    (started := tmp_path / "started").touch()
    app.send_task("note", ("busy", "block"), countdown=0.01)

    with Process(tmp_path, "celery", "-A", "tasks", "worker", "--concurrency", "1", "--without-mingle"):
        wait_until(started.read_text, timeout_seconds=60)
        app.send_task("note", ("next",))

        assert 1 == len(groups_in(node, key, "ready"))


@pytest.mark.parametrize(("value", "text"), [*BAD_VALUES, (None, "is None")], ids=lambda each: type(each).__name__)
async def test_taskiq_rejects_a_bad_group(value, text, nowhere):
    with pytest.raises(SendTaskError) as raised:
        await AsyncKicker("task", MufakatBroker(nowhere), {"mufakat_group": value}).kiq()

    assert text in str(raised.value.__cause__)


@pytest.mark.long
@pytest.mark.nightly_except("42")
@pytest.mark.parametrize("group", ["acme", 42])
@simulated
async def test_taskiq_keeps_the_group_in_a_retry_and_a_requeue_but_not_in_a_child(cluster, mk, group):
    broker, groups = MufakatBroker(cluster.addresses).with_middlewares(SimpleRetryMiddleware()), []

    @broker.task("task", retry_on_error=True)
    async def task(context: Context = TaskiqDepends()) -> None:  # noqa: B008
        page = await mk.ask("queue.peek", {"queue": "taskiq", "state": "in_flight"}, changes=False)
        groups.extend(each.get("group") for each in page["messages"])
        if len(groups) == 1:
            raise KeyError
        if len(groups) == 2:
            await context.requeue()
        if len(groups) == 3:
            await task.kiq()

    await task.kicker().with_labels(mufakat_group=group, delay=0.1).kiq()
    async with concurrently(Receiver(broker, max_async_tasks=1, run_startup=False).listen(asyncio.Event())):
        await asyncio.sleep(2)
    await broker.shutdown()

    assert [str(group)] * 3 + [None] == groups


@pytest.mark.parametrize(("ahead_s", "state"), [(3_600, "delayed"), (-3_600, "in_flight")])
def test_worker_returns_an_early_task_without_using_an_attempt(app, node, key, monkeypatch, ahead_s, state):
    # The task arrives at once, as if the cluster's clock were ahead.
    monkeypatch.setattr("mufakat.celery._eta", lambda _: None)
    app.send_task("task", eta=(datetime.now(UTC) + timedelta(seconds=ahead_s)).replace(tzinfo=None))
    handled = []

    with Connection(url_of(node)) as connection, mufakat.sync.connect(node) as mk:
        early_tasks._receive(app, handled.append, connection.default_channel.basic_get(key))
        (shown,) = wait_until(lambda: mk.ask("queue.peek", {"queue": key, "state": state}, changes=False)["messages"])

    assert len(handled) == shown["deliveries"] == (ahead_s < 0)
    assert ahead_s < 0 or 3_000 < shown["due_in_s"] <= 3_600


@pytest.mark.parametrize(("expires", "state"), [(600, "delayed"), (-1, "in_flight")])
def test_early_task_waits_only_until_it_expires(app, node, key, monkeypatch, expires, state):
    monkeypatch.setattr("mufakat.celery._eta", lambda _: None)
    app.send_task("task", countdown=3_600, expires=expires)
    handled = []

    with Connection(url_of(node)) as connection, mufakat.sync.connect(node) as mk:
        early_tasks._receive(app, handled.append, connection.default_channel.basic_get(key))
        (shown,) = wait_until(lambda: mk.ask("queue.peek", {"queue": key, "state": state}, changes=False)["messages"])

    assert len(handled) == (expires < 0)
    assert expires < 0 or 500 < shown["due_in_s"] <= 600
