"""Tests the default limits at the promised rate. The time is virtual, because few hosts are that fast."""

import pytest

from mufakat_server.services.base.replicated.versions import KNOWN
from mufakat_server.services.queue.replicated.model.commands import EnqueueBatch, Purge
from mufakat_server.services.queue.replicated.model.messages import READY
from tests.services.log import Log

BATCHES_PER_SECOND, BATCH = 300, 10
#: Gives all message ids the same number of digits, so that all stored responses have the same size.
SKIPPED_IDS = 10_000_000


def batch(number: int) -> EnqueueBatch:
    more = tuple(("", f"{number:063}{each}", False, b"") for each in range(BATCH))
    return EnqueueBatch((("q", b"1", 0, 0, 0),) * BATCH, more)


@pytest.mark.nightly
def test_twelve_minutes_at_3000_messages_per_second():
    log, used = Log("queue", KNOWN), {}
    log.machine.inner.skip_numbers(SKIPPED_IDS)
    for second in range(720):
        for number in range(second * BATCHES_PER_SECOND, (second + 1) * BATCHES_PER_SECOND):
            assert log(batch(number), f"order-{number:06}")["msg_ids"][-1] == str(SKIPPED_IDS + (number + 1) * BATCH)
        while log(Purge("q", (READY,)))["more"]:
            pass
        used[second] = log.machine.used()
        log.time_ms += 1_000
    log = log.restored()

    number = (720 - 599) * BATCHES_PER_SECOND
    assert log(batch(number), f"order-{number:06}")["replayed"]
    assert len(log(batch((720 - 299) * BATCHES_PER_SECOND))["duplicates"]) == BATCH
    assert used[719] == used[600]
