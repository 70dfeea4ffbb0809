"""Measures the memory per element of each Redis type: in one replica's state machine, and in a Redis server."""

import re
import subprocess
from collections.abc import Iterator
from typing import cast

from bench.costs.entries.case import Group
from bench.costs.memory import resident_bytes
from bench.costs.scripts import new_staged
from bench.systems.redis import command
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.protocols.redis.table import COMMANDS
from mufakat_server.services.protocols.redis.writes.batch import Batch
from mufakat_server.services.protocols.redis.writes.log_commands import conditional_write_of

ELEMENTS = 200_000
#: The command that adds an element to the key `K`. `N` is a random number, and `E` is a text of 14 bytes.
ADDS = ("HSET K E N", "LPUSH K E", "SADD K E", "ZADD K N E", "XADD K * field E")


def redis_bytes(port: int, commands: bytes = b"") -> int:
    """Sends the commands, and returns the memory that Redis has allocated afterwards."""
    subprocess.run(["redis-cli", "-p", str(port), "--pipe"], input=commands, capture_output=True, check=True)
    return int(re.findall(rb"used_memory:(\d+)", subprocess.check_output(["redis-cli", "-p", str(port), "info"]))[0])


def memory_rows(port: int) -> Iterator[list[str]]:
    group = Group(CacheMachine)
    group.machine.limits.set([("bytes_max", 1 << 40)])
    for add, per_key in ((add, per_key) for add in ADDS for per_key in (ELEMENTS, 10)):
        ours, theirs = resident_bytes(), redis_bytes(port)
        for first in range(0, ELEMENTS, 500):
            staged, sent = new_staged(cast(CacheMachine, group.machine.inner).line), b""
            for index in range(first, first + 500):
                number = index * 2_654_435_761 % 10**9
                given = {"K": f"{add[:4]}:{per_key}:{index // per_key}", "N": str(number), "E": f"item:{number:09}"}
                words = [given.get(word, word).encode() for word in add.split()]
                staged.begin()
                COMMANDS[words[0]].on_staged(staged, words)
                sent += command(*words)
            assert group.apply(conditional_write_of(Batch(staged), "node1", "boot", group.index))["ok"]
            theirs_now = redis_bytes(port, sent)
        our, their = (resident_bytes() - ours) / ELEMENTS, (theirs_now - theirs) / ELEMENTS
        yield [f"`{add.split()[0]}`, {per_key:,} per key", f"{our:.0f} B", f"{their:.0f} B", f"{our / their:.2f}"]
