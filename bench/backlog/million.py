"""Measures the memory and the restart time for a million small messages: ready, and after all have failed."""

import asyncio
import time

from bench.backlog.clusters import queue_nodes, restart, start
from bench.backlog.figures import Figures, listed, say
from bench.backlog.probes import MIB, anonymous_mib, memory_peaks
from bench.backlog.traffic import BACKLOG, Post, Progress, Traffic, fill
from bench.nodes import Nodes
from bench.operating import ask, wait_idle
from mufakat_server.common.system.runtime import run

MESSAGES, PAYLOAD_BYTES = 1_000_000, 100
#: The default limit holds about 900,000 such messages in one queue.
MEMORY_BYTES_MAX = 1_280 * MIB
_BATCH = 1_000
#: Deliveries are faster than their timeouts. This bound keeps the queue below `in_flight_per_queue_max`.
_IN_FLIGHT_MAX = 10_000
_POLL_SECONDS = 0.05


def measure(figures: Figures, mib: int | None) -> None:
    count = MESSAGES if mib is None else mib * MIB // PAYLOAD_BYTES
    with queue_nodes() as nodes:
        start(nodes)
        ask(nodes.addresses[0], "/admin/limits", {"group": "queue", "limits": {"memory_bytes_max": MEMORY_BYTES_MAX}})
        ask(nodes.addresses[0], "/queue/config", {"queue": BACKLOG, "max_deliveries": 1})
        figures.note("memory of each node (RssAnon), empty", listed(anonymous_mib(nodes.processes), "MiB"))
        with memory_peaks(lambda: nodes.processes) as peaks:
            run(fill(nodes.addresses, count, clients=2, batch=_BATCH, size=PAYLOAD_BYTES))
            wait_idle(nodes)
        _report(figures, nodes, f"{count:,} ready messages", peaks)
        with memory_peaks(lambda: nodes.processes) as peaks:
            run(_fail_all(nodes, count))
            wait_idle(nodes)
        _report(figures, nodes, f"{count:,} dead letters", peaks)


def _report(figures: Figures, nodes: Nodes, state: str, peaks: list[float]) -> None:
    used_mib = ask(nodes.addresses[0], "/admin/limits")["groups"]["queue"]["memory_bytes_max"]["used"] / MIB
    figures.note(f"{state}: usage of `memory_bytes_max`", listed([used_mib], "MiB"))
    figures.at_most(f"{state}: peak memory", peaks, used_mib, "MiB")
    figures.note(f"{state}: restart after SIGKILL of all nodes", f"{restart(nodes):.1f} s")
    figures.at_most(f"{state}: memory after the restart", anonymous_mib(nodes.processes), used_mib, "MiB")


async def _fail_all(nodes: Nodes, count: int) -> None:
    say("Letting all messages time out.")
    progress, began = Progress(count), time.monotonic()

    async def work(post: Post) -> None:
        path = f"/queue/stats?queue={BACKLOG}"
        while (stats := await asyncio.to_thread(ask, nodes.addresses[0], path))["dead"] < count:
            progress.show(stats["dead"])
            if stats["ready"] and stats["in_flight"] < _IN_FLIGHT_MAX:
                await post("/queue/deq", {"queue": BACKLOG, "max": _BATCH, "visibility": 0.001})
            else:
                await asyncio.sleep(_POLL_SECONDS)

    await Traffic().run(nodes.addresses, 1, work)
    say(f"  All have failed after {time.monotonic() - began:.0f} s.")
