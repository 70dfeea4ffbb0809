"""Tests how the benchmarks find the processes that they measure."""

import os
import socket

from bench import cpu_time
from tests.tiers import needs_proc


@needs_proc
def test_a_listener_is_found_although_it_closes_a_file_during_the_search():
    """This process closes the descriptor with which it has listed its own files."""
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert os.getpid() in cpu_time.listeners([server.getsockname()])
