"""Tests the taskiq broker and real taskiq workers. A task is not lost if its worker fails."""

import asyncio
import json
import signal
import threading
from collections.abc import AsyncIterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import aclosing
from pathlib import Path
from typing import Any

import pytest
from taskiq import TaskiqMiddleware, TaskiqResult
from taskiq.kicker import AsyncKicker
from taskiq.receiver import Receiver

from mufakat import connect
from mufakat.errors import Overloaded, Refused
from mufakat.taskiq import MufakatBroker, MufakatResultBackend
from mufakat.testing import simulated_cluster
from tests.helpers import eventually
from tests.library.adapters import Process, program, run
from tests.library.scripted import LATE, given, scripted

#: A task that records its process id, and finishes when the test creates the file `go`.
HOLD = """
import os
from pathlib import Path

@broker.task
async def hold(folder: str) -> int:
    (Path(folder) / f"{os.getpid()}.began").touch()
    while not (Path(folder) / "go").exists():
        await asyncio.sleep(0.02)
    return os.getpid()
"""


@pytest.fixture
async def broker(node: str, tmp_path: Path) -> AsyncIterator[MufakatBroker]:
    """A broker for this test's own queue."""
    made = MufakatBroker(node, queue_name=tmp_path.name).with_result_backend(MufakatResultBackend(node))
    yield made
    await made.shutdown()


def worker(folder: Path, *options: str) -> Process:
    return Process(folder, "taskiq", "worker", "tasks:broker", "--workers", "1", *options)


def write_tasks(folder: Path, node: str, visibility: float) -> None:
    made = f"MufakatBroker(NODES, queue_name={folder.name!r}, visibility={visibility})"
    (folder / "tasks.py").write_text(program("taskiq", node, **{"MufakatBroker(NODES)": made}) + HOLD)


def began(folder: Path) -> set[int]:
    return {int(file.stem) for file in folder.glob("*.began")}


@pytest.mark.cluster
@pytest.mark.nightly
def test_taskiq_example_in_the_docs_works(node, tmp_path):
    write_tasks(tmp_path, node, 30)

    with worker(tmp_path):
        told = run(tmp_path, "tasks.py")

    assert told == "3\n"


@pytest.mark.cluster
@pytest.mark.parametrize(
    ("end", "visibility", "options"),
    [
        # A killed worker cannot requeue the task, so the visibility timeout does.
        pytest.param(signal.SIGKILL, 2, (), marks=pytest.mark.long, id="killed"),
        # The worker requeues the task itself, long before the visibility timeout.
        pytest.param(signal.SIGTERM, 3_600, ("--wait-tasks-timeout", "0.1"), marks=pytest.mark.nightly, id="stopped"),
    ],
)
async def test_task_of_a_stopped_worker_is_completed_by_another_worker(
    node, tmp_path, broker, end, visibility, options
):
    write_tasks(tmp_path, node, visibility)
    with worker(tmp_path, *options) as first:
        task = await AsyncKicker[[str], int]("tasks:hold", broker, {}).kiq(str(tmp_path))
        (ended,) = await eventually(lambda: began(tmp_path))
        with worker(tmp_path, *options):
            first.stop() if end == signal.SIGTERM else first.kill()
            (other,) = await eventually(lambda: began(tmp_path) - {ended})
            (tmp_path / "go").touch()

            assert other == (await task.wait_result(timeout=10)).return_value


@pytest.mark.long
async def test_labels_set_the_delay_and_priority_of_a_task(broker):
    for name, labels in {"late": {"delay": 0.3}, "low": {}, "high": {"priority": 9}}.items():
        await AsyncKicker[[], None](name, broker, labels).kiq()

    names = []
    async for task in broker.listen():
        names.append(broker.formatter.loads(task.data).task_name)
        await task.ack()
        if len(names) == 3:
            break

    assert ["high", "low", "late"] == names


