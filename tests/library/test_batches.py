"""Tests batches: their block, the keys of their members, and their results."""

import asyncio
import os
import sys
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from itertools import count
from pathlib import PurePath

import pydantic
import pytest

import mufakat
import mufakat.sync
from mufakat._queueing.batch_names import MemberKeys
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.queue_tools import has_stats, simulated
from tests.library.scripted import concurrently


class Crash(Exception):
    pass


async def finish(queue, result=lambda payload: payload):
    """Acknowledges the ready messages in reverse order."""
    while messages := await queue.take_many(1_000):
        await asyncio.gather(*(each.ack(result=result(each.payload)) for each in reversed(messages)))


async def test_final_job_reads_the_results_in_the_order_of_the_sends(mk, key):
    scans, merges = mk.queue(f"{key}-scans"), mk.queue(key)
    scans.worker(lambda page: page * 2)

    @merges.worker
    async def merge(name: str) -> list[int]:
        return [name, *[each async for each in mk.current_batch().results(type=int)]]

    drafts = {"then": merges.draft("then"), "on_failure": merges.draft("failure"), "on_end": [merges.draft("end")]}
    async with mk.batch(**drafts) as batch:
        await batch.send(scans, 3)
        await batch.send_many(scans, [1, 3, 2])
    async with concurrently(mk.run()):
        status = await mk.get_batch(batch.name).wait(timeout=WITHIN_SECONDS)
        then, on_failure, on_end = await batch.finals()

        assert [["then", 6, 2, 6, 4], ["end", 6, 2, 6, 4]] == [await then.result(), await on_end.result()]
    assert ("succeeded", 4, 4, True) == (status.state, status.members, status.done, batch.name.startswith(key))
    with pytest.raises(mufakat.JobFailed, match="`skipped`"):
        await on_failure.result()


def test_blocking_client_continues_the_batch_of_a_retried_job(node, key):
    with mufakat.sync.connect(node) as mk:
        uploads, scans, merges = (mk.queue(f"{key}-{each}") for each in ("uploads", "scans", "merges"))
        uploads.send(1)
        with suppress(Crash), uploads.take(), mk.batch(then=merges.draft(0)) as first:
            first.send(scans, "a")
            raise Crash
        with uploads.take(wait=WITHIN_SECONDS), mk.batch(then=merges.draft(0)) as batch:
            batch.send(scans, "a")
            batch.send_many(scans, iter("b"))
        for _ in range(3):
            with scans.take() as message:
                if message.payload == "a":
                    mk.current_batch().send(scans, "c")
                message.ack(result=message.payload.upper())

        assert (first.name, False, "succeeded") == (batch.name, batch.is_new, batch.wait().state)
        assert ["A", "B", "C"] == [*mk.get_batch(batch.name).results()] == [each.result for each in batch.members()]
        assert [merges.take().id] == [each.id for each in batch.finals("succeeded")]
        with pytest.raises(RuntimeError, match="only in a job"):
            mk.current_batch()


async def test_many_sends_need_few_requests_and_pages(other, key, sent):
    queue = other.queue(key)

    async with other.batch() as batch:
        for number in range(1_200):
            await batch.send(queue, number)

    assert ["queue.batch.open", "queue.enq_batch", "queue.enq_batch", "queue.batch.close"] == [
        operation for operation, _ in sent
    ]
    await finish(queue)
    assert [*range(1_200)] == [each async for each in batch.results()]


async def test_large_members_are_divided_and_copied(other, key):
    queue, page = other.queue(key), ["x" * 400_000]

    async with other.batch() as batch:
        for number in range(4):
            page[1:] = [number]
            await batch.send(queue, page)

    await finish(queue, lambda payload: payload[1])
    assert [0, 1, 2, 3] == [each async for each in batch.results()]


