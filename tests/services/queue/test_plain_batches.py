"""Tests the shortcut that delivers a batch of messages without details, deadlines or limits."""

import random
from unittest.mock import Mock

import pytest

from mufakat_server.services.queue.replicated.indexes import fifo
from mufakat_server.services.queue.replicated.life_cycle import dequeuing
from mufakat_server.services.queue.replicated.model import commands
from tests.services.queue.driver import Driver
from tests.services.queue.random_commands import QUEUES, note_deliveries, random_command
from tests.tiers import seeds

#: `consumer`, `node` and `several` of a `Dequeue`.
CONSUMERS = (("", "", False), ("worker", "node1", False), ("worker", "node2", True))


def plain_or_random_command(rng: random.Random, delivered: list[tuple[int, str]], next_id: int):
    queue, kind = rng.choice(QUEUES), rng.random()
    if kind < 0.2:
        payloads = [b"1" * rng.randint(1, 20) for _ in range(rng.randint(1, 12))]
        return commands.EnqueueBatch(tuple((queue, each, rng.choice((0, 0, 0, 5)), 0, 0) for each in payloads))
    if kind < 0.4:
        return commands.Dequeue(queue, rng.choice((2, 5, 40)), rng.choice((0, 900)), False, *rng.choice(CONSUMERS))
    return random_command(rng, delivered, next_id)


@seeds(4, nightly=60)
def test_shortcut_has_the_same_effect_as_single_deliveries(seed, monkeypatch):
    monkeypatch.setattr(fifo, "CHUNK_IDS", 8)
    monkeypatch.setattr(dequeuing, "DELIVERY_BYTES_MAX", 100)
    rng, fast, slow = random.Random(seed), Driver(), Driver()
    slow.machine.store.dispatcher.take_plain = lambda *_: {}
    shortcut = fast.machine.store.deliver_plain = Mock(wraps=fast.machine.store.deliver_plain)
    delivered: list[tuple[int, str]] = []

    for step in range(400):
        command = plain_or_random_command(rng, delivered, fast.machine.store.next_id)
        pause_ms = rng.choice((0, 0, 0, 300))
        fast.advance(pause_ms)
        slow.advance(pause_ms)
        result = fast(command)
        note_deliveries(result, delivered)

        # `repr` also compares the order of the fields, which snapshots of stored results have.
        assert repr(slow(command)) == repr(result), (step, command)
        assert (slow.state(), slow.context.work) == (fast.state(), fast.context.work), (step, command)
    assert slow.events == fast.events
    assert shortcut.called


@pytest.mark.parametrize("count", [10, 1000])
def test_plain_batch_takes_one_step(count):
    driver = Driver()
    driver(commands.EnqueueBatch((("q", b"1", 0, 0, 0),) * count))
    store = driver.machine.store
    store.move, store.deliver_plain = Mock(wraps=store.move), Mock(wraps=store.deliver_plain)

    result = driver(commands.Dequeue("q", count))

    assert (count, 0, 1) == (len(result["messages"]), store.move.call_count, store.deliver_plain.call_count)
