"""The `mufakat watch` command, a live view of the nodes, their roles and the last election."""

import time
from collections.abc import Mapping
from dataclasses import asdict
from typing import TYPE_CHECKING, Any, NamedTuple

import click

from .connection import Cluster, with_cluster_and_json
from .live import show
from .output import NONE, in_bytes, seconds, table, visible

if TYPE_CHECKING:
    from rich.console import RenderableType

    from .site import NodeResponses, Site
    from .timeline import Election

POLL_SECONDS = 1.0
#: Maximum number of elections in the list below the timeline.
LISTED_MAX = 8
#: Number of screen lines that the headings, the time axis, the legend and the blank lines take.
OTHER_LINES = 8

#: Colours by role or by state.
STYLES = {"leader": "bold green", "candidate": "yellow", "unready": "yellow", "sick": "yellow", "away": "red"}


@click.command("watch")
@with_cluster_and_json
def command(cluster: Cluster) -> None:
    """Show the nodes and their elections, live, until you press Ctrl-C.

    With --json, prints one document per second.
    """
    show(cluster, WatchView, POLL_SECONDS)


class Sample(NamedTuple):
    status: NodeResponses
    elections: list[Election]


class WatchView:
    def __init__(self, site: Site) -> None:
        self._site = site

    async def poll(self) -> Sample:
        from .timeline import elections_of

        status, elections = await self._site.ask_all("node.status", "node.elections")
        offsets_s = {node: clock.seconds for node, clock in self._site.clocks.items()}
        groups = (item for each in status.values() if isinstance(each, dict) for item in each["groups"].items())
        voter_counts = {group: len(known["voters"]) for group, known in groups if known["voters"]}
        return Sample(status, elections_of(elections, offsets_s, voter_counts))

    def document(self, sample: Sample) -> Mapping[str, Any]:
        from .site import view_of
        from .status import document

        elections = [
            {
                **asdict(each),
                "ended_s": each.ended_s,
                "steps": [step._asdict() for step in each.steps],
            }
            for each in sample.elections[:LISTED_MAX]
        ]
        return {**document(view_of(sample.status)), "elections": elections}

    def render(self, sample: Sample, height: int) -> RenderableType:
        from rich.console import Group
        from rich.text import Text

        from .elections import render_election
        from .reports import describe_partition
        from .site import view_of

        view = view_of(sample.status)
        partitions = {node: describe_partition(report) for node, report in view.reports.items()}
        problems = {node: sick.problem for node, sick in view.sick.items()}
        rows = []
        for member in view.replicas:
            known = member.known
            role = (known.role if known else NONE) if member.state in ("running", "unready") else member.state
            style = STYLES.get(view.shown_state(member.node, member.state), STYLES.get(role, ""))
            figures = (known.term, known.applied_index, known.lag, in_bytes(known.log_bytes)) if known else [NONE] * 4
            reason = "" if member.node in view.isolated else member.why
            notes = (problems.get(member.node), partitions.get(member.node), reason)
            why = "; ".join(dict.fromkeys(filter(None, notes)))
            rows.append((member.group, member.node, Text(role, style), *figures, visible(why)))
        parts: list[RenderableType] = [table(("GROUP", "NODE", "ROLE", "TERM", "APPLIED", "LAG", "LOG", ""), rows)]
        if sample.elections:
            last = sample.elections[0]
            nodes = [member.node for member in view.replicas if member.group == last.group]
            # The list of elections gets up to half of the free lines. The events of the last election get the rest.
            left = max(0, height - len(rows) - len(nodes) - OTHER_LINES)
            listed = sample.elections[: min(LISTED_MAX, left // 2)]
            parts += ["", Text(_title(last), "bold"), render_election(last, nodes, left - len(listed))]
            parts += ["", _list(listed)] if listed else []
        return Group(*parts)


def _title(election: Election) -> str:
    from_whom = f" after {election.previous}" if election.previous else ""
    if election.ended_s is None:
        return visible(f"{election.group}, term {election.term}: an election{from_whom}")
    took = _downtime(election)
    return visible(f"{election.group}, term {election.term}: {election.leader}{from_whom}, writes paused for {took}")


def _downtime(election: Election) -> str:
    """Formats how long writes paused. It is a lower bound if the start or the end is unknown."""
    if election.ended_s is None:
        return NONE
    length = _length((election.resumed_s or election.ended_s) - election.began_s)
    is_exact = election.is_measured and election.resumed_s is not None and not election.continues_pause
    return length if is_exact else f"at least {length}"


def _length(length_s: float) -> str:
    """Formats a duration. An election takes milliseconds, unless a majority of the nodes was down."""
    return f"{length_s * 1000:.0f} ms" if length_s < 10 else seconds(length_s)


def _list(elections: list[Election]) -> RenderableType:
    now_s = time.time()
    rows = [
        (
            f"{seconds(max(0.0, now_s - each.began_s))} ago",
            each.group,
            each.term,
            f"{each.previous or NONE} → {each.leader or 'no leader yet'}",
            _downtime(each),
        )
        for each in elections
    ]
    return table(("ELECTION", "GROUP", "TERM", "LEADER", "DOWNTIME"), rows)
