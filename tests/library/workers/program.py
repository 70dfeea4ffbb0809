"""The user's program for each kind of worker. `kinds` copies this file, and sets it up through the environment.

A job is `{"name": ..., "does": ...}`. It appends `start NAME` and, if it succeeds, `end NAME` to the file `events`.
"""

import asyncio
import json
import logging
import os
import sys
import time
from dataclasses import dataclass

KIND, NODE, QUEUE = (os.environ[f"WORKER_{name}"] for name in ("KIND", "NODE", "QUEUE"))
OPTIONS = json.loads(os.environ["WORKER_OPTIONS"])
VISIBILITY, CONCURRENCY = OPTIONS["visibility"], OPTIONS["concurrency"]


@dataclass
class Job:
    name: str
    does: str

    def __post_init__(self):
        if self.does == "not parse":
            raise KeyError(self.name)


def note(*words):
    with open("events", "a") as file:
        file.write(" ".join(words) + "\n")


def steps(job):
    """Performs a job, and yields the seconds of each pause."""
    note("start", job.name)
    match job.does:
        case "wait":
            while not os.path.exists("go"):
                yield 0.02
        case "pause":
            yield 0.02
        case "block" | "block after a pause":
            if job.does != "block":
                yield 0.05
            time.sleep(VISIBILITY / 6)
        case "exit":
            sys.exit(2)
        case "raise":
            raise OSError("the disk is full")
        case "tell its schedule":
            note(*schedule_and_due_time())
    note("end", job.name)


def schedule_and_due_time():
    if KIND == "command":
        return os.environ["MUFAKAT_SCHEDULE"], os.environ["MUFAKAT_DUE"]
    headers = sys.modules["mufakat"].current_message().headers
    return headers["mufakat.schedule"], headers["mufakat.due"]


def plain_job(job):
    for seconds in steps(job):
        time.sleep(seconds)


async def async_job(job):
    for seconds in steps(job):
        await asyncio.sleep(seconds)


def register(client, function):
    queue = client.queue(QUEUE, visibility=VISIBILITY)
    queue.worker(type=Job, concurrency=CONCURRENCY, processes=KIND == "processes")(function)


async def run_async():
    async with mufakat.connect(NODE) as client:
        register(client, async_job)
        await client.run(drain=OPTIONS["drain"])


if KIND == "command":
    plain_job(Job(**json.load(sys.stdin)))
elif KIND == "async":
    import mufakat

    asyncio.run(run_async())
elif KIND in ("sync", "processes") and __name__ == "__main__":
    import mufakat.sync

    with mufakat.sync.connect(NODE) as client:
        register(client, plain_job)
        client.run(drain=OPTIONS["drain"])
elif KIND == "celery":
    from celery import Celery

    import mufakat.celery

    app = Celery(broker=f"{NODE.replace('http', 'mufakat')}//")
    app.conf.update(
        task_default_queue=QUEUE,
        task_acks_late=True,
        task_reject_on_worker_lost=True,
        worker_lost_wait=0.1,
        task_acks_on_failure_or_timeout=False,
        broker_transport_options={"visibility_timeout": VISIBILITY},
    )
    for name in OPTIONS["tasks"]:

        @app.task(name=name)
        def celery_task(job):
            plain_job(Job(**job))

elif KIND == "taskiq":
    from mufakat.taskiq import MufakatBroker

    # taskiq sets up no logging in a child of Python's fork server.
    logging.basicConfig(level=logging.INFO)
    broker = MufakatBroker(NODE, queue_name=QUEUE, visibility=VISIBILITY, prefetch=CONCURRENCY)
    for name in OPTIONS["tasks"]:

        @broker.task(task_name=name)
        async def taskiq_task(job):
            await async_job(Job(**job))
