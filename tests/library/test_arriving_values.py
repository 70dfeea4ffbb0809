"""Sends generated values through each path. A value arrives equal or as its JSON form, or the sender refuses it."""

import asyncio
import json
from collections.abc import Callable
from contextlib import aclosing, suppress
from inspect import isawaitable
from random import Random
from typing import Any

import pytest
from celery import Celery
from kombu import Queue
from kombu.exceptions import EncodeError
from kombu.utils import json as kombu_json
from pydantic_core import to_jsonable_python
from taskiq import TaskiqMessage, TaskiqResult

import mufakat
import mufakat.celery
import mufakat.sync
from mufakat._values.encoding import encode
from mufakat._values.forms import as_stored, from_stored
from mufakat.taskiq import MufakatBroker, MufakatResultBackend
from tests.helpers import WITHIN_SECONDS
from tests.library.brokers import url_of
from tests.library.generated_values import Case, cases_of, invalid_cases, worker_of
from tests.library.scripted import concurrently

pytestmark = pytest.mark.long

CASES = 60
SEEDS = [1, *(pytest.param(seed, marks=pytest.mark.nightly) for seed in range(2, 7))]


@pytest.fixture(params=SEEDS)
def cases(request) -> list[Case]:
    found = cases_of(request.param, CASES)
    assert all(any(getattr(each, name) for each in found) for name in ("is_bytes", "is_invalid", "is_refused"))
    return found


@pytest.fixture(params=["async", "sync"])
async def client(request, node):
    if request.param == "async":
        async with mufakat.connect(node) as made:
            yield made
    else:
        with mufakat.sync.connect(node) as made:
            yield made


async def done(result: Any) -> Any:
    """Lets one test use both clients."""
    return await result if isawaitable(result) else result


async def is_sent(case: Case, send: Callable[[Any], Any]) -> bool:
    if not case.is_refused:
        await done(send(case.value))
        return True
    with pytest.raises((TypeError, ValueError)):
        await done(send(case.value))
    return False


def check_same(expected: Any, actual: Any) -> None:
    """The text also compares the types at each depth, such as 1, 1.0 and True."""
    assert repr(expected) == repr(actual)


@pytest.mark.parametrize("seed", SEEDS)
def test_conversion_alone(seed):
    """Without a node, many more cases fit in a second."""
    for case in (*invalid_cases(), *cases_of(seed, 10 * CASES)):
        if case.is_refused:
            with pytest.raises((TypeError, ValueError)):
                encode(as_stored(case.value))
            continue
        form = json.loads(encode(as_stored(case.value)))
        assert case.value == from_stored(form, case.type)
        check_same(case.untyped, from_stored(form))


@pytest.mark.parametrize("neighbour", ["'Name' | None", "int('a')", "1 / 0"])
def test_worker_beside_an_annotation_that_raises_has_its_type_or_is_refused(neighbour, cases, nowhere):
    random = Random(neighbour)
    with mufakat.sync.connect(nowhere) as client:
        for number, case in enumerate(cases):
            try:
                worker = client.queue(str(number)).worker(worker_of(random, case.type, print, neighbour))
            except TypeError as error:
                assert "cannot be read" in str(error)
            else:
                assert (case.type or type(None)) == worker._handler.type


async def test_cache(client, cases, key):
    cache = client.cache(prefix=key)
    writers = {
        "put": lambda value: cache.put("a", value),
        "put_many": lambda value: cache.put_many({"a": value}),
        "commit": lambda value: cache.commit({"a": value}),
    }
    for case in cases:
        for write in writers.values():
            await done(cache.delete("a"))
            if not await is_sent(case, write):
                assert {} == await done(cache.get_many(["a"]))
                continue
            check_same({"a": case.untyped}, await done(cache.get_many(["a"])))
        if not case.is_refused:
            check_same(case.untyped, await done(cache.get("a")))
            check_same(case.untyped, (await done(cache.get_versioned("a"))).value)
            assert case.value == await done(cache.get("a", type=case.type))


async def test_queue(client, cases, key):
    queue = client.queue(key)
    for case in cases:
        await is_sent(case, lambda value: queue.send_many([value]))
        if not await is_sent(case, lambda value: queue.schedule(key, every=86_400, payload=value)):
            await is_sent(case, queue.send)
            assert await done(queue.take()) is None
            continue
        check_same([case.untyped], [each.payload for each in await done(queue.schedules())])
        first = await done(queue.take(wait=5))
        check_same(case.untyped, first.payload)
        await done(first.ack(then=[queue.draft(case.value)]))
        second = await done(queue.take(type=case.type, wait=5))
        assert case.value == second.payload
        await done(second.reject())
        check_same([case.untyped], [each.payload for each in await done(queue.dead.list())])
        await done(queue.purge())
    await done(queue.unschedule(key))


