"""Runs a command while a lock is held (`lock run`), or for each message of a queue (`queue run`).

    waiting for the lock ──granted──> the command runs ──it exits──> its exit code
     ├──already run (--once)──> 0      │
     └──a signal──> cancelled          ├──a signal──> forwarded to the command
                                       └──the lock is lost──> SIGTERM, and SIGKILL five seconds later

    a message arrives ──> the command reads its value ──exit code 0──> acknowledged
                          ├──another exit code──> redelivered after a delay
                          ├──the message was requeued──> SIGTERM
                          └──this process must exit──> SIGTERM, and the message is requeued immediately

This process exits only after its commands have exited. If `lock run` is killed, its helper process (`guard`) kills
the command. `queue run` fetches each message with a separate request. The message is thus not tied to a connection,
and is not requeued if the node that delivered it stops.
"""

import asyncio
import os
import signal
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from math import inf
from typing import Any

import click

from mufakat import (
    AlreadyDone,
    Client,
    Held,
    Lock,
    LockLost,
    LockTimeout,
    Message,
    MufakatError,
    Overloaded,
    Queue,
    Unavailable,
)
from mufakat.messages import END_SECONDS, RETRY
from mufakat_cli.connection import to_command_error
from mufakat_cli.errors import BadUsage, CommandFailed, paused
from mufakat_cli.guard import FORWARDED_SIGNALS
from mufakat_cli.guarded import Guarded
from mufakat_cli.output import as_text, note, seconds, visible
from mufakat_cli.periods import Period

KILL_SECONDS = 5.0
#: A notice is printed after waiting this long for a lock.
NOTICE_SECONDS = 1.0
#: Maximum time that one request waits for a message.
TAKE_SECONDS = 20.0
#: Minimum time that one request waits for a message while a command is running.
TAKE_SECONDS_MIN = 1.0

#: Exit codes of `lock run` itself. Like those of timeout(1) and env(1), they rarely collide with the exit codes of
#: a command. 126 and 127 mean that the command could not be started (see `guard`).
LOST, NOT_FREE, NOT_ASKED = 123, 124, 125


def send(process: asyncio.subprocess.Process, number: int) -> None:
    """Sends a signal to the process group of `process`, unless `process` has exited."""
    if process.returncode is None:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, number)


async def end(process: asyncio.subprocess.Process) -> None:
    """Sends SIGTERM, and SIGKILL after `KILL_SECONDS`. Returns when the process has exited."""
    send(process, signal.SIGTERM)
    try:
        async with asyncio.timeout(KILL_SECONDS):
            await process.wait()
    except TimeoutError:
        send(process, signal.SIGKILL)
        await process.wait()


def add_signal_handlers(numbers: Iterable[signal.Signals], on_signal: Callable[[signal.Signals], None]) -> None:
    """Installs `on_signal` as the handler of each signal that is not ignored."""
    for number in numbers:
        # Leave ignored signals (as under `nohup` or a shell's `&`) alone, so that the command ignores them too.
        if signal.getsignal(number) is not signal.SIG_IGN:
            asyncio.get_running_loop().add_signal_handler(number, on_signal, number)


class LockedCommand:
    """Runs a command while a lock is held. An instance is used once.

    Args:
        lock_with: takes the seconds to wait, and returns a new lock object for the current value of `period.name`.
        wait: seconds to wait for the lock; None means no limit.
        period: with `--once`, the period (such as today) in which the command may succeed only once.
    """

    def __init__(
        self,
        command: Sequence[str],
        lock_with: Callable[[float | None], Lock],
        wait: float | None,
        period: Period | None,
    ) -> None:
        self._command = command
        self._lock_with = lock_with
        self._wait = wait
        self._period = period
        self._guarded: Guarded | None = None
        #: On a terminal, the command joins our process group, so that it can read from the terminal and Ctrl-Z
        #: suspends it too. Without a terminal, it gets its own group, so that signals also reach its children.
        self._leads_a_group = not _is_in_foreground()
        self._was_signalled = False

    async def run(self, client: Client) -> int:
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
        lock = self._lock_with(self._wait)
        try:
            async with client:
                # Fail early on a wrong address. The lock request would keep retrying for all of `wait` seconds.
                await client.ask("lock.status", {"key": lock.keys[0]}, changes=False)
                if self._period is not None:
                    await self._period.choose(client, lock.key)
                    lock = self._lock_with(self._wait)
                try:
                    return await self._run_locked(client, lock)
                except AlreadyDone as done:
                    await self._report_skip(client, lock.key, done)
                    return 0
        except asyncio.CancelledError:
            return 128 + cancelled_by[0]
        except MufakatError as error:
            return _report_error(error, lock.key)

    async def _run_locked(self, client: Client, lock: Lock) -> int:
        until_s = time.monotonic() + (self._wait or 0.0)
        notice = f"Waiting for `{lock.key}`: `mufakat lock status {lock.keys[0]}` shows the holder."
        while True:
            waiting = asyncio.get_running_loop().call_later(NOTICE_SECONDS, note, notice)
            async with lock as held:
                waiting.cancel()
                if self._period is None or await self._period.confirm(client, lock.key):
                    code = await self._run(held)
                    if code:
                        # Release without marking the period as done, so that the next waiter runs the job.
                        await held.release()
                    return code
                await held.release()
            lock = self._lock_with(None if self._wait is None else max(until_s - time.monotonic(), 0.0))

    async def _report_skip(self, client: Client, key: str, done: AlreadyDone) -> None:
        unusual = None
        # Ignore errors. The job is already done, and this request only adds an explanation.
        with suppress(MufakatError):
            unusual = self._period and await self._period.explain_skip(client, key)
        if unusual:
            click.echo(visible(unusual), err=True)
        else:
            # Cron sends a mail for any output, so an ordinary skip is shown only at a terminal.
            note(done.detail)

    async def _run(self, held: Held) -> int:
        self._guarded = Guarded(self._command, leads_a_group=self._leads_a_group, grace_s=KILL_SECONDS)
        return await self._guarded.run(held)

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


