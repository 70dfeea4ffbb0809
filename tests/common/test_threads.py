"""Tests the real implementations of threads and queues in common/threads.py."""

import queue
import threading

import pytest

from mufakat_server.common.threads import SYSTEM_THREADS
from tests.helpers import WITHIN_SECONDS


def test_threads_are_named_daemon_threads() -> None:
    """A hanging disk must not prevent the node from exiting."""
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
