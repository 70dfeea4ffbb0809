"""Starts and controls the *guard*, a child process that runs the command of `mufakat lock run`.

The guard stops the command when the lock expires or this process dies. The module `guard` describes the protocol.
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Sequence
from contextlib import closing, suppress

from mufakat import Held
from mufakat.locks import lost_error
from mufakat_cli import guard

#: The guard gets regular updates of the time left on the lock. With 8 s left, the next update follows after 2 s.
REFRESH_FRACTION = 1 / 4
REFRESH_SECONDS_MIN = 0.01


class Guarded:
    """Runs one command, once.

    Args:
        leads_a_group: the command gets a new process group. Otherwise it joins the group of this process.
        grace_s: time between SIGTERM and SIGKILL.
    """

    def __init__(self, words: Sequence[str], *, leads_a_group: bool, grace_s: float) -> None:
        self._words = words
        self._leads_a_group = leads_a_group
        self._grace_s = grace_s
        self._channel, self._guard_end = socket.socketpair()
        self._channel.setblocking(False)
        self._received = b""

    @property
    def has_started(self) -> bool:
        """True if the guard has started the command."""
        return b"started" in self._reports()

    def send_signal(self, number: int) -> None:
        """Sends a signal to the command, or to its group if it leads one."""
        self._send("signal", int(number))

    def terminate_remaining(self) -> None:
        """Sends SIGTERM to the processes that outlive the command. Does nothing while the command runs."""
        self._send("remaining", int(signal.SIGTERM))

    async def run(self, held: Held) -> int:
        """Runs the command and returns its exit code. If this task is cancelled, the command is stopped first.

        Raises:
            LockLost: the guard ended the command because the lock expired.
        """
        guard.adopt_orphans()
        # Never kill existing children. They were inherited from a shell that started this process by `exec`.
        spared = guard.descendants()
        with closing(self._channel):
            process = await self._start(held)
            try:
                await self._refresh_until_exit(process, held)
            except asyncio.CancelledError:
                self._send("held", 0)
                await process.wait()
                raise
            finally:
                reports = self._reports()
                if process.returncode is not None and process.returncode < 0 and b"started" in reports:
                    # The guard itself was killed, so kill the command and its descendants from here.
                    pid = int(reports[b"started"])
                    guard.kill_descendants({pid}, group=pid if self._leads_a_group else 0, spared=spared)
        if b"expired" in reports:
            raise lost_error(held.key)
        code = await process.wait()
        return code if code >= 0 else 128 - code

    async def _start(self, held: Held) -> asyncio.subprocess.Process:
        channel = self._guard_end.fileno()
        settings = (channel, os.getpid(), self._leads_a_group, held.expires_in, self._grace_s)
        # Block SIGINT while the guard starts. The guard inherits the signal mask and unblocks SIGINT when ready.
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            return await asyncio.create_subprocess_exec(
                *(sys.executable, "-I", "-S", guard.__file__, *map(str, settings), *self._words),
                env={**os.environ, "MUFAKAT_LOCK_TOKEN": str(held.token)},
                pass_fds=(channel,),
                # With None, the guard starts in our process group, so the command inherits that group. To join it
                # later, the command would need the group's id, which may be invisible inside a PID namespace.
                process_group=0 if self._leads_a_group else None,
            )
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
            self._guard_end.close()

    async def _refresh_until_exit(self, process: asyncio.subprocess.Process, held: Held) -> None:
        exiting = asyncio.create_task(process.wait())
        while not exiting.done():
            self._send("held", held.expires_in)
            await asyncio.wait({exiting}, timeout=max(held.expires_in * REFRESH_FRACTION, REFRESH_SECONDS_MIN))

    def _send(self, word: str, number: float) -> None:
        # The guard may have exited.
        with suppress(OSError):
            self._channel.send(f"{word} {number}\n".encode())

    def _reports(self) -> dict[bytes, bytes]:
        with suppress(OSError):
            self._received += self._channel.recv(4096)
        words = self._received.split()
        return dict(zip(words[::2], words[1::2], strict=False))
