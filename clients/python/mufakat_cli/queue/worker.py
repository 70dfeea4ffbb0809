"""Runs a command for each message of one or more queues (`queue run`).

    a message arrives ──> the command reads its value ──exit code 0──> acknowledged
                          ├──exit code 75, with `--hold`──> its group or queue waits for `--delay`
                          ├──another exit code──> redelivered after the queue's backoff
                          ├──the message was requeued──> SIGTERM
                          └──this process must exit──> SIGTERM, and the message is requeued immediately

SIGTERM first lets the commands finish. This process exits only after its commands have exited. If it is killed or
suspended, the `guard` of each command stops that command. Each message is fetched with a separate request. The
message is thus not tied to a connection, and is not requeued if the node that delivered it stops. No message is
fetched in advance, so the commands start at the pace of the queue's delivery limits.

The standard output of a job with a `keep` passes through this process, and becomes its result.
"""

import asyncio
import os
import selectors
import signal
import time
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import aclosing, asynccontextmanager, suppress
from functools import partial
from math import inf
from typing import Any

import click

from mufakat import Hold, Message, Overloaded, Queue, Queues, Refused, Unavailable
from mufakat._client.base import ClientBase
from mufakat._consuming.results import Missing
from mufakat._runtime.threads import Threads
from mufakat._working.jobs import Jobs
from mufakat.messages import END_SECONDS, EXTENDED_SHARE, RETRY, Source

from ..errors import CommandFailed
from ..guard.guard import FORWARDED_SIGNALS
from ..guard.guarded import KILL_SECONDS, Exit, Guarded, add_signal_handlers
from ..guard.pool import GuardPool
from ..output import as_json, as_raw, as_text, note, seconds, visible, warn
from .limits import held_back, is_stopped
from .sets import find_held_back

#: Maximum time that one request waits for a message.
TAKE_SECONDS = 20.0
#: Minimum time that one request waits for a message while a command is running.
TAKE_SECONDS_MIN = 1.0
#: The exit code with which a command asks for a hold: EX_TEMPFAIL of sysexits.h.
HOLD_CODE = 75
#: The environment variables of a scheduled message: the header of each, and the most bytes that a node puts there.
SCHEDULE_VARIABLES = {"MUFAKAT_SCHEDULE": ("mufakat.schedule", 4_096), "MUFAKAT_DUE": ("mufakat.due", 64)}
#: Maximum size of an output that becomes a result. It is also the largest capacity of a pipe on Linux.
OUTPUT_BYTES_MAX = 1 << 20


