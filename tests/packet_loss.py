"""Makes a socket drop all packets that it receives, with a socket filter of Linux. That needs no root."""

import ctypes
import socket
import struct
import sys
from typing import Any

import pytest

needs_linux = pytest.mark.skipif(sys.platform != "linux", reason="needs the socket filters of Linux")

SO_ATTACH_FILTER, SO_DETACH_FILTER = 26, 27
#: The BPF program `ret 0`.
_DROP_ALL = ctypes.create_string_buffer(struct.pack("HBBI", 6, 0, 0, 0))


def drop_packets(connection: Any) -> None:
    connection.setsockopt(socket.SOL_SOCKET, SO_ATTACH_FILTER, struct.pack("HP", 1, ctypes.addressof(_DROP_ALL)))


def accept_packets(connection: Any) -> None:
    connection.setsockopt(socket.SOL_SOCKET, SO_DETACH_FILTER, 0)
