"""Defines the limits of a port's connections, and the checks of them that the HTTP and Redis listeners share."""

import ipaddress
from dataclasses import dataclass
from typing import Any


@dataclass(frozen=True, slots=True, kw_only=True)
class Limits:
    """Connection limits and timeouts of one listener."""

    connections_max: int
    connections_per_address_max: int
    #: Extra connections above the limits, which serve only `spare_paths`. If all are in use, the oldest is closed.
    spare_connections: int = 0
    spare_paths: frozenset[str] = frozenset()
    #: Paths that may be requested without TLS on a TLS port.
    plain_paths: frozenset[str] = frozenset()
    #: Time from connecting to the end of the first request's headers.
    header_timeout_s: float = 10.0
    #: Time from a response to the end of the next request's headers.
    idle_timeout_s: float = 75.0
    #: In each period of this length, a body or a response must be transferred at `bytes_per_second_min` on average.
    body_timeout_s: float = 20.0
    bytes_per_second_min: int = 4_096


#: A checkpoint in the transfer of a request body or a response: (id of the transfer, position in bytes, time).
Progress = tuple[object, int, float]


def check_rate(
    checkpoint: Progress | None, transfer: tuple[object, int] | None, now: float, limits: Limits
) -> tuple[Progress | None, bool]:
    """Checks the rate of a transfer. Returns the checkpoint for the next call, and whether the client is too slow.

    Args:
        transfer: (id, position in bytes), or None if nothing is being transferred.
    """
    if transfer is None:
        return None, False
    subject, position = transfer
    if checkpoint is None or checkpoint[0] != subject:
        return (subject, position, now), False
    _, before, since = checkpoint
    if now - since < limits.body_timeout_s:
        return checkpoint, False
    if position - before >= limits.bytes_per_second_min * limits.body_timeout_s:
        return (subject, position, now), False
    return checkpoint, True


def counted_address(peername: Any) -> str:
    """Returns the key for the per-address limit. An IPv6 address counts as its /64 network."""
    host = peername[0] if isinstance(peername, tuple) else ""
    if ":" not in host:
        return host
    try:
        address = ipaddress.IPv6Address(host.partition("%")[0])
    except ValueError:
        return host
    if address.ipv4_mapped is not None:
        return str(address.ipv4_mapped)
    return str(ipaddress.IPv6Network((int(address) >> 64 << 64, 64)))
