"""Chooses the addresses that a node advertises to a client. They depend on the address that the client has used.

The nodes of a Compose cluster have two sets of addresses, and the host's own address is unknown to them:

    the client has used     it gets          because it runs
    node1:8000              queue1:8100      on the nodes' network (`site_internal`)
    localhost:8000          127.0.0.1:8100   on the nodes' host (`site`)
    192.0.2.5:8000          192.0.2.5:8100   elsewhere, where 127.0.0.1 is another machine

The `Host` header tells which address the client has used. A false header harms only that client.
"""

from collections.abc import Iterable, Mapping

from mufakat_server.common.hosts import LOOPBACK, is_localhost, is_loopback, is_wildcard, split_authority
from mufakat_server.common.settings.config import Settings
from mufakat_server.common.settings.parsers import Address, join_address, parse_address, parse_host

#: The `host:port` addresses of each group.
Site = Mapping[str, tuple[str, ...]]


def site_for(settings: Settings, authority: str) -> Site:
    """Returns the addresses for a client that has reached this node at `authority`, such as `node1:8000`."""
    if _is_internal(settings, authority):
        return internal_site(settings)
    site = _configured(settings)
    return _on_host(site, _host_for(site, authority))


def redis_address_for(settings: Settings, authority: str) -> str:
    """Returns this node's Redis address for a client that has reached its HTTP port at `authority`."""
    own = settings.cluster[settings.node_id][0], settings.redis_port
    if _is_internal(settings, authority):
        return join_address(*own)
    host, port = settings.redis_site.get(settings.node_id, own)
    return join_address((is_loopback(host) and _host_for(_configured(settings), authority)) or host, port)


def internal_site(settings: Settings) -> Site:
    """Returns the addresses at which this node reaches each group."""
    return {**site_for(settings, ""), **settings.site_internal}


def _configured(settings: Settings) -> Site:
    members = tuple(map(settings.address_of, settings.cluster))
    return {**dict.fromkeys(settings.groups, members), **settings.site}


def _is_internal(settings: Settings, authority: str) -> bool:
    if not settings.site_internal:
        return False
    # An added node is only in `cluster`.
    known = (*settings.cluster.values(), *_addresses(settings.site_internal))
    return split_authority(authority)[0] in {host for host, _ in known}


def _host_for(site: Site, authority: str) -> str:
    """Returns the client's name for the one host of all nodes, or "" if `site` needs no change."""
    addresses = list(_addresses(site))
    if len({host for host, _ in addresses}) != 1:
        return ""
    configured, (host, port) = addresses[0][0], split_authority(authority)
    is_remote = _is_host(host) and not is_localhost(host)
    if is_wildcard(configured):
        return host if is_remote else LOOPBACK
    # A client that has used another port is behind a proxy, whose name may lead to no other node.
    return host if is_remote and is_loopback(configured) and (configured, port) in addresses else ""


def _is_host(text: str) -> bool:
    try:
        return "%" not in parse_host(text)
    except ValueError:
        return False


def _on_host(site: Site, host: str) -> Site:
    if not host:
        return site
    return {group: tuple(join_address(host, parse_address(each)[1]) for each in site[group]) for group in site}


def _addresses(site: Site) -> Iterable[Address]:
    return (parse_address(each) for addresses in site.values() for each in addresses)
