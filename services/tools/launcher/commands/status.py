"""Formats the output of `mufakat status` as a table or JSON, and the hints that `mufakat up` prints."""

import json
import shlex
from dataclasses import asdict
from typing import Any

from mufakat_cli.advice import command_line
from mufakat_cli.output import NONE, in_bytes
from mufakat_cli.reports import Reason, status_cells, status_of_node
from mufakat_cli.version import differing
from mufakat_server.common.settings.parsers import join_address
from mufakat_server.services.base.version import VERSION

from ..access import access
from ..backends.backend import Backend
from ..inspection.local_view import LocalNode, LocalView
from ..logs.exits import Exit
from ..printing import table

HEADINGS = ("NODE", "GROUP", "ADDRESS", "PID", "STATE", "ROLE", "MEMBER", "TERM", "LEADER", "LAG", "LOG")

#: The body of the first request that `mufakat up` suggests.
_EXAMPLE = '{"key": "A", "client_id": "client1", "ttl": 60}'


def state_of(member: LocalNode, group: str = "") -> str:
    """Returns the STATE column of a node.

    running   is ready for requests          unready       runs, but is not ready
    stopped   was stopped on request         dead          was killed or crashed
    frozen    is paused                      partitioned   is cut off from its peers
    removed   runs, but is not a member of `group` (or of any group)
    away      was not started by this launcher, and does not respond
    unknown   has a data directory that cannot be read
    """
    if member.fault:
        return member.fault
    if member.report is None and member.process.state == "elsewhere":
        return "away"
    if not member.process.is_running and member.report is None:
        return member.process.state
    if member.is_removed or (group and member.memberships.get(group) == "none"):
        return "removed"
    return "unready" if member.reasons() else "running"


def status_json(backend: Backend | None, view: LocalView | None) -> str:
    record = backend.cluster.record if backend else None
    content = {
        "mode": record.mode if record else None,
        "topology": record.topology if record else None,
        "nodes": [_json_row(backend, view, member) for member in view.nodes] if backend and view else [],
        "cluster": (backend.cluster.id or None) if backend else None,
        "port_offset": record.port_offset if record else None,
        "authentication": _has_authentication(backend) if backend else None,
    }
    return json.dumps(content, indent=2)


def _json_row(backend: Backend, view: LocalView, member: LocalNode) -> dict[str, Any]:
    return status_of_node(
        member.id,
        member.report,
        {group: member.memberships.get(group, "") for group in member.node.groups},
        address=_address(backend, member),
        pid=_pid(member),
        state=state_of(member),
        reasons={group: why.text for group, why in _reasons(member).items()},
        sick=view.sick.get(member.id),
        exit=asdict(ended) if (ended := _exit(backend, member)) else None,
    )


def _reasons(member: LocalNode) -> dict[str, Reason]:
    return member.reasons() if member.process.is_running or member.report else {}


def _exit(backend: Backend, member: LocalNode) -> Exit | None:
    return backend.exit_of(member.node) if member.process.state in ("stopped", "dead") else None


def status_text(backend: Backend, view: LocalView) -> str:
    """Returns a headline, a table with one row per node and group, and notes."""
    rows = [_row(backend, view, member, group) for member in view.nodes for group in member.node.groups]
    parts = (_headline(backend, view), table(HEADINGS, rows), *_remarks(backend, view))
    return "\n".join(parts)


def _headline(backend: Backend, view: LocalView) -> str:
    versions = {*_versions(view).values()}
    version = f", version {versions.pop()}" if len(versions) == 1 else ""
    authentication = _authentication(backend, view)
    unfinished = "; its last `up` did not finish" if backend.cluster.state == "starting" else ""
    named = backend.cluster.id or "without an id"
    return (
        f"{backend.topology.name} topology, {backend.mode} mode, cluster {named}{version}, "
        f"authentication {authentication}{unfinished}"
    )


