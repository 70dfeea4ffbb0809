"""common/threads.py: what the system's threads, queues and events promise to those that use them."""

import queue
import threading

import pytest

from mufakat_server.common.threads import SYSTEM_THREADS
from tests.helpers import WITHIN_SECONDS


def test_a_thread_runs_under_its_name_and_cannot_keep_the_process() -> None:
    """A disk that hangs must not hold up the end of a node."""
    found: queue.SimpleQueue[threading.Thread] = queue.SimpleQueue()

    SYSTEM_THREADS.start("disk", lambda: found.put(threading.current_thread()))
    thread = found.get(timeout=WITHIN_SECONDS)

    assert (thread.name, thread.daemon) == ("disk", True)


def test_only_a_bounded_queue_is_ever_full() -> None:
    bounded, unbounded = SYSTEM_THREADS.queue(2), SYSTEM_THREADS.queue()
    for things in (bounded, unbounded):
        things.put(1)
        things.put(2)

    assert (bounded.full(), unbounded.full()) == (True, False)
    with pytest.raises(queue.Full):
        bounded.put_nowait(3)
