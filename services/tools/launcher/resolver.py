"""Decides which cluster a command is meant for, and finds the nodes of one that `mufakat up` did not start.

`--node` always has priority. Without it, a command takes the first of these that exists:

    backup, member, repair    the local cluster if it is up, MUFAKAT_NODES, MUFAKAT_CLUSTER
    restore                   as `backup` if MUFAKAT_CLUSTER counts, otherwise the local cluster
    the client commands       MUFAKAT_NODES, MUFAKAT_CLUSTER, the local cluster if it is up

The *local cluster* is that of `mufakat up`. MUFAKAT_CLUSTER counts only if there is none, as in a node's container.
The client commands also run without the server, so `mufakat_cli.connection` reads MUFAKAT_NODES for them.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from typing import NamedTuple

import click

from mufakat_cli.reports import NodeReport
from mufakat_server.common.hosts import is_loopback, split_authority
from mufakat_server.common.settings.parsers import Address, join_address, parse_cluster

from .access import access_to, address_of
from .errors import AccessDenied, ClusterError, as_usage_error
from .home import Home
from .node_client import Denial, NodeClient, fetch_statuses

#: A node that does not respond within this time is left out. Names and TLS make a first request slow.
SURVEY_SECONDS = 5.0


class Reached(NamedTuple):
    """A node that has responded."""

    client: NodeClient
    report: NodeReport


def remote_of(home: Home, environ: Mapping[str, str], given: str = "", *, restores: bool = False) -> list[NodeClient]:
    """Returns some nodes of the cluster that a command is meant for. The list is empty for the local cluster."""
    if given:
        return clients_at(given, environ)
    # MUFAKAT_NODES alone does not count for a restore, because it often stays exported while a local cluster is down.
    is_local = not node_addresses(home, environ) if restores else home.record() is not None
    if is_local:
        note_choice(home, environ, is_local=True)
        return []
    text = environ.get("MUFAKAT_NODES", "").strip() or ",".join(node_addresses(home, environ))
    return clients_at(text, environ) if text else []


def note_choice(home: Home, environ: Mapping[str, str], *, is_local: bool) -> None:
    """Says on standard error which cluster a command uses, unless MUFAKAT_NODES lists only local nodes."""
    texts = environ.get("MUFAKAT_NODES", "").replace(",", " ").split()
    # A local cluster that cannot be read must not stop a command for another one.
    with suppress(ClusterError, OSError):
        if not texts or (local := home.cluster()) is None or local.record is None:
            return
        ports = {node.client_port for node in local.nodes().nodes}
        if not all(is_loopback(host) and port in ports for host, port in map(authority_of, texts)):
            # An address may be an alias of a local node, so the note does not claim that the clusters differ.
            here = f"the local cluster in {home.root}, and ignores MUFAKAT_NODES"
            there = f"the nodes in MUFAKAT_NODES, although a local cluster is up in {home.root}"
            click.echo(f"Note: this command uses {here if is_local else there}.", err=True)


def authority_of(url: str) -> Address:
    """Returns the host and the port of an address, which may have a scheme. Accepts any text."""
    return split_authority(url.rpartition("://")[2].rstrip("/"))


def node_addresses(home: Home, environ: Mapping[str, str]) -> list[str]:
    """Returns the addresses in MUFAKAT_CLUSTER, unless there is a local cluster. Raises UsageError."""
    text = environ.get("MUFAKAT_CLUSTER", "").strip()
    if not text or home.cluster() is not None:
        return []
    with as_usage_error(ValueError, "MUFAKAT_CLUSTER: "):
        return [join_address(*address) for address in parse_cluster(text).values()]


def clients_at(text: str, environ: Mapping[str, str]) -> list[NodeClient]:
    """Parses addresses that are separated by commas. All get the first one's scheme, and the token of `environ`."""
    found = [access_to(each.strip(), environ) for each in text.strip(", ").split(",")]
    return [NodeClient(address, found[0][1], SURVEY_SECONDS) for address, _ in found]


def reach(remote: Sequence[NodeClient]) -> list[Reached]:
    """Returns the nodes that respond. Raises ClusterError if none does, or AccessDenied if waiting cannot help."""
    statuses = fetch_statuses({each: each for each in remote})
    if reached := _with_responding([], statuses):
        return reached
    problems = "; ".join(f"{client} {problem}" for client, problem in statuses.items())
    if any(isinstance(each, Denial) for each in statuses.values()):
        raise AccessDenied(f"No node accepts this command: {problems}.")
    raise ClusterError(f"No node can be reached: {problems}.")


def survey(remote: Sequence[NodeClient], reached: Sequence[Reached]) -> list[Reached]:
    """Returns `reached`, followed by the nodes that these advertise. Does not ask those of `remote` again."""
    advertised: dict[NodeClient, str | None] = {}
    ids = {each.report.id for each in reached}
    for client, report in reached:
        named = {**report.added_nodes, **report.addresses, **report.initial_members}
        texts = [text for addresses in report.site.values() for text in addresses]
        for text in (*texts, *(text for id, text in named.items() if text and id not in ids)):
            advertised[replace(client, address=address_of(text))] = report.cluster
    others = {each: each for each in advertised if each not in remote and _is_of(each.address, advertised[each])}
    return _with_responding(reached, fetch_statuses(others))


def _with_responding(known: Sequence[Reached], statuses: Mapping[NodeClient, NodeReport | str]) -> list[Reached]:
    """Appends the nodes that have responded. A node with several addresses appears once."""
    by_id = {each.report.id: each for each in known}
    for client, report in statuses.items():
        if not isinstance(report, str):
            by_id.setdefault(report.id, Reached(client, report))
    return list(by_id.values())


def _is_of(address: Address, cluster: str | None) -> bool:
    """Checks an advertised address on loopback. Behind a tunnel, it may lead to another cluster on this host."""
    if not is_loopback(address[0]):
        return True
    identity = NodeClient(address).fetch_identity()
    return not isinstance(identity, str) and identity[1] == cluster


def known_groups(nodes: Iterable[Reached]) -> set[str]:
    """Returns the groups that these nodes host or advertise."""
    return {group for each in nodes for group in (*each.report.hosted, *each.report.site)}
