"""Tests the thread that extends messages while `async def` jobs block the event loop."""

import time

import pytest

import mufakat.sync
from mufakat._working import loop_watch
from mufakat.messages import Consumer, Source
from tests.helpers import eventually
from tests.library.queue_tools import due_in_s
from tests.library.scripted import STALE, concurrently, scripted

pytestmark = pytest.mark.long


def wait_blocking(condition):
    """Blocks the event loop, like a call of `requests.get`."""
    until = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < until
        time.sleep(0.01)


@pytest.fixture
def observed(node, key):
    """The queue of the test, through a client that does not depend on the blocked loop."""
    with mufakat.sync.connect(node) as client:
        yield client, client.queue(key)


async def test_messages_are_extended_while_jobs_block_one_after_another(other, key, observed, monkeypatch, caplog):
    """Each job blocks until the thread has extended all messages once more. The second is still in the socket."""
    client, queue = observed
    extend, extensions, timeouts = loop_watch.LoopWatch._extend, [], []

    async def counted(*arguments):
        extensions.append(await extend(*arguments))

    monkeypatch.setattr(loop_watch.LoopWatch, "_extend", counted)
    monkeypatch.setattr(loop_watch, "EXTENDED_SHARE", 0)

    @other.queue(key, visibility=600).worker
    async def download(number):
        if number == 1:
            queue.send(2)
            wait_blocking(lambda: queue.stats()["in_flight"] == 2)
            monkeypatch.setattr(loop_watch, "BLOCKED_SHARE", 0.3 / 600)
        wait_blocking(lambda: len(extensions) >= number)
        messages = client.ask("queue.peek", {"queue": key, "state": "in_flight"}, changes=False)["messages"]
        timeouts.append(messages[-1]["running_s"] + messages[-1]["due_in_s"])

    queue.send(1)
    async with concurrently(other.run()):
        await eventually(lambda: queue.stats()["acknowledged_total"] == 2)

    assert 600 < timeouts[0] < timeouts[1]
    (warning,) = [each for each in caplog.messages if "blocks the event loop" in each]
    assert warning.startswith("download blocks the event loop at ") and "mufakat.to_thread" in warning


async def test_message_of_a_call_that_hangs_goes_to_another_worker(other, key, observed):
    _, queue = observed
    taken = []

    @other.queue(key, visibility=0.3).worker(concurrency=1)
    async def hang(_):
        taken.append(queue.take(wait=20))

    queue.send(1)
    async with concurrently(other.run()):
        await eventually(lambda: taken)

    assert taken[0].delivery == 2


async def test_message_that_timed_out_while_the_loop_was_blocked_is_not_started(monkeypatch, caplog):
    monkeypatch.setattr(loop_watch, "NOTICED_SECONDS", 0.1)
    monkeypatch.setattr(loop_watch, "CAUTIOUS_SECONDS", 60)
    started = []

    async with scripted(queue_extend=lambda asked: STALE if asked.body["msg_id"] == "2" else {}) as (client, node):

        @client.queue("q", visibility=3_600).worker
        async def work(payload):
            started.append(payload)
            wait_blocking(lambda: caplog.messages)

        async with concurrently(client.run()):
            await node.deliver("blocks", "timed out", "still ours")
            await node.wait_asked("queue.ack", 2)

    assert started == ["blocks", "still ours"]


async def test_unread_messages_of_a_set_are_found_without_a_request_for_each_queue():
    def listed(asked):
        rows = [("c:1", 2), ("other", 1)] if "after" not in asked.body else [("n:7", 1), ("c:2", 0)]
        return {"queues": [{"queue": name, "in_flight": count} for name, count in rows], "next": "more"}

    def peeked(asked):
        consumers = {asked.body["queue"]: client.name, "foreign": "another worker"}
        rows = [{"msg_id": id, "receipt": f"of {id}", "consumer": name} for id, name in consumers.items()]
        return {"messages": rows, "next": None}

    async with scripted(queue_list=listed, queue_peek=peeked) as (client, node):
        watch = loop_watch.LoopWatch(client)
        watch.follow(Consumer(client, Source(prefix="c:"), 7, 1))
        watch.follow(Consumer(client, Source(tuple(f"n:{number}" for number in range(5_000))), None, 1))

        await watch._extend([], client.calls)

    assert sorted(node.values_of("queue.peek", "queue")) == ["c:1", "n:7"]
    assert {each.body["msg_id"]: each.body.get("visibility") for each in node.of("queue.extend")} == {
        "c:1": 7,
        "n:7": None,
    }
    assert sorted(node.values_of("queue.extend", "receipt")) == ["of c:1", "of n:7"]


async def test_unread_message_is_extended_with_the_receipt_of_its_delivery(other, key):
    await other.queue(key).send(1)
    await other.ask("queue.deq", {"queue": key, "consumer": other.name, "visibility": 60})

    await loop_watch.LoopWatch(other)._extend_unread(key, 600, set(), other.calls)

    assert await due_in_s(other.queue(key), "in_flight") > 500
