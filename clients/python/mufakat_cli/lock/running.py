"""Runs a command while a lock is held (`lock run`).

    waiting for the lock ──granted──> the command runs ──it exits──> its exit code
     ├──already run (--once)──> 0      │
     └──a signal──> cancelled          ├──a signal──> forwarded to the command
                                       └──the lock is lost──> SIGTERM, and SIGKILL five seconds later

This process exits only after its command has exited. If `lock run` is killed, its helper process (`guard`) kills
the command.
"""

import asyncio
import os
import signal
from collections.abc import Sequence

from mufakat import AlreadyDone, Held, Lock, LockLost, LockTimeout, MufakatError
from mufakat._client.base import ClientBase
from mufakat.locks import lost_error

from ..advice import suggest
from ..connection import to_command_error
from ..errors import BadUsage, CommandFailed
from ..guard.guard import FORWARDED_SIGNALS
from ..guard.guarded import KILL_SECONDS, Guarded, add_signal_handlers
from ..output import note
from .periods import Period

#: A notice is printed after waiting this long for a lock.
NOTICE_SECONDS = 1.0

#: Exit codes of `lock run` itself. Like those of timeout(1) and env(1), they rarely collide with the exit codes of
#: a command. 126 and 127 mean that the command could not be started (see `guard`).
LOST, NOT_FREE, NOT_ASKED = 123, 124, 125


class LockedCommand:
    """Runs a command while a lock is held. An instance is used once.

    Args:
        period: with `--once`, the period (such as today) in which the command may succeed only once.
    """

    def __init__(self, command: Sequence[str], lock: Lock, period: Period | None) -> None:
        self._command = command
        self._lock = lock
        self._period = period
        self._guarded: Guarded | None = None
        #: On a terminal, the command joins our process group, so that it can read from the terminal and Ctrl-Z
        #: suspends it too. Without a terminal, it gets its own group, so that signals also reach its children.
        self._leads_a_group = not _is_in_foreground()
        self._was_signalled = False

    async def run(self, client: ClientBase) -> int:
        """Waits for the lock, runs the command, and returns the exit code."""
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"
        cancelled_by: list[int] = []

        def on_signal(number: signal.Signals) -> None:
            if self._guarded is not None:
                self._forward_signal(self._guarded, number)
            else:
                cancelled_by.append(number)
                task.cancel()

        add_signal_handlers(FORWARDED_SIGNALS, on_signal)
        lock = self._lock
        try:
            async with client:
                # Fail early on a wrong address. The lock request would keep retrying for all of `wait` seconds.
                await client.ask("lock.status", {"key": lock.keys[0]}, changes=False)
                return await self._run_locked(client, lock)
        except AlreadyDone as done:
            # Cron sends a mail for any output, so a skip is shown only at a terminal.
            note(done.detail)
            return 0
        except asyncio.CancelledError:
            return 128 + cancelled_by[0]
        except MufakatError as error:
            return _report_error(error, lock.key)

    async def _run_locked(self, client: ClientBase, lock: Lock) -> int:
        notice = f"Waiting for `{lock.key}`: {suggest('lock', 'status', lock.keys[0])} shows the holder."
        waiting = asyncio.get_running_loop().call_later(NOTICE_SECONDS, note, notice)
        async with lock as held:
            waiting.cancel()
            if self._period is not None and await self._period.is_overtaken(client, lock.key):
                await held.release()
                note(f"`{lock.key}` is already done for {self._period.following}.")
                return 0
            code = await self._run(held)
            if code:
                # Release without marking the period as done, so that the next waiter runs the job.
                await held.release()
            return code

    async def _run(self, held: Held) -> int:
        self._guarded = Guarded()
        environ = {"MUFAKAT_LOCK_TOKEN": str(held.token)}
        ended = await self._guarded.run(
            self._command, lambda: held.expires_in, environ, leads_a_group=self._leads_a_group, grace_s=KILL_SECONDS
        )
        if ended.has_expired:
            raise lost_error(held.key)
        return ended.code

    def _forward_signal(self, guarded: Guarded, number: int) -> None:
        is_from_terminal = number != signal.SIGTERM and not self._leads_a_group and _is_in_foreground()
        # The terminal also sends its signals to a running command. Do not send them a second time.
        if not is_from_terminal or not guarded.has_started:
            guarded.send_signal(number)
        elif self._was_signalled:
            # A script's background processes ignore Ctrl-C and delay the exit. Terminate them on a second Ctrl-C.
            guarded.terminate_remaining()
        self._was_signalled = True


def _report_error(error: MufakatError, key: str) -> int:
    """Prints why the command did not run or did not finish, and returns the exit code."""
    if isinstance(error, LockLost):
        CommandFailed(f"The lock `{key}` was lost before the command finished; another owner may hold it.").show()
        return LOST
    ended = to_command_error(error)
    ended.show()
    if isinstance(error, LockTimeout):
        return NOT_FREE
    return ended.exit_code if isinstance(ended, BadUsage) else NOT_ASKED


def _is_in_foreground() -> bool:
    """Returns True if this process is in the foreground group of a terminal, which receives Ctrl-C."""
    try:
        terminal = os.open(os.ctermid(), os.O_RDONLY | os.O_NOCTTY)
    except OSError:
        return False
    try:
        return os.tcgetpgrp(terminal) == os.getpgrp()
    finally:
        os.close(terminal)
