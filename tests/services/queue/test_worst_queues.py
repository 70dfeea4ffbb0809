"""Tests the metrics that name the worst of the queues without a label."""

from unittest.mock import Mock

import pytest

from mufakat_server.common.telemetry.metrics import Metrics
from mufakat_server.services.queue.local.reporting import worst_queues
from mufakat_server.services.queue.local.reporting.metrics import OTHER_QUEUES, QUEUE_LABELS_MAX, unlabelled
from mufakat_server.services.queue.local.reporting.worst_queues import (
    DEAD_LETTER_NEW_MS,
    NOTABLE_MESSAGES,
    SLICE_SIZE,
    WORST_QUEUES_MAX,
    WorstQueues,
)
from mufakat_server.services.queue.replicated.model.commands import Configure, Delete, Dequeue, Enqueue, Pop
from tests.helpers import count_instructions
from tests.services.queue.driver import Driver

MINUTE = 60_000
CROWD = [f"crowd {number}" for number in range(3 * WORST_QUEUES_MAX)]


class Scraper:
    """Scans all queues of a driver, as one node does with its unlabelled queues."""

    def __init__(self, queue: Driver) -> None:
        self._queue = queue
        self.worst = WorstQueues(Metrics())
        #: The queues that count as labelled instead.
        self.labelled: list[str] = []

    async def __call__(self, metric: str) -> dict[str, float]:
        store = self._queue.machine.store
        others = [queue for queue in store.queues.values() if queue.name not in self.labelled]
        await self.worst.scan(store, others, self._queue.time_ms, [store.queues[name] for name in self.labelled])
        samples = self.worst.samples()
        wanted = f"mufakat_worst_queue_{metric}"
        return {"/".join(labels): value for family, labels, value in samples if family.name == wanted}


@pytest.fixture
def scrape(queue, monkeypatch):
    monkeypatch.setattr(worst_queues, "SLICE_SIZE", 7)
    return Scraper(queue)


def send(queue: Driver, name: str, count: int = 1) -> None:
    for _ in range(count):
        queue(Enqueue(name, b"1"))


def fail(queue: Driver, name: str) -> None:
    """Creates a dead letter, which takes 30 seconds."""
    queue(Configure(name, max_deliveries=1))
    send(queue, name)
    queue(Dequeue(name))
    queue.advance(30_000)


def test_queue_named_other_is_ranked_even_among_the_first(queue):
    for name in (OTHER_QUEUES, *map(str, range(QUEUE_LABELS_MAX))):
        send(queue, name)

    assert [each.name for each in unlabelled(queue.machine.store)] == [OTHER_QUEUES, str(QUEUE_LABELS_MAX - 1)]


async def test_first_scan_lists_the_deepest_queues(queue, scrape):
    depths = {name: number * 7 % len(CROWD) + 1 for number, name in enumerate(CROWD)}
    for name, depth in depths.items():
        send(queue, name, depth)

    assert await scrape("depth") == {name: n for name, n in depths.items() if n > len(CROWD) - WORST_QUEUES_MAX}


async def test_each_scan_adds_only_the_worst_missing_queue(queue, scrape):
    for name in CROWD:
        send(queue, name)
    before = await scrape("depth")
    for number, name in enumerate(CROWD[-3:]):
        send(queue, name, NOTABLE_MESSAGES + number)

    for expected in ({CROWD[-1]}, {CROWD[-2]}, {CROWD[-3]}, set()):
        listed = await scrape("depth")
        assert (listed.keys() - before.keys(), len(listed)) == (expected, WORST_QUEUES_MAX)
        before = listed


async def test_healthy_queues_create_no_new_series(queue, scrape):
    seen = set()
    for begin in range(0, len(CROWD), WORST_QUEUES_MAX):
        for name in CROWD[begin : begin + WORST_QUEUES_MAX]:
            send(queue, name)
        seen |= (await scrape("depth")).keys()
        for name in CROWD:
            queue(Pop(name))

    assert seen == set(CROWD[:WORST_QUEUES_MAX])


async def test_deleted_queue_leaves_the_list(queue, scrape):
    send(queue, "gone")
    await scrape("depth")
    queue(Delete("gone", True))

    assert await scrape("depth") == {}


async def test_unread_queue_is_found_behind_older_and_deeper_queues_that_are_read_or_paused(queue, scrape):
    for name in (*CROWD, "paused", "working"):
        send(queue, name, 20)
    queue(Configure("paused", paused=True))
    queue(Dequeue("working", visibility_ms=120 * MINUTE))
    queue.advance(48 * MINUTE)
    send(queue, "forgotten", 2)
    queue(Pop("forgotten"))

    for _ in range(12):
        for name in CROWD:
            queue(Pop(name))
        unread = await scrape("unread_seconds")
        queue.advance(MINUTE)

    assert unread == {"forgotten": 660}
    assert scrape.worst.oldest_s == 59 * 60


