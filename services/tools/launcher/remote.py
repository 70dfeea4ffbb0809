"""Finds the nodes of a cluster that `mufakat up` did not start, for example on servers or in pods.

A command takes its addresses from the first of these that exists:

1. `--node`
2. the cluster of `mufakat up`, if it is up
3. MUFAKAT_NODES
4. MUFAKAT_CLUSTER, unless `mufakat up` has a cluster here
"""

from collections.abc import Iterable, Mapping
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from typing import Any

from mufakat_cli.reports import NodeReport
from mufakat_server.common.hosts import is_loopback
from mufakat_server.common.settings.parsers import Address, join_address, parse_cluster

from .access import Access, access_to, address_of
from .errors import ClusterError, UsageError
from .home import DOWN, Home
from .inspection.calls import first_response
from .probe import ask_health, ask_status

#: A node that does not respond within this time is left out. Names and TLS make a first request slow.
SURVEY_SECONDS = 5.0


@dataclass(frozen=True, slots=True)
class Reached:
    """A node that has responded."""

    address: Address
    access: Access
    report: NodeReport

    @property
    def groups(self) -> frozenset[str]:
        """The groups that the node hosts, also those with damaged data."""
        return frozenset((*self.report.groups, *self.report.not_ready))

    def hosts(self, group: str) -> bool:
        return group in self.groups

    def is_ready(self, group: str) -> bool:
        return self.hosts(group) and group not in self.report.not_ready

    def ask(self, path: str, body: Any = None) -> dict[str, Any]:
        """Sends a request, and returns the response body. Raises ClusterError."""
        return first_response([self.address], path, body, access=self.access)


@dataclass(frozen=True, slots=True)
class Remote:
    """Some addresses of one cluster."""

    addresses: tuple[Address, ...]
    access: Access

    @classmethod
    def at(cls, text: str, environ: Mapping[str, str]) -> "Remote":
        """Parses addresses that are separated by commas. The credentials come from `environ`."""
        found = [access_to(each.strip(), environ) for each in text.strip(", ").split(",")]
        return cls(tuple(address for address, _ in found), found[0][1])

    def statuses(self) -> dict[Address, NodeReport | str]:
        """Returns the status of each address, or an error text."""
        with ThreadPoolExecutor(max_workers=len(self.addresses) or 1) as pool:
            found = pool.map(lambda each: ask_status(each[0], each[1], self.access, SURVEY_SECONDS), self.addresses)
            return dict(zip(self.addresses, found, strict=True))

    def reach(self) -> list[Reached]:
        """Returns the nodes at these addresses. Raises ClusterError if none responds."""
        statuses = self.statuses()
        if reached := self._reached(statuses):
            return reached
        problems = "; ".join(f"{join_address(*address)} {problem}" for address, problem in statuses.items())
        raise ClusterError(f"No node can be reached: {problems}.")

    def survey(self, reached: list[Reached]) -> list[Reached]:
        """Returns `reached`, followed by the other nodes that these advertise."""
        advertised: dict[Address, str | None] = {}
        ids = {each.report.id for each in reached}
        for report in (each.report for each in reached):
            named = {**report.added_nodes, **report.addresses, **report.initial_members}
            texts = [text for addresses in report.site.values() for text in addresses]
            for text in (*texts, *(text for id, text in named.items() if text and id not in ids)):
                advertised[address_of(text)] = report.cluster
        others = (each for each in advertised if each not in self.addresses and _is_of(each, advertised[each]))
        found = self._reached(Remote(tuple(others), self.access).statuses())
        return [*reached, *(each for each in found if each.report.id not in ids)]

    def _reached(self, statuses: Mapping[Address, NodeReport | str]) -> list[Reached]:
        by_id: dict[str, Reached] = {}
        for address, report in statuses.items():
            if not isinstance(report, str):
                by_id.setdefault(report.id, Reached(address, self.access, report))
        return list(by_id.values())


def _is_of(address: Address, cluster: str | None) -> bool:
    """Checks an advertised address on loopback. Behind a tunnel, it may lead to another cluster on this host."""
    if not is_loopback(address[0]):
        return True
    health = ask_health(*address)
    return not isinstance(health, str) and health[1] == cluster


def remote_of(home: Home, environ: Mapping[str, str], given: str = "") -> Remote | None:
    """Returns the cluster that a command is meant for, or None for the cluster of `mufakat up`."""
    if given:
        return Remote.at(given, environ)
    local = home.cluster()
    if local is not None and local.state != DOWN:
        return None
    text = environ.get("MUFAKAT_NODES", "").strip() or ("" if local else ",".join(node_addresses(environ)))
    return Remote.at(text, environ) if text else None


def node_addresses(environ: Mapping[str, str]) -> list[str]:
    """Returns the addresses in MUFAKAT_CLUSTER. Raises UsageError."""
    text = environ.get("MUFAKAT_CLUSTER", "").strip()
    try:
        return [join_address(*address) for address in parse_cluster(text).values()] if text else []
    except ValueError as error:
        raise UsageError(f"MUFAKAT_CLUSTER: {error}.") from error


def known_groups(nodes: Iterable[Reached]) -> set[str]:
    """Returns the groups that these nodes host or advertise."""
    return {group for each in nodes for group in (*each.groups, *each.report.site)}
