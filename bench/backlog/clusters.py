"""Starts nodes that run only one group, and reads their status."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

from bench.backlog.traffic import BACKLOG
from bench.nodes import Nodes
from bench.operating import STEP_SECONDS_MAX, ask, wait_for
from bench.systems.mufakat import free_addresses

_LOG_LINES_SHOWN = 8


@contextmanager
def temporary_home() -> Iterator[Path]:
    with TemporaryDirectory(prefix="mufakat-bench-") as home:
        yield Path(home)


@contextmanager
def stopping(nodes: Nodes) -> Iterator[Nodes]:
    """Kills the nodes on exit. After an error, it prints the ends of their logs, which are about to be deleted."""
    try:
        yield nodes
    except Exception:
        for log in sorted(nodes.home.glob("*.log")):
            print(f"{log.name} ends with:", *log.read_text().splitlines()[-_LOG_LINES_SHOWN:], sep="\n  ")
        raise
    finally:
        nodes.stop_all()


@contextmanager
def queue_nodes() -> Iterator[Nodes]:
    """Yields three queue nodes that are not started yet. Deletes their data on exit."""
    with temporary_home() as home, stopping(Nodes(home, free_addresses(3), MUFAKAT_GROUPS="queue")) as nodes:
        yield nodes


def start(nodes: Nodes) -> float:
    """Starts all nodes. Returns the seconds until they are ready and use their newest log version."""
    began = time.monotonic()
    nodes.start_all()
    nodes.wait_ready(seconds_max=STEP_SECONDS_MAX)
    wait_for(lambda: all(each["version"] == each["known"] for each in statuses(nodes)), "the newest log version")
    return time.monotonic() - began


def restart(nodes: Nodes) -> float:
    """Kills all nodes at once. Returns the seconds from their start until they have applied their logs again."""
    applied = max(each["applied_index"] for each in statuses(nodes))
    for process in filter(None, nodes.processes):
        process.kill()
    nodes.stop_all()
    began = time.monotonic()
    start(nodes)
    wait_for(lambda: all(each["applied_index"] >= applied for each in statuses(nodes)), "the replay of the log")
    return time.monotonic() - began


def status(nodes: Nodes, number: int = 0) -> Any:
    (group,) = ask(nodes.addresses[number], "/status")["groups"].values()
    return group


def statuses(nodes: Nodes) -> list[Any]:
    return [status(nodes, number) for number in range(len(nodes.ids))]


def is_backlog_empty(nodes: Nodes) -> bool:
    stats = ask(nodes.addresses[0], f"/queue/stats?queue={BACKLOG}")
    return not (stats["ready"] or stats["in_flight"] or stats["delayed"])


def leader(nodes: Nodes) -> int:
    wait_for(lambda: bool(status(nodes)["leader"]), "a leader")
    return nodes.ids.index(status(nodes)["leader"])
