"""Tests the status, progress and result of a job."""

import asyncio
import threading
from dataclasses import dataclass
from functools import reduce

import pytest

import mufakat
import mufakat.sync
from mufakat._consuming.progress import PAUSE_SECONDS, PROGRESS_BYTES_MAX
from mufakat_server.common.json import LEVELS_MAX
from mufakat_server.services.queue.replicated.model import limits
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.queue_tools import replicated, simulated, working
from tests.library.scripted import concurrently, scripted


@dataclass
class Sum:
    total: int


async def test_return_value_is_the_result(mk, key):
    queue, values = mk.queue(key), [Sum(3), b"\xff", None, 0]
    queue.worker(lambda index: values[index])
    jobs = [await queue.submit(index) for index in range(4)]
    assert ("ready", False) == ((status := await jobs[0].status()).state, status.has_ended)

    async with concurrently(mk.run()):
        assert [{"total": 3}, b"\xff", None, 0] == [await job.result(timeout=WITHIN_SECONDS) for job in jobs]

    assert Sum(3) == await queue.job(jobs[0].id).result(type=Sum)
    status = await jobs[0].status()
    assert ("done", 1, {"total": 3}, key) == (status.state, status.attempts, status.result, status.queue)
    assert (4, 0, 4) == ((await queue.stats())["records"], await queue.purge(), await queue.purge("ended"))


def test_blocking_client_has_results_and_progress(node, key):
    with mufakat.sync.connect(node) as mk:
        queue = mk.queue(key)
        job, other = queue.submit(1, dedup_id="one", dedup="kept"), queue.submit(2, keep=60)
        with queue.take() as message:
            message.progress("half")
            asyncio.run(eventually(lambda: job.status().progress == "half"))
            message.ack(result=Sum(1))

        assert (3_600, Sum(1)) == (message.keep, queue.job(job.id).result(type=Sum))
        assert job.id == queue.find_job("one").id == queue.send(1, dedup_id="one", dedup="kept")
        assert (None, True, False) == (queue.find_job("two"), other.cancel(), other.cancel())


@pytest.mark.parametrize("state", ["dead", "cancelled", "expired", "purged"])
async def test_result_of_a_failed_job_raises(other, key, state):
    queue = other.queue(key)
    job = await queue.submit(1, ttl=0.001 if state == "expired" else None)
    if state == "dead":
        await (await queue.take()).reject(reason="corrupt")
    elif state != "expired":
        assert await (job.cancel() if state == "cancelled" else queue.purge())

    with pytest.raises(mufakat.JobFailed, match=f"has ended as `{state}`") as raised:
        await job.result(timeout=WITHIN_SECONDS)

    assert (state, "corrupt" if state == "dead" else None) == (raised.value.state, raised.value.failure)


@pytest.mark.parametrize("timeout", [0, 0.00001, 0.02])
async def test_wait_ends_at_its_timeout(mk, key, timeout):
    job = await mk.queue(key).submit(1)

    with pytest.raises(mufakat.JobTimeout, match="Its state is `ready`"):
        await job.result(timeout=timeout)


async def test_queue_does_not_show_or_cancel_the_job_of_another_queue(other, key):
    job = await other.queue(key).submit(1)
    guessed = other.queue(f"{key}-public").job(job.id)

    with pytest.raises(mufakat.JobNotFound, match="is not in the queue"):
        await guessed.status()
    assert (False, "ready") == (await guessed.cancel(), (await job.status()).state)


UNSENDABLE = {
    "object": object,
    "nan": lambda: float("nan"),
    "surrogate": lambda: "\ud800",
    "over a payload": lambda: "x" * 1_100_000,
    "over a request": lambda: "x" * 3_000_000,
    "deep": lambda: reduce(lambda inner, _: [inner], range(LEVELS_MAX + 1), []),
}


@pytest.mark.parametrize("kind", UNSENDABLE)
async def test_ack_succeeds_without_a_result_that_cannot_be_sent(mk, key, kind):
    queue, following = mk.queue(key), mk.queue(f"{key}-next")
    job = await queue.submit(1)

    assert await (await queue.take()).ack(result=UNSENDABLE[kind](), then=[following.draft(2)])

    with pytest.raises(mufakat.ResultMissing):
        await job.result()
    assert 1 == (await following.stats())["ready"]


