"""Sets and reads the TCP options of a connection. `resets` explains why connections end with a reset."""

import socket
import sys
from contextlib import suppress
from struct import pack

#: The `struct linger` that turns lingering on, with a time of 0.
_NO_LINGERING = pack("HH" if sys.platform == "win32" else "ii", 1, 0)
#: The position of `tcpi_retransmits` and `tcpi_probes` in Linux's `struct tcp_info`. An acknowledgement clears both.
_UNANSWERED = slice(2, 4)


def reset_on_close(connection: socket.socket) -> None:
    # macOS rejects the option if the peer has already reset the connection. uvloop rejects a closed socket.
    with suppress(OSError, ValueError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)


def is_losing_packets(connection: socket.socket | None) -> bool:
    """Returns True if the kernel's last retransmission is unacknowledged. Only Linux reports that."""
    if sys.platform == "linux" and connection is not None:
        with suppress(OSError, ValueError):
            # A simulated socket returns 0.
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _UNANSWERED.stop)
            return bool(info) and any(info[_UNANSWERED])
    return False
