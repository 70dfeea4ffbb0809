"""Formats the output of `mufakat status` as a table or JSON, and the hints that `up` prints."""

import json
import shlex
from typing import Any

from mufakat_cli.showing import in_bytes
from mufakat_cli.version import differing
from mufakat_server.common.parsers import join_address
from mufakat_server.services.launcher.access import access
from mufakat_server.services.launcher.backend import Backend
from mufakat_server.services.launcher.cluster_view import ClusterMember, ClusterView
from mufakat_server.services.launcher.printing import program, table
from mufakat_server.services.launcher.probe import GroupReport
from mufakat_server.services.version import VERSION

#: Shown in a cell whose value is unknown.
UNKNOWN = "-"

HEADINGS = ("NODE", "GROUP", "ADDRESS", "PID", "STATE", "ROLE", "MEMBER", "TERM", "LEADER", "LAG", "LOG")


def state_of(seat: ClusterMember, group: str = "") -> str:
    """Returns the STATE column of a node.

    running: ready for requests. unready: running, but not ready. removed: running, but not a member of any group,
    or not of `group`. stopped: stopped on request. dead: killed or crashed. away: not managed by this launcher, and
    not responding. unknown: the data directory cannot be read.
    """
    if seat.answer is None and seat.process.state == "elsewhere":
        return "away"
    if not seat.process.is_running and seat.answer is None:
        return seat.process.state
    if seat.is_removed or (group and seat.memberships.get(group) == "none"):
        return "removed"
    return "unready" if seat.reasons() else "running"


def status_json(backend: Backend | None, found: ClusterView | None) -> str:
    """Returns the cluster status as JSON.

    A node's `role`, `term` and `leader` refer to its first group, and are null if the node does not respond. The
    node's `status` object has these fields for every group.
    """
    record = backend.cluster.record if backend else None
    told = {
        "mode": record.mode if record else None,
        "topology": record.topology if record else None,
        "nodes": [_json_row(backend, seat) for seat in found.seats] if backend and found else [],
        "cluster": (backend.cluster.id or None) if backend else None,
        "port_offset": record.port_offset if record else None,
        "authentication": _has_authentication(backend) if backend else None,
    }
    return json.dumps(told, indent=2)


def _json_row(backend: Backend, seat: ClusterMember) -> dict[str, Any]:
    answer, groups = seat.answer, seat.node.groups
    return {
        "id": seat.node.id,
        "groups": list(groups),
        "address": _address(backend, seat),
        "pid": _pid(seat),
        "state": state_of(seat),
        **_told(seat, groups[0] if groups else "", "role", "term", "leader"),
        "version": answer.version if answer else None,
        "disk_free_bytes": answer.disk.free_bytes if answer and answer.disk else None,
        "reasons": seat.reasons() if seat.process.is_running or answer else {},
        "status": {
            group: {
                "member": seat.memberships.get(group) or None,
                **_told(seat, group, "role", "term", "leader", "lag", "log_bytes", "version", "known"),
            }
            for group in groups
        },
    }


def _of_group(seat: ClusterMember, group: str) -> GroupReport | None:
    return seat.answer.groups.get(group) if seat.answer else None


def _told(seat: ClusterMember, group: str, *names: str) -> dict[str, Any]:
    """Returns the named fields of the node's report for a group. The values are None if there is no report."""
    known = _of_group(seat, group)
    return {name: getattr(known, name, None) for name in names}


def status_text(backend: Backend, found: ClusterView) -> str:
    """Returns a headline, a table with one row per node and group, and notes."""
    rows = [_row(backend, seat, group) for seat in found.seats for group in seat.node.groups]
    parts = (_headline(backend, found), table(HEADINGS, rows), *_state_log(backend, found))
    return "\n".join(parts)


def _headline(backend: Backend, found: ClusterView) -> str:
    record = backend.cluster.record
    versions = {*_versions(found).values()}
    version = f", version {versions.pop()}" if len(versions) == 1 else ""
    authentication = _authentication(backend, found)
    unfinished = "; its last `up` did not come to its end" if backend.cluster.state == "starting" else ""
    named = backend.cluster.id or "without an id"
    return (
        f"{record and record.topology} topology, {backend.mode} mode, cluster {named}{version}, "
        f"authentication {authentication}{unfinished}"
    )


