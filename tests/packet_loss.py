"""Makes a socket drop all packets that it receives, with a socket filter of Linux. That needs no root."""

import ctypes
import socket
import struct
import sys
from pathlib import Path
from typing import Any

import pytest

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs the socket filters of Linux")

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
_SYN_SENT = "02"
#: The BPF program `ret 0`.
_DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))


def drop_packets(connection: Any) -> None:
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(_DROP_ALL)))


def accept_packets(connection: Any) -> None:
    connection.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)


def bytes_on_the_way(port: int, *, with_handshakes: bool = True) -> int:
    """Returns the bytes that the kernel still tries to deliver to this port, also for sockets that are closed."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    queues = (row[4] for row in rows if row[2].endswith(f":{port:04X}") and (with_handshakes or row[3] != _SYN_SENT))
    return sum(int(each.partition(":")[0], 16) for each in queues)
