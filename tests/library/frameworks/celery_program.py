"""A Celery program that runs on Mufakat and on Redis. `test_celery_program.py` starts its workers and its sender.

`settings.json` in the working directory names the broker and the result backend. The sender prints its results as
JSON. Some tasks run in several queues under one id, so each run also appends a line to the file `runs`.
"""

import json
import os
import signal
import sys
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from celery import Celery, Task, chord, group
from kombu import Exchange, Queue, binding
from kombu.common import Broadcast

import mufakat.celery  # noqa: F401 makes mufakat:// known

WAIT_SECONDS = 60
SETTINGS = json.loads(Path("settings.json").read_text())
RUNS = Path("runs")

media, news, everyone = Exchange("media", "direct"), Exchange("news", "topic"), Exchange("everyone", "fanout")

app = Celery("program", broker=SETTINGS["broker"], backend=SETTINGS["backend"])
app.conf.update(
    task_queues=(
        Queue("general", Exchange("general"), "general"),
        Queue("ranked", Exchange("ranked"), "ranked"),
        Queue("videos", media, "media.video"),
        Queue("images", media, "media.image"),
        Queue("sport", news, "sport.#"),
        Queue("europe", [binding(news, "*.europe"), binding(news, "europe.*")]),
        Broadcast("everyone", exchange=everyone),
    ),
    task_default_queue="general",
    result_backend_transport_options=SETTINGS.get("backend_options", {}),
    task_routes={"compress": {"exchange": "media", "routing_key": "media.video"}},
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    worker_prefetch_multiplier=1,
    # Celery waits this long before it reports a killed pool process. The default is 10 s.
    worker_lost_wait=0.1,
    broker_transport_options=SETTINGS["options"],
)


@app.task(name="note", bind=True)
def note(self: Task, text: str) -> None:
    with RUNS.open("a") as runs:
        runs.write(json.dumps([text, self.request.hostname.partition("@")[0]]) + "\n")


@app.task(name="compress", bind=True)
def compress(self: Task) -> str:
    return self.request.hostname.partition("@")[0]


@app.task(name="add")
def add(first: int, second: int) -> int:
    return first + second


@app.task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@app.task(name="clock")
def clock() -> float:
    return time.time()


@app.task(name="retries", bind=True)
def retries(self: Task) -> int:
    if self.request.retries < 2:
        raise self.retry(countdown=0.1)
    return self.request.retries


@app.task(name="postpones", bind=True)
def postpones(self: Task) -> None:
    raise self.retry(countdown=1)


@app.task(name="crashes", bind=True)
def crashes(self: Task, victim: str) -> dict[str, bool]:
    """On its first run, kills its own `process` or the whole `worker`."""
    if not Path(victim).exists():
        Path(victim).touch()
        os.kill(0 if victim == "worker" else os.getpid(), signal.SIGKILL)
    return {"redelivered": self.request.delivery_info["redelivered"]}


def runs() -> list[list[str]]:
    return [json.loads(line) for line in RUNS.read_text().splitlines()] if RUNS.exists() else []


def workers_of(text: str) -> list[str]:
    return sorted(worker for each, worker in runs() if each == text)


def until(condition: Callable[[], Any]) -> None:
    end_s = time.monotonic() + WAIT_SECONDS
    while not condition():
        assert time.monotonic() < end_s, runs()
        time.sleep(0.1)


def broadcast(text: str) -> None:
    note.apply_async((text,), exchange=everyone, routing_key="general", declare=[everyone])


def wait_for_workers() -> None:
    """A worker receives broadcasts only after it has bound its queues."""
    until(lambda: broadcast("ready") or set(workers_of("ready")) == {"one", "two"})
    until(lambda: len(app.control.ping(timeout=1, limit=2)) == 2)


def direct() -> dict[str, str]:
    """Returns the worker of each task. This process has not declared the queues of the first three."""
    results = {
        "by route": compress.delay(),
        "by call": compress.apply_async(exchange="media", routing_key="media.video"),
        "other key": compress.apply_async(exchange="media", routing_key="media.image"),
        "by queue": compress.apply_async(queue="videos", exchange=""),
    }
    return {name: result.get(WAIT_SECONDS) for name, result in results.items()}