async def test_typed_queue(client, cases, key):
    # A typed queue is stricter than a reader: a subclass or a `bytearray` may be refused.
    arrived = 0
    for case in (each for each in cases if not each.is_refused):
        queue = client.queue(key, type=case.type)
        try:
            await done(queue.send(case.value))
        except TypeError:
            continue
        message = await done(queue.take(wait=5))
        await done(message.ack())
        assert case.value == message.payload
        arrived += 1
    assert CASES / 3 < arrived


async def test_annotated_workers(client, cases, key, node):
    loop, arrived, expected = asyncio.get_running_loop(), asyncio.Queue(), {}
    random = Random(1)
    for number, case in enumerate(cases):

        def note(payload, number=number):
            loop.call_soon_threadsafe(arrived.put_nowait, (number, payload))

        queue = client.queue(f"{key}:{number}")
        if await is_sent(case, queue.send):
            queue.worker(worker_of(random, case.type, note))
            expected[number] = case.value

    running = (
        client.run() if isinstance(client, mufakat.Client) else asyncio.wrap_future(client.begin(mufakat.Client.run))
    )
    async with concurrently(done(running)), asyncio.timeout(WITHIN_SECONDS):
        assert expected == dict([await arrived.get() for _ in expected])


def test_celery(cases, key, node):
    """Celery has its own JSON. The arguments and headers that it can encode arrive as they would through Redis."""
    with Celery(broker=url_of(node), set_as_current=False) as app, app.connection() as connection:
        queue = Queue(key)(connection.default_channel)
        queue.declare()
        for case in cases:
            options = {"args": [case.value], "headers": {"extra": case.value}, "queue": key, "ignore_result": True}
            try:
                expected = kombu_json.loads(kombu_json.dumps(case.value))
            except TypeError:
                with pytest.raises((EncodeError, TypeError)):
                    app.send_task("job", **options)
                assert queue.get() is None
                continue
            app.send_task("job", **options)

            message = queue.get(accept={"application/json"})
            message.ack()
            check_same([expected], message.payload[0])
            check_same(expected, message.headers["extra"])


async def test_taskiq_arguments(cases, key, node):
    """taskiq encodes the arguments itself, and its bytes arrive unchanged."""
    broker, sent = MufakatBroker(node, queue_name=key), []
    try:
        for case in cases:
            task = TaskiqMessage(task_id="1", task_name="job", labels={}, args=[case.value], kwargs={})
            with suppress(TypeError, ValueError):
                sent.append(broker.formatter.dumps(task))
        assert CASES / 3 < len(sent)
        async with aclosing(broker.listen()) as tasks, asyncio.timeout(WITHIN_SECONDS):
            for each in sent:
                await broker.kick(each)
                arrived = await anext(tasks)
                await arrived.ack()
                assert each.message == arrived.data
    finally:
        await broker.shutdown()


async def test_taskiq_results(cases, key, node):
    backend = MufakatResultBackend(node)
    try:
        for case in cases:
            await backend.set_result(key, TaskiqResult(is_err=False, return_value=case.value, execution_time=1))

            result = await backend.get_result(key)
            if case.is_bytes:
                check_same(case.untyped, result.return_value)
            elif result.is_err:
                if not case.is_refused:
                    with pytest.raises(ValueError):
                        to_jsonable_python(case.value)
            else:
                assert not case.has_bytes
                check_same(
                    json.loads(json.dumps(to_jsonable_python(case.value), allow_nan=False)), result.return_value
                )
    finally:
        await backend.shutdown()


async def test_taskiq_error_with_a_file_name_that_is_not_utf8_is_stored(key, node):
    backend, error = MufakatResultBackend(node), OSError("cannot read a\udcff")
    try:
        await backend.set_result(key, TaskiqResult(is_err=True, return_value=None, error=error, execution_time=1))

        assert "OSError: cannot read a\\udcff" == str((await backend.get_result(key)).error)
    finally:
        await backend.shutdown()


def test_command_line(cases, key, node, cli):
    with mufakat.sync.connect(node) as client:
        cache, queue = client.cache(), client.queue(key)
        for case in (each for each in cases[: CASES // 2] if not each.is_refused):
            raw, value = ["--raw"] * case.is_bytes, case.untyped
            given = value if case.is_bytes else json.dumps(value)
            cli("cache", "put", *raw, key, "-", stdin=given)
            for _ in range(2):
                cli("queue", "send", *raw, key, "-", stdin=given)

            check_same(value, cache.get(key))
            with queue.take(wait=5) as message:
                check_same(value, message.payload)
            for words in (("cache", "get", key), ("queue", "receive", "--ack", key)):
                printed = cli(*words, *raw).stdout_bytes
                if case.is_bytes:
                    assert value == printed
                elif isinstance(value, str):
                    assert f"{value}\n" == printed.decode()
                else:
                    check_same(value, json.loads(printed))
