"""Loads a large data set into three cache nodes, and measures their memory, their disks and their restarts."""

import asyncio
import time
from collections import deque
from collections.abc import Sequence
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory

from bench import http
from bench.nodes import Nodes
from bench.operating import STEP_SECONDS_MAX, ask, disk_bytes, memory_mib, replace, wait_idle
from bench.results import Section
from bench.scenarios import OURS
from bench.systems import WRITE
from bench.systems.mufakat import Mufakat, check, free_addresses, leader_first
from bench.users import Address, Refused, Work, connected, do_work
from mufakat_server.common.system.runtime import run

VALUE_BYTES = 1_024
#: The rows of the section. Sizes are in MiB and times in seconds. A row has a value for each node or for each run.
LOAD, COUNTED, DISK = "load", "counted", "disk"
EMPTY, LOADED, PEAK, RESTARTED = "empty", "loaded", "peak", "restarted"
RESTART_ONE, REPLACE_ONE = "restart one", "replace one"

_MIB = 1 << 20
#: A request stays below 64 KiB, because larger writes take turns.
_KEYS_PER_REQUEST = 32
_USERS = 24
_BACKOFF_SECONDS = 0.05


def measure(section: Section) -> None:
    def record(row: str, values: Sequence[float]) -> None:
        section.add(row, OURS, *values)
        print(f"  {row}: {', '.join(f'{value:,.1f}' for value in values)}", flush=True)

    keys = section.effort.data_mib * _MIB // VALUE_BYTES
    with (
        TemporaryDirectory(prefix="mufakat-bench-") as home,
        Nodes(Path(home), free_addresses(3), MUFAKAT_GROUPS="cache").running() as nodes,
    ):
        record(EMPTY, _memory_mib(nodes, "VmRSS"))
        limits = {"bytes_max": 2 * keys * VALUE_BYTES, "lines_max": 2 * keys}
        ask(nodes.addresses[0], "/admin/limits", {"group": "cache", "limits": limits})
        record(LOAD, [run(_load(nodes.addresses, keys))])
        wait_idle(nodes)
        record(COUNTED, [_counted_bytes(nodes.addresses[0], keys) / _MIB])
        record(LOADED, _memory_mib(nodes, "VmRSS"))
        record(PEAK, _memory_mib(nodes, "VmHWM"))
        record(DISK, [disk_bytes(nodes.home / id) / _MIB for id in nodes.ids])
        for _ in range(section.effort.restarts):
            follower = _follower(nodes)
            record(RESTART_ONE, [_restart(nodes, follower)])
            wait_idle(nodes)
            record(RESTARTED, [_memory_mib(nodes, "VmRSS")[follower]])
            record(REPLACE_ONE, [replace(nodes, _follower(nodes))])
            wait_idle(nodes)
        for address in nodes.addresses:
            _counted_bytes(address, keys)


async def _load(addresses: Sequence[Address], keys: int) -> float:
    """Writes the keys through all nodes, and returns the seconds. Rejected requests are sent again."""
    unwritten, random = deque(range(0, keys, _KEYS_PER_REQUEST)), Random(1)

    def write(address: Address) -> Work:
        first = unwritten.popleft()
        items = b",".join(
            b'{"key":"user:%011d","val":"%b"}' % (number, random.randbytes(VALUE_BYTES // 2).hex().encode())
            for number in range(first, min(keys, first + _KEYS_PER_REQUEST))
        )
        try:
            check((yield from http.ask(http.post(address, "/cache/mput", b'{"items":[%b]}' % items))))
        except Refused:
            unwritten.append(first)
            raise

    began = shown = time.monotonic()
    async with connected(addresses, Mufakat(), _USERS) as users:
        while unwritten:
            seen = await do_work(users[: len(unwritten)], write)
            if any(user.is_lost for user in users) or time.monotonic() > began + STEP_SECONDS_MAX:
                raise Refused(f"The load did not finish: {seen.commonest_error() or 'it is too slow'}")
            if seen.failures:
                await asyncio.sleep(_BACKOFF_SECONDS)
            if time.monotonic() > shown + 15:
                shown = time.monotonic()
                print(f"  {1 - len(unwritten) * _KEYS_PER_REQUEST / keys:.0%} loaded", flush=True)
    return time.monotonic() - began


def _restart(nodes: Nodes, follower: int) -> float:
    nodes.kill(follower)
    began = time.monotonic()
    nodes.start(follower)
    nodes.wait_ready(seconds_max=STEP_SECONDS_MAX)
    return time.monotonic() - began


def _follower(nodes: Nodes) -> int:
    return nodes.addresses.index(leader_first(nodes.addresses, WRITE)[1])


def _counted_bytes(address: Address, keys: int) -> int:
    """Returns the usage of `bytes_max`. Raises `Refused` unless the cache has all keys."""
    limits = ask(address, "/admin/limits")["groups"]["cache"]
    if (stored := limits["lines_max"]["used"]) != keys:
        raise Refused(f"The cache has {stored:,} of {keys:,} keys.")
    return int(limits["bytes_max"]["used"])


def _memory_mib(nodes: Nodes, field: str) -> list[float]:
    return [memory_mib(process.pid, field) for process in nodes.processes if process]
