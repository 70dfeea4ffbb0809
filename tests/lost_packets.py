"""Loses the packets of one real connection, and shows what the sender's kernel still holds. Needs Linux, not root."""

import ctypes
import socket
import struct
import sys
from pathlib import Path
from typing import Any

import pytest

SO_ATTACH_FILTER = 26
#: The BPF instruction `return 0`, which drops the packet.
_DROP = struct.pack("HBBI", 0x06, 0, 0, 0)

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs the socket filters of Linux")


def lose_incoming(connection: Any) -> None:
    """Makes a socket drop all packets, without an acknowledgement or a reset."""
    program = ctypes.create_string_buffer(_DROP)
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(program)))


def bytes_on_the_way(port: int) -> int:
    """Returns the bytes that the kernel will still send to a port, also for sockets that are closed."""
    rows = [line.split() for line in Path("/proc/net/tcp").read_text().splitlines()[1:]]
    return sum(int(row[4].partition(":")[0], 16) for row in rows if row[2].endswith(f":{port:04X}"))
