"""Implements `mufakat member set`, which a deployment runs before it restarts, starts or stops nodes.

    all voters that stay are ready? ──no──> fail, and change nothing
      └──> add the missing nodes as learners, or remove the others

A learner counts for no majority, so a node can be added before it starts.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass

from mufakat_cli.reports import GroupReport, NodeReport, latest_reports
from mufakat_server.common.settings.parsers import Address, join_address, parse_cluster

from ..errors import ClusterError, UsageError
from ..inspection.waiting import SLOW_POLL_SECONDS, poll
from ..node_client import NodeClient, fetch_statuses, first_response
from ..printing import echo
from ..resolver import clients_at

#: Time that the members get to become ready. It covers an election.
READY_SECONDS_MAX = 10.0


@dataclass(frozen=True, slots=True)
class NodeSet:
    """The wanted members of some groups, and their current state."""

    wanted: Mapping[str, NodeClient]
    statuses: Mapping[str, NodeReport | str]

    @classmethod
    def fetch(cls, wanted: Mapping[str, Address], environ: Mapping[str, str]) -> "NodeSet":
        clients = {id: clients_at(join_address(*address), environ)[0] for id, address in wanted.items()}
        return cls(clients, {id: _of_node(id, status) for id, status in fetch_statuses(clients).items()})

    @property
    def reports(self) -> list[NodeReport]:
        return [each for each in self.statuses.values() if not isinstance(each, str)]

    @property
    def groups(self) -> dict[str, GroupReport]:
        return latest_reports(self.reports)

    def problems(self) -> Iterator[str]:
        """Yields why a voter or an initial member is not ready. An added learner may not have started yet."""
        voters = {id for group in self.groups.values() for id in group.voters}
        needed = voters | {id for report in self.reports for id in report.initial_members}
        for id, status in self.statuses.items():
            if id not in needed and voters:
                continue
            if isinstance(status, str):
                yield f"{id} {status}."
            elif status.not_ready:
                group, why = next(iter(status.not_ready.items()))
                yield f"{id} is not ready for `{group}`: {why}."

    def changes(self) -> list[tuple[str, str, str]]:
        """Returns the action, node id and group of each necessary change."""
        found = []
        for name, group in self.groups.items():
            members = sorted((*group.voters, *group.learners), reverse=True)
            found += [("add", id, name) for id in self.wanted if id not in members]
            found += [("remove", id, name) for id in members if id not in self.wanted]
        return found


def set_members(lists: Sequence[str], environ: Mapping[str, str], *, is_forced: bool) -> None:
    """Makes each list of nodes the members of the groups that these nodes host."""
    try:
        wanted = [parse_cluster(each) for each in lists]
    except ValueError as error:
        raise UsageError(f"{error}.") from error
    if not all(wanted):
        raise UsageError("A list of nodes is empty. Write it as node1=HOST:PORT,node2=HOST:PORT.")
    for _ in poll(READY_SECONDS_MAX, pause_seconds=SLOW_POLL_SECONDS):
        sets = [NodeSet.fetch(each, environ) for each in wanted]
        if any(len({one.hosted for one in each.reports}) > 1 for each in sets):
            raise UsageError("The nodes of a list host different groups. Give each kind of node its own list.")
        problems = [problem for each in sets for problem in each.problems()]
        if not problems:
            break
    if problems and not is_forced:
        raise ClusterError(
            "\n".join(problems) + "\nNothing was changed, because a group could lose its majority if another node "
            "stops now. `--force` goes on for a repair (in the Helm chart: `--set repair=true`)."
        )
    for each in sets:
        if len({action for action, _, _ in each.changes()}) > 1:
            raise UsageError(
                "Nothing was changed: the list both adds and removes members, but a new node does not vote at first. "
                "Change them in two steps."
            )
    for problem in problems:
        echo(f"Ignored: {problem}")
    for each in sets:
        _apply(each)


def _of_node(id: str, status: NodeReport | str) -> NodeReport | str:
    return status if isinstance(status, str) or status.id == id else f"is not at its address: {status.id} is there"


def _apply(nodes: NodeSet) -> None:
    if not nodes.groups:
        echo(f"The members were not checked, because none of {', '.join(nodes.wanted)} knows them.")
        return
    clients = [nodes.wanted[each.id] for each in sorted(nodes.reports, key=lambda each: bool(each.not_ready))]
    for action, id, group in nodes.changes():
        body = {"id": id, "group": group} | ({"address": str(nodes.wanted[id])} if action == "add" else {})
        first_response(clients, "/admin/members", {action: body})
        echo(f"{id} was {'added to' if action == 'add' else 'removed from'} `{group}`.")
    echo(f"The members of {', '.join(nodes.groups)} are {', '.join(nodes.wanted)}.")
