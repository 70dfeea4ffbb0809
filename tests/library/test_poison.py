"""Tests that a poison message, which always crashes its worker, does not make other messages dead letters."""

from pathlib import Path

import pytest

import mufakat.sync
from tests.cluster.tools import wait_until
from tests.library.adapters import Process, run

pytestmark = pytest.mark.cluster

COMMON = """
import asyncio, os, time
import mufakat, mufakat.sync
NODE, QUEUE, NAMES = {node!r}, {queue!r}, ["poison", "a", "b"]

def work(name):
    time.sleep(0.2 if name == "poison" else 0.5)
    if name == "poison":
        os._exit(139)

def send():
    with mufakat.sync.connect(NODE) as client:
        client.queue(QUEUE).send_many(NAMES)
"""
ASYNCIO = """
async def main():
    mk = mufakat.connect(NODE)

    @mk.queue(QUEUE).worker
    async def in_a_task(name):
        await asyncio.to_thread(work, name)

    await mk.run()

def consume():
    asyncio.run(main())
"""
SYNC = """
def consume():
    client = mufakat.sync.connect(NODE)
    client.queue(QUEUE).worker(work)
    client.run()
"""
#: The other messages are prefetched but never started.
LOOP = """
def consume():
    for message in mufakat.sync.connect(NODE).queue(QUEUE).consume(concurrency=3):
        with message:
            work(message.payload)
"""
TASKIQ = """
from taskiq.api import run_receiver_task
from mufakat.taskiq import MufakatBroker
broker = MufakatBroker(NODE, queue_name=QUEUE, visibility=2, prefetch=3)
task = broker.task("work")(work)

async def kick():
    for name in NAMES:
        await task.kiq(name)

def send():
    asyncio.run(kick())

def consume():
    asyncio.run(run_receiver_task(broker, sync_workers=3))
"""
CELERY = """
from celery import Celery
import mufakat.celery
app = Celery(broker=NODE.replace("http", "mufakat") + "//")
app.conf.update(task_acks_late=True, task_default_queue=QUEUE, broker_transport_options={"visibility_timeout": 2})
task = app.task(name="work")(work)

def send():
    for name in NAMES:
        task.delay(name)

def consume():
    app.worker_main(["worker", "--pool", "threads", "--concurrency", "3", "--without-mingle", "--without-gossip"])
"""
PROGRAMS = {"asyncio": ASYNCIO, "sync": SYNC, "loop": LOOP, "taskiq": TASKIQ, "celery": CELERY}


@pytest.mark.nightly
@pytest.mark.parametrize("kind", PROGRAMS)
def test_only_the_message_that_crashes_its_worker_becomes_a_dead_letter(kind: str, node: str, tmp_path: Path):
    name = f"poison-{kind}"
    program = COMMON.format(node=node, queue=name) + PROGRAMS[kind]
    (tmp_path / "send.py").write_text(f"{program}\nsend()")
    (tmp_path / "consume.py").write_text(f"{program}\nconsume()")
    with mufakat.sync.connect(node) as client:
        queue = client.queue(name)
        queue.configure(max_deliveries=2)
        run(tmp_path, "send.py")

        for _ in range(2):
            with Process(tmp_path, "python", "consume.py") as worker:
                assert 139 == worker.wait(30)
            wait_until(lambda: not queue.stats()["in_flight"])
        with Process(tmp_path, "python", "consume.py"):
            wait_until(lambda: (stats := queue.stats())["ready"] + stats["in_flight"] == 0)

        stats = queue.stats()
        assert (1, 2) == (stats["dead"], stats["acknowledged_total"])