async def test_ack_has_a_result_and_kept_follow_ups(other, key, caplog):
    queue, following = other.queue(key), other.queue(f"{key}-next")
    await queue.configure(keep=60)

    @queue.worker
    async def work(result: str | None) -> str:
        await mufakat.current_message().ack(result=result, then=[following.draft(2, keep=5)])
        return "late"

    async with concurrently(other.run()):
        assert ["early", None] == [await queue.job(each).result() for each in await queue.send_many(["early", None])]
        await eventually(lambda: "its return value is ignored" in caplog.text)

    assert 5 == (await following.take()).keep


async def test_job_without_keep_sends_no_new_field():
    """Nodes of 0.5.0 refuse unknown fields."""
    async with working(lambda _: object()) as (_, node):
        assert {"msg_id", "receipt"} == (await node.wait_asked("queue.ack")).body.keys()
    async with scripted() as (client, node):
        await client.queue("q").send(1)
        assert {"queue": "q", "payload": 1} == node.of("queue.push")[0].body


async def test_ack_from_another_thread_has_the_result(other, key):
    """A worker uses that ack if its event loop is blocked at the end of a drain."""
    job = await other.queue(key).submit(1)
    message = await other.queue(key).take()
    message.on_returned("kept")
    message.has_succeeded = True

    await message.end_through(other.calls, 0)

    assert "kept" == await job.result()


async def test_dead_letter_names_its_source_and_failure(other, key):
    queue, failed = other.queue(key), other.queue(f"{key}-failed")
    await queue.configure(dead_letter_queue=failed.name)
    await queue.send(1)
    await (first := await queue.take()).reject(reason="corrupt")

    letter = await failed.take(wait=WITHIN_SECONDS)

    assert [(None, None), (key, "corrupt")] == [(each.source, each.failure) for each in (first, letter)]
    assert "dead" == (await failed.job(letter.id).status()).state


async def test_progress_of_a_thread_arrives(other, key):
    queue, may_end = other.queue(key), threading.Event()

    @queue.worker
    def work(_: int) -> None:
        for number in range(1_001):
            mufakat.sync.current_message().progress(number)
        may_end.wait(WITHIN_SECONDS)

    async def is_complete() -> bool:
        return (await job.status()).progress == 1_000

    job = await queue.submit(1)
    async with concurrently(other.run()):
        assert await eventually(is_complete)
        may_end.set()


@simulated
async def test_progress_is_throttled_and_checked(cluster, mk):
    job = await mk.queue("q").submit(1)
    message, ask, reports = await mk.queue("q").take(), mk.calls.ask, []

    def record(operation, body, **options):
        reports.extend([body] * ("progress" in body))
        return ask(operation, body, **options)

    mk.calls.ask = record
    for number in range(200):
        message.progress({"page": number})
        await asyncio.sleep(0.01)
    await asyncio.sleep(5)

    assert {"page": 199} == (await job.status()).progress
    assert 2 < len(reports) <= 2 / PAUSE_SECONDS + 2
    assert limits.PROGRESS_BYTES_MAX == PROGRESS_BYTES_MAX
    with pytest.raises(ValueError, match="the limit is 4,096"):
        message.progress("x" * PROGRESS_BYTES_MAX)


@simulated
async def test_job_is_forgotten_after_its_keep(cluster, mk):
    job = await mk.queue("q").submit(1, keep=5)
    await (await mk.queue("q").take()).ack(result=2)
    await asyncio.sleep(6)

    with pytest.raises(mufakat.JobNotFound, match="`keep`"):
        await job.result()


@pytest.mark.long
@replicated("queue")
async def test_wait_and_progress_survive_the_loss_of_all_nodes(cluster, mk):
    job = await mk.queue("q").submit(1)
    message = await mk.queue("q", visibility=300).take()

    async with concurrently(job.result()) as waiting:
        await asyncio.sleep(1)
        for node in cluster.nodes:
            await cluster.kill(node)
        message.progress("during the outage")
        await asyncio.sleep(30)
        await asyncio.gather(*map(cluster.start, cluster.nodes))
        await asyncio.sleep(10)
        await message.ack(result="done")

        assert ("done", "during the outage") == (await waiting, (await job.status()).progress)


async def test_wait_for_the_job_of_another_queue_fails_at_once(other, key):
    job = await other.queue(f"{key}-other").submit(1)

    with pytest.raises(mufakat.JobNotFound, match="is not in the queue"):
        await asyncio.wait_for(other.queue(key).job(job.id).result(), WITHIN_SECONDS)


async def test_draft_is_no_result(other, key):
    job = await other.queue(key).submit(1)

    await (await other.queue(key).take()).ack(result=other.queue(key).draft(2))

    with pytest.raises(mufakat.ResultMissing, match=r"ack\(then="):
        await job.result()
