"""The `mufakat status` command, which shows the state of a cluster as seen through its API.

If no address is given and the server package is installed, the server's `status` command runs instead, because it
also knows the local processes. Both commands print the same rows and the same JSON document.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

import click

from mufakat_cli.asking import Cluster, asks
from mufakat_cli.live import repeat, watches
from mufakat_cli.showing import NONE, in_bytes, print_table, visible
from mufakat_cli.site import Seat, Site, Told, seats_of
from mufakat_cli.version import differing

HEADINGS = ("NODE", "GROUP", "STATE", "ROLE", "MEMBER", "TERM", "LEADER", "LAG", "LOG")


@click.command("status")
@watches
@click.pass_obj
@asks
def command(cluster: Cluster, find_server: Callable[[], click.Group | None], *, watch: bool) -> None:
    """Show the state and the role of every node, and why a node is not ready.

    Without --node and MUFAKAT_NODES, shows the cluster on this host, with its processes.
    """
    if not cluster.is_named and (server := find_server()) is not None:
        given = ["--watch"] * watch + ["--json"] * cluster.is_json
        server.main(["status", *given], prog_name="mufakat")
    repeat(
        lambda: cluster.finish(_look(cluster)),
        lambda told: cluster.tell(document(told), partial(_print, told)),
        watch=watch,
    )


async def _look(cluster: Cluster) -> Told:
    async with Site(cluster.where) as site:
        (told,) = await site.ask_all("node.status")
        return told


def _print(told: Told) -> None:
    seats = seats_of(told)
    print_table(HEADINGS, [_row(seat) for seat in seats])
    reasons = (f"{_whose(seat)}: {seat.why}" for seat in seats if seat.why)
    for reason in dict.fromkeys(reasons):
        click.echo(visible(reason))
    if versions := differing({node: answer["version"] for node, answer in told.items() if isinstance(answer, dict)}):
        click.echo(visible(versions))


def _whose(seat: Seat) -> str:
    """Returns the label of a reason. It omits the group if the node does not respond at all."""
    return seat.node if seat.state == "away" else f"{seat.node}, {seat.group}"


def _row(seat: Seat) -> tuple[object, ...]:
    known = seat.known
    if known is None:
        return (seat.node, seat.group, seat.state, NONE, seat.member, NONE, NONE, NONE, NONE)
    leader = known["leader"] or "none"
    figures = (known["term"], leader, known["lag"], in_bytes(known["log_bytes"]))
    return (seat.node, seat.group, seat.state, known["role_name"], seat.member, *figures)


def document(told: Told) -> dict[str, Any]:
    """Returns the same JSON document as the server's `status`. Fields that the API does not provide are null."""
    seats = seats_of(told)
    answers = [answer for answer in told.values() if isinstance(answer, dict)]
    return {
        "mode": None,
        "topology": None,
        "nodes": [_node(node, told, [seat for seat in seats if seat.node == node]) for node in told],
        "cluster": next((answer["cluster"] for answer in answers if answer["cluster"]), None),
        "port_offset": None,
        "authentication": any(answer["authentication"] for answer in answers),
    }


def _node(node: str, told: Told, seats: list[Seat]) -> dict[str, Any]:
    answer = told[node]
    known = answer if isinstance(answer, dict) else None
    states = {seat.state for seat in seats}
    first = seats[0].known if seats else None
    return {
        "id": node,
        "groups": [seat.group for seat in seats],
        "address": (known["members"].get(node) if known else None),
        "pid": known["pid"] if known else None,
        "state": "away" if known is None else "unready" if "unready" in states else (states or {"running"}).pop(),
        "role": first["role_name"] if first else None,
        "term": first["term"] if first else None,
        "leader": first["leader"] if first else None,
        "version": known["version"] if known else None,
        "disk_free_bytes": known["disk"]["free_bytes"] if known and known["disk"] else None,
        "reasons": {seat.group: seat.why for seat in seats if seat.why},
        "status": {seat.group: _group(seat) for seat in seats},
    }


def _group(seat: Seat) -> dict[str, Any]:
    known = seat.known or {}
    names = ("term", "leader", "lag", "log_bytes", "version", "known")
    return {"member": seat.member, "role": known.get("role_name"), **{name: known.get(name) for name in names}}
