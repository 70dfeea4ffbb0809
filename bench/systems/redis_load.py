"""Generates the Redis loads that `redis-benchmark` cannot: writes that are followed by `WAIT`, and large `ZADD`s.

The generator shares the processors with the servers. So it encodes all requests in advance, and it counts the lines
of the replies instead of parsing them. This works for commands whose replies always have the same number of lines.
"""

import select
import socket
import time
from collections.abc import Sequence
from contextlib import ExitStack
from itertools import cycle, islice

from bench.systems.redis import answer_length, command
from bench.users import Refused, Work, do

#: Without a timeout, any reply means that a replica has the write.
WAIT = command(b"WAIT", b"1", b"0")
REPLY_SECONDS_MAX = 60


def reply_lines(port: int, commands: Sequence[bytes]) -> int:
    """Runs the encoded commands once, and returns the number of lines in their replies."""

    def work() -> Work:
        lines = 0
        for each in commands:
            lines += (yield each).count(b"\n")
        return lines

    return do(work(), ("127.0.0.1", port), answer_length) or 0


def seconds_for(port: int, requests: Sequence[bytes], *, count: int, clients: int, lines: int) -> float:
    """Sends `count` requests, repeating `requests` if needed, and returns the time until the last reply.

    A client sends its next request when it has received `lines` lines.

    Raises: Refused: The server replied with an error, closed a connection or stopped replying.
    """
    unsent = islice(cycle(requests), count)
    with ExitStack() as stack:
        poller = stack.enter_context(select.epoll())
        connections = {}
        for _ in range(min(clients, count)):
            connection = stack.enter_context(socket.create_connection(("127.0.0.1", port)))
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            poller.register(connection, select.EPOLLIN)
            connections[connection.fileno()] = connection
        incomplete: dict[int, bytes] = {}
        began = time.perf_counter()
        for connection in connections.values():
            connection.sendall(next(unsent))
        while count:
            if not (events := poller.poll(REPLY_SECONDS_MAX)):
                raise Refused(f"The server on port {port} did not reply within {REPLY_SECONDS_MAX} seconds.")
            for descriptor, _ in events:
                connection = connections[descriptor]
                data = connection.recv(4096)
                # The leading newline lets one search find an error in any line.
                replies = incomplete.pop(descriptor, b"\n") + data
                if not data or replies.find(b"\n-") >= 0:
                    raise Refused(f"The server on port {port} failed: {replies.strip() or 'connection closed'!r}")
                if replies.count(b"\n") <= lines:
                    incomplete[descriptor] = replies
                    continue
                count -= 1
                if request := next(unsent, b""):
                    connection.sendall(request)
        return time.perf_counter() - began
