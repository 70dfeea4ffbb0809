"""Tests Celery workers with default settings: a task keeps its place while it runs, is not lost, and runs once."""

import json
import shutil
import signal
from collections import Counter
from collections.abc import Iterator
from pathlib import Path

import pytest
from celery import Celery, Task

import mufakat.celery  # noqa: F401 makes mufakat:// known
from bench.node import is_ready
from mufakat import sync
from tests.cluster.tools import kill_process_of, wait_until
from tests.library.adapters import BIN, Process
from tests.library.brokers import url_of

pytestmark = [pytest.mark.cluster, pytest.mark.long]

POOLS = ("prefork", "threads", "solo", "gevent")
CONCURRENT_POOLS = ("prefork", "threads", "gevent")


class Site:
    """One queue, with its workers and a sender."""

    def __init__(self, folder: Path, nodes: str, client: sync.Client, app: Celery) -> None:
        self._folder, self._nodes, self._client, self.app = folder, nodes, client, app
        self.queue = client.queue(f"{folder.parent.name}-{folder.name}")
        shutil.copy(Path(__file__).with_name("celery_defaults.py"), folder / "program.py")
        (folder / "events").touch()

    def worker(self, pool: str = "prefork", *options: str, visibility: float = 3_600, **settings: object) -> Process:
        settings |= {
            "broker_url": url_of(self._nodes),
            "broker_transport_options": {"visibility_timeout": visibility},
            "task_default_queue": self.queue.name,
            # Celery waits this long before it reports a killed pool process. The default is 10 s.
            "worker_lost_wait": 0.1,
        }
        (self._folder / "settings.json").write_text(json.dumps(settings))
        command = ("-A", "program", "worker", "--pool", pool, "-c", "2", "--without-mingle", "--without-gossip")
        # gevent must patch the standard library before the imports, so that worker cannot be a fork.
        return Process(self._folder, str(BIN / "celery") if pool == "gevent" else "celery", *command, *options)

    def send(self, name: str, does: str = "", *, task: str = "job", group: str | None = None, **options) -> None:
        headers = {"mufakat_group": group}
        self.app.send_task(task, (name, does), task_id=name, queue=self.queue.name, headers=headers, **options)

    def finish(self, *names: str) -> None:
        for name in names:
            (self._folder / f"{name}.go").touch()

    def events(self) -> list[str]:
        return (self._folder / "events").read_text().splitlines()

    def starts(self) -> Counter[str]:
        return Counter(each.removeprefix("start ") for each in self.events() if each.startswith("start "))

    def wait_for(self, *events: str) -> None:
        wait_until(lambda: set(events) <= set(self.events()), timeout_seconds=60)

    def wait_for_stats(self, **wanted: int) -> None:
        wait_until(lambda: wanted.items() <= self.queue.stats().items(), timeout_seconds=60)

    def wait_drained(self) -> None:
        self.wait_for_stats(ready=0, delayed=0, in_flight=0)

    def dead(self) -> dict[str, str]:
        """Returns the reason of each dead letter, by the task's name."""
        page = self._client.ask("queue.peek", {"queue": self.queue.name, "state": "dead"}, changes=False)
        return {each["payload"]["headers"]["id"]: each["failed"]["reason"] for each in page["messages"]}


def site_at(folder: Path, nodes: str) -> Iterator[Site]:
    with sync.connect(nodes) as client, Celery(broker=url_of(nodes), set_as_current=False) as app:
        yield Site(folder, nodes, client, app)


@pytest.fixture
def site(node: str, tmp_path: Path) -> Iterator[Site]:
    yield from site_at(tmp_path, node)


@pytest.fixture
def three_nodes(nodes: str, tmp_path: Path) -> Iterator[Site]:
    yield from site_at(tmp_path, nodes)


