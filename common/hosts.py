"""Parses and classifies host names and IP addresses."""

import ipaddress
import sys
from pathlib import Path

LOOPBACK = "127.0.0.1"

#: The IPv4 routing table on Linux. Its addresses are hexadecimal numbers in the byte order of the processor.
ROUTES = Path("/proc/net/route")
_PORT_DIGITS_MAX = 5


def split_authority(authority: str) -> tuple[str, int]:
    """Returns the host and the port of `name:port`, `1.2.3.4:port` or `[::1]:port`. A missing port is 0."""
    if authority.startswith("["):
        host, _, rest = authority[1:].partition("]")
        port = rest.removeprefix(":")
    else:
        host, _, port = authority.partition(":")
        host = host.removesuffix(".")
    is_number = port.isascii() and port.isdecimal() and len(port) <= _PORT_DIGITS_MAX
    return host.lower(), int(port) if is_number else 0


def ip_address(host: str) -> ipaddress.IPv4Address | ipaddress.IPv6Address | None:
    """Returns the address, or None if `host` is a name."""
    try:
        return ipaddress.ip_address(host)
    except ValueError:
        return None


def is_localhost(host: str) -> bool:
    """Returns True for the names that resolve to the loopback interface on every machine (RFC 6761)."""
    return host == "localhost" or host.endswith(".localhost")


def is_loopback(host: str) -> bool:
    address = ip_address(host)
    return is_localhost(host) if address is None else address.is_loopback


def is_wildcard(host: str) -> bool:
    """Returns True for 0.0.0.0 and ::, which stand for all addresses of a machine."""
    address = ip_address(host)
    return address is not None and address.is_unspecified


def is_neighbour(peer: str, own: str) -> bool:
    """Returns True if a connection from `peer` to `own` comes from this container or from its network.

    A connection through a published port does not. Docker forwards it from the network's gateway, or keeps its
    outside address. Rootless Podman forwards it from the container's own address.
    """
    if is_loopback(own):
        return True
    address = ip_address(peer)
    if not isinstance(address, ipaddress.IPv4Address) or peer == own:
        return False
    try:
        rows = [line.split() for line in ROUTES.read_text(encoding="ascii", errors="replace").splitlines()[1:]]
    except OSError:
        return False
    number = int.from_bytes(address.packed, sys.byteorder)
    routes = [(int(row[1], 16), int(row[2], 16), int(row[7], 16)) for row in rows]
    is_attached = any(mask and not gateway and number & mask == network for network, gateway, mask in routes)
    return is_attached and all(number != gateway for _, gateway, _ in routes)
