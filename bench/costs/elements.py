"""Measures the memory per element of each Redis type: in one replica's state machine, and in a Redis server."""

import re
import subprocess
from collections.abc import Iterator
from itertools import product
from typing import cast

from bench.costs.entries.case import Group
from bench.costs.memory import WARM_UP, in_new_processes, resident_bytes
from bench.costs.scripts import new_staged
from bench.systems.redis import Redis, command
from mufakat_server.services.cache.replicated.machine import CacheMachine
from mufakat_server.services.protocols.redis.table import COMMANDS
from mufakat_server.services.protocols.redis.writes.batch import Batch
from mufakat_server.services.protocols.redis.writes.log_commands import conditional_write_of

ELEMENTS = 200_000
#: The command that adds an element to the key `K`. `N` is a random number, and `E` is a text of 14 bytes.
ADDS = ("HSET K E N", "LPUSH K E", "SADD K E", "ZADD K N E", "XADD K * field E")
#: Elements in a small key.
FEW = 10
_COMMANDS_PER_ENTRY = 500


def element_bytes(elements: int = ELEMENTS) -> Iterator[tuple[str, float, float]]:
    """Yields a name and the bytes per element in Mufakat and in Redis, for each type in large and small keys."""
    shapes = list(product(ADDS, (elements, FEW)))
    ours = in_new_processes(_our_bytes, [(*shape, elements) for shape in shapes])
    with Redis(replicated=False).running(1) as [(_, port)]:
        for (add, per_key), our in zip(shapes, ours, strict=True):
            before = _redis_bytes(port)
            after = _redis_bytes(port, b"".join(command(*_words(add, per_key, index)) for index in range(elements)))
            yield row_name(add, per_key), our, (after - before) / elements


def row_name(add: str, per_key: int) -> str:
    return f"`{add.split()[0]}`, {per_key:,} per key"


def _words(add: str, per_key: int, index: int) -> list[bytes]:
    number = index * 2_654_435_761 % 10**9
    given = {"K": f"{add[:4]}:{per_key}:{index // per_key}", "N": str(number), "E": f"item:{number:09}"}
    return [given.get(word, word).encode() for word in add.split()]


def _our_bytes(add: str, per_key: int, elements: int) -> float:
    group = Group(CacheMachine)
    group.machine.limits.set([("bytes_max", 1 << 40)])

    def add_all(indexes: range) -> None:
        for first in range(0, len(indexes), _COMMANDS_PER_ENTRY):
            staged = new_staged(cast(CacheMachine, group.machine.inner).store.line)
            for index in indexes[first : first + _COMMANDS_PER_ENTRY]:
                words = _words(add, per_key, index)
                staged.begin()
                COMMANDS[words[0]].on_staged(staged, words)
            assert group.apply(conditional_write_of(Batch(staged), "node1", "boot", group.index, ()))["ok"]

    add_all(range(elements, elements + WARM_UP))
    before = resident_bytes()
    add_all(range(elements))
    return (resident_bytes() - before) / elements


def _redis_bytes(port: int, commands: bytes = b"") -> int:
    """Sends the commands, and returns the memory that Redis has allocated afterwards, without its file buffer."""
    subprocess.run(["redis-cli", "-p", str(port), "--pipe"], input=commands, capture_output=True, check=True)
    info = dict(re.findall(rb"(\w+):(\d+)\r", subprocess.check_output(["redis-cli", "-p", str(port), "info"])))
    return int(info[b"used_memory"]) - int(info[b"mem_aof_buffer"])
