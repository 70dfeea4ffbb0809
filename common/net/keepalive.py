"""Configures sockets so that the kernel detects a dead remote host (TCP keepalive, RFC 9293 3.8.4)."""

import socket
import sys
from contextlib import suppress
from typing import Any

try:
    import fcntl
    import termios
except ImportError:  # Windows, which runs only simulated clusters
    fcntl = None  # type: ignore[assignment]  # mypy expects a module here

#: Default number of unanswered probes after which an idle connection is dropped.
PROBES_MAX = 2


def set_tcp_options(connection: Any, options: dict[str, int]) -> None:
    """Sets TCP options by their names in the `socket` module. Skips options that this platform does not have.

    Raises:
        OSError: the kernel rejected an option.
    """
    for name, value in options.items():
        number = getattr(socket, name, None)
        if number is not None:
            connection.setsockopt(socket.IPPROTO_TCP, number, value)


def break_on_silence(connection: Any, silence_ms: int) -> None:
    """Makes the kernel drop the connection after `silence_ms` without a TCP ACK. `connection` may be None."""
    if connection is None:
        return
    probe_when_quiet(connection, silence_ms)
    set_tcp_options(connection, {"TCP_USER_TIMEOUT": silence_ms})


def probe_when_quiet(connection: Any, silence_ms: int, *, every_s: int = 1, lost_max: int = PROBES_MAX) -> None:
    """Enables keepalive probes, sent every `every_s` seconds once the socket has been idle for `silence_ms`.
    The kernel drops the connection after `lost_max` unanswered probes.
    """
    connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    after_s = -(-silence_ms // 1000)
    # macOS uses TCP_KEEPALIVE for the idle time. All other systems use TCP_KEEPIDLE.
    options = {"TCP_KEEPALIVE": after_s, "TCP_KEEPIDLE": after_s, "TCP_KEEPINTVL": every_s, "TCP_KEEPCNT": lost_max}
    set_tcp_options(connection, options)


def unacknowledged_bytes(connection: Any) -> int:
    """Returns the number of unacknowledged bytes in the send buffer of a socket, or 0 if it is unknown."""
    if fcntl is not None and connection is not None and connection.fileno() >= 0:
        with suppress(OSError):
            return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    return 0