def _remarks(backend: Backend, view: LocalView) -> list[str]:
    """Returns the notes below the table, such as reasons why nodes are not ready, and the free disk space."""
    remarks = [*view.describe_refusals(), *view.describe_sick()]
    for member in view.nodes:
        reasons = {group: why for group, why in _reasons(member).items() if why.code != "too_new"}
        reasons = {group: why for group, why in reasons.items() if not view.is_own_verdict(member.id, why.code)}
        remarks += [f"{member.id}{', ' + group if group else ''}: {why.text}" for group, why in reasons.items()]
        if member.report and member.report.partition and not member.fault:
            remarks.append(f"{member.id}: {member.describe_absence()}")
        if member.is_removed and member.process.is_running:
            remarks.append(f"{member.id} is no longer a member; `mufakat stop {member.id}` stops it.")
        if ended := _exit(backend, member):
            remarks.append(f"{member.id} {ended}")
        if member.process.problem:
            remarks.append(f"{member.id}: {member.process.problem}")
        if member.process.state == "elsewhere":
            remarks.append(f"{member.id} is a member that was not started from here.")
    if too_old := view.too_old([member.id for member in view.nodes]):
        remarks.append(too_old)
    remarks += release_remarks(backend, view)
    remarks += version_remarks(view)
    reports = view.reports.values()
    if addresses := [report.redis for report in reports if report.redis]:
        scheme = "rediss" if access(backend.cluster.settings).is_encrypted else "redis"
        remarks.append(f"Redis's clients: {scheme}://{addresses[0]}")
    remarks += [f"Warning: {report.redis_problem}." for report in reports if report.redis_problem]
    problems = sorted({report.token_file_problem for report in reports if report.token_file_problem})
    remarks += [f"Warning: {problem}." for problem in problems]
    frees = [report.disk.free_bytes for report in reports if report.disk]
    if frees:
        differ = len({in_bytes(free) for free in frees}) > 1
        remarks.append(f"Free disk space: {in_bytes(min(frees))}{' at least' if differ else ''}.")
    if False in (states := {report.authentication for report in reports}):
        some = " on some nodes" if True in states else ""
        remarks.append(f"Authentication is off{some} (MUFAKAT_AUTH_TOKENS): every client has full access.")
    return remarks


def release_remarks(backend: Backend, view: LocalView) -> list[str]:
    """Returns notes if the nodes run different releases, or a different release than this CLI."""
    versions = _versions(view)
    remarks = [note] if (note := differing(versions)) else []
    if backend.mode == "local" and {*versions.values()} - {VERSION}:
        remarks.append(f"This program has version {VERSION}. Each node will run this version after its next start.")
    return remarks


def _versions(view: LocalView) -> dict[str, str]:
    """Returns the release version of each node that reports one."""
    return {id: report.version for id, report in view.reports.items() if report.version}


def version_remarks(view: LocalView) -> list[str]:
    """Returns a note for each group that keeps an old log format because some members do not support the new one."""
    remarks = []
    for group in view.groups:
        members = view.members(group)
        reports = {member.id: member.report_of(group) for member in members}
        newest = max((report.known for report in reports.values() if report), default=0)
        version = max((report.version for report in reports.values() if report), default=0)
        behind = [node_id for node_id, report in reports.items() if report is None or report.known < newest]
        if version < newest and behind:
            remarks.append(
                f"{group}: the log stays at version {version} until all members support version {newest}; "
                f"{', '.join(behind)} {'does' if len(behind) == 1 else 'do'} not report it."
            )
    return remarks


def _authentication(backend: Backend, view: LocalView) -> str:
    """Returns "on" or "off" for the running nodes. Adds a note if a restart will change that state."""
    words = {True: "on", False: "off"}
    reports = [report.authentication for report in view.reports.values()]
    states = sorted({words[report] for report in reports if report is not None})
    kept = words[_has_authentication(backend)]
    now = " and ".join(states) or kept
    return now if now == kept else f"{now} ({kept} once the nodes are started again)"


def _has_authentication(backend: Backend) -> bool:
    return any(map(backend.cluster.settings.get, ("MUFAKAT_AUTH_TOKENS", "MUFAKAT_AUTH_TOKENS_FILE")))


def _pid(member: LocalNode) -> int | None:
    return member.process.pid or (member.report.pid if member.report and member.process.state == "running" else None)


def _address(backend: Backend, member: LocalNode) -> str:
    return join_address(*backend.address(member.node)) if member.node.client_port else NONE


def _row(backend: Backend, view: LocalView, member: LocalNode, group: str) -> tuple[str, ...]:
    membership = member.memberships.get(group) or NONE
    cells = status_cells("no" if membership == "none" else membership, member.report_of(group))
    state = view.shown_state(member.id, state_of(member, group))
    process = (_address(backend, member), str(_pid(member) or NONE), state)
    return member.id, group, *process, *map(str, cells)


def next_steps(backend: Backend) -> str:
    node = backend.topology.members("lock")[0]
    credentials = access(backend.cluster.settings)
    url = f"{'https' if credentials.is_encrypted else 'http'}://{backend.host}:{node.client_port}"
    options = f"--cacert {shlex.quote(credentials.ca)} " if credentials.ca else ""
    heading = "Try next"
    if _has_authentication(backend):
        options += '-H "Authorization: Bearer $MUFAKAT_TOKEN" '
        heading += ", with one of your tokens in MUFAKAT_TOKEN"
    return f"""{heading}:
  open {url}/ in a browser
  curl -s {options}{url}/lock/acquire -H 'Content-Type: application/json' -d '{_EXAMPLE}'
  {command_line("status")}
  {command_line("kill-leader --group lock")}"""
