"""Decides whether a node's pauses show an overload, and writes the text for `mufakat doctor` and the web page."""

from collections.abc import Iterable
from typing import Literal

from msgspec import Struct

from mufakat_server.raft.reporting.status import NodeStatus
from mufakat_server.services.base.node.event_loop_pauses import RecentPauses

#: Recurring pauses of this total length are an overload. It is 5% of the observed minute.
OVERLOAD_MS = 3_000
#: The default period of a CPU limit. A throttled process waits at most this long each time.
THROTTLE_PERIOD_MS = 100

Cause = Literal["own_work", "cpu_limit", "processors", "host"]

_ADVICE: dict[Cause, str] = {
    "own_work": "Unless it is loading its data, send fewer or smaller requests, or give busy groups their own nodes.",
    "cpu_limit": "Raise or remove the CPU limit of the container or service.",
    "processors": "Stop other busy programs, or give the host or Docker Desktop more processors.",
    "host": "Look for swapping, busy programs, a paused virtual machine, or a log output that blocks.",
}


class Overload(Struct, kw_only=True):
    """The reason why the node pauses often. The three texts are for people, and may change."""

    cause: Cause
    problem: str
    evidence: str
    advice: str


def overload_of(pauses: RecentPauses, replicas: Iterable[NodeStatus]) -> Overload | None:
    if pauses.recurring_ms < OVERLOAD_MS:
        return None
    cause, detail = _cause_of(pauses)
    evidence = (
        f"The node paused {pauses.count} times in the last {pauses.seconds:.0f} s, for "
        f"{pauses.total_ms / 1000 / pauses.seconds:.0%} of the time. The longest pause took {pauses.longest_ms} ms. "
        f"{detail}"
    )
    factor, now_ms = max(((each.timeout_factor, each.election_timeout_ms) for each in replicas), default=(1, 0))
    if factor > 1:
        evidence += f" Its election timeout has grown from {now_ms / factor:.0f} to {now_ms} ms."
    problem = "this node has too much work" if cause == "own_work" else "this host is overloaded"
    advice = f"Requests wait during each pause. {_ADVICE[cause]}"
    return Overload(cause=cause, problem=problem, evidence=evidence, advice=advice)


def _cause_of(pauses: RecentPauses) -> tuple[Cause, str]:
    """Returns the first cause that can explain half of the recurring pauses, and a sentence with its evidence."""
    half_ms = pauses.recurring_ms / 2
    if pauses.working_ms > half_ms:
        return "own_work", f"The node was computing for {pauses.working_ms / pauses.recurring_ms:.0%} of the pauses."
    if pauses.throttled and pauses.throttled * THROTTLE_PERIOD_MS >= half_ms:
        return "cpu_limit", f"The node reached its CPU limit {pauses.throttled} times."
    if pauses.run_queue_ms and pauses.run_queue_ms >= half_ms:
        return "processors", f"The node waited {pauses.run_queue_ms / 1000:.0f} s for a free processor."
    return "host", "The node was not running for most of the pauses."
