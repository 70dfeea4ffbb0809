"""Opens TCP connections, and ends them with a reset, so that an abandoned request does not arrive later.

After an orderly close, the kernel retransmits unacknowledged data for minutes. A write that the caller has given up
could then overwrite newer ones. So each socket is set up to reset when it is closed, also if the process is killed.

The kernel sends the reset when the last copy of a descriptor is closed. So a forked child drops its copies at once.
That sends nothing, and the parent's connections stay intact.
"""

import asyncio
import os
import socket
import sys
from contextlib import suppress
from functools import partial
from ipaddress import ip_address
from struct import pack
from typing import Any
from weakref import WeakKeyDictionary

from aiohappyeyeballs import start_connection

from .._runtime.system_threads import has_greenlets, in_new_thread, original

#: If a host has several IP addresses, the next one is tried after this time (RFC 8305).
NEXT_ADDRESS_SECONDS = 0.25

#: The `struct linger` that turns lingering on, with a time of 0.
_NO_LINGERING = pack("HH" if sys.platform == "win32" else "ii", 1, 0)
#: The position of `tcpi_retransmits` and `tcpi_probes` in Linux's `struct tcp_info`. An acknowledgement clears both.
_UNANSWERED = slice(2, 4)


async def connect(host: str, port: int) -> socket.socket:
    """Returns a connected socket. Caches no lookup, because a node may move. Raises `OSError` or `UnicodeError`."""
    try:
        family = socket.AF_INET6 if ip_address(host).version == 6 else socket.AF_INET
        addresses = [(family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (host, port))]
    except ValueError:
        # With this flag, Windows does not find `localhost` while it has no network.
        flags = 0 if sys.platform == "win32" and host == "localhost" else socket.AI_ADDRCONFIG
        addresses = await look_up("getaddrinfo", host, port, type=socket.SOCK_STREAM, flags=flags)
    # asyncio can also try several addresses at once, but only with its own lookup. uvloop cannot.
    return await start_connection(addresses, happy_eyeballs_delay=NEXT_ADDRESS_SECONDS)


async def look_up(function: str, *arguments: Any, **options: Any) -> Any:
    """Calls `getaddrinfo` or `getnameinfo` of the event loop, also if the loop's thread pool is unusable.

    That pool rejects all work after the main thread has returned, and gevent turns its threads into greenlets.
    """
    if not has_greenlets():
        with suppress(RuntimeError):
            return await getattr(asyncio.get_running_loop(), function)(*arguments, **options)
    return await in_new_thread(partial(original("socket", function), *arguments, **options), "mufakat finds a host")


def reset_on_close(connection: socket.socket) -> None:
    # macOS rejects the option if the peer has already reset the connection. uvloop rejects a closed socket.
    with suppress(OSError, ValueError):
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGERING)


def end_with_reset(protocol: asyncio.BaseProtocol, transport: asyncio.BaseTransport) -> None:
    """Applies `reset_on_close` to the socket of a transport, and keeps that socket from forked children."""
    if (connection := transport.get_extra_info("socket")) is not None:
        _sockets[protocol] = connection
        reset_on_close(connection)


def is_losing_packets(connection: socket.socket | None) -> bool:
    """Returns True if the kernel's last retransmission is unacknowledged. Only Linux reports that."""
    if sys.platform == "linux" and connection is not None:
        with suppress(OSError, ValueError):
            # A simulated socket returns 0.
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, _UNANSWERED.stop)
            return bool(info) and any(info[_UNANSWERED])
    return False


_sockets: WeakKeyDictionary[asyncio.BaseProtocol, socket.socket] = WeakKeyDictionary()


def _on_forked() -> None:
    """Redirects the child's descriptors to /dev/null. Their transports may still close these numbers."""
    numbers = {each.fileno() for each in tuple(_sockets.values())} - {-1}
    # The child may reuse the numbers for its own files, which its next fork must keep.
    _sockets.clear()
    if numbers:
        nothing = os.open(os.devnull, os.O_RDWR)
        for number in numbers:
            os.dup2(nothing, number, inheritable=False)
        os.close(nothing)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_on_forked)