def topic() -> dict[str, list[str]]:
    keys = ("sport.tennis.final", "weather.europe", "sport.europe", "europe.europe", "weather.asia")
    # Each queue gets the last message after all others. On Redis, the sender must declare a topic exchange.
    for text, key in (*zip(keys, keys, strict=True), ("last", "sport.europe")):
        note.apply_async((text,), exchange=news, routing_key=key, declare=[news])
    until(lambda: len(workers_of("last")) == 2 and sum(len(workers_of(key)) for key in keys) >= 5)
    return {key: workers_of(key) for key in keys}


def fanout() -> list[str]:
    broadcast("fanout")
    until(lambda: len(workers_of("fanout")) >= 2)
    return workers_of("fanout")


def priorities() -> list[str]:
    """The tasks wait in their queue until the worker with one process starts to consume from it."""
    # Redis delivers the lowest number first. Mufakat and RabbitMQ deliver the highest number first.
    numbers = (9, 6, 3, 0) if SETTINGS["broker"].startswith("redis") else (0, 3, 6, 9)
    priority = dict(zip(("low", "normal", "high", "urgent"), numbers, strict=True))
    names = ("normal", "low", "urgent", "high")
    results = [note.apply_async((name,), queue="ranked", priority=priority[name]) for name in names]
    app.control.add_consumer("ranked", destination=["two@test"])
    for result in results:
        result.get(WAIT_SECONDS)
    return [text for text, _ in runs() if text in priority]


def eta() -> dict[str, bool]:
    due = datetime.now(UTC) + timedelta(seconds=1)
    by_date, by_countdown = clock.apply_async(eta=due), clock.apply_async(countdown=1)
    return {
        "eta is kept": by_date.get(WAIT_SECONDS) >= due.timestamp(),
        "countdown is kept": by_countdown.get(WAIT_SECONDS) >= due.timestamp(),
    }


def revocation() -> dict[str, Any]:
    """The task is sent when all workers have confirmed the revocation, so the result does not depend on timing."""
    confirmed = app.control.revoke("revoked-id", reply=True, timeout=WAIT_SECONDS, limit=2)
    result = note.apply_async(("revoked",), task_id="revoked-id", countdown=0.2)
    error = result.get(WAIT_SECONDS, propagate=False)
    return {"confirmed": len(confirmed), "error": type(error).__name__, "runs": workers_of("revoked")}


def expiry() -> dict[str, Any]:
    """Returns the states of tasks that expire before they can start, alone and as parts of a workflow."""
    late = note.si("expired").set(expires=0)
    results = {
        "alone": late.delay(),
        "countdown": note.apply_async(("expired",), countdown=1, expires=0.3),
        "retry": postpones.apply_async(expires=0.5),
        "chain": (add.s(1, 2) | late.clone()).delay(),
        "group": group(add.s(1, 2), late.clone()).delay().results[1],
    }
    until(lambda: all(each.ready() for each in results.values()))
    return {"states": sorted({each.state for each in results.values()}), "runs": workers_of("expired")}


def everything() -> dict[str, Any]:
    wait_for_workers()
    return {
        "direct": direct(),
        "topic": topic(),
        "fanout": fanout(),
        "priorities": priorities(),
        "eta": eta(),
        "chord": (chord((add.s(each, each) for each in range(10)), total.s()) | add.s(1)).delay().get(WAIT_SECONDS),
        "retries": retries.delay().get(WAIT_SECONDS),
        "revocation": revocation(),
        "expiry": expiry(),
        "killed process": crashes.delay("process").get(WAIT_SECONDS),
    }


def killed_worker() -> dict[str, bool]:
    return crashes.delay("worker").get(WAIT_SECONDS)


if __name__ == "__main__":
    print(json.dumps({"everything": everything, "killed_worker": killed_worker}[sys.argv[1]]()))
