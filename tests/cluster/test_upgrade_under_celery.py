"""Upgrades real nodes of `FLOOR_RELEASE` one by one, while a Celery worker consumes from several queues."""

from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from itertools import cycle
from threading import Event

import pytest
from celery import Celery

import mufakat.celery
import mufakat.sync
from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.tools.launcher.commands.nodes import stop_nodes
from tests.cluster.tools import COMMAND, NODES, call, kill_process_of, running_cluster, wait_until
from tests.library.adapters import Process, addresses_of
from tests.library.brokers import url_of
from tests.released import FLOOR_RELEASE
from tests.released.checkout import check_out, command_of

pytestmark = [pytest.mark.cluster, pytest.mark.nightly]

QUEUES = [f"customer{number}" for number in range(5)]
#: The worker starts at least this many tasks between two steps.
TASKS_PER_STEP = 50
PROGRAM = """
import time
from pathlib import Path
from celery import Celery
import mufakat.celery

app = Celery(broker={broker!r})
app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True)

@app.task(name="note")
def note(name):
    with open("started", "a") as started:
        started.write(name + "\\n")
    while name == "long" and not Path("go").exists():
        time.sleep(0.05)
"""


def test_neither_a_rolling_upgrade_nor_killed_nodes_lose_or_repeat_a_task(tmp_path):
    check_out(FLOOR_RELEASE, released_code := tmp_path / "old")
    sent, is_over = ["long"], Event()
    (started := tmp_path / "started").touch()

    def send() -> None:
        for queue in cycle(QUEUES):
            if is_over.wait(0.02):
                return
            app.send_task("note", [name := f"{queue}-{len(sent)}"], queue=queue, retry=False)
            sent.append(name)

    def wait_for_load() -> None:
        goal = len(started.read_text().split()) + TASKS_PER_STEP
        wait_until(lambda: sending.done() or len(started.read_text().split()) >= goal, timeout_seconds=60)

    def versions() -> set[int]:
        return {call(port, "/status")[1]["groups"]["queue"]["version"] for port in old.ports()}

    with running_cluster(tmp_path / "home", serve_command=(*command_of(released_code), "serve")) as old:
        new = replace(old, surroundings=replace(old.surroundings, serve_command=(*COMMAND, "serve")))
        (tmp_path / "tasks.py").write_text(PROGRAM.format(broker=(broker := url_of(addresses_of(old)))))
        options = ("--concurrency", "3", "--queues", ",".join(QUEUES), "--without-mingle", "--without-gossip")
        with (
            Process(tmp_path, "celery", "--quiet", "-A", "tasks", "worker", *options),
            Celery(broker=broker, set_as_current=False) as app,
            mufakat.sync.connect(addresses_of(old)) as client,
            ThreadPoolExecutor(1) as pool,
        ):
            # This task runs during all steps.
            app.send_task("note", ["long"], queue=QUEUES[0])
            wait_until(started.read_text, timeout_seconds=60)
            sending = pool.submit(send)
            try:
                for node_id in NODES:
                    wait_for_load()
                    assert KNOWN not in versions()
                    stop_nodes(new.surroundings, [node_id])
                    new.start(node_id)
                wait_until(lambda: versions() == {KNOWN})
                for node_id in NODES:
                    wait_for_load()
                    kill_process_of(new, node_id)
                    new.start(node_id)
                wait_for_load()
            finally:
                is_over.set()
            sending.result()
            (tmp_path / "go").touch()

            def acknowledged() -> int:
                return sum(client.queue(name).stats()["acknowledged_total"] for name in QUEUES)

            # A delivery that a killed node did not send returns after the visibility timeout.
            wait_until(lambda: acknowledged() == len(sent), timeout_seconds=90)

    starts = Counter(started.read_text().split())
    print(f"{len(sent)} tasks sent to {len(QUEUES)} queues, {len(starts)} started, in {starts.total()} runs")
    assert Counter(sent) == starts
