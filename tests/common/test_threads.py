"""Tests the queues of common/threads.py. `test_disk_space` checks that its threads are daemon threads."""

import queue

import pytest

from mufakat_server.common.threads import SYSTEM_THREADS


def test_only_a_bounded_queue_is_ever_full() -> None:
    bounded, unbounded = SYSTEM_THREADS.queue(2), SYSTEM_THREADS.queue()
    for things in (bounded, unbounded):
        things.put(1)
        things.put(2)

    assert (bounded.full(), unbounded.full()) == (True, False)
    with pytest.raises(queue.Full):
        bounded.put_nowait(3)
