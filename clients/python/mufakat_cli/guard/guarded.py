"""Starts and controls the *guard*, a child process that runs a command of `lock run` or `queue run`.

The guard stops the command when its time is up or this process dies. The module `guard` describes the protocol.
"""

import asyncio
import os
import signal
import socket
from collections.abc import Awaitable, Callable, Iterable, Mapping, Sequence
from contextlib import closing, suppress
from dataclasses import dataclass

from mufakat._runtime.signal_copies import SignalCopies

from . import guard
from .pool import GuardPool
from .starting import start_guard

#: Time between SIGTERM and SIGKILL.
KILL_SECONDS = 5.0
#: The guard gets regular updates of the time left. With 8 s left, the next update follows after 2 s.
REFRESH_FRACTION = 1 / 4
REFRESH_SECONDS_MIN = 0.01


def add_signal_handlers(numbers: Iterable[signal.Signals], on_signal: Callable[[signal.Signals], None]) -> None:
    """Installs `on_signal` as the handler of each signal that is not ignored. It gets no copies of a signal."""
    copies = SignalCopies()

    def on_arrival(number: signal.Signals) -> None:
        # SIGHUP may ask a command to read its settings again, so each one counts.
        if number == signal.SIGHUP or not copies.is_copy(number):
            on_signal(number)

    for number in numbers:
        # Leave ignored signals (as under `nohup` or a shell's `&`) alone, so that the command ignores them too.
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, on_arrival, number)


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
    """Runs one command, once."""

    def __init__(self) -> None:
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
        self,
        words: Sequence[str],
        time_left_s: Callable[[], float],
        environ: Mapping[str, str],
        *,
        leads_a_group: bool,
        grace_s: float,
    ) -> Exit:
        """Runs the only command of this process. If this task is cancelled, the command is stopped first.

        Args:
            time_left_s: returns how long the command may still run if the guard gets no further update.
            environ: additional environment variables.
            leads_a_group: the command gets a new process group. Otherwise it joins the group of this process.
            grace_s: time between SIGTERM and SIGKILL.
        """
        guard.adopt_orphans()
        # Never kill existing children. They were inherited from a shell that started this process by `exec`.
        spared = guard.descendants()

        def kill(pid: int) -> None:
            guard.kill_descendants({pid}, group=pid if leads_a_group else 0, spared=spared)

        with closing(self._channel):
            process = await self._start(words, time_left_s(), environ, leads_a_group, grace_s)
            return await self._supervise(process.wait(), time_left_s, kill)

    async def run_in(
        self,
        pool: GuardPool,
        time_left_s: Callable[[], float],
        environ: Mapping[str, str],
        stdin: bytes,
        stdout: int | None = None,
    ) -> Exit:
        """Like `run`, for the command of a pool. Other commands may run at the same time."""

        def kill(pid: int) -> None:
            # Only the process group shows which processes belong to this command.
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(pid, signal.SIGKILL)

        with closing(self._channel):
            running = pool.run(self._guard_end, time_left_s(), environ, stdin, stdout)
            return await self._supervise(running, time_left_s, kill)

    async def _supervise(
        self, exit_code: Awaitable[int], time_left_s: Callable[[], float], kill: Callable[[int], None]
    ) -> Exit:
        """Sends the time left until the command ends. Calls `kill` with the command's id if the guard was killed."""
        exiting, code = asyncio.ensure_future(exit_code), 0
        try:
            while not exiting.done():
                self._send("held", left_s := time_left_s())
                await asyncio.wait({exiting}, timeout=max(left_s * REFRESH_FRACTION, REFRESH_SECONDS_MIN))
            code = exiting.result()
        except asyncio.CancelledError:
            self._send("held", 0)
            code = await exiting
            raise
        finally:
            reports = self._reports()
            if code < 0 and b"started" in reports:
                kill(int(reports[b"started"]))
        return Exit(
            code=code if code >= 0 else 128 - code,
            signal=int(reports.get(b"signalled", max(-code, 0))),
            errno=int(reports.get(b"failed", 0)),
            has_expired=b"expired" in reports,
        )

    async def _start(
        self, words: Sequence[str], left_s: float, environ: Mapping[str, str], leads_a_group: bool, grace_s: float
    ) -> asyncio.subprocess.Process:
        channel = self._guard_end.fileno()
        settings = (channel, os.getpid(), leads_a_group, left_s, grace_s)
        # Block SIGINT while the guard starts. The guard inherits the signal mask and unblocks SIGINT when ready.
        blocked = signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGINT})
        try:
            # A command that shares our process group inherits it from the guard. To join it later, the command would
            # need the group's id, which may be invisible inside a PID namespace.
            return await start_guard((*settings, *words), channel, environ, leads_a_group=leads_a_group)
        finally:
            signal.pthread_sigmask(signal.SIG_SETMASK, blocked)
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
