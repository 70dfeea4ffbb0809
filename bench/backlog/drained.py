"""Measures how much memory three queue nodes return after a backlog of small messages has drained."""

import time

from bench.backlog.clusters import is_backlog_empty, queue_nodes, start
from bench.backlog.figures import Figures, listed, say
from bench.backlog.probes import MIB, anonymous_mib
from bench.backlog.traffic import Received, drain, fill
from mufakat_server.common.system.runtime import run

MESSAGES, SMALL_BYTES = 500_000, 100
IDLE_MINUTES = 5
KEPT_PERCENT_MAX = 50


def measure(figures: Figures, mib: int | None) -> None:
    messages = mib * MIB // SMALL_BYTES if mib else MESSAGES
    received = Received(messages, SMALL_BYTES)
    with queue_nodes() as nodes:
        start(nodes)
        empty = anonymous_mib(nodes.processes)
        figures.note("memory of each node (RssAnon), empty", listed(empty, "MiB"))
        run(fill(nodes.addresses, messages, clients=8, batch=100, size=SMALL_BYTES))
        full = anonymous_mib(nodes.processes)
        figures.note("with the backlog", listed(full, "MiB"))
        say("Receiving and acknowledging the messages.")
        run(drain(nodes.addresses, received, lambda: is_backlog_empty(nodes)))
        figures.at_most("missing messages", [received.missing], 0)
        for minute in range(1, IDLE_MINUTES + 1):
            # The target applies at a fixed time after the drain, so there is no state to wait for.
            time.sleep(60)
            last = anonymous_mib(nodes.processes)
            figures.note(f"{minute} min after the drain", listed(last, "MiB"))
    kept = [100 * (now - low) / (high - low) for low, high, now in zip(empty, full, last, strict=True)]
    figures.at_most("share of the gained memory that is kept", kept, KEPT_PERCENT_MAX, "%")
