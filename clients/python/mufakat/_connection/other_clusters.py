"""Detects an advertised address that leads to another cluster.

An address such as 127.0.0.1:8100 may belong to a cluster on the client's own machine. So a node at an advertised
address must report the same cluster id as the node that has advertised it. Nodes without an id pass.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping
from ipaddress import ip_address
from typing import TYPE_CHECKING
from urllib.parse import urlsplit

from .connector import Connector
from .link import Health, Unreachable
from .websocket import WebSocketLink

if TYPE_CHECKING:
    from .http import HttpLink


class OtherCluster(Unreachable):
    """An advertised address leads to a node of another cluster."""


async def check_cluster(
    connector: Connector,
    headers: Mapping[str, str],
    link: WebSocketLink | HttpLink,
    expected: str | None,
    given: Iterable[str],
) -> None:
    """Closes the link and raises `OtherCluster` if its node belongs to another cluster.

    Args:
        expected: the cluster id of the node that has advertised the address. None skips the check.
        given: the addresses that the user has listed.
    """
    if not (expected and link.cluster) or expected == link.cluster:
        return
    # The whole cluster may have a new id, for example after a restore on new disks.
    checks = [(address, link.cluster) for address in given]
    url = urlsplit(link.address)
    if not _is_loopback(url.hostname or ""):
        # The groups of one deployment may have different ids. They then advertise each other.
        others = (each for group in link.site.keys() - link.groups for each in link.site[group])
        checks += [(f"{url.scheme}://{each}", expected) for each in others]
    try:
        asked = (connector.read_health(address, headers) for address, _ in checks)
        found = await asyncio.gather(*asked, return_exceptions=True)
        if not any(isinstance(it, Health) and it.cluster == id for it, (_, id) in zip(found, checks, strict=True)):
            raise OtherCluster(
                f"the advertised address {link.address} leads to cluster {link.cluster}, not to {expected}; correct "
                "MUFAKAT_SITE or MUFAKAT_CLUSTER_ID on the nodes, or give the client the addresses of all services"
            )
    except BaseException:
        await link.close()
        raise


def _is_loopback(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return host == "localhost"
    return address.is_loopback or address.is_unspecified
