"""Tests that `ack_many`, `delete_many` and `watch` pay per batch, and have the effect of single calls."""

import asyncio
import threading
from collections import Counter
from contextlib import closing, suppress
from itertools import islice
from unittest.mock import Mock

import pytest

import mufakat
import mufakat.sync
from mufakat._sync.calls import BlockingCalls
from mufakat.caches import WATCHED_MAX
from mufakat_server.services.cache.replicated.tables.key_tags import key_tag
from tests.helpers import WITHIN_SECONDS, eventually
from tests.library.scripted import STALE, concurrently, given, scripted

TWO = {"messages": [given(message="1"), given(message="2")]}
BOTH_DONE = {"results": [{"ok": True}] * 2}
#: The delay is longer than the timeout of a call, so the call fails at once.
FULL = (429, {"reason": "quota", "detail": "The node is busy.", "retry_after_s": 60})


@pytest.fixture
def blocking(node):
    with mufakat.sync.connect(node) as client:
        yield client


def count_crossings(client: mufakat.sync.Client) -> Mock:
    client._portal.begin = Mock(wraps=client._portal.begin)
    return client._portal.begin


# ack_many


@pytest.mark.parametrize(("count", "requests"), [(0, 0), (7, 1), (1001, 2)])
def test_ack_many_needs_one_request_per_batch_and_one_crossing(blocking, key, sent, count, requests):
    queues = [blocking.queue(f"{key}:{number}") for number in range(2)]
    for number, queue in enumerate(queues):
        queue.send_many(range(number, count, 2))
    messages = [each for queue in queues for each in queue.take_many(1000)]
    crossings = count_crossings(blocking)

    assert [True] * count == queues[0].ack_many(iter(messages))

    assert (requests, 1) == (Counter(operation for operation, _ in sent)["queue.ack"], crossings.call_count)
    assert count == sum(queue.stats()["acknowledged_total"] for queue in queues)


async def test_ack_many_returns_what_ack_would_return(mk, other, key):
    queue = mk.queue(key)
    await queue.send_many(range(5))
    good, acked, nacked, stale, cancelled = await queue.take_many(5)
    await acked.ack()
    await nacked.nack(600)
    await other.ask("queue.nack", {**stale._named, "delay": 600})
    await queue.cancel(cancelled.id)
    await cancelled.renew()
    messages = [good, acked, nacked, stale, cancelled, good]

    results = await queue.ack_many(messages)

    assert [True, True, False, False, False, True] == results == [await each.ack() for each in messages]
    assert all(each.has_ended and not each.is_held for each in messages)
    await mk.background.wait(WITHIN_SECONDS)
    stats = await queue.stats()
    assert (2, 2, 0) == (stats["acknowledged_total"], stats["delayed"], stats["in_flight"])


async def test_ack_many_checks_all_messages_before_it_ends_one(mk, other, key):
    await mk.queue(key).send_many([1, 2])
    own, foreign = await mk.queue(key).take(), await other.queue(key).take()

    with pytest.raises(ValueError, match="another client"):
        await mk.queue(key).ack_many([own, foreign])
    with pytest.raises(TypeError, match="contains a str"):
        await mk.queue(key).ack_many([own, own.id])

    assert not own.has_ended


@pytest.mark.parametrize("is_cancelled", [False, True])
async def test_unanswered_ack_many_is_repeated_until_a_nack_replaces_it(is_cancelled, monkeypatch):
    monkeypatch.setattr("mufakat._consuming.message.BATCH_MAX", 1)

    def respond(asked):
        return FULL if "messages" in asked.body and not is_cancelled else None

    async with scripted(queue_deq=TWO, queue_ack=respond) as (client, node):
        first, second = messages = await client.queue("q").take_many(2)
        async with concurrently(client.queue("q").ack_many(messages)) as acking:
            await node.wait_asked("queue.ack")
            if not is_cancelled:
                with pytest.raises(mufakat.Overloaded):
                    await acking
        await node.wait_asked("queue.ack", 3)

        assert await second.nack(600)
        await node.of("queue.ack")[1].answer()
        await eventually(first._settling.retrying.done)

    assert [None, "1", "2"] == node.values_of("queue.ack", "msg_id")
    assert ["2"] == node.values_of("queue.nack", "msg_id")


