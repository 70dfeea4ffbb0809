"""Warns before a command stops or freezes so many nodes that a Raft group loses its majority.

A person at a terminal must confirm. Without a terminal the command warns and continues, so that existing scripts,
which stop nodes without `--force`, keep working.
"""

import os
import sys
from collections.abc import Collection

import click

from ..errors import ClusterError
from .cluster_view import ClusterMember, ClusterView


def confirm_outage(view: ClusterView, node_ids: Collection[str]) -> None:
    """Warns and asks for confirmation if stopping the nodes causes an outage. Raises ClusterError on a "no"."""
    warnings = outages(view, node_ids)
    if not warnings:
        return
    click.echo("\n".join(f"Warning: {each}" for each in warnings), err=True)
    if not can_ask():
        return
    try:
        is_agreed = click.confirm("Continue?", err=True)
    except click.Abort as abort:
        # click raises `Abort` for both Ctrl-C and end of input.
        if isinstance(abort.__context__, KeyboardInterrupt):
            raise KeyboardInterrupt from None
        is_agreed = False
    if not is_agreed:
        raise ClusterError("Nothing was changed. `--force` skips the confirmation.")


def outages(view: ClusterView, node_ids: Collection[str]) -> list[str]:
    """Returns warnings for the groups that have a majority now, but would lose it without these nodes."""
    found: dict[str, list[str]] = {}
    for group in dict.fromkeys(group for member in view.nodes for group in member.memberships):
        voters = view.voters(group)
        needed = len(voters) // 2 + 1
        running = {each.node.id: state for each in voters if not each.fault and (state := each.report_of(group))}
        # During an election no voter is ready. In that case, count every running voter as working.
        working = [node_id for node_id, state in running.items() if state.ready] or list(running)
        ending = [node_id for node_id in running if node_id in node_ids]
        left = len({*working} - {*ending})
        if ending and left < needed <= len(running):
            missing = [f"{each.node.id} {_absence(each)}" for each in voters if each.node.id not in working]
            few = f"only {left}" if left else "none"
            why = f"without {', '.join(ending)}, {few} of {len(voters)} voters would be available"
            found.setdefault(f"{why} ({', '.join(missing)})" if missing else why, []).append(f"`{group}`")
    return [f"{', '.join(groups)} will reject all requests: {why}." for why, groups in found.items()]


def _absence(member: ClusterMember) -> str:
    if member.absence:
        return f"is {member.absence}"
    return "is not ready" if member.report else "does not respond"


def can_ask() -> bool:
    """Returns True if a person can see a question and answer it."""
    if not (sys.stdin and sys.stdin.isatty() and sys.stderr and sys.stderr.isatty()):
        return False
    try:
        # Ask only in the foreground, because a background job is suspended when it reads from its terminal.
        return sys.platform == "win32" or os.tcgetpgrp(sys.stdin.fileno()) == os.getpgrp()
    except OSError:
        # stdin is not the controlling terminal of this process, so reading from it cannot suspend the process.
        return True
