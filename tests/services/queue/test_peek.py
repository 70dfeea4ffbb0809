"""Tests the cursor, search and cost of `peek`. `test_machine_random` covers the content and order of its pages."""

import pytest

from mufakat_server.common.structures.sorted_set import SortedSet
from mufakat_server.services.queue.replicated.inspection import queries
from mufakat_server.services.queue.replicated.model.commands import Configure, Dequeue, Enqueue, Nack

COUNT = 3_000


def test_cursor_stays_valid_after_its_message_is_delivered(queue):
    for _ in range(6):
        queue(Enqueue("q", b"1"))
    page = queries.peek(queue.machine.store, "q", "ready", 2, queue.time_ms, wall_ms=0)
    queue(Dequeue("q", 3))

    after = queries.parse_cursor(page.next, "ready")
    rest = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, after, wall_ms=0)

    assert [message.msg_id for message in rest.messages] == ["4", "5", "6"]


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

    assert queue.all_pages("ready", 10, text) == [1] * found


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
    for lane in held.lanes.by_priority:
        lane.returned = type(lane.returned)([CountedId(id) for id in lane.returned])
    held.dead = type(held.dead)([CountedId(id) for id in held.dead])
    held.delayed = type(held.delayed)([CountedId(id) for id in held.delayed])
    CountedId.compared = 0

    shown = queries.peek(queue.machine.store, "q", state, 10, queue.time_ms, wall_ms=0).messages

    assert [message.msg_id for message in shown] == [str(number) for number in range(1, 11)]
    assert CountedId.compared < 200


def test_peek_scans_a_bounded_number_of_ids_and_bytes(queue, monkeypatch):
    """Removed and non-matching messages count against the bounds. At a bound, `peek` returns a cursor."""
    for number in range(10):
        queue(Enqueue("q", b'"%d%s"' % (number, b"." * 47)))
    queue.machine.store.queues["q"].lanes.of(0).returned = SortedSet(range(1_000, 1_008))

    monkeypatch.setattr(queries, "SCANNED_MAX", 5)
    of_ids = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, wall_ms=0)
    monkeypatch.setattr(queries, "SCANNED_MAX", 1_000)
    monkeypatch.setattr(queries, "DELIVERY_BYTES_MAX", 100)
    of_bytes = queries.peek(queue.machine.store, "q", "ready", 10, queue.time_ms, None, "9.", wall_ms=0)

    assert (of_ids.messages, of_ids.next) == ([], "0.1.1004")
    assert (of_bytes.messages, of_bytes.next) == ([], "0.0.2")
    assert queue.all_pages("ready", 10, "9.") == [10]