async def test_prefetched_tasks_are_requeued_when_the_worker_stops_listening(node, tmp_path):
    broker = MufakatBroker(node, queue_name=tmp_path.name, visibility=3_600, prefetch=10)
    for _ in range(5):
        await AsyncKicker[[], None]("some", broker, {}).kiq()
    async with connect(node) as client:
        listening = broker.listen()
        task = await anext(listening)

        await listening.aclose()

        stats = await client.queue(tmp_path.name).stats()
        assert (4, 1) == (stats["ready"], stats["in_flight"])
        ready = (await client.ask("queue.peek", {"queue": tmp_path.name}, changes=False))["messages"]
        assert [0, 0, 0, 0] == [each["deliveries"] for each in ready], "the tasks were never started"
        await task.ack()
    await broker.shutdown()


@pytest.mark.parametrize(
    ("settings", "taken"), [({"per_second": 1_000}, 2), ({"group_per_second": 1_000}, 2), ({"paused": False}, 6)]
)
async def test_task_of_a_queue_with_a_rate_does_not_wait_for_a_thread(broker, node, tmp_path, settings, taken):
    """Waiting tasks could later start at once. Without a rate, `async` tasks must still pass them."""
    began, go, finish = [], threading.Event(), asyncio.Event()

    @broker.task
    def hold() -> None:
        began.append(None)
        go.wait(30)

    async def reaches(name: str, count: int) -> bool:
        return (await queue.stats())[name] >= count

    async with connect(node) as client:
        queue = client.queue(tmp_path.name)
        await queue.configure(**settings)
        with ThreadPoolExecutor(2) as threads:
            receiver = Receiver(broker, threads, max_async_tasks=100, run_startup=False)
            listening = asyncio.create_task(receiver.listen(finish))
            try:
                for _ in range(6):
                    await hold.kiq()
                await eventually(lambda: reaches("in_flight", taken))
                stats = await queue.stats()
                go.set()
                await eventually(lambda: reaches("acknowledged_total", 6))
            finally:
                go.set()
                finish.set()
                await listening

    assert (taken, 6) == (stats["in_flight"], len(began))


async def test_worker_that_stops_listening_cancels_its_pending_request():
    """A task that arrives at that moment is requeued for another worker."""
    async with scripted(**LATE) as (_, node):
        broker = MufakatBroker(node.address)
        listening = broker.listen()
        waiting = asyncio.ensure_future(anext(listening))
        asked = await node.wait_asked("queue.deq")

        waiting.cancel()
        await asyncio.wait({waiting})
        await listening.aclose()

        await node.wait_asked("$cancel")
        await asked.answer(**given(message="7"))
        assert "7" == (await node.wait_asked("queue.nack")).body["msg_id"]
        await broker.shutdown()


async def test_worker_retries_temporary_errors_and_raises_permanent_errors(monkeypatch):
    monkeypatch.setattr("mufakat._adapters.shared.PAUSE_SECONDS", 0)
    answers: list[tuple[int, dict[str, Any]]] = [
        (400, {"reason": ""}),
        (200, given("a task")),
        (403, {"reason": "forbidden", "detail": "This needs a token of the role `client`."}),
    ]
    async with scripted(queue_deq=lambda _: answers.pop(0)) as (_, node):
        broker = MufakatBroker(node.address)
        listening = broker.listen()

        assert b"a task" == (await anext(listening)).data
        with pytest.raises(Refused, match="needs a token"):
            await anext(listening)
        await broker.shutdown()


async def test_task_whose_middleware_raises_is_a_failed_attempt():
    """Regression: taskiq dropped the message, and the worker kept it until a garbage collection."""

    class Failing(TaskiqMiddleware):
        def pre_execute(self, message):
            raise OSError("no tracer")

    task = json.dumps({"task_id": "1", "task_name": "some", "labels": {}, "args": [], "kwargs": {}})
    async with scripted(queue_deq=given(task)) as (_, node):
        broker = MufakatBroker(node.address).with_middlewares(Failing())
        broker.register_task(lambda: None, "some")
        async with aclosing(broker.listen()) as listening:
            await asyncio.wait({asyncio.create_task(Receiver(broker).callback(await anext(listening)))})

            nack = (await node.wait_asked("queue.nack")).body
        await broker.shutdown()

    assert nack["reason"] == "OSError: no tracer" and not nack.keys() & {"delay", "unseen"}