class Worker:
    """Runs a command for each message of a queue. An instance is used once.

    Args:
        words: the command and its arguments.
        concurrency: maximum number of commands that run at the same time.
        idle_s: the worker exits after this time without work; None means never.
    """

    def __init__(self, words: Sequence[str], concurrency: int, idle_s: float | None) -> None:
        self._words = words
        self._concurrency = concurrency
        self._idle_s = idle_s
        self._working: set[asyncio.Task[None]] = set()
        #: Ids of messages whose latest attempt failed. Recorded only if `idle_s` is set, to choose the exit code.
        self._failed: set[str] = set()
        self._idle_since_s = time.monotonic()
        #: True if the last request for a message failed because the cluster was unavailable.
        self._is_unavailable = False
        self._ended_by: signal.Signals | None = None

    async def run(self, client: Client, queue: str) -> int:
        """Works until the idle time has passed, or until SIGTERM or Ctrl-C. Returns the exit code.

        Raises:
            MufakatError: receiving was rejected, or no node could be reached at the start or while idle.
            CommandFailed: the worker is idle, but the queue is paused or the command failed for some messages.
            OSError: the command cannot be run.
        """
        self._end_by_signals()
        work = client.queue(queue)
        try:
            async with client:
                # Fail early on a wrong address, because a request for a message may wait for a long time.
                if not (await work.stats())["exists"]:
                    note(f"There is no queue `{queue}` yet; waiting for messages.")
                async with asyncio.TaskGroup() as group:
                    while (message := await self._next(work)) is not None:
                        working = group.create_task(self._work(message, client), name=f"work on {message.id}")
                        self._working.add(working)
                        working.add_done_callback(self._on_worked)
                await self._check_done(work)
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        except asyncio.CancelledError:
            if self._ended_by is None:
                raise
            return 128 + self._ended_by
        return 0

    def _end_by_signals(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"

        def on_signal(number: signal.Signals) -> None:
            self._ended_by = self._ended_by or number
            task.cancel()

        add_signal_handlers((signal.SIGTERM, signal.SIGINT), on_signal)

    async def _next(self, queue: Queue) -> Message[Any] | None:
        """Returns the next message, or None when the idle time has passed."""
        while True:
            if len(self._working) >= self._concurrency:
                await asyncio.wait(self._working, return_when=asyncio.FIRST_COMPLETED)
                continue
            left_s = self._idle_left_s()
            if self._working:
                # The worker cannot exit while a command runs. Without a minimum wait, `--idle 0` would busy-loop.
                left_s = max(left_s, TAKE_SECONDS_MIN)
            message = await self._take(queue, min(left_s, TAKE_SECONDS))
            if message is not None:
                return message
            if not self._working and not self._idle_left_s():
                return None

    def _idle_left_s(self) -> float:
        if self._idle_s is None:
            return inf
        return max(self._idle_s - (0.0 if self._working else time.monotonic() - self._idle_since_s), 0.0)

    async def _take(self, queue: Queue, wait_s: float) -> Message[Any] | None:
        """Returns a message, or None if no message arrives in time.

        Raises:
            Unavailable, Overloaded: the cluster cannot deliver messages. Raised only if `idle_s` is set and no
                command is running. Otherwise the error is printed once and the worker keeps trying.
        """
        try:
            message = await queue.take(wait=wait_s)
        except (Unavailable, Overloaded) as error:
            if self._idle_s is not None and not self._working:
                raise
            if not self._is_unavailable:
                self._is_unavailable = True
                click.echo(visible(f"{error} Retrying until a node delivers messages."), err=True)
            return None
        self._is_unavailable = False
        return message

    async def _work(self, message: Message[Any], client: Client) -> None:
        async with message:
            code = await self._call(message)
            if code:
                if self._idle_s is not None:
                    self._failed.add(message.id)
                delay_s = RETRY.delay(message.delivery)
                # Send the nack in the background, so that its failure does not stop the other commands.
                await client.see_through(message.nack(delay_s), END_SECONDS)
                ended = f"exit code {code}" if code > 0 else f"signal {-code}"
                notice = f"Message {message.id} failed with {ended}. It will be redelivered in {seconds(delay_s)}."
                click.echo(visible(notice), err=True)
            else:
                self._failed.discard(message.id)
        if message.lost:
            notice = f"Message {message.id} was requeued while its command was running, so the command was stopped."
            click.echo(visible(notice), err=True)

    def _on_worked(self, working: asyncio.Task[None]) -> None:
        self._working.discard(working)
        self._idle_since_s = time.monotonic()

    async def _call(self, message: Message[Any]) -> int:
        environ = {**os.environ, "MUFAKAT_MESSAGE": message.id, "MUFAKAT_DELIVERY": str(message.delivery)}
        process = await asyncio.create_subprocess_exec(
            *self._words, stdin=asyncio.subprocess.PIPE, env=environ, process_group=0
        )
        try:
            await process.communicate(f"{as_text(message.payload)}\n".encode())
        except asyncio.CancelledError:
            await end(process)
            raise
        assert process.returncode is not None, "the process has exited"
        return process.returncode

    async def _check_done(self, queue: Queue) -> None:
        """Raises `CommandFailed` if work remains: the queue is paused, or some messages failed."""
        stats = await queue.stats()
        if stats["ready"] and stats["settings"]["paused"]:
            raise paused(queue.name)
        if self._failed:
            raise CommandFailed(f"Messages that failed and did not succeed on a retry here: {len(self._failed)}.")
