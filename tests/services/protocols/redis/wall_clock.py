"""A wall clock that tests set."""

from tests.helpers import eventually

NOW_MS = 1_800_000_000_000


class Clock:
    """The wall clock of some nodes."""

    def __init__(self, *hosts):
        self.now_ms = NOW_MS
        for host in hosts:
            host.host_state.wall_clock.own_us = lambda: 1000 * self.now_ms


async def sweep(redis):
    """Runs one pulse at every node, and waits for the work that it starts."""
    for replica in redis.cluster.log.nodes:
        replica.pulse.run(0)
    await eventually(lambda: not any(len(host.background) for host in redis.cluster.hosts.values()), within_s=20)
