"""Compares the `Origin` of a web page with the addresses of the nodes."""

from typing import NamedTuple
from urllib.parse import urlsplit

from mufakat_server.common.hosts import LOOPBACK, ip_address, is_loopback, is_wildcard, split_authority

#: Names of the local host, as seen from a container. No attacker can register a name under `.internal`.
CONTAINER_HOST_NAMES = frozenset({"host.docker.internal", "host.containers.internal"})

_DEFAULT_PORTS = {"http": 80, "https": 443}
#: The addresses to which a name of the local host leads.
_NAMED_ADDRESSES = frozenset({LOOPBACK, "::1"})


class Origin(NamedTuple):
    scheme: str
    name: str
    #: 0 if the origin has no port, and its scheme has no default port.
    port: int


def parse_origin(text: str) -> Origin | None:
    """Returns None if the text names no host, such as `null`."""
    try:
        url = urlsplit(text)
        name, port = url.hostname, url.port
    except ValueError:
        return None
    return None if name is None else Origin(url.scheme, name, port or _DEFAULT_PORTS.get(url.scheme, 0))


def is_local(name: str) -> bool:
    """Returns True if the host name or address leads to the browser's own machine."""
    return is_loopback(name) or is_wildcard(name) or name in CONTAINER_HOST_NAMES


def is_same_server(origin: Origin, host: str, forwarded_scheme: str) -> bool:
    """Returns True if the page has sent the request to the server from which it was loaded.

    Args:
        host: the request's `Host`, which omits a default port.
        forwarded_scheme: the request's `X-Forwarded-Proto`. A page on port 80 can call a proxy on port 443.
    """
    name, port = split_authority(host)
    default_port = _DEFAULT_PORTS.get("https" if forwarded_scheme == "https" else origin.scheme)
    return (origin.name, origin.port) == (name, port or default_port)


def serves(address: str, origin: Origin) -> bool:
    """Returns True if the node at `address`, a `host:port`, serves the pages of a local origin.

    A user opens `localhost:8000` although the node advertises `127.0.0.1:8000`, so these are equal. Two different IP
    addresses are not, because two programs can listen on them with the same port.
    """
    name, port = split_authority(address)
    if port != origin.port or not is_local(name):
        return False
    return not _addresses_of(name).isdisjoint(_addresses_of(origin.name))


def _addresses_of(name: str) -> frozenset[str]:
    return _NAMED_ADDRESSES if ip_address(name) is None or is_wildcard(name) else frozenset({name})
