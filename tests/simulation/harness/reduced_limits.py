"""Lowers some limits of the nodes as the plan specifies, so that a short run can exceed them."""

import sys
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from importlib import import_module
from typing import Any
from unittest.mock import patch

from mufakat_server.raft.health import monitor, verdict
from mufakat_server.raft.requests import flow_control
from mufakat_server.raft.snapshots.snapshotter import Snapshotter
from mufakat_server.raft.transport import client
from mufakat_server.services.cache.local import change_feed, sharing
from mufakat_server.services.protocols.redis.staging import changes as staging
from mufakat_server.services.protocols.redis.writes import forwarder, writer
from mufakat_server.services.simulation import sockets
from mufakat_server.services.simulation.world import World
from tests.simulation.harness.plan import Plan

#: Used with the low-bandwidth fault `thin_lines`: the backlog at which heartbeats overtake other messages, and half
#: the size of a socket's send buffer.
THIN_BUFFER_BYTES = 500
#: More pending proposals than any client of a run causes.
AMPLE_PROPOSALS = 10_000
#: Other modules import these limits by name, so each of them has its own copy.
IMPORTED_LIMITS = ("LARGE_PAYLOAD_BYTES", "FETCH_BYTES_MAX", "SEGMENT_IDS")


def _may_take_snapshot(group: str, machine: Any) -> bool:
    return group != "cache" or (machine.has_state and bool(machine.inner.store.unsettled))


def _payload_bounds(plan: Plan) -> Iterator[tuple[Any, str, float]]:
    limits = dict(plan.payload_limits)
    table = "services.queue.replicated.indexes.message_table"
    limits[f"{table}.SEGMENT_IDS"] = 2 ** limits[f"{table}.SEGMENT_BITS"]
    product = [module for name, module in sys.modules.items() if name.startswith("mufakat_server.")]
    for path, value in limits.items():
        module, _, name = path.rpartition(".")
        yield import_module(f"mufakat_server.{module}"), name, value
        if name in IMPORTED_LIMITS:
            yield from ((each, name, value) for each in product if name in vars(each))


@contextmanager
def ample_proposals(world: World) -> Iterator[None]:
    """Lifts the plan's `proposals_max` at the running nodes. A rejected ack would wait until its job times out."""
    with ExitStack() as stack:
        for context in filter(None, (node.context for node in world.nodes.values())):
            stack.enter_context(patch.object(context.sharing, "_count_max", AMPLE_PROPOSALS))
            for replica in context.nodes.values():
                config = replace(replica.config, proposals_max=AMPLE_PROPOSALS)
                stack.enter_context(patch.object(replica, "config", config))
        yield


@contextmanager
def planned_bounds(plan: Plan) -> Iterator[None]:
    alone_max, beside_max = plan.share
    bounds: list[tuple[Any, str, Any]] = [
        (change_feed, "HISTORY_MAX", plan.history_max),
        (change_feed, "BUFFER_MAX", plan.buffer_max),
        (sharing, "WINDOW_MS", plan.sharing_window_ms),
        (flow_control, "QUOTA", alone_max),
        (flow_control, "CONTENDED_QUOTA", beside_max),
        (staging, "SLICE_STEPS", plan.slice_steps),
        (verdict, "HOLD_MS", 500),
        (verdict, "STUCK_HOLD_MS_MAX", 1_000),
        (verdict, "HOLD_FACTOR_MAX", 2),
        (monitor, "LOSSES_WITHIN_MS", {2: 3_000}),
        # Scripts pause and time out by the CPU clock, which would make a run depend on the host.
        (time, "thread_time", lambda: 0.0),
    ]
    for path, size in plan.sizes.items():
        module, _, name = path.rpartition(".")
        bounds.append((import_module(f"mufakat_server.services.{module}"), name, size))
        if name == "SECTION_BYTES":
            bounds += [(forwarder, name, size), (writer, name, size)]
    if plan.payload_limits:
        bounds += _payload_bounds(plan)
    if plan.aims_snapshots:
        maybe_take = Snapshotter.maybe_take
        bounds.append(
            (
                Snapshotter,
                "maybe_take",
                lambda self: _may_take_snapshot(self._config.group, self._machine) and maybe_take(self),
            )
        )
    if "thin_lines" in plan.faults:
        bounds += [
            (sockets, "SEND_BUFFER_BYTES", 2 * THIN_BUFFER_BYTES),
            (client, "BACKLOG_BYTES_MAX", THIN_BUFFER_BYTES),
        ]
    with ExitStack() as stack:
        for module, name, value in bounds:
            stack.enter_context(patch.object(module, name, value))
        yield
