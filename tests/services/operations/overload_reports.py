"""Builds the reports of an overloaded node."""

from typing import Any

import msgspec

from mufakat_server.common.system.cpu_pressure import SchedulerCounts
from mufakat_server.services.base.node.environment import Environment
from mufakat_server.services.base.node.event_loop_pauses import LoopPauses, RecentPauses
from mufakat_server.services.operations.overload import overload_of


def minute_with(
    pauses_ms: list[int], *, usage: float = 0, working: float = 0, counts: tuple[int | None, ...] = ()
) -> RecentPauses:
    """`usage` and `working` are the shares of a processor that the node uses between and during the pauses."""
    now_ms, cpu_ms = 0, 0.0
    readings = iter((SchedulerCounts(0, 0), SchedulerCounts(*counts)))
    environment = Environment(lambda: now_ms, cpu_s=lambda: cpu_ms / 1000, scheduler_counts=lambda: next(readings))
    pauses = LoopPauses(environment, lambda seconds: None)
    pauses.sample_scheduler()
    for length_ms in pauses_ms:
        now_ms, cpu_ms = now_ms + 250, cpu_ms + 250 * usage
        pauses.measure_usage()
        now_ms, cpu_ms = now_ms + 200 + length_ms, cpu_ms + 200 * usage + length_ms * working
        pauses.on_pause(now_ms - length_ms, now_ms)
    now_ms = max(now_ms, 60_000)
    return pauses.recent()


def overloaded(total_ms: int) -> dict[str, Any]:
    """Returns the fields of `/status` on an overloaded host."""
    pauses = minute_with([500] * (total_ms // 500))
    return msgspec.to_builtins({"pauses": pauses, "overload": overload_of(pauses, ())})