@pytest.mark.nightly_except("prefork")
@pytest.mark.parametrize("pool", CONCURRENT_POOLS)
def test_task_blocks_its_group_until_it_ends(site, pool):
    site.send("first", "wait", group="acme")
    site.send("second", group="acme")

    with site.worker(pool):
        site.wait_for("start first")
        site.send("other")
        site.wait_for_stats(acknowledged_total=1, in_flight=1, ready=1)
        site.finish("first")
        site.wait_drained()

    assert ["start first", "start other", "end other", "end first", "start second", "end second"] == site.events()


@pytest.mark.nightly_except("prefork-job")
@pytest.mark.parametrize("task", ["job", "late"])
@pytest.mark.parametrize("pool", POOLS)
def test_busy_worker_prefetches_nothing(site, pool, task):
    """A rate counts deliveries, so it holds only if each delivered task starts at once."""
    names, places = "abcde", 1 if pool == "solo" else 2
    for name in names:
        site.send(name, "wait", task=task)

    with site.worker(pool):
        site.wait_for(*(f"start {name}" for name in names[:places]))
        assert places == site.queue.stats()["delivered_total"]
        site.finish(*names)
        site.wait_for_stats(acknowledged_total=len(names))

    assert Counter(names) == site.starts()


@pytest.mark.nightly_except("prefork")
@pytest.mark.parametrize("pool", POOLS)
def test_each_end_of_a_task_settles_its_message(site, pool):
    ends = ["succeed", "raise", "retry", "ignore", "reject", "requeue", "exit"]
    for does in ends:
        site.send(does, does)
    site.send("kept", "raise", task="kept")

    with site.worker(pool):
        site.wait_drained()

    assert Counter([*ends, "kept", "retry", "requeue"]) == site.starts()
    dead = site.dead()
    assert {"reject", "exit", "kept"} == dead.keys()
    assert ("OSError: the disk is full", True) == (dead["kept"], "not for us" in dead["reject"])


@pytest.mark.nightly
@pytest.mark.parametrize(("task", "does"), [("job", "run out of memory"), ("unreported", "raise")])
@pytest.mark.parametrize("pool", POOLS)
def test_error_that_celery_cannot_handle_leaves_a_dead_letter(site, pool, task, does):
    site.send("a", does, task=task)

    with site.worker(pool):
        site.wait_drained()

    assert ({"a"}, Counter("a")) == (site.dead().keys(), site.starts())


@pytest.mark.nightly_except("prefork")
@pytest.mark.parametrize("pool", POOLS)
def test_task_that_kills_its_worker_at_once_becomes_a_dead_letter(site, pool):
    site.send("fatal", "kill the worker")

    with site.worker(pool, visibility=2) as worker:
        assert -signal.SIGKILL == worker.wait(60)
    site.wait_for_stats(dead=1)

    assert "crashed" in site.dead()["fatal"]


@pytest.mark.nightly
@pytest.mark.parametrize("pool", CONCURRENT_POOLS)
def test_crash_requeues_prefetched_tasks_and_those_with_acks_late(site, pool):
    site.send("late", "wait", task="late")
    for name in ("running", "prefetched"):
        site.send(name, "wait")

    with site.worker(pool, visibility=3, worker_prefetch_multiplier=2):
        site.wait_for("start late", "start running")
        site.wait_for_stats(in_flight=3)
    site.wait_for_stats(in_flight=0, ready=2)

    assert {"running"} == site.dead().keys()


@pytest.mark.nightly
def test_killed_pool_process_leaves_a_dead_letter_unless_celery_retries_its_task(site):
    retries = ["retried"] * hasattr(Task, "retry_on_worker_lost")
    for task in ("job", *retries):
        site.send(task, "kill its process", task=task)

    with site.worker():
        site.wait_drained()

    assert Counter(["job", *retries * 2]) == site.starts()
    assert {"job": True} == {name: "WorkerLostError" in reason for name, reason in site.dead().items()}


@pytest.mark.nightly
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_hard_time_limit_leaves_a_dead_letter(site, pool):
    site.send("hard", "wait", time_limit=0.2)
    if pool == "prefork":
        site.send("soft", "wait", soft_time_limit=0.2)

    with site.worker(pool):
        site.wait_drained()

    assert {"hard": "the task exceeded its time limit of 0.2 s"} == site.dead()
    assert {1} == set(site.starts().values())


