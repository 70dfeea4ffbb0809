"""Builds the responses of healthy and unhealthy nodes, for commands that inspect a cluster."""

from typing import Any

from msgspec import convert

from mufakat_cli.cluster_view import SILENT
from mufakat_cli.findings import findings_in
from mufakat_cli.findings.elections import ElectionsReport
from mufakat_cli.findings.limits import EvictionReport, LimitsReport
from mufakat_cli.findings.queues import ScheduleRow
from mufakat_cli.findings.survey import Survey
from mufakat_cli.queue.rows import QueueRow
from mufakat_cli.site import NodeResponse, reports_of, view_of
from mufakat_server.raft.health.sickness import Cause, Sickness

NODES = ("a", "b", "c")
LOCAL = ("http://127.0.0.1:8000",)
Answers = dict[str, NodeResponse]


def status(leader: str | None = "a", voters: tuple[str, ...] = NODES, **more: Any) -> dict[str, Any]:
    """Returns the status of a healthy node."""
    members = {"voters": voters, "learners": (), "connected": ()}
    group = {"role_name": "follower", "term": 3, "leader": leader, "commit_index": 9, "last_index": 9}
    fields = {"groups": {"lock": {**group, **members}}, "refused": {}, "not_ready": {}, "members": {"d": "h:8"}}
    disk = {"free_bytes": 50 << 30, "total_bytes": 100 << 30}
    fields |= {"id": "a", "authentication": False}
    return {**fields, "version": "1.0", "data_dir": "/data", "disk": disk, **more}


def sick(node: str, cause: Cause) -> dict[str, dict[str, str]]:
    """Returns the field `sick` of a status."""
    found = Sickness(node, cause, own_ms=900, peers_ms=2)
    return {node: {name: getattr(found, name) for name in ("cause", "problem", "evidence", "advice")}}


def elections(now: float = 1_000.0, count: int = 1, first_step: str = "leader_lost") -> dict[str, Any]:
    held = [{"term": each, "began_at": now, "steps": [{"step": first_step}]} for each in range(count)]
    return {"now": now, "groups": {"lock": {"elections": held}}}


def findings_of(status, elections, queues, addresses, groups, limits=None, schedules=(), eviction=None):
    """Returns the findings of `doctor` for these untyped responses."""
    survey = Survey(
        view=view_of(status),
        addresses=addresses,
        groups=groups,
        elections=reports_of(elections, ElectionsReport),
        limits=reports_of(limits or {}, LimitsReport).values(),
        eviction=reports_of(eviction or {}, EvictionReport).values(),
        queues=convert(queues, list[QueueRow]),
        schedules=convert(schedules, list[ScheduleRow]),
    )
    return findings_in(survey)


AWAY = SILENT
LEADERLESS = status(leader=None, not_ready={"lock": "no leader is known"})
DAMAGED = {**LEADERLESS, "groups": {}, "refused": {"lock": "a checksum is wrong"}}
