"""The `mufakat status` command, which shows the state of a cluster as seen through its API.

If no address is given and the server package is installed, the server's `status` command runs instead, because it
also knows the local processes. Both commands print the same rows and the same JSON document.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from .advice import advice
from .connection import Cluster, with_cluster_and_json
from .live import repeat, watch_option
from .output import NONE, in_bytes, print_table, visible
from .site import Member, NodeResponses, Site, members_of
from .version import differing

HEADINGS = ("NODE", "GROUP", "STATE", "ROLE", "MEMBER", "TERM", "LEADER", "LAG", "LOG")


@click.command("status")
@watch_option
@click.pass_obj
@with_cluster_and_json
def command(cluster: Cluster, find_server: Callable[[], click.Group | None], *, watch: bool) -> None:
    """Show the state and the role of every node, and why a node is not ready.

    If neither --node nor MUFAKAT_NODES is set, show the cluster on this host, with its processes.
    """
    if not cluster.has_addresses and (server := find_server()) is not None:
        given = ["--watch"] * watch + ["--json"] * cluster.is_json
        server.main(["status", *given], prog_name="mufakat")
    repeat(
        lambda: cluster.finish(_fetch_status(cluster)),
        lambda responses: cluster.print_response(document(responses), partial(_print, responses)),
        watch=watch,
    )


async def _fetch_status(cluster: Cluster) -> NodeResponses:
    async with Site(cluster.connection_info) as site:
        (responses,) = await site.ask_all("node.status")
        return responses


def _print(responses: NodeResponses) -> None:
    members = members_of(responses)
    print_table(HEADINGS, [_row(member) for member in members])
    reasons = (f"{_label(member)}: {member.why}" for member in members if member.why)
    for reason in dict.fromkeys(reasons):
        click.echo(visible(advice(reason)))
    for response in responses.values():
        if isinstance(response, dict) and (problem := response.get("redis_problem")):
            click.echo(visible(advice(f"Warning: {problem}.")))
    if versions := differing({node: each["version"] for node, each in responses.items() if isinstance(each, dict)}):
        click.echo(visible(versions))


def _label(member: Member) -> str:
    """Returns the prefix for a node's problem message. It omits the group if the node does not respond at all."""
    return member.node if member.state == "away" else f"{member.node}, {member.group}"


def _row(member: Member) -> tuple[object, ...]:
    known = member.known
    if known is None:
        return (member.node, member.group, member.state, NONE, member.membership, NONE, NONE, NONE, NONE)
    leader = known["leader"] or "none"
    figures = (known["term"], leader, known["lag"], in_bytes(known["log_bytes"]))
    return (member.node, member.group, member.state, known["role_name"], member.membership, *figures)


def document(responses: NodeResponses) -> dict[str, Any]:
    """Returns the JSON document of `mufakat status`. Fields that the API does not report, like `mode`, are null."""
    members = members_of(responses)
    answers = [response for response in responses.values() if isinstance(response, dict)]
    return {
        "mode": None,
        "topology": None,
        "nodes": [_node(node, responses, [each for each in members if each.node == node]) for node in responses],
        "cluster": next((response["cluster"] for response in answers if response["cluster"]), None),
        "port_offset": None,
        "authentication": any(response["authentication"] for response in answers),
    }


def _node(node: str, responses: NodeResponses, members: list[Member]) -> dict[str, Any]:
    response = responses[node]
    known = response if isinstance(response, dict) else None
    states = {member.state for member in members}
    first = members[0].known if members else None
    return {
        "id": node,
        "groups": [member.group for member in members],
        "address": (known["members"].get(node) if known else None),
        "pid": known["pid"] if known else None,
        "state": "away" if known is None else "unready" if "unready" in states else (states or {"running"}).pop(),
        "role": first["role_name"] if first else None,
        "term": first["term"] if first else None,
        "leader": first["leader"] if first else None,
        "version": known["version"] if known else None,
        "disk_free_bytes": known["disk"]["free_bytes"] if known and known["disk"] else None,
        "reasons": {member.group: member.why for member in members if member.why},
        "exit": None,
        "status": {member.group: _group(member) for member in members},
    }


def _group(member: Member) -> dict[str, Any]:
    known = member.known or {}
    names = ("term", "leader", "lag", "log_bytes", "version", "known")
    return {"member": member.membership, "role": known.get("role_name"), **{name: known.get(name) for name in names}}