def _state_log(backend: Backend, found: ClusterView) -> list[str]:
    """Returns the notes below the table, such as reasons why nodes are not ready, and the free disk space."""
    remarks = []
    for seat in found.seats:
        reasons = seat.reasons() if seat.process.is_running or seat.answer else {}
        remarks += [f"{seat.node.id}{', ' + group if group else ''}: {why}" for group, why in reasons.items()]
        if seat.is_removed and seat.process.is_running:
            remarks.append(f"{seat.node.id} is no member any more; `mufakat stop {seat.node.id}` ends it.")
        if seat.process.problem:
            remarks.append(f"{seat.node.id}: {seat.process.problem}")
        if seat.process.state == "elsewhere":
            remarks.append(f"{seat.node.id} is a member that was not started from here.")
    remarks += program_remarks(backend, found)
    remarks += version_remarks(found)
    answers = [seat.answer for seat in found.seats if seat.answer]
    if addresses := [answer.redis for answer in answers if answer.redis]:
        scheme = "rediss" if access(backend.cluster.settings).is_encrypted else "redis"
        remarks.append(f"Redis's clients: {scheme}://{addresses[0]}")
    frees = [answer.disk.free_bytes for answer in answers if answer.disk]
    if frees:
        differ = len({in_bytes(free) for free in frees}) > 1
        remarks.append(f"Room on the disks: {in_bytes(min(frees))}{' at least' if differ else ''}.")
    if False in (told := {answer.authentication for answer in answers}):
        some = " of some nodes" if True in told else ""
        remarks.append(f"Whoever reaches a port{some} may do anything: authentication is off (MUFAKAT_AUTH_TOKENS).")
    return remarks


def program_remarks(backend: Backend, found: ClusterView) -> list[str]:
    """Returns notes if the nodes run different releases, or a different release than this CLI."""
    versions = _versions(found)
    remarks = [told] if (told := differing(versions)) else []
    if backend.mode == "local" and {*versions.values()} - {VERSION}:
        remarks.append(f"This program is {VERSION}. A node has that from its next start on.")
    return remarks


def _versions(found: ClusterView) -> dict[str, str]:
    """Returns the release version of each node that reports one."""
    return {seat.node.id: seat.answer.version for seat in found.seats if seat.answer and seat.answer.version}


def version_remarks(found: ClusterView) -> list[str]:
    """Returns a note for each group whose log version cannot be raised yet, with the members that block it."""
    remarks = []
    for group in dict.fromkeys(group for seat in found.seats for group in seat.memberships):
        seats = found.members(group)
        told = {seat.node.id: _of_group(seat, group) for seat in seats}
        newest = max((known.known for known in told.values() if known), default=0)
        version = max((known.version for known in told.values() if known), default=0)
        behind = [node_id for node_id, known in told.items() if known is None or known.known < newest]
        if version < newest and behind:
            remarks.append(
                f"{group}: the log stays at version {version} until all members know version {newest}; "
                f"{', '.join(behind)} {'does' if len(behind) == 1 else 'do'} not say so."
            )
    return remarks


def _authentication(backend: Backend, found: ClusterView) -> str:
    """Returns "on" or "off", and mentions a changed setting that takes effect after a restart."""
    words = {True: "on", False: "off"}
    answers = [seat.answer.authentication for seat in found.seats if seat.answer]
    told = sorted({words[answer] for answer in answers if answer is not None})
    kept = words[_has_authentication(backend)]
    now = " and ".join(told) or kept
    return now if now == kept else f"{now} ({kept} once the nodes are started again)"


def _has_authentication(backend: Backend) -> bool:
    return bool(backend.cluster.settings.get("MUFAKAT_AUTH_TOKENS"))


def _pid(seat: ClusterMember) -> int | None:
    return seat.process.pid or (seat.answer.pid if seat.answer and seat.process.state == "running" else None)


def _address(backend: Backend, seat: ClusterMember) -> str:
    node = seat.node
    return join_address(node.host or backend.host, node.client_port) if node.client_port else UNKNOWN


def _row(backend: Backend, seat: ClusterMember, group: str) -> tuple[str, ...]:
    role, *numbers = [UNKNOWN] * 5
    if known := _of_group(seat, group):
        numbers = [str(known.term), known.leader or "none", str(known.lag), in_bytes(known.log_bytes)]
        role = known.role
    member = seat.memberships.get(group, "")
    return (
        seat.node.id,
        group,
        _address(backend, seat),
        str(_pid(seat) or UNKNOWN),
        state_of(seat, group),
        role,
        {"none": "no", "": UNKNOWN}.get(member, member),
        *numbers,
    )


def next_steps(backend: Backend) -> str:
    """Returns example commands to try on a new cluster."""
    node = backend.topology.members("lock")[0]
    ways = access(backend.cluster.settings)
    url = f"{'https' if ways.is_encrypted else 'http'}://{backend.host}:{node.client_port}"
    trusting = f"--cacert {shlex.quote(ways.ca)} " if ways.ca else ""
    return f"""Try next:
  open {url}/ in a browser
  curl -s {trusting}{url}/lock/acquire -H 'Content-Type: application/json' -d '{{"key": "A", "client_id": "client1"}}'
  {program()} status
  {program()} kill-leader --group lock"""