@pytest.mark.nightly
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_revoked_and_expired_tasks_are_acknowledged(site, pool):
    for name in ("terminated", "running", "revoked"):
        site.send(name, "wait")

    with site.worker(pool, worker_prefetch_multiplier=2):
        site.wait_for("start terminated", "start running")
        site.send("expired", expires=1)
        site.wait_for_stats(in_flight=4)
        # No worker replies to this name, so the call outlasts the expiry.
        assert [] == site.app.control.ping(["nobody@test"], timeout=1.5)
        assert site.app.control.revoke("revoked", reply=True, limit=1, timeout=30)
        site.app.control.revoke("terminated", terminate=True)
        site.wait_for_stats(acknowledged_total=3, in_flight=1, dead=0)

    assert Counter(["terminated", "running"]) == site.starts()


@pytest.mark.nightly
def test_task_that_crashes_its_worker_after_it_has_expired_is_a_dead_letter(site):
    with site.worker(visibility=2) as worker:
        site.send("first")
        site.wait_for("end first")
        site.send("crashed", "wait", expires=2)
        site.wait_for("start crashed")
        # No worker replies to this name, so the call outlasts the expiry.
        assert [] == site.app.control.ping(["nobody@test"], timeout=2)
        worker.kill()
    site.wait_drained()

    assert {"crashed"} == site.dead().keys()


@pytest.mark.nightly
@pytest.mark.parametrize("pool", POOLS)
def test_warm_shutdown_acknowledges_the_running_task_and_requeues_the_rest(site, pool):
    for name in "abc":
        site.send(name, "wait")

    with site.worker(pool, "-c", "1", worker_prefetch_multiplier=3) as worker:
        site.wait_for("start a")
        worker.stop()
        wait_until(lambda: "Warm shutdown" in worker.output())
        site.finish("a")
        assert 0 == worker.wait(30)

    assert {"acknowledged_total": 1, "ready": 2, "dead": 0}.items() <= site.queue.stats().items()


@pytest.mark.nightly
@pytest.mark.parametrize("pool", ["prefork", "gevent"])
def test_cold_shutdown_leaves_a_dead_letter(site, pool):
    site.send("a", "wait")

    with site.worker(pool, visibility=3) as worker:
        site.wait_for("start a")
        # Celery stops only the tasks whose start it has seen, and waits for the others.
        wait_until(lambda: any((site.app.control.inspect(timeout=10, limit=1).active() or {}).values()))
        worker.stop(signal.SIGQUIT)
        worker.wait(60)
    site.wait_drained()

    assert {"a"} == site.dead().keys()


@pytest.mark.nightly
@pytest.mark.parametrize("pool", CONCURRENT_POOLS)
def test_task_continues_when_celery_reconnects(site, pool):
    site.send("long", "wait", group="acme")
    site.send("next", group="acme")

    with site.worker(pool) as worker:
        site.wait_for("start long")
        site.app.control.broadcast("reconnect")
        wait_until(lambda: "Trying to re-establish" in worker.output())
        site.send("other")
        site.wait_for_stats(acknowledged_total=1, in_flight=1, ready=1)
        site.finish("long")
        site.wait_for_stats(acknowledged_total=3)
        site.send("a", "wait")
        site.send("b", "wait")
        site.wait_for("start a", "start b")

    assert Counter(["long", "next", "other", "a", "b"]) == site.starts()


@pytest.mark.nightly
def test_task_outlasts_the_death_of_each_node(running, three_nodes):
    site = three_nodes
    site.send("long", "wait")

    with site.worker(visibility=30):
        site.wait_for("start long")
        for node in running.backend.topology.nodes:
            kill_process_of(running, node.id)
            site.send(node.id)
            site.wait_for(f"end {node.id}")
            running.start(node.id)
            wait_until(lambda port=node.client_port: is_ready(port), timeout_seconds=60)
        site.finish("long")
        site.wait_drained()

    assert ({}, {1}) == (site.dead(), set(site.starts().values()))