async def test_ack_many_replaces_an_unanswered_nack():
    async with scripted(queue_deq=TWO, queue_nack=FULL, queue_ack=BOTH_DONE) as (client, _):
        messages = await client.queue("q").take_many(2)
        with suppress(mufakat.Overloaded):
            await messages[0].nack()

        assert [True, True] == await client.queue("q").ack_many(messages)


async def test_refused_ack_many_is_not_reported_as_done():
    refused = (403, {**STALE, "reason": "forbidden", "detail": "The token is not allowed."})
    async with scripted(queue_deq=TWO, queue_ack=refused) as (client, node):
        messages = await client.queue("q").take_many(2)
        with pytest.raises(mufakat.Refused):
            await client.queue("q").ack_many(messages)

        assert [False, False] == [await each.ack() for each in messages]
    assert 1 == len(node.of("queue.ack"))


# delete_many


@pytest.mark.parametrize(("count", "length", "requests"), [(0, 1, 0), (7, 1, 1), (1001, 1, 2), (1000, 900, 2)])
def test_delete_many_needs_one_request_per_batch(blocking, key, monkeypatch, count, length, requests):
    cache, keys = blocking.cache(prefix=f"{key}:"), [str(number).zfill(length) for number in range(count)]
    cache.put_many(dict.fromkeys([*keys, "kept"], 1))
    asked, ask = [], BlockingCalls.ask
    monkeypatch.setattr(BlockingCalls, "ask", lambda *given, **more: asked.append(given[1]) or ask(*given, **more))

    cache.delete_many(each for each in keys * 2)

    assert ["cache.commit"] * requests == asked
    assert (1, {}) == (cache.get("kept"), cache.get_many(keys[:300] + keys[-300:]))


async def test_delete_many_ends_a_running_fill_and_invalidates_key_tags(mk, key):
    cache = mk.cache(prefix=f"{key}:")
    await cache.put("profile", 1, tags=[key_tag(f"{key}:user")])

    async def load(_: str) -> str:
        await cache.delete_many(["filled", "user", "absent"])
        return "stale"

    assert "stale" == await cache.get_or_set("filled", load)
    assert {} == await cache.get_many(["filled", "profile"])


# watch


@pytest.mark.parametrize("count", [20, 700])
def test_blocking_watch_crosses_threads_once_for_all_buffered_changes(blocking, key, monkeypatch, count):
    cache, keys = blocking.cache(prefix=f"{key}:"), [f"{number:04}" for number in range(count)]
    events, on_event = threading.Semaphore(0), mufakat._connection.link.Events.on_event
    with closing(cache.watch()) as changes:
        assert "gap" == next(changes).cause
        monkeypatch.setattr(mufakat._connection.link.Events, "on_event", lambda *a: (on_event(*a), events.release()))
        cache.put_many(dict.fromkeys(keys, 1))
        assert all(events.acquire(timeout=WITHIN_SECONDS) for _ in keys)
        crossings = count_crossings(blocking)

        assert keys == [each.key for each in islice(changes, count)]
        assert 1 == crossings.call_count


async def test_watch_renews_its_credit(mk, key):
    cache, keys = mk.cache(prefix=f"{key}:"), [f"{number:04}" for number in range(WATCHED_MAX * 2 // 3)]
    changes = cache.watch()
    await anext(changes)

    async with asyncio.timeout(WITHIN_SECONDS):
        for _ in range(4):
            await cache.put_many(dict.fromkeys(keys, 1))
            assert keys == [(await anext(changes)).key for _ in keys]
    await changes.aclose()
