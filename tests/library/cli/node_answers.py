"""Builds the responses of healthy and unhealthy nodes, for commands that inspect a cluster."""

from typing import Any

from mufakat_server.raft.health.sickness import Cause, Sickness

NODES = ("a", "b", "c")
LOCAL = ("http://127.0.0.1:8000",)
Answers = dict[str, dict[str, Any] | str]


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


AWAY = "does not respond"
LEADERLESS = status(leader=None, not_ready={"lock": "no leader is known"})
DAMAGED = {**LEADERLESS, "groups": {}, "refused": {"lock": "a checksum is wrong"}}