async def test_member_is_sent_while_the_block_waits(other, key):
    async with other.batch() as batch:
        await batch.send(other.queue(key), 1, member="first")
        message = await other.queue(key).take(wait=WITHIN_SECONDS)
        with pytest.raises(RuntimeError, match="only after its `with` block"):
            await batch.wait()

    assert (batch.name, "first", 86_400) == (message.batch, message.member, message.keep)


async def test_refused_member_fails_the_block_even_if_the_program_ignores_it(other, key):
    queue = other.queue(key)

    with pytest.raises(mufakat.Refused, match="priority"):
        async with other.batch(then=queue.draft("final")) as batch:
            await batch.send(queue, 1, priority=99)
            with suppress(mufakat.Refused):
                await batch.send_many(queue, range(1_000))

    assert "cancelled" == (await batch.wait()).state == (await (await batch.finals())[0].status()).state


async def test_error_outside_a_job_cancels_only_a_new_batch(other, key):
    async with other.batch(name=key) as batch:
        await batch.send(other.queue(key), 1)

    for name in (key, f"{key}-new"):
        with pytest.raises(Crash):
            async with other.batch(name=name):
                raise Crash

    assert ["running", "cancelled"] == [(await other.get_batch(each).status()).state for each in (key, f"{key}-new")]
    with pytest.raises(mufakat.Refused, match="was cancelled"):
        await other.batch(name=f"{key}-new").__aenter__()


async def test_results_raise_for_a_member_without_one(other, key):
    queue = other.queue(key)

    async def error_of(batch):
        with pytest.raises(mufakat.MufakatError) as raised:
            await anext(batch.results())
        return type(raised.value)

    async with other.batch(keep=None) as unkept:
        await unkept.send(queue, 1)
    assert mufakat.ResultMissing is await error_of(unkept)
    await finish(queue)
    async with other.batch() as failed:
        await failed.send(queue, 1)
    await (await queue.take()).reject(reason="corrupt")

    assert [mufakat.JobNotFound, mufakat.JobFailed] == [await error_of(unkept), await error_of(failed)]
    assert mufakat.JobNotFound is await error_of(other.get_batch(key))
    assert [("dead", "corrupt")] == [(each.state, each.failure) async for each in failed.members(only="failed")]


async def test_retried_members_add_siblings_and_children_once(other, key):
    """Each member adds an equal payload, which must not count as a repetition."""
    roots, leaves = other.queue(key), other.queue(f"{key}-leaves")

    @roots.worker
    async def grow(_: int) -> None:
        await other.current_batch().send(leaves, "sibling")
        for _ in range(2):
            async with other.batch(parent=other.current_batch()) as child:
                await child.send(leaves, "child")
        if mufakat.current_message().delivery == 1:
            raise Crash

    async with other.batch() as batch:
        await batch.send_many(roots, [1, 2])
    async with concurrently(other.run()):
        await eventually(lambda: has_stats(roots, acknowledged_total=2))

    assert await has_stats(leaves, ready=6)
    with pytest.raises(mufakat.Refused, match="is closed"):
        await batch.send(leaves, "stranger")
    await finish(leaves)
    assert ("succeeded", 8) == ((status := await batch.wait()).state, status.members)
    assert [None, None, "sibling", "sibling"] == [each async for each in batch.results()]


