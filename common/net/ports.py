"""Finds out what occupies a TCP port, and which ports the system gives to outgoing connections.

An outgoing connection gets any free port of the ephemeral range, so it can take the port of a node that is down. On
Linux, the node then cannot listen there until a minute after that connection has closed. On systems without `/proc`,
this module reports an empty range, and assumes that a listening socket occupies every busy port.
"""

from collections.abc import Iterable
from pathlib import Path
from typing import Literal

#: The folder with the system's settings for IP, and the folder with its tables of sockets.
SETTINGS, TABLES = Path("/proc/sys/net/ipv4"), Path("/proc/net")
#: States in the tables of sockets.
_LISTEN, _TIME_WAIT = "0A", "06"

Occupant = Literal["listener", "open connection", "closed connection"]

#: What occupies a port that has no listener, and when the port will be free.
CONNECTIONS: dict[Occupant, str] = {
    "open connection": "an outgoing connection, until a minute after it closes (`ss -tnp` names its program)",
    "closed connection": "a closed outgoing connection (TIME-WAIT), for at most a minute",
}
RESERVE_ADVICE = "add the ports to the sysctl setting net.ipv4.ip_local_reserved_ports"


class CannotListen(OSError):
    """The node cannot listen on an address. The message names the address, and `errno` gives the reason."""

    port = 0


def occupant(port: int) -> Occupant:
    """Returns what occupies a port that cannot be bound."""
    rows = [line.split() for name in ("tcp", "tcp6") for line in _read(TABLES / name).splitlines()[1:]]
    states = {row[3] for row in rows if row[1].endswith(f":{port:04X}")}
    # A port without a row also counts as a listener: the tables omit a socket that is bound but not yet listening.
    if not states or _LISTEN in states:
        return "listener"
    return "closed connection" if states == {_TIME_WAIT} else "open connection"


def outgoing_range() -> range:
    """Returns the range from which outgoing connections get their ports."""
    bounds = _read(SETTINGS / "ip_local_port_range").split()
    return range(int(bounds[0]), int(bounds[1]) + 1) if bounds else range(0)


def at_risk(ports: Iterable[int]) -> list[int]:
    """Returns the `ports` that an outgoing connection may get."""
    spans = [each.split("-") for each in _read(SETTINGS / "ip_local_reserved_ports").replace(",", " ").split()]
    outgoing, reserved = outgoing_range(), [range(int(span[0]), int(span[-1]) + 1) for span in spans]
    return [port for port in ports if port in outgoing and not any(port in span for span in reserved)]


def _read(path: Path) -> str:
    try:
        return path.read_text(encoding="ascii")
    except OSError:
        return ""