async def test_limited_queue_is_found_behind_older_paused_queues_and_is_not_unread(queue, scrape):
    for name in CROWD:
        send(queue, name)
        queue(Configure(name, paused=True))
    queue.advance(MINUTE)
    queue(Configure("slow", per_second=1 / 3600))
    send(queue, "slow", 2)
    queue(Pop("slow"))
    assert "slow/per_second" not in await scrape("limited_seconds")
    queue.advance(MINUTE)

    assert await scrape("limited_seconds") == {"slow/per_second": 60}
    assert await scrape("unread_seconds") == {}

    queue(Configure("slow", per_second=0))
    assert "slow/per_second" not in await scrape("limited_seconds")


async def test_scan_looks_for_the_limit_of_few_queues(queue, monkeypatch):
    names = [*map(str, range(3 * SLICE_SIZE))]
    for name in names:
        queue(Configure(name, concurrency=1))
        queue(Enqueue(name, b"1"), after_ms=1)
        send(queue, name)
        queue(Dequeue(name, visibility_ms=10 * MINUTE))
    queue.advance(MINUTE)
    monkeypatch.setattr(worst_queues, "limit_of", asked := Mock(wraps=worst_queues.limit_of))

    assert [*await Scraper(queue)("limited_seconds")] == [f"{name}/concurrency" for name in names[:WORST_QUEUES_MAX]]
    assert asked.call_count == WORST_QUEUES_MAX


async def test_order_of_a_message_group_is_a_limit_only_in_a_queue_with_limits(queue, scrape):
    for name, concurrency in (("ordinary", 1), ("limited", 2)):
        queue(Configure(name, group_concurrency=5))
        queue(Configure(name, group_concurrency=concurrency))
        for _ in range(3):
            queue(Enqueue(name, b"1", group="a"))
            queue(Dequeue(name, visibility_ms=10 * MINUTE))
    queue.advance(MINUTE)

    assert await scrape("limited_seconds") == {"limited/group_concurrency": 60}


async def test_new_node_reports_only_the_unread_time_that_it_knows(queue, scrape):
    send(queue, "never read")
    send(queue, "just read", 2)
    queue(Pop("just read"), after_ms=20 * MINUTE)

    assert await scrape("unread_seconds") == {"never read": 1200}


async def test_only_dead_letters_since_the_first_scan_are_new_and_only_for_a_while(queue, scrape):
    for name in CROWD:
        fail(queue, name)
    assert await scrape("new_dead_letters") == {}

    for expected in (1, 2):
        fail(queue, "failing")
        assert await scrape("new_dead_letters") == {"failing": expected}
    queue.advance(DEAD_LETTER_NEW_MS)
    assert await scrape("new_dead_letters") == {"failing": 2}
    queue.advance(1)
    assert await scrape("new_dead_letters") == {"failing": 0}

    queue(Delete("failing", True))
    fail(queue, "failing")
    assert await scrape("new_dead_letters") == {"failing": 1}


async def test_old_dead_letters_are_not_new_when_their_queue_loses_its_label(queue, scrape):
    fail(queue, "failed")
    scrape.labelled = ["failed"]
    await scrape("new_dead_letters")

    scrape.labelled = []

    assert await scrape("new_dead_letters") == {}


async def test_labelled_queue_is_listed_only_for_the_dead_letters_from_before_its_label(queue, scrape):
    await scrape("new_dead_letters")
    fail(queue, "failing")
    scrape.labelled = ["failing"]
    for _ in range(2):
        assert await scrape("new_dead_letters") == {"failing": 1}
        queue.advance(MINUTE)

    fail(queue, "failing")

    assert await scrape("new_dead_letters") == {}


async def test_dead_letters_are_not_new_after_a_long_time_without_a_scan(queue, scrape):
    await scrape("new_dead_letters")
    fail(queue, "failed")
    queue.advance(DEAD_LETTER_NEW_MS)

    assert await scrape("new_dead_letters") == {}


@pytest.mark.long
def test_scan_can_pause_after_the_same_work_with_ten_times_the_queues(monkeypatch):
    class Pause:
        def __await__(self):
            yield

    async def pausing(items):
        for item in items:
            yield item
            await Pause()

    def longest_step(slices: int) -> int:
        queue = Driver()
        for number in range(slices * SLICE_SIZE):
            queue(Enqueue(str(number), b"1"), after_ms=1)
        store = queue.machine.store
        scan = WorstQueues(Metrics()).scan(store, list(store.queues.values()), queue.time_ms).__await__()
        return max(count_instructions(lambda: next(scan, None)) for _ in range(slices + 1))

    monkeypatch.setattr(worst_queues, "in_slices", pausing)

    assert longest_step(20) < 1.1 * longest_step(2)