class Worker:
    """Runs a command for each message of a source. An instance is used once.

    Args:
        words: the command and its arguments.
        concurrency: maximum number of commands that run at the same time.
        idle_s: the worker exits after this time without work; None means never.
        drain_s: the time that running commands get after SIGTERM.
        hold: what waits, and for how long, when a command exits with `HOLD_CODE`.
        is_raw: a command reads the bytes of the value, instead of a line.
    """

    def __init__(
        self,
        source: Source,
        words: Sequence[str],
        concurrency: int,
        idle_s: float | None,
        drain_s: float,
        *,
        hold: Hold | None = None,
        is_raw: bool = False,
    ) -> None:
        self._source = source
        self._hold = hold
        self._is_raw = is_raw
        self._words = words
        self._guards = GuardPool(words, KILL_SECONDS)
        self._copiers = Threads(concurrency, "output")
        self._concurrency = concurrency
        self._idle_s = idle_s
        self._drain_s = drain_s
        self._jobs: Jobs
        self._receiving: asyncio.Task[None] | None = None
        #: Ids of messages whose latest attempt failed. Recorded only if `idle_s` is set, to choose the exit code.
        self._failed: set[str] = set()
        self._idle_since_s = time.monotonic()
        #: Minimum wait of a request. It doubles whenever a limit outlasts it, so that such checks become rare.
        self._limited_wait_s = 0.0
        #: A queue whose messages a pause or a hold kept back when the idle time ended.
        self._stopped: Mapping[str, Any] | None = None
        #: True if the last request for a message failed because the cluster was unavailable.
        self._is_unavailable = False
        self._ended_by: signal.Signals | None = None

    async def run(self, client: ClientBase) -> int:
        """Works until the idle time has passed, or until a signal arrives. Returns the exit code.

        Raises:
            MufakatError: receiving was rejected, or no node could be reached at the start or while idle.
            CommandFailed: the worker is idle, but a queue is paused or held, or the command failed for some messages.
            OSError: the command cannot be run.
        """
        self._end_by_signals()
        work = Queues(client, self._source, None, RETRY)
        try:
            async with client, aclosing(self._guards):
                await self._prepare(client)
                async with asyncio.TaskGroup() as group:
                    self._jobs = Jobs(group)
                    self._receiving = group.create_task(self._receive(work, client))
                    await asyncio.wait({self._receiving})
                    await self._drain()
                if self._ended_by is None:
                    self._check_done()
        except ExceptionGroup as errors:
            raise errors.exceptions[0] from None
        except asyncio.CancelledError:
            if self._ended_by is None:
                raise
        finally:
            self._copiers.close()
        return 0 if self._ended_by is None else 128 + self._ended_by

    async def _prepare(self, client: ClientBase) -> None:
        """Fails early on a wrong address, because a request for a message may wait for a long time."""
        if not self._source.is_single:
            listed = await client.ask("queue.list", {"prefix": self._source.prefix, "limit": 1}, changes=False)
            if self._source.prefix and not listed["queues"]:
                note(f"No queue starts with `{self._source.prefix}` yet; waiting for messages.")
            return
        (name,) = self._source.names
        stats = await Queue(client, name, visibility=None).stats()
        if not stats["exists"]:
            note(f"There is no queue `{name}` yet; waiting for messages.")

    def _end_by_signals(self) -> None:
        task = asyncio.current_task()
        assert task is not None, "a coroutine always runs in a task"

        def on_signal(number: signal.Signals) -> None:
            drains = number == signal.SIGTERM and self._ended_by is None
            self._ended_by = self._ended_by or number
            (self._receiving if drains and self._receiving else task).cancel()

        add_signal_handlers(FORWARDED_SIGNALS, on_signal)

    async def _receive(self, queue: Queues, client: ClientBase) -> None:
        while (message := await self._next(queue, client)) is not None:
            self._jobs.start(message, self._work(message, client), "work on").add_done_callback(self._on_worked)

    async def _drain(self) -> None:
        if running := self._jobs.unfinished():
            limit = seconds(self._drain_s)
            click.echo(f"The worker is stopping, and gives {running} command(s) up to {limit}.", err=True)
        if unfinished := await self._jobs.drain(self._drain_s):
            click.echo(f"{unfinished} command(s) did not finish within --drain.", err=True)

    async def _next(self, queue: Queues, client: ClientBase) -> Message[Any] | None:
        """Returns the next message, or None when the idle time has passed."""
        while True:
            if len(self._jobs.running) >= self._concurrency:
                await asyncio.wait(self._jobs.running, return_when=asyncio.FIRST_COMPLETED)
                continue
            left_s = max(self._idle_left_s(), self._limited_wait_s)
            if self._jobs.running:
                # The worker cannot exit while a command runs. Without a minimum wait, `--idle 0` would busy-loop.
                left_s = max(left_s, TAKE_SECONDS_MIN)
            message = await self._take(queue, min(left_s, TAKE_SECONDS))
            if message is not None:
                return message
            if self._jobs.running or self._idle_left_s():
                continue
            # A limited queue looks empty to a consumer.
            limited = await find_held_back(client, self._source)
            if limited is None:
                return None
            if is_stopped(limited):
                # The rate of another message group may have opened since the last attempt.
                if (message := await self._take(queue, 0)) is None:
                    self._stopped = limited
                return message
            self._limited_wait_s = min(max(2 * self._limited_wait_s, TAKE_SECONDS_MIN), TAKE_SECONDS)

    def _idle_left_s(self) -> float:
        if self._idle_s is None:
            return inf
        return max(self._idle_s - (0.0 if self._jobs.running else time.monotonic() - self._idle_since_s), 0.0)

    async def _take(self, queue: Queues, wait_s: float) -> Message[Any] | None:
        """Returns a message, or None if no message arrives in time.

        Raises:
            Unavailable, Overloaded: the cluster cannot deliver messages. Raised only if `idle_s` is set and no
                command is running. Otherwise the error is printed once and the worker keeps trying.
        """
        try:
            message = await queue.take(wait=wait_s)
        except (Unavailable, Overloaded) as error:
            if self._idle_s is not None and not self._jobs.running:
                raise
            if not self._is_unavailable:
                self._is_unavailable = True
                click.echo(visible(f"{error} Retrying until a node delivers messages."), err=True)
            return None
        self._is_unavailable = False
        return message

    async def _work(self, message: Message[Any], client: ClientBase) -> None:
        subject = f"Message {message.id}" + ("" if self._source.is_single else f" of `{message.queue}`")
        async with message:
            ended = await self._call(message)
            if failure := _failure(ended):
                if self._idle_s is not None:
                    self._failed.add(message.id)
                # Send the nack in the background, so that its failure does not stop the other commands.
                hold = self._hold if ended.code == HOLD_CODE and not ended.has_expired else None
                await client.see_through(_nack(message, f"the command {failure}", hold), END_SECONDS)
                notice = f"{subject} {failure}. {_consequence(message)}"
                click.echo(visible(notice), err=True)
            else:
                self._failed.discard(message.id)
        if message.lost:
            notice = f"{subject} was requeued while its command was running, so the command was stopped."
            click.echo(visible(notice), err=True)

    def _on_worked(self, _: object) -> None:
        self._idle_since_s = time.monotonic()

    async def _call(self, message: Message[Any]) -> Exit:
        def time_left_s() -> float:
            # If this process is suspended just before an extension, the message stays hidden only for this time.
            return message.visibility * (1 - EXTENDED_SHARE)

        stdin = as_raw(message.payload) if self._is_raw else f"{as_text(as_json(message.payload))}\n".encode()
        if message.keep is None:
            ended = await Guarded().run_in(self._guards, time_left_s, _variables(message), stdin)
        else:
            async with _captured(self._copiers) as (pipe, output):
                ended = await Guarded().run_in(self._guards, time_left_s, _variables(message), stdin, pipe)
            message.on_returned(_result_of(output, is_raw=self._is_raw))
        if ended.errno:
            # Stop the worker. Otherwise every message of the queue would fail and become a dead letter.
            raise OSError(ended.errno, os.strerror(ended.errno), self._words[0])
        return ended

    def _check_done(self) -> None:
        """Raises `CommandFailed` if work remains: a queue is paused or held, or some messages failed."""
        if self._stopped is not None:
            raise held_back(self._stopped)
        if self._failed:
            raise CommandFailed(f"Messages that failed and did not succeed on a retry here: {len(self._failed)}.")


