"""Starts and controls the *guard*, a child process that runs a command of `lock run` or `queue run`.

The guard stops the command when its time is up or this process dies. The module `guard` describes the protocol.
"""

import asyncio
import os
import signal
import socket
import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from mufakat_cli import guard

#: The guard gets regular updates of the time left. With 8 s left, the next update follows after 2 s.
REFRESH_FRACTION = 1 / 4
REFRESH_SECONDS_MIN = 0.01


@dataclass(frozen=True, slots=True)
class Exit:
    """How a command ended."""

    #: The exit code, as a shell reports it.
    code: int
    #: The signal that ended the command, or 0.
    signal: int
    #: The system's error number if the command could not be started, or 0.
    errno: int
    #: True if the guard stopped the command because its time was up.
    has_expired: bool


class Guarded:
    """Runs one command, once.

    Args:
        leads_a_group: the command gets a new process group. Otherwise it joins the group of this process.
        grace_s: time between SIGTERM and SIGKILL.
        has_siblings: this process also runs other commands. Requires `leads_a_group`.
    """

    def __init__(
        self, words: Sequence[str], *, leads_a_group: bool, grace_s: float, has_siblings: bool = False
    ) -> None:
        assert leads_a_group or not has_siblings
        self._has_siblings = has_siblings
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

    async def run(
        self, time_left_s: Callable[[], float], environ: Mapping[str, str], *, stdin: bytes | None = None
    ) -> Exit:
        """Runs the command. If this task is cancelled, the command is stopped first.

        Args:
            time_left_s: returns how long the command may still run if the guard gets no further update.
            environ: additional environment variables.
            stdin: the input of the command. With None, the command inherits standard input.
        """
        spared: set[int] = set()
        if not self._has_siblings:
            guard.adopt_orphans()
            # Never kill existing children. They were inherited from a shell that started this process by `exec`.
            spared = guard.descendants()
        with closing(self._channel):
            process = await self._start(time_left_s(), environ, has_input=stdin is not None)
            exiting = asyncio.create_task(process.communicate(stdin))
            try:
                while process.returncode is None:
                    self._send("held", left_s := time_left_s())
                    await asyncio.wait({exiting}, timeout=max(left_s * REFRESH_FRACTION, REFRESH_SECONDS_MIN))
            except asyncio.CancelledError:
                self._send("held", 0)
                await process.wait()
                raise
            finally:
                exiting.cancel()
                reports = self._reports()
                if process.returncode is not None and process.returncode < 0 and b"started" in reports:
                    self._kill_unguarded(int(reports[b"started"]), spared)
        code = process.returncode
        return Exit(
            code=code if code >= 0 else 128 - code,
            signal=int(reports.get(b"signalled", max(-code, 0))),
            errno=int(reports.get(b"failed", 0)),
            has_expired=b"expired" in reports,
        )

    def _kill_unguarded(self, pid: int, spared: set[int]) -> None:
        """Kills the command and its descendants after the guard itself was killed."""
        if self._has_siblings:
            # Only the process group shows which processes belong to this command.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(pid, signal.SIGKILL)
        else:
            guard.kill_descendants({pid}, group=pid if self._leads_a_group else 0, spared=spared)

    async def _start(
        self, left_s: float, environ: Mapping[str, str], *, has_input: bool
    ) -> asyncio.subprocess.Process:
        channel = self._guard_end.fileno()
        settings = (channel, os.getpid(), self._leads_a_group, left_s, self._grace_s)
        # Block SIGINT while the guard starts. The guard inherits the signal mask and unblocks SIGINT when ready.
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            return await asyncio.create_subprocess_exec(
                *(sys.executable, "-I", "-S", guard.__file__, *map(str, settings), *self._words),
                env={**os.environ, **environ},
                stdin=asyncio.subprocess.PIPE if has_input else None,
                pass_fds=(channel,),
                # With None, the guard starts in our process group, so the command inherits that group. To join it
                # later, the command would need the group's id, which may be invisible inside a PID namespace.
                process_group=0 if self._leads_a_group else None,
            )
        finally:
            # Do not restore the previous mask: it blocks SIGINT if another guard was starting at the same time.
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
            self._guard_end.close()

    def _send(self, word: str, number: float) -> None:
        # The guard may have exited.
        with suppress(OSError):
            self._channel.send(f"{word} {number}\n".encode())

    def _reports(self) -> dict[bytes, bytes]:
        with suppress(OSError):
            self._received += self._channel.recv(4096)
        words = self._received.split()
        return dict(zip(words[::2], words[1::2], strict=False))
