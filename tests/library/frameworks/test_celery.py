"""Tests real Celery workers with `task_acks_late`. A started task is completed even if its worker fails."""

import os
import re
import signal
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest
from celery import Celery
from celery.exceptions import NotRegistered

import mufakat.celery  # noqa: F401 makes mufakat:// known
from bench.node import is_ready
from mufakat import sync
from tests.cluster.tools import wait_until
from tests.library.adapters import BIN, Process, program, run
from tests.library.brokers import url_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

#: A task that records its process id, and finishes when the test creates the file `NAME.go`.
HOLD = """
import os, time
from pathlib import Path

@app.task
def hold(name: str) -> int:
    Path(f"{name}.{os.getpid()}").touch()
    while not Path(f"{name}.go").exists():
        time.sleep(0.02)
    return os.getpid()
"""


@pytest.fixture(scope="module")
def shared(nodes: str, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    """The folder of a worker that is shared by all tests that do not stop it."""
    folder = tmp_path_factory.mktemp("shared")
    write_tasks(folder, nodes, 30)
    with worker(folder, "shared"):
        yield folder


def app_of(folder: Path, nodes: str) -> Celery:
    """Returns an app that sends tasks only to the workers of this folder."""
    made = Celery(broker=url_of(nodes), backend="rpc://", set_as_current=False)
    made.conf.task_default_queue = folder.name
    return made


@pytest.fixture
def app(nodes: str, tmp_path: Path) -> Iterator[Celery]:
    with app_of(tmp_path, nodes) as made:
        yield made


@pytest.fixture
def shared_app(nodes: str, shared: Path) -> Iterator[Celery]:
    with app_of(shared, nodes) as made:
        yield made


def write_tasks(folder: Path, nodes: str, visibility: float) -> None:
    settings = (
        "app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)\n"
        f"app.conf.task_default_queue = {folder.name!r}\n"
        # Celery waits this long before it reports a killed pool process. The default is 10 s.
        "app.conf.worker_lost_wait = 0.1\n"
        f"app.conf.broker_transport_options = {{'visibility_timeout': {visibility}}}\n"
    )
    text = program("celery", nodes, **{"\n@app.task": settings + "\n@app.task"})
    (folder / "tasks.py").write_text(text.replace("\n\nif __name__", HOLD + "\n\nif __name__"))


def worker(folder: Path, name: str, *options: str) -> Process:
    command = ("-A", "tasks", "worker", "--concurrency", "1", "--hostname", f"{name}@test", *options)
    return Process(folder, "celery", *command)


def began(folder: Path, name: str) -> set[int]:
    """Returns the ids of the processes that have started this task."""
    return {int(file.suffix[1:]) for file in folder.glob(f"{name}.*") if file.suffix != ".go"}


def wait_begun(folder: Path, name: str) -> int:
    (process,) = wait_until(lambda: began(folder, name))
    return int(process)


def test_celery_example_in_the_docs_works(nodes, tmp_path):
    (tmp_path / "tasks.py").write_text(program("celery", nodes))

    with worker(tmp_path, "example"):
        assert "3\n" == run(tmp_path, "tasks.py")


def test_task_that_raises_becomes_a_dead_letter_with_the_documented_setting(app, nodes, tmp_path):
    write_tasks(tmp_path, nodes, 30)
    with (tmp_path / "tasks.py").open("a") as tasks:
        tasks.write("app.conf.task_acks_on_failure_or_timeout = False\n")
    with worker(tmp_path, "one"), sync.connect(nodes) as mk:
        app.send_task("tasks.add", (1, "text"))

        assert len(wait_until(mk.queue(tmp_path.name).dead.list, timeout_seconds=30)) == 1


def test_task_of_a_killed_pool_process_is_requeued_immediately(app, nodes, tmp_path):
    """The worker's main process requeues the task. `test_celery_program.py` kills a whole worker."""
    write_tasks(tmp_path, nodes, 3_600)
    with worker(tmp_path, "one"):
        result = app.send_task("tasks.hold", ("a",))
        ended = wait_begun(tmp_path, "a")
        with worker(tmp_path, "two"):
            os.kill(ended, signal.SIGKILL)
            (other,) = wait_until(lambda: began(tmp_path, "a") - {ended})
            (tmp_path / "a.go").touch()

            assert other == result.get(timeout=10)


@pytest.mark.parametrize("pool", ["prefork", "threads", "solo"])
def test_stopping_worker_finishes_its_task_and_requeues_the_rest(app, nodes, tmp_path, pool):
    """The worker may start one more task just as the signal arrives."""
    write_tasks(tmp_path, nodes, 3_600)
    with worker(tmp_path, "one", "--pool", pool) as one, sync.connect(nodes) as mk:
        first, *_ = [app.send_task("tasks.hold", (name,)) for name in "abcdef"]
        wait_begun(tmp_path, "a")

        one.stop()
        for name in "abcdef":
            (tmp_path / f"{name}.go").touch()

        assert 0 == one.wait(20)
        assert first.get(timeout=10)
        stats = mk.queue(tmp_path.name).stats()
        assert len([*tmp_path.glob("?.[0-9]*")]) == stats["acknowledged_total"]
        assert (6, 0) == (stats["ready"] + stats["acknowledged_total"], stats["in_flight"])


def test_worker_survives_a_killed_idle_process_and_exits_on_group_sigterm(app, nodes, tmp_path):
    """Regression: the worker hung in both cases, because Celery's other pool has a lock that a dead process keeps."""
    write_tasks(tmp_path, nodes, 30)
    with worker(tmp_path, "one") as one:
        (tmp_path / "a.go").touch()
        idle = app.send_task("tasks.hold", ("a",)).get(timeout=20)
        os.kill(idle, signal.SIGKILL)

        assert idle != app.send_task("tasks.hold", ("a",)).get(timeout=20)

        one.stop_group()
        one.wait(20)


def test_results_and_control_replies_leave_no_queue_behind(shared_app, shared, nodes):
    """Regression: each process left a queue for a day, until the cluster reached its queue limit."""
    (shared / "a.go").touch()
    assert shared_app.send_task("tasks.hold", ("a",)).get(timeout=20)

    told = subprocess.run(
        [BIN / "celery", "-A", "tasks", "inspect", "ping", "--timeout", "20", "--destination", "shared@test"],
        cwd=shared,
        timeout=30,
        check=True,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
    ).stdout

    assert re.fullmatch(r"->  shared@test: OK\s+pong\s+1 node online.\s+", told), "there is no other output"
    with sync.connect(nodes) as mk:
        names = [row["queue"] for row in mk.ask("queue.list", changes=False)["queues"]]
    assert not [name for name in names if re.match(r"[0-9a-f]{8}-", name)]


def test_worker_continues_during_a_rolling_restart(running, shared_app, shared):
    (shared / "a.go").touch()
    process = shared_app.send_task("tasks.hold", ("a",)).get(timeout=20)
    for node in running.backend.topology.nodes:
        result = shared_app.send_task("tasks.hold", (node.id,))
        wait_begun(shared, node.id)

        running.backend.stop(node)
        (shared / f"{node.id}.go").touch()

        assert process == result.get(timeout=30)
        running.backend.start(node)
        wait_until(lambda port=node.client_port: is_ready(port))
    wait_until(lambda: shared_app.control.ping(timeout=0.5))


def test_sender_of_an_unknown_task_gets_not_registered_at_once(app, nodes, tmp_path):
    """The message is still retried, like a dead letter that an operator redrives."""
    write_tasks(tmp_path, nodes, 30)
    with worker(tmp_path, "one"), pytest.raises(NotRegistered):
        app.send_task("tasks.mistyped").get(timeout=20)


@pytest.mark.parametrize("options", [(), ("--autoscale", "1,1")])
def test_prefork_worker_starts_no_task_after_sigterm(app, nodes, tmp_path, options):
    write_tasks(tmp_path, nodes, 3_600)
    with worker(tmp_path, "one", "--prefetch-multiplier=3", *options) as one, sync.connect(nodes) as mk:
        for name in "abc":
            app.send_task("tasks.hold", (name,))
        wait_begun(tmp_path, "a")
        wait_until(lambda: mk.queue(tmp_path.name).stats()["in_flight"] == 3)
        one.stop()
        wait_until(lambda: "Warm shutdown" in one.output())
        (tmp_path / "a.go").touch()

        assert 0 == one.wait(30)
        stats = mk.queue(tmp_path.name).stats()
        assert (1, 2) == (stats["acknowledged_total"], stats["ready"])


def test_cold_shutdown_ends_a_warm_shutdown(app, nodes, tmp_path):
    write_tasks(tmp_path, nodes, 30)
    with worker(tmp_path, "one") as one:
        app.send_task("tasks.hold", ("a",))
        wait_begun(tmp_path, "a")
        one.stop()
        wait_until(lambda: "Warm shutdown" in one.output())

        one.stop(signal.SIGQUIT)

        one.wait(30)