@asynccontextmanager
async def _captured(threads: Threads) -> AsyncIterator[tuple[int, bytearray]]:
    """Yields the writing end of a pipe, and a buffer. A thread copies the pipe to standard output, and keeps the
    first bytes in the buffer."""
    output = bytearray()
    (pipe, writer), (ended, running) = os.pipe(), os.pipe()
    os.set_blocking(pipe, False)
    # A slow reader of the standard output must not block the event loop, which extends the messages.
    copying = threads.call(partial(_copy, pipe, ended, output))
    try:
        with os.fdopen(writer, "wb"), os.fdopen(running, "wb"):
            yield writer, output
    except BaseException:
        await copying.wait(END_SECONDS)
        raise
    await copying.wait()
    copying.result()


def _copy(pipe: int, ended: int, output: bytearray) -> None:
    """Copies until `ended` is readable, and closes both. It does not wait for processes that outlive the command."""
    with os.fdopen(pipe, "rb", 0) as source, os.fdopen(ended, "rb", 0), selectors.DefaultSelector() as selector:
        selector.register(pipe, selectors.EVENT_READ)
        selector.register(ended, selectors.EVENT_READ)
        is_last = False
        while not is_last:
            is_last = any(key.fd == ended for key, _ in selector.select())
            data = source.read(OUTPUT_BYTES_MAX) or b""
            output += data[: OUTPUT_BYTES_MAX + 1 - len(output)]
            # A closed standard output does not fail the job, because its result is still stored.
            with suppress(OSError):
                while data:
                    data = data[os.write(1, data) :]


def _result_of(output: bytearray, *, is_raw: bool) -> str | bytes | Missing:
    """Reverses the form of the input: a line of text loses its newline, and `--raw` keeps the bytes."""
    if len(output) > OUTPUT_BYTES_MAX:
        return Missing(f"the output of the command has more than {OUTPUT_BYTES_MAX} bytes")
    if not is_raw:
        with suppress(UnicodeDecodeError):
            return output.decode().removesuffix("\n")
    return bytes(output)


async def _nack(message: Message[Any], reason: str, hold: Hold | None) -> None:
    if hold is None:
        await message.fail(reason)
        return
    message.retry_delay = hold.seconds
    try:
        await message.nack(hold.seconds, reason=reason, hold=hold.scope)
    except Refused as error:
        warn(f"Message {message.id} cannot hold its {hold.scope}. {error}")


def _variables(message: Message[Any]) -> dict[str, str]:
    """Returns the environment variables of the command. Those of a schedule are empty for other messages."""
    variables = {"MUFAKAT_MESSAGE": message.id, "MUFAKAT_DELIVERY": str(message.delivery)}
    # A variable cannot hold a null byte, which the names of old queues may contain.
    variables["MUFAKAT_QUEUE"] = "" if "\0" in message.queue else message.queue
    for name, (header, bytes_max) in SCHEDULE_VARIABLES.items():
        # Any sender can put any JSON into these headers.
        value = message.headers.get(header)
        is_valid = isinstance(value, str) and "\0" not in value and len(value.encode()) <= bytes_max
        variables[name] = str(value) if is_valid else ""
    return variables


def _failure(ended: Exit) -> str:
    """Describes how a command failed. Returns an empty string if it succeeded."""
    if ended.has_expired:
        # Ignore the exit code: a command may handle SIGTERM and exit with 0 before its work is done.
        return "was stopped, because `queue run` was suspended"
    if ended.signal:
        return f"failed with signal {ended.signal}"
    return f"failed with exit code {ended.code}" if ended.code else ""


def _consequence(message: Message[Any]) -> str:
    """Describes what happens to a message after its nack."""
    when = f"in {seconds(message.retry_delay)}" if message.retry_delay else "after the queue's backoff"
    cause = "That was its last attempt" if message.is_last_attempt else "It has expired"
    return {
        "delayed": f"It will be redelivered {when}.",
        "ready": "It will be redelivered at once.",
        "dead": f"{cause}, so it is now a dead letter.",
        "expired": "It has expired, and will not be redelivered.",
        "cancelled": "It was cancelled, and will not be redelivered.",
    }.get(message.state_after_nack, "It will be redelivered if it has attempts left.")
