"""A Celery program with default settings, except those in `settings.json`. `test_celery_defaults.py` runs it.

A task appends `start NAME` and, if it succeeds, `end NAME` to the file `events`.
"""

import json
import os
import signal
import sys
import time
from pathlib import Path

from celery import Celery, Task
from celery.exceptions import Ignore, Reject
from celery.worker.control import control_command

import mufakat.celery  # noqa: F401 makes mufakat:// known
from mufakat.errors import Unavailable

app = Celery("program")
app.conf.update(json.loads(Path("settings.json").read_text()))


def note(*words: str) -> None:
    with open("events", "a") as events:
        events.write(" ".join(words) + "\n")


def job(self: Task, name: str, does: str) -> None:
    note("start", name)
    match does:
        case "wait":
            while not Path(f"{name}.go").exists():
                time.sleep(0.02)
        case "raise":
            raise OSError("the disk is full")
        case "run out of memory":
            raise MemoryError
        case "retry" if not self.request.retries:
            raise self.retry(countdown=0)
        case "ignore":
            raise Ignore
        case "reject":
            raise Reject("not for us", requeue=False)
        case "requeue" if not self.request.delivery_info["redelivered"]:
            raise Reject("not now", requeue=True)
        case "exit":
            sys.exit(2)
        case "kill its process" if not self.request.retries:
            os.kill(os.getpid(), signal.SIGKILL)
        case "kill the worker":
            os.kill(0, signal.SIGKILL)
    note("end", name)


def fail_again(*_: object) -> None:
    raise OSError("the result backend is down")


app.task(name="job", bind=True)(job)
app.task(name="unreported", bind=True, on_failure=fail_again)(job)
app.task(name="late", bind=True, acks_late=True)(job)
app.task(name="kept", bind=True, acks_on_failure_or_timeout=False)(job)
app.task(name="retried", bind=True, retry_on_worker_lost=True, default_retry_delay=0)(job)


@control_command()
def reconnect(state) -> None:
    """Makes Celery replace its connection. The transport itself hides a node's failure from Celery."""

    def fail() -> None:
        raise Unavailable("the test has cut the connection")

    state.consumer.task_consumer.channel.call_soon(fail)
