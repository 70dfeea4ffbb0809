"""Reads how much of a connection's output is still in the kernel."""

import asyncio
import sys


def unacknowledged_bytes(transport: asyncio.BaseTransport) -> int:
    """Returns the bytes that the peer has not acknowledged, or 0 if the system does not tell.

    The kernel takes new output only after a third of its buffer has drained. On a slow link, the transport's own
    buffer therefore shows no progress for seconds.
    """
    connection = transport.get_extra_info("socket")
    if sys.platform != "linux" or connection is None:
        return 0
    import fcntl
    import termios

    try:
        return int.from_bytes(fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4)), sys.byteorder)
    except OSError, ValueError:
        # The socket is closed or simulated.
        return 0
