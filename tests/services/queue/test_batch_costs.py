"""Tests that the cost of a member does not depend on the size of its batch."""

import pytest

from mufakat_server.services.queue.replicated.batches.commands import Final, OpenBatch
from mufakat_server.services.queue.replicated.inspection import batches
from mufakat_server.services.queue.replicated.model.commands import Ack, Dequeue, Enqueue, EnqueueBatch
from mufakat_server.services.queue.replicated.model.jobs import Returned, Tracking
from tests.helpers import count_instructions
from tests.services.queue.driver import Driver


def costs(size: int) -> dict[str, int]:
    driver = Driver()
    driver(OpenBatch("parent"))
    driver(OpenBatch("pages", (Final("merges", b"1", "succeeded"),), "parent"))
    for start in range(0, size, 1_000):
        tracking = tuple(Tracking(60_000, False, "pages", str(key)) for key in range(start, start + 1_000))
        driver(EnqueueBatch((("scans", b"1", 0, 0, 0),) * 1_000, tracking=tracking))
    member = Enqueue("scans", b"1", tracking=Tracking(60_000, False, "pages", "last"))
    message_id = int(driver(Dequeue("scans"))["messages"][0]["msg_id"])
    store = driver.machine.store

    def read() -> None:
        batch = store.batches.named("pages")
        assert batches.summary_of(store.batches, batch, driver.time_ms).counts == batches.BatchCounts(
            size + 1, size, 1, 0
        )
        batches.finals_of(store, batch)

    return {
        "add": count_instructions(lambda: driver(member)),
        "add again": count_instructions(lambda: driver(member)),
        "end": count_instructions(lambda: driver(Ack(message_id, returned=Returned(b"1")))),
        "read": count_instructions(read),
    }


def test_a_member_and_a_status_cost_the_same_in_a_small_and_a_large_batch():
    # The first run creates the shapes of the details.
    costs(1_000)

    assert costs(30_000) == pytest.approx(costs(1_000), rel=0.05)
