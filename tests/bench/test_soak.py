"""Tests that the checks of the soak test tell a healthy run from a faulty run."""

import os
import socket

import pytest

from bench import cpu_time
from bench.soak import checks
from tests.tiers import needs_proc

MOMENTS = range(0, 721, 5)


@pytest.mark.parametrize(("grows_until_s", "passed"), [(0, True), (600, True), (720, False)])
def test_memory_may_grow_for_ten_minutes_and_have_short_peaks(grows_until_s, passed):
    history = [(now, 100 + min(now, grows_until_s) + 300 * (now % 60 == 0) << 20) for now in MOMENTS]

    assert checks.memory("node", history).passed is passed
    assert checks.memory("node", history[:-1]).passed is None


@pytest.mark.parametrize(("capacity", "passed"), [(184_000, False), (1_000_000, True)])
def test_a_full_table_may_throttle_only_above_the_promised_rate(capacity, passed):
    """A client offers 5,000 messages per second to a table that holds `capacity` ids for five minutes."""
    history = [
        checks.Progress(now, min(now * 5_000, capacity), max(0, now * 5_000 - capacity)) for now in range(0, 301, 5)
    ]

    assert checks.throttling("sqs", history).passed is passed


@needs_proc
def test_a_listener_is_found_although_it_closes_a_file_during_the_search():
    """This process closes the descriptor with which it has listed its own files."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert os.getpid() in cpu_time.listeners([server.getsockname()])
