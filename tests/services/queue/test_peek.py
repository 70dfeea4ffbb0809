"""Tests the pagination and cost of `peek`. The cost must depend on the page size and not on the queue size."""

import random

import pytest

from mufakat_server.common.sorted_set import SortedSet
from mufakat_server.services.queue.replicated import queries
from mufakat_server.services.queue.replicated.commands import Configure, Dequeue, Enqueue, Nack
from tests.services.queue.driver import Driver
from tests.services.queue.reference_model import ReferenceQueues
from tests.services.queue.test_machine_random import QUEUES, note_deliveries, random_command
from tests.services.tiers import seeds

COUNT = 3_000


def all_pages(driver: Driver, state: str, limit: int, contains: str = "", queue: str = "q") -> list[int]:
    """Follows the cursor through all pages and returns the message ids."""
    ids: list[int] = []
    after = None
    while True:
        page = queries.peek(driver.machine.store, queue, state, limit, driver.time_ms, after, contains, wall_ms=0)
        ids += [int(message["msg_id"]) for message in page["messages"]]
        assert len(ids) <= len(driver.machine.store.messages), "the pagination does not end"
        if page["next"] is None:
            return ids
        after = queries.parse_cursor(page["next"], state)
        assert after is not None


@seeds(2, nightly=4)
def test_pages_show_every_message_once_and_in_order(seed):
    """Compares with the reference model, covering priorities, redeliveries, ended delays and expired messages."""
    rng = random.Random(seed)
    real, twin = Driver(), ReferenceQueues()
    delivered: list[tuple[int, str]] = []
    for number in range(600):
        real.advance(rng.choice((0, 1, 200)))
        twin.advance(real.time_ms)
        command = random_command(rng, delivered, twin.next_id)
        answer = real(command)
        note_deliveries(answer, delivered)
        twin.apply(real.time_ms, command)

        for state in queries.STATES if number % 20 == 0 else ():
            for limit in (1, 7):
                shown = all_pages(real, state, limit, queue=QUEUES[0])
                assert shown == twin.shown(real.time_ms, QUEUES[0], state)


def test_cursor_stays_valid_after_its_message_is_delivered(queue):
    for _ in range(6):
        queue(Enqueue("q", b"1"))
    page = queries.peek(queue.machine.store, "q", "ready", 2, queue.time_ms, wall_ms=0)
    queue(Dequeue("q", 3))

    after = queries.parse_cursor(page["next"], "ready")
    rest = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, after, wall_ms=0)

    assert [message["msg_id"] for message in rest["messages"]] == ["4", "5", "6"]


@pytest.mark.parametrize(
    ("payload", "text", "found"),
    [
        ('{"name":"Zürich"}'.encode(), "Zürich", True),
        (b'{"name":"Z\\u00fcrich"}', "Zürich", True),
        (b'{"name":"Z\\u00FCrich"}', "Zürich", True),
        ('{"name":"ZÜRICH"}'.encode(), "Zürich", False),
        (b'{"id":7,"said":"\\"yes\\""}', '"id":7', True),
        (b'{"id":7,"said":"\\"yes\\""}', '"yes"', True),
    ],
)
def test_search_finds_text_regardless_of_json_escapes(queue, payload, text, found):
    queue(Enqueue("q", payload))

    assert all_pages(queue, "ready", 10, text) == [1] * found


class CountedId(int):
    """An id that counts how often it is compared."""

    compared = 0

    def __lt__(self, other: int) -> bool:
        CountedId.compared += 1
        return int(self) < int(other)


@pytest.mark.parametrize("state", ["ready", "delayed", "dead"])
def test_first_page_is_found_without_sorting_all_messages(queue, state):
    """Uses 3,000 requeued, delayed or dead messages."""
    for _ in range(COUNT):
        queue(Enqueue("q", b"1", delay_ms=60_000 if state == "delayed" else 0))
    queue(Configure("q", max_deliveries=1 if state == "dead" else 0))
    for _ in range(0, 0 if state == "delayed" else COUNT, 1_000):
        for message in queue(Dequeue("q", 1_000))["messages"]:
            queue(Nack(int(message["msg_id"]), message["receipt"], delay_ms=0 if state == "dead" else 1))
    queue.advance(10)
    queue.advance(10)
    held = queue.machine.store.queues["q"]
    for lane in held.lanes:
        lane.returned = type(lane.returned)([CountedId(id) for id in lane.returned])
    held.dead = type(held.dead)([CountedId(id) for id in held.dead])
    held.delayed = type(held.delayed)([CountedId(id) for id in held.delayed])
    CountedId.compared = 0

    shown = queries.peek(queue.machine.store, "q", state, 10, queue.time_ms, wall_ms=0)["messages"]

    assert [message["msg_id"] for message in shown] == [str(number) for number in range(1, 11)]
    assert CountedId.compared < 200


def test_peek_scans_a_bounded_number_of_ids_and_bytes(queue, monkeypatch):
    """Removed and non-matching messages count against the bounds. At a bound, `peek` returns a cursor."""
    for number in range(10):
        queue(Enqueue("q", b'"%d%s"' % (number, b"." * 47)))
    queue.machine.store.queues["q"].lanes[0].returned = SortedSet(range(1_000, 1_008))

    monkeypatch.setattr(queries, "SCANNED_MAX", 5)
    of_ids = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, wall_ms=0)
    monkeypatch.setattr(queries, "SCANNED_MAX", 1_000)
    monkeypatch.setattr(queries, "DELIVERY_BYTES_MAX", 100)
    of_bytes = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, None, "9.", wall_ms=0)

    assert (of_ids["messages"], of_ids["next"]) == ([], "0.1.1004")
    assert (of_bytes["messages"], of_bytes["next"]) == ([], "0.0.2")
    assert all_pages(queue, "ready", 10, "9.") == [10]
