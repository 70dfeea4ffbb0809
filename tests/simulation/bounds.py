"""Constants of the nodes that a plan may make small, so that what happens beyond them comes about in a short run."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from typing import Any
from unittest.mock import patch

from mufakat_server.raft import flow_control as gate
from mufakat_server.raft.transport import client
from mufakat_server.services.cache.local import changes
from mufakat_server.services.simulation import sockets
from tests.simulation.plan import Plan

#: Where lines are thin: what may be on its way of one connection, and what may wait before heartbeats overtake it.
THIN_BUFFER_BYTES = 500


@contextmanager
def planned_bounds(plan: Plan) -> Iterator[None]:
    alone_max, beside_max = plan.share
    bounds: list[tuple[Any, str, int]] = [
        (changes, "HISTORY_MAX", plan.history_max),
        (changes, "BUFFER_MAX", plan.buffer_max),
        (gate, "ALONE_MAX", alone_max),
        (gate, "BESIDE_MAX", beside_max),
    ]
    if "thin_lines" in plan.faults:
        bounds += [
            (sockets, "SEND_BUFFER_BYTES", 2 * THIN_BUFFER_BYTES),
            (client, "BACKLOG_BYTES_MAX", THIN_BUFFER_BYTES),
        ]
    with ExitStack() as stack:
        for module, name, value in bounds:
            stack.enter_context(patch.object(module, name, value))
        yield
