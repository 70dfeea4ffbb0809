"""Reuses guard processes for the commands of `queue run`.

Starting a Python interpreter costs far more than a short command. `guard.serve` describes the protocol.
"""

import asyncio
import os
import socket
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from . import guard
from .starting import start_guard


class PooledGuard(NamedTuple):
    process: asyncio.subprocess.Process
    #: Carries the requests and the exit codes. An idle guard exits when this socket closes.
    control: socket.socket


class GuardPool:
    """Has one guard per running command, and keeps the idle guards.

    Args:
        words: the command and its arguments.
        grace_s: time between SIGTERM and SIGKILL.
    """

    def __init__(self, words: Sequence[str], grace_s: float) -> None:
        self._words = words
        self._grace_s = grace_s
        self._idle: list[PooledGuard] = []

    async def run(
        self, channel: socket.socket, held_s: float, environ: Mapping[str, str], stdin: bytes, stdout: int | None
    ) -> int:
        """Runs the command once. Returns its exit code, or the negative number of the signal that killed its guard.

        Args:
            channel: the guard's end of the socket for this run. This method closes it.
            environ: additional environment variables, without null bytes. Each run must use the same names.
            stdout: the descriptor for its standard output, or None for that of this process.
        """
        request = "\0".join([str(held_s), *map("=".join, environ.items())]).encode()
        loop = asyncio.get_running_loop()
        reader, writer = os.pipe()
        with channel, os.fdopen(reader, "rb", 0):
            pipe, _ = await loop.connect_write_pipe(asyncio.Protocol, os.fdopen(writer, "wb", 0))
            pipe.write(stdin)
            # The transport writes the rest of a large input before it closes the pipe.
            pipe.close()
            pooled = await self._assign(request, (channel.fileno(), reader, *([] if stdout is None else [stdout])))
        if code := await _receive(pooled.control):
            self._idle.append(pooled)
            return code[0]
        return await pooled.process.wait()

    async def aclose(self) -> None:
        """Ends the idle guards."""
        for each in self._idle:
            each.control.close()
        while self._idle:
            await self._idle.pop().process.wait()

    async def _assign(self, request: bytes, descriptors: Sequence[int]) -> PooledGuard:
        """Sends a request to an idle or new guard. Skips the guards that were killed while idle."""
        while True:
            is_new = not self._idle
            pooled = await self._start() if is_new else self._idle.pop()
            with suppress(ConnectionError):
                socket.send_fds(pooled.control, [request], descriptors)
            if await _receive(pooled.control) or is_new:
                return pooled

    async def _start(self) -> PooledGuard:
        control, guard_end = socket.socketpair()
        control.setblocking(False)
        with guard_end:
            channel, no_input = guard_end.fileno(), asyncio.subprocess.DEVNULL
            arguments = (guard.SERVE, channel, os.getpid(), self._grace_s, *self._words)
            process = await start_guard(arguments, channel, {}, leads_a_group=True, stdin=no_input)
        return PooledGuard(process, control)


async def _receive(control: socket.socket) -> bytes:
    """Returns the next byte from a guard. If the guard has exited, closes the socket and returns no byte."""
    data = b""
    with suppress(OSError):
        data = await asyncio.get_running_loop().sock_recv(control, 1)
    if not data:
        control.close()
    return data
