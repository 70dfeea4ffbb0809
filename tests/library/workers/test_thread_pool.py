"""Tests the threads of blocking worker functions. The idle time of a thread passes only when a test says so."""

import gc
import threading
from _queue import Empty
from concurrent.futures import Future
from contextlib import closing
from functools import partial
from queue import Queue
from weakref import WeakSet

import pytest

from mufakat._runtime import threads as threads_module
from mufakat._runtime.system_threads import fulfil
from mufakat._runtime.threads import Threads
from tests.cluster.tools import wait_until
from tests.helpers import WITHIN_SECONDS

TIMEOUT = object()


class Inbox(Queue):
    """Replaces `SimpleQueue`, and reports when its thread is idle."""

    def __init__(self):
        super().__init__()
        self.is_idle = threading.Event()
        self.after_timeout = lambda: None

    def get(self, timeout=None):
        thread = threading.current_thread()
        thread.inbox, thread.timeout = self, timeout
        if self.empty():
            self.is_idle.set()
        if (item := super().get()) is TIMEOUT:
            self.after_timeout()
            raise Empty
        return item

    def put(self, item):
        self.is_idle.clear()
        super().put(item)


@pytest.fixture(autouse=True)
def inboxes(monkeypatch):
    monkeypatch.setattr(threads_module, "SimpleQueue", Inbox)
    monkeypatch.setattr(threads_module, "_leftovers", threads_module._Leftovers())


def submit(pool, function):
    future = Future()
    pool.submit(partial(fulfil, future, function))
    return future


def run(pool, count=1, function=lambda: None):
    """Runs `count` calls at the same time. Returns their threads once they are idle."""
    barrier = threading.Barrier(count)

    def call():
        barrier.wait(WITHIN_SECONDS)
        function()
        return threading.current_thread()

    threads = [each.result(WITHIN_SECONDS) for each in [submit(pool, call) for _ in range(count)]]
    wait_until(lambda: all(hasattr(each, "inbox") and each.inbox.is_idle.is_set() for each in threads))
    return threads


def pass_idle_time(*threads):
    for each in threads:
        assert each.timeout == threads_module.IDLE_SECONDS
        each.inbox.put(TIMEOUT)
        each.join(WITHIN_SECONDS)
        assert not each.is_alive()


def test_idle_threads_end_and_new_ones_get_their_names():
    with closing(Threads(3, "work")) as pool:
        pass_idle_time(*run(pool, 3))

        assert sorted(each.name for each in run(pool, 3)) == ["work 1", "work 2", "work 3"]


def test_light_load_reuses_one_thread_so_that_the_others_can_end():
    with closing(Threads(8, "work")) as pool:
        burst = run(pool, 8)

        (used,) = {thread for _ in range(20) for thread in run(pool)}

    assert used in burst


def test_pool_of_one_thread_keeps_it():
    with closing(Threads(1, "work")) as pool:
        assert run(pool)[0].timeout is None


def test_work_that_arrives_as_the_idle_time_ends_is_not_lost():
    submitted = Queue()
    with closing(Threads(2, "work")) as pool:
        (thread,) = run(pool)
        thread.inbox.after_timeout = lambda: submitted.put(submit(pool, threading.current_thread))

        thread.inbox.put(TIMEOUT)

        assert submitted.get(timeout=WITHIN_SECONDS).result(WITHIN_SECONDS) is thread


def test_closed_pool_finishes_its_backlog_and_ends_its_threads():
    may_end = threading.Event()
    with closing(Threads(1, "work")) as pool:
        submit(pool, may_end.wait)
        waiting = submit(pool, threading.current_thread)

    may_end.set()

    thread = waiting.result(WITHIN_SECONDS)
    thread.join(WITHIN_SECONDS)
    assert thread.name == "work 1" and not thread.is_alive()


def test_work_whose_thread_cannot_start_never_runs_and_takes_no_room(monkeypatch):
    def refuse(_):
        raise RuntimeError("can't start new thread")

    ran = []
    with closing(Threads(1, "work")) as pool:
        with monkeypatch.context() as patch, pytest.raises(RuntimeError):
            patch.setattr(threading.Thread, "start", refuse)
            submit(pool, lambda: ran.append("its job has failed"))

        run(pool)

    assert not ran


@pytest.mark.long
def test_connections_of_ended_threads_do_not_pile_up(monkeypatch):
    class Connection:
        def __init__(self):
            self.cycle = self

    def connect():
        local.connection = Connection()
        connections.add(local.connection)
        counts.append(len(connections))
        # Move the connection to the oldest generation, as time does.
        gc.collect(1)

    local, connections, counts = threading.local(), WeakSet(), []
    monkeypatch.setattr(threads_module, "IDLE_SECONDS", 0)
    with closing(Threads(2, "work")) as pool:
        for _ in range(2 * threads_module.UNCOLLECTED_THREADS_MAX):
            pass_idle_time(*run(pool, function=connect))

    assert max(counts) <= threads_module.UNCOLLECTED_THREADS_MAX


def test_garbage_is_collected_once_in_the_idle_time_and_never_against_the_program(monkeypatch):
    monkeypatch.setattr(gc, "collect", lambda: None)
    monkeypatch.setattr(threads_module, "monotonic", lambda: 0.0)
    leftovers, results = threads_module._Leftovers(), []

    for is_enabled in (False, True, True):
        monkeypatch.setattr(gc, "isenabled", lambda is_enabled=is_enabled: is_enabled)
        leftovers.threads = 1_000
        results.append(leftovers.maybe_collect())

    assert results == [False, True, False]
