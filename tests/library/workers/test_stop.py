"""Tests `run(stop=...)`, and the close of a client whose other threads still use their locks."""

import asyncio
import socket
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

import mufakat
import mufakat.sync
from mufakat._client import base
from mufakat.testing import simulated_cluster
from tests.cluster.tools import wait_until
from tests.helpers import WITHIN_SECONDS, code_blocks
from tests.library.adapters import Process
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import scripted


@pytest.mark.long
@pytest.mark.parametrize(
    ("kind", "seconds", "acknowledged"), [("async", 30, 1), ("async", 60, 1), ("thread", 30, 1), ("thread", 90, 2)]
)
def test_stop_drains_in_virtual_time(kind, seconds, acknowledged):
    """The drain time of 60 s cancels an `async` job, but a thread cannot be stopped."""
    durations = [30, 90] if seconds > 30 else [30]

    async def in_task(duration):
        await asyncio.sleep(duration + 1)

    async def story():
        async with mufakat.connect(nodes.addresses) as mk:
            queue, stop = mk.queue("jobs"), asyncio.Event()
            queue.worker(in_task if kind == "async" else lambda duration: time.sleep(duration + 1))
            await queue.send_many(durations)
            running = asyncio.create_task(mk.run(drain=60, stop=stop))
            await asyncio.sleep(1)

            stop.set()
            stopped_s = time.monotonic()
            await queue.send(0)
            await running

            assert round(time.monotonic() - stopped_s) == seconds
            assert (await queue.stats())["acknowledged_total"] == acknowledged
            left = await queue.take_many(10)
            assert [each.delivery for each in left] == [1] * (len(durations) + 1 - acknowledged)

    with simulated_cluster(1) as nodes:
        nodes.run(story())


def test_stop_drains_the_sync_client_which_can_then_run_again(node, key):
    stop, done = threading.Event(), []

    def job(number):
        stop.set()
        done.append(number)

    with mufakat.sync.connect(node) as client:
        client.queue(key).worker(concurrency=1)(job)
        for number in (1, 2):
            client.queue(key).send(number)
            stop.clear()
            client.run(stop=stop)

            assert (done[-1], client.queue(key).stats()["acknowledged_total"]) == (number, number)

        client.queue(key).send(3)
        client.run(stop=stop)
    assert done == [1, 2]


async def test_worker_whose_stop_is_already_set_sends_no_request():
    stop = asyncio.Event()
    stop.set()
    async with scripted() as (client, node):
        await client.queue("q").worker(print).run(stop=stop)

        assert not node.values_of("queue.consume", "queue")


async def test_stop_must_be_an_event_of_the_right_kind(nowhere):
    async with mufakat.connect(nowhere) as client:
        client.queue("q").worker(print)
        for wrong in (threading.Event(), True):
            with pytest.raises(TypeError, match=r"must be an `asyncio\.Event`"):
                await client.run(stop=wrong)
    with mufakat.sync.connect(nowhere) as blocking:
        for wrong in (asyncio.Event(), True):
            with pytest.raises(TypeError, match=r"must be a `threading\.Event`"):
                blocking.run(stop=wrong)


@pytest.mark.long
def test_lifespan_drains_under_uvicorn(node, key, tmp_path):
    (web,) = (each for each in code_blocks("guides/workers.md", "python") if each.startswith("# web.py"))
    (tmp_path / "web.py").write_text(web)
    (tmp_path / "jobs.py").write_text(f"""
import asyncio, os, signal
import mufakat

mk = mufakat.connect({node!r})

@mk.queue({key!r}).worker
async def job(_):
    os.kill(os.getpid(), signal.SIGTERM)
    await asyncio.sleep(0.5)
""")
    with mufakat.sync.connect(node) as client, Process(tmp_path, "uvicorn", "web:app", "--port=0") as server:
        wait_until(lambda: "Uvicorn running" in server.output(), timeout_seconds=60)
        client.queue(key).send(1)
        server.wait(30)

        assert client.queue(key).stats()["acknowledged_total"] == 1
    assert "Application shutdown complete" in server.output() and "Traceback" not in server.output()


@pytest.mark.long
def test_lifespan_ends_uvicorn_if_run_fails(tmp_path):
    """A server without workers would look healthy to its supervisor."""
    (web,) = (each for each in code_blocks("guides/workers.md", "python") if each.startswith("# web.py"))
    (tmp_path / "web.py").write_text(web)
    with socket.socket() as no_node:
        no_node.bind(("127.0.0.1", 0))
        (tmp_path / "jobs.py").write_text(f"""
import mufakat

mk = mufakat.connect("http://127.0.0.1:{no_node.getsockname()[1]}", timeout=2)
mk.queue("mail").worker(lambda _: None)
""")
        with Process(tmp_path, "uvicorn", "web:app", "--port=0") as server:
            wait_until(lambda: "Unavailable" in server.output(), timeout_seconds=60)

            assert server.wait(WITHIN_SECONDS) != 0


@pytest.mark.parametrize("ends", [True, False])
def test_close_releases_the_lock_of_another_thread_only_after_its_block(node, key, ends, monkeypatch, caplog):
    monkeypatch.setattr(base, "CLOSE_SECONDS", WITHIN_SECONDS if ends else 0.05)
    entered, may_end = threading.Event(), threading.Event()

    def is_held():
        return bool(next(observer.lock(key).watch()))

    def lead():
        with client.lock(key).lead() as me:
            entered.set()
            is_lost = me.sleep_or_lost(3_600)
            assert ends or may_end.wait(WITHIN_SECONDS)
            return is_lost, is_held()

    with mufakat.sync.connect(node) as observer, ThreadPoolExecutor() as pool:
        with mufakat.sync.connect(node) as client:
            leading = pool.submit(lead)
            assert entered.wait(WITHIN_SECONDS)
        may_end.set()

        assert (leading.result(), is_held()) == ((True, True), not ends)
    assert ("is left to expire" in caplog.text) == (not ends)


@simulated
async def test_drained_job_becomes_a_dead_letter_when_its_ttl_ends(cluster, mk):
    queue, stop = mk.queue("jobs"), asyncio.Event()

    @queue.worker(concurrency=1)
    async def job(name):
        stop.set()
        await asyncio.sleep(1_000)

    await queue.send_many(["started", "waiting"], ttl=60)
    await mk.run(drain=1, stop=stop)
    await asyncio.sleep(60)

    assert [(each.payload, each.deliveries) for each in await queue.dead.list()] == [("started", 0)]
    assert await has_stats(queue, ready=0, expired_total=1)


async def test_drained_job_is_requeued_at_a_node_of_the_previous_release():
    def nack(asked):
        is_new = "interrupted" in asked.body
        return (400, {"reason": "bad_request", "detail": "There is no field `interrupted`."}) if is_new else {}

    async with scripted(queue_nack=nack) as (client, node):
        stop = asyncio.Event()

        @client.queue("q").worker
        async def job(_):
            stop.set()
            await asyncio.Event().wait()

        running = asyncio.create_task(client.run(drain=0, stop=stop))
        await node.deliver(1)
        await running

    assert [True, True] == node.values_of("queue.nack", "unseen")
