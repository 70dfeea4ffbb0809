"""A wall clock that tests set."""

from dataclasses import replace

NOW_MS = 1_800_000_000_000


class Clock:
    """The wall clock of some nodes."""

    def __init__(self, *hosts):
        self.now_ms = NOW_MS
        for host in hosts:
            host.environment = replace(host.environment, wall_us=lambda: 1000 * self.now_ms)
