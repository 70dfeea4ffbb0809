"""Detects commands whose client gave up while this process was paused (SIGSTOP, a suspended machine, swapping).

Such a client has closed its connection, and has probably sent the command to another node. The command is still in
the kernel's buffer when the process continues. Running it then would repeat it, or overwrite a newer value.
"""

import asyncio
import select
from math import inf

#: The process calls `tick` at each pulse (`raft.runtime.pulse`). A longer time than this between two ticks is a
#: pause.
PAUSE_SECONDS = 1.0
#: For this long after a pause, look for closed connections. Some may still be waiting in the listen backlog.
CHECKED_SECONDS = 2.0

#: Only Linux has this flag, which detects a closed connection despite unread data. Elsewhere, only a reset is seen.
_CLOSED = getattr(select, "POLLRDHUP", 0)


class AbandonedCommandDetector:
    def __init__(self) -> None:
        self._time = asyncio.get_running_loop().time
        #: The time of the last tick plus `PAUSE_SECONDS`. If the clock reaches this time, the process was paused.
        self._checks_from_s = inf
        self._checks_until_s = -inf

    def tick(self) -> None:
        now_s = self._time()
        if now_s >= self._checks_from_s:
            self._checks_until_s = now_s + CHECKED_SECONDS
        self._checks_from_s = now_s + PAUSE_SECONDS

    def is_abandoned(self, transport: asyncio.BaseTransport) -> bool:
        """Returns True if the process was just paused, and the client has closed this connection."""
        if self._checks_until_s <= self._time() < self._checks_from_s:
            return False
        connection = transport.get_extra_info("socket")
        if connection is None or connection.fileno() < 0 or not hasattr(select, "poll"):
            return False
        poll = select.poll()
        poll.register(connection.fileno(), _CLOSED)
        return bool(poll.poll(0))