async def test_task_that_a_stopping_worker_drops_is_requeued_without_an_attempt():
    async with scripted(queue_deq=given("a task")) as (_, node):
        broker = MufakatBroker(node.address)
        async with aclosing(broker.listen()) as listening:
            await anext(listening)

        await broker.shutdown()

        assert node.values_of("queue.nack", "unseen") == [True]


class Unprintable(Exception):
    def __str__(self) -> str:
        raise RuntimeError("no text")


def nested(depth: int) -> list[Any]:
    value: list[Any] = []
    for _ in range(depth):
        value = [value]
    return value


TOO_LARGE = 33 << 20
#: The fields of a result that cannot be stored, and a part of the error that replaces it.
UNSTORABLE = {
    "large value": (lambda: {"return_value": "x" * TOO_LARGE}, "The result cannot be stored"),
    "large error": (lambda: {"error": OSError("x" * TOO_LARGE)}, "OSError: xxx"),
    "large label": (lambda: {"labels": {"a": "x" * TOO_LARGE}}, "The result cannot be stored"),
    "no JSON form": (lambda: {"return_value": object()}, "The result cannot be stored"),
    "label without a JSON form": (lambda: {"labels": {"a": object()}}, "The result cannot be stored"),
    "surrogate": (lambda: {"return_value": "a\udcff"}, "The result cannot be stored"),
    "deep value": (lambda: {"return_value": nested(5_000)}, "The result cannot be stored"),
    "error without a text": (lambda: {"error": Unprintable(), "return_value": object()}, "Unprintable"),
}


@pytest.mark.parametrize(
    "case", [pytest.param(each, marks=[pytest.mark.long] * each.startswith("large")) for each in UNSTORABLE]
)
async def test_result_that_cannot_be_stored_is_replaced_by_an_error(broker, key, case):
    make, text = UNSTORABLE[case]
    fields = {"is_err": False, "return_value": None, "execution_time": 1, "labels": {"a": "b"}} | make()

    await broker.result_backend.set_result(key, TaskiqResult(**fields))

    stored = await broker.result_backend.get_result(key)
    assert stored.is_err and text in str(stored.error)
    assert ({} if "label" in case else {"a": "b"}) == stored.labels


def run_with_a_full_cache(policy: str | None) -> tuple[TaskiqResult[Any] | None, list[str]]:
    """Runs one task. Returns its stored result, and the reasons of the dead letters."""

    async def main(addresses: list[str]) -> tuple[TaskiqResult[Any] | None, list[str]]:
        broker = MufakatBroker(addresses).with_result_backend(MufakatResultBackend(addresses))
        async with connect(addresses) as client, aclosing(broker.listen()) as listening:
            await client.ask("admin.set_limits", {"group": "cache", "limits": {"lines_max": 100}})
            if policy is not None:
                await client.ask("cache.set_eviction", {"policy": policy})
            with pytest.raises(Overloaded):
                for number in range(101):
                    await client.cache().put(str(number), number)

            @broker.task
            async def answer() -> int:
                return 42

            task = await answer.kiq()
            await asyncio.create_task(Receiver(broker).callback(await anext(listening)))

            result = await task.get_result() if await task.is_ready() else None
            dead = await client.ask("queue.peek", {"queue": "taskiq", "state": "dead"}, changes=False)
            assert 0 == (await client.queue("taskiq").stats())["in_flight"]
        await broker.shutdown()
        return result, [each["failed"]["reason"] for each in dead["messages"]]

    with simulated_cluster(1) as cluster:
        return cluster.run(main(cluster.addresses))


@pytest.mark.long
def test_waiter_gets_an_error_if_the_cache_is_full():
    result, dead = run_with_a_full_cache(None)

    assert result is not None and result.is_err and "lines_max" in str(result.error)
    assert [] == dead


@pytest.mark.long
def test_task_is_a_dead_letter_if_the_cache_refuses_the_error_too():
    result, (reason,) = run_with_a_full_cache("noeviction")

    assert result is None
    assert reason.startswith("the task has run, but storing its result failed: Overloaded")
