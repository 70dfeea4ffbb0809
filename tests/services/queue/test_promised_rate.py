"""Tests the default limits at the promised rate. `make soak` does the same in real time, if its host is that fast."""

import pytest

from mufakat_server.services.queue.replicated.commands import Enqueue, Purge
from mufakat_server.services.queue.replicated.messages import READY
from mufakat_server.services.replicated.versions import KNOWN
from tests.services.log import Log

PER_SECOND = 3_000


def send(number: int) -> Enqueue:
    return Enqueue("q", b"1", dedup_id=f"{number:064}")


@pytest.mark.nightly
def test_twelve_minutes_of_sends_each_with_a_key_and_a_dedup_id():
    log, used = Log("queue", KNOWN), {}
    for second in range(720):
        for number in range(second * PER_SECOND, (second + 1) * PER_SECOND):
            assert log(send(number), f"order-{number}") == {"ok": True, "msg_id": str(number + 1)}
        while log(Purge("q", (READY,)))["more"]:
            pass
        used[second] = log.machine.used()
        log.time_ms += 1_000
    log = log.restored()

    number = (720 - 599) * PER_SECOND
    assert log(send(number), f"order-{number}") == {"ok": True, "msg_id": str(number + 1), "replayed": True}
    assert log(send((720 - 299) * PER_SECOND))["duplicate"]
    assert used[719] == pytest.approx(used[600], rel=0.01)