async def test_names_in_a_job_fit_and_do_not_depend_on_timing(other, key):
    queue = other.queue(key + "é" * ((256 - len(key)) // 2))
    await queue.send(1)

    async def open_one(**options):
        async with other.batch(**options) as batch:
            return batch.name

    async with await queue.take():
        first, second = await open_one(), await open_one()
        with pytest.raises(RuntimeError, match="several tasks"):
            await asyncio.create_task(open_one())
        assert key == await asyncio.create_task(open_one(name=key))

    assert first != second and first.startswith(key)


async def test_forgotten_await_leaves_the_batch_open(other, key):
    await other.queue(key).send(1)

    with pytest.raises(RuntimeError, match="send` was never awaited"), pytest.warns(RuntimeWarning):
        async with await other.queue(key).take(), other.batch() as batch:
            batch.send(other.queue(key), 2)

    assert "open" == (await batch.status()).state


async def test_wrong_arguments_are_refused(other, key):
    with pytest.raises(ValueError, match="cannot have `delay`"):
        other.batch(then=other.queue(key).draft(1, delay=5))
    with pytest.raises(TypeError, match=r"must be `queue.draft\(payload\)`"):
        other.batch(on_failure={"page": 1})
    with pytest.raises(TypeError, match="`queue` is 'scans'"):
        await other.get_batch(key).send("scans", 1)


async def test_members_and_finals_get_the_headers_of_a_middleware(node, key):
    class Tenant(mufakat.Middleware):
        @contextmanager
        def around_send(self, send):
            send.headers["tenant"] = "acme"
            yield

    async with mufakat.connect(node, middleware=[Tenant()]) as mk:
        queue = mk.queue(key)
        async with mk.batch(then=queue.draft("final")) as batch:
            await batch.send(queue, "member")

        for payload in ("member", "final"):
            async with await queue.take() as message:
                assert (payload, {"tenant": "acme"}) == (message.payload, message.headers)


@dataclass
class Tagged:
    tags: object


class Model(pydantic.BaseModel):
    tags: set[int]


class Located(pydantic.BaseModel):
    path: PurePath


def key_of(payload, queue="q"):
    return MemberKeys().next(queue, payload)


@pytest.mark.parametrize("wrap", [lambda tags: tags, Tagged, lambda tags: Model(tags=tags), lambda tags: {1: [tags]}])
def test_key_ignores_the_order_of_a_set(wrap):
    one, same = {0, 8}, {8}
    same.add(0)
    assert [*one] != [*same]

    assert key_of(wrap(one)) == key_of(wrap(same)) != key_of(wrap({0}))


def test_key_ignores_the_order_of_a_dict_and_of_other_members():
    payloads = [[1, 2], [2, 1], "1", 1, 1.0, True, b"1", {"a": 1}, Tagged(1), Located(path="a"), Located(path="b"), 1]
    forward, backward = MemberKeys(), MemberKeys()

    keys = {forward.next("q", each) for each in payloads}

    assert keys == {backward.next("q", each) for each in reversed(payloads)}
    assert len(payloads) == len(keys)
    assert key_of({"a": 1, "b": 2}) == key_of({"b": 2, "a": 1}) != key_of({"a": 1, "b": 2}, "other")


@pytest.mark.parametrize("has_effect", [False, True])
@simulated
async def test_fan_out_survives_a_crash_at_each_request(cluster, mk, has_effect):
    """A crashed process sends nothing more. The retry sends its pages in another order."""
    pages, crashed_at = ["a", "b", "a", "c"], []

    async def fan_out(client, name, order):
        message = await client.queue(f"{name}-uploads", visibility=1).take(wait=60)
        async with message, client.batch(then=client.queue(f"{name}-merges").draft(name)) as batch:
            for page in order:
                await batch.send(client.queue(f"{name}-scans"), page)
                await asyncio.sleep(0.1)

    async def crash_at(number, name) -> str | None:
        client, operations, crashed = mufakat.connect(cluster.addresses), [], asyncio.Event()
        ask = client.calls.ask

        async def ask_or_crash(operation, body, **options):
            if not crashed.is_set():
                operations.append(operation)
                if len(operations) <= number:
                    return await ask(operation, body, **options)
                if has_effect:
                    await ask(operation, body, **options)
                crashed.set()
            await asyncio.Event().wait()

        client.calls.ask = ask_or_crash
        async with client, concurrently(fan_out(client, name, pages)):
            await asyncio.sleep(5)
        return operations[-1] if crashed.is_set() else None

    for number in count():
        name = f"run{number}"
        uploads, scans, merges = (mk.queue(f"{name}-{each}") for each in ("uploads", "scans", "merges"))
        await uploads.send(1)
        if (operation := await crash_at(number, name)) is None:
            break
        crashed_at.append(operation)
        if not await has_stats(uploads, acknowledged_total=1):
            await fan_out(mk, name, reversed(pages))

        assert await has_stats(merges, ready=0, waiting=1), operation
        await finish(scans)
        (final,) = await merges.take_many(10)
        assert sorted(pages) == sorted([each async for each in mk.get_batch(final.batch).results()]), operation
        assert await has_stats(scans, acknowledged_total=len(pages)), operation

    assert {"queue.batch.open", "queue.enq_batch", "queue.batch.close", "queue.ack"} <= {*crashed_at}
    assert len(pages) == crashed_at.count("queue.enq_batch")


async def test_job_whose_batch_was_cancelled_is_not_retried(other, key):
    uploads = other.queue(key)

    @uploads.worker
    async def split(pages: int) -> None:
        async with other.batch() as batch:
            await other.get_batch(batch.name).cancel()
            await batch.send_many(other.queue(f"{key}-scans"), range(pages))

    job = await uploads.submit(2)
    async with concurrently(other.run()):
        with pytest.raises(mufakat.JobFailed, match="was cancelled"):
            await job.result(timeout=WITHIN_SECONDS)

    assert ("dead", 1) == ((status := await job.status()).state, status.attempts)


async def test_batch_stays_open_for_the_retry_of_a_requeued_job(other, key):
    await other.queue(key).send(1)

    with pytest.raises(Crash):
        async with await other.queue(key).take() as message, other.batch() as batch:
            await message.nack(0)
            raise Crash

    assert "open" == (await batch.status()).state


@pytest.mark.parametrize("has_failed", [True, False])
async def test_task_that_outlives_an_attempt_shares_the_batch_of_the_retry(other, key, has_failed):
    """A task that outlives a successful job is on its own."""
    uploads, scans, merges = (other.queue(f"{key}-{each}") for each in ("uploads", "scans", "merges"))
    job, late = await uploads.submit(1), []

    async def fan_out(*, is_late):
        if is_late:
            await job.result()
        async with other.batch(then=merges.draft(0)) as batch:
            await batch.send(scans, "page")
        return batch.name

    @uploads.worker
    async def split(_: int) -> str:
        if not late:
            late.append(asyncio.create_task(fan_out(is_late=True)))
            if has_failed:
                raise Crash
        return await fan_out(is_late=False)

    async with concurrently(other.run()):
        names = {await job.result(timeout=WITHIN_SECONDS), await late[0]}

    batches = 1 if has_failed else 2
    assert (batches,) * 3 == (len(names), (await scans.stats())["ready"], (await merges.stats())["waiting"])


async def test_job_of_another_cluster_must_name_its_batch(other, node, nowhere, key):
    """Two clusters give the same ids to different jobs."""
    await other.queue(key).send(1)

    async with await other.queue(key).take(), mufakat.connect(nowhere) as far, mufakat.connect(node) as near:
        with pytest.raises(RuntimeError, match="another cluster"):
            far.batch()
        far.batch(name=key)
        near.batch()


@pytest.mark.skipif(sys.platform == "win32", reason="Windows cannot fork")
@pytest.mark.filterwarnings("ignore:.*fork:DeprecationWarning")
def test_forked_child_neither_loses_a_member_nor_ends_the_batch(node, key):
    child = None
    with mufakat.sync.connect(node) as mk:
        try:
            with mk.batch() as batch:
                if not (child := os.fork()):
                    batch.send(mk.queue(key), "child")
                    os._exit(1)
                assert 0 == os.waitpid(child, 0)[1]
                batch.send(mk.queue(key), "parent")
        finally:
            if child == 0:
                os._exit("forked child" not in str(sys.exception()))

        assert ("running", 1) == ((status := batch.status()).state, status.members)
