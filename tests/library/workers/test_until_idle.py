"""Tests `run_until_idle`, with which an application tests its jobs."""

import asyncio
import sqlite3
import threading
from contextlib import closing

import pytest

import mufakat
import mufakat.sync
from tests.library.queue_tools import simulated
from tests.library.workers import child_jobs


@pytest.fixture
def client(node):
    with mufakat.sync.connect(node) as client:
        yield client


def test_jobs_and_their_follow_ups_see_the_transaction_of_the_caller(client, key):
    orders, mails = client.queue(f"{key}-orders"), client.queue(f"{key}-mails")
    # Another thread could not use this connection.
    with closing(sqlite3.connect(":memory:")) as database:
        database.execute("create table done (name)")

        @mails.worker
        def mail(number: int) -> None:
            database.execute("insert into done values (?)", (f"mail {number}",))

        @orders.worker
        def order(number: int) -> None:
            database.execute("insert into done values (?)", (f"order {number}",))
            mufakat.sync.current_message().ack(then=[mails.draft(number)])

        orders.send_many([1, 2])
        orders.send(3, delay=3_600)

        outcomes = client.run_until_idle()

        assert [name for (name,) in database.execute("select * from done")] == [
            *("order 1", "mail 1", "order 2", "mail 2")
        ]
    assert [each.kind for each in outcomes] == ["succeeded"] * 4
    assert (orders.stats()["delayed"], orders.stats()["in_flight"], client.run_until_idle()) == (1, 0, [])


def test_failed_job_is_reported_and_waits_for_its_retry(client, key):
    queue = client.queue(key, type=int, retry=mufakat.Backoff(first=60))
    queue.worker(lambda number: 1 / number)
    client.queue(key).send_many([0, "text", 1])

    outcomes = client.run_until_idle()

    assert [type(each.error) for each in outcomes] == [ZeroDivisionError, TypeError, type(None)]
    assert queue.stats()["delayed"] == 2


def test_process_workers_run_in_the_caller_and_batches_complete(client, key):
    parts, ends, seen = client.queue(f"{key}-parts"), client.queue(f"{key}-ends"), []
    parts.worker(processes=True)(child_jobs.thread_of)
    ends.worker(lambda _: seen.extend(client.current_batch().results()))
    with client.batch(then=ends.draft(None)) as batch:
        batch.send_many(parts, [1, 2])

    client.run_until_idle()

    assert seen == [threading.get_ident()] * 2


def test_endless_jobs_end_with_an_error(client, key):
    queue = client.queue(key)
    queue.worker(queue.send)
    queue.send(1)

    with pytest.raises(RuntimeError, match="is ready after 5 jobs"):
        client.run_until_idle(max_jobs=5)

    assert (queue.stats()["acknowledged_total"], queue.take().delivery) == (5, 1)


@simulated
async def test_asyncio_client_runs_both_kinds_of_functions(cluster, mk):
    seen = []

    @mk.queue("first").worker
    async def first(number):
        await asyncio.sleep(1)
        await mk.queue("second").send(number + 1)

    mk.queue("second").worker(seen.append)
    await mk.queue("first").send(1)

    assert (len(await mk.run_until_idle()), seen) == (2, [2])
    with pytest.raises(RuntimeError, match="only while a worker calls"):
        mufakat.current_message()
