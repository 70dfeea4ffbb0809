"""Administers and observes the nodes of a benchmark. All functions here block."""

import json
import re
import shutil
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

from bench.cpu_time import seconds_used
from bench.http import fetch
from bench.nodes import Nodes
from bench.systems.mufakat import check
from bench.users import Address

#: Time limit for each step, such as a load, a restart or a snapshot.
STEP_SECONDS_MAX = 600
#: The nodes have finished their snapshots when they use less than this share of a processor together.
_IDLE_SHARE = 0.15


def ask(address: Address, path: str, body: object = None) -> Any:
    """Sends a GET request, or a POST request if there is a body. Raises `Refused` or OSError."""
    data = None if body is None else json.dumps(body).encode()
    return json.loads(check(fetch(address, path, data, STEP_SECONDS_MAX)))


def replace(nodes: Nodes, follower: int) -> float:
    """Follows the steps for a wiped disk in docs/operate/membership.md. Returns the seconds of the copy."""
    id, other = nodes.ids[follower], nodes.addresses[follower - 1]
    nodes.kill(follower)
    shutil.rmtree(nodes.home / id)
    ask(other, "/admin/members", {"remove": {"id": id}})
    began = time.monotonic()
    join(nodes, follower, other)
    return time.monotonic() - began


def join(nodes: Nodes, number: int, member: Address) -> None:
    """Starts an empty node, adds it to the groups of `member`, and waits until it is a ready voter."""
    nodes.start(number)
    added = {"id": nodes.ids[number], "address": "{}:{}".format(*nodes.addresses[number])}
    ask(member, "/admin/members", {"add": added})
    nodes.wait_ready([number], STEP_SECONDS_MAX)

    def is_voter() -> bool:
        return all(added["id"] in group["voters"] for group in ask(member, "/status")["groups"].values())

    wait_for(is_voter, "the new node to become a voter")


def wait_for(is_done: Callable[[], bool], what: str) -> None:
    give_up = time.monotonic() + STEP_SECONDS_MAX
    while not is_done():
        if time.monotonic() > give_up:
            raise TimeoutError(f"Waited {STEP_SECONDS_MAX} s for {what}.")
        time.sleep(0.05)


def wait_idle(nodes: Nodes) -> None:
    """Waits until no node writes a snapshot, by sampling their CPU time for one second each. Raises TimeoutError."""
    processes = [process.pid for process in nodes.processes if process]
    for _ in range(STEP_SECONDS_MAX):
        before = seconds_used(processes)
        time.sleep(1)
        if seconds_used(processes) - before < _IDLE_SHARE:
            return
    raise TimeoutError("The nodes do not become idle.")


def memory_mib(process: int, field: str) -> float:
    """Returns a field of /proc/PID/status, such as VmRSS. Returns 0 if the process has ended."""
    try:
        found = re.search(rf"{field}:\s+(\d+) kB", Path(f"/proc/{process}/status").read_text())
    except FileNotFoundError, ProcessLookupError:
        return 0.0
    return int(found[1]) / 1024 if found else 0.0


def disk_bytes(folder: Path) -> int:
    return sum(map(_allocated_bytes, folder.rglob("*")))


def _allocated_bytes(path: Path) -> int:
    try:
        return path.stat().st_blocks * 512
    except FileNotFoundError:
        # The node has deleted the file since the listing.
        return 0
