"""Runs a node as a process: its log, the lock of its data directory, its signals and its exit.

On exit, the process logs the reason and also saves it in the data directory (`services.server.last_run`). After
SIGKILL or a crash of the interpreter, it can do neither. The next process then logs what is known about that failure.
"""

import asyncio
import contextlib
import os
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from functools import partial
from pathlib import Path

from mufakat_server.common.net.aiohttp_members import UnsupportedAiohttp
from mufakat_server.common.net.ports import CannotListen
from mufakat_server.common.settings.config import Settings, SettingsError
from mufakat_server.common.system.fatal_signals import on_fatal_signals
from mufakat_server.common.system.runtime import freeze_garbage, on_hangup, on_stop_signals, run
from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.common.telemetry.logs import configure_audit_log, configure_logs, get_logger, reopen_log_file
from mufakat_server.common.threads import on_thread_error
from mufakat_server.common.timers import aligned
from mufakat_server.raft.storage import DataDirectoryGone, StorageError
from mufakat_server.raft.storage.recovery import gc_paused
from mufakat_server.services.base.node.context import NodeContext
from mufakat_server.services.base.node.damaged import note_release
from mufakat_server.services.base.node.exit_reasons import CANNOT_LISTEN_CODE, advice_for, describe
from mufakat_server.services.base.node.incoming_restores import IncomingRestores
from mufakat_server.services.base.version import VERSION

from .election_file import ElectionFile
from .last_run import SIGNAL_CODE_BASE, Run, load_run, oom_kills, save_run
from .process_file import ProcessFile, take_process
from .reading_progress import log_reading

#: Interval between checks that the data directory still exists.
DIRECTORY_CHECK_SECONDS = 1.0

OnFatal = Callable[[BaseException], None]
#: The function `services.app.serve`, with its `settings` and `environment` arguments already bound.
Serve = Callable[..., Awaitable[BaseException | None]]

logger = get_logger("services.app")


class Process:
    """The process of one node.

    Args:
        known: the highest version of the Raft log format that the node supports.
        inherited: the file descriptor of the data directory's lock, if the parent process passed it on. Else empty.
    """

    def __init__(self, settings: Settings, serve: Serve, *, known: int, inherited: str) -> None:
        self._settings = settings
        self._serve = serve
        self._known = known
        self._inherited = inherited
        self._run = Run(started=start_mark(os.getpid()) or "", oom_kills=oom_kills())
        self._lock: ProcessFile | None = None
        self._stop_reason = ""

    def run(self, warnings: Sequence[str] = ()) -> int:
        """Returns the exit code: 0 after a stop request, `CANNOT_LISTEN_CODE`, or 1 for other errors."""
        try:
            self._configure_logs(self._settings.log_file)
        except OSError as error:
            self._configure_logs("")
            logger.critical(
                "ended: the log file cannot be written",
                error=describe(error),
                advice="set MUFAKAT_LOG_FILE to a file in an existing, writable folder, or unset it",
                exit_code=1,
            )
            return 1
        for warning in warnings:
            logger.warning(warning)
        on_fatal_signals(self._on_fatal_signal)
        try:
            return run(self._serve_and_report())
        except BaseException as error:
            # Catch SystemExit, too. Otherwise a task that raises it could end the process with the success code 0.
            logger.critical("an unexpected error ended the event loop", exc_info=error)
            return self._report(error)

    async def _serve_and_report(self) -> int:
        # Report before the event loop closes, because closing waits for threads that may hang on a disk.
        try:
            return self._report(await self._serve_locked())
        except (StorageError, SettingsError, UnsupportedAiohttp, OSError) as error:
            return self._report(error)

    def _report(self, failure: BaseException | None) -> int:
        """Records and logs the reason for the exit, and returns the exit code."""
        if failure is None:
            self._record(0, self._stop_reason)
            logger.info("stopped", reason=self._stop_reason, exit_code=0)
            return 0
        code = CANNOT_LISTEN_CODE if isinstance(failure, CannotListen) else 1
        problem, advice = describe(failure), advice_for(failure)
        self._record(code, f"{problem}; {advice}")
        # Log the cause last, because operators read the end of the log first.
        logger.critical("ended, because it was not safe to continue", error=problem, advice=advice, exit_code=code)
        return code

    async def _serve_locked(self) -> BaseException | None:
        """Locks the data directory and runs the node. Returns the fatal error, or None after a stop request."""
        stop = asyncio.Event()

        def stop_because(reason: str) -> None:
            self._stop_reason = self._stop_reason or reason
            stop.set()

        on_stop_signals(lambda name: stop_because(f"it received {name}"))
        # A node that logs to a file keeps running when its terminal closes.
        on_closed = reopen_log_file if self._settings.log_file else partial(stop_because, "its terminal was closed")
        on_hangup(reopen_log_file, on_closed=on_closed)
        lock = self._take_directory()
        self._open_audit_log()
        while True:
            failure = await self._serve_once(lock, stop)
            if failure is not None:
                return failure
            if self._stop_reason:
                lock.leave(self._run.started)
                return None
            stop.clear()

    async def _serve_once(self, lock: ProcessFile, stop: asyncio.Event) -> BaseException | None:
        """Runs the node until `stop` is set. The end of a restore sets it too, without a `_stop_reason`."""
        restores = IncomingRestores(self._settings, restart=stop.set)
        await asyncio.to_thread(restores.delete_leftovers)
        elections = await asyncio.to_thread(ElectionFile, lock.path.parent)
        tasks: dict[str, Callable[[OnFatal], Coroutine[None, None, None]]] = {
            "watch the data directory": partial(_watch_directory, lock),
            "watch the threads": _watch_threads,
            "save the elections": lambda _: elections.run(),
        }
        with contextlib.ExitStack() as start:
            start.enter_context(gc_paused())
            start.callback(asyncio.create_task(log_reading(logger.warning), name="log reading progress").cancel)

            def on_made(context: NodeContext) -> None:
                context.operator.restores = restores
                elections.attach(context)
                tasks["delete needless restores"] = lambda _: restores.delete_needless(
                    lambda group: context.nodes[group].status().admitted
                )

            def on_serving() -> None:
                start.close()
                freeze_garbage()

            failure = await self._serve(stop, extra_tasks=tasks, on_made=on_made, on_serving=on_serving)
        if failure is None:
            await restores.close()
            # A rolling restart may stop this node right after a transfer, which other nodes took for a lost leader.
            await elections.save()
        return failure

    def _take_directory(self) -> ProcessFile:
        lock = self._lock = take_process(self._settings.data_dir, self._inherited)
        directory = lock.path.parent
        _log_previous_run(directory)
        save_run(directory, self._run)
        lock.note(self._settings.node_id)
        note_release(directory, self._known, VERSION)
        return lock

    def _open_audit_log(self) -> None:
        file, bytes_max = self._settings.audit_file, self._settings.log_file_bytes_max
        try:
            configure_audit_log(file, file_bytes_max=bytes_max, node=self._settings.node_id)
        except OSError as error:
            raise SettingsError("MUFAKAT_AUDIT_FILE", describe(error)) from error

    def _on_fatal_signal(self, name: str, number: int) -> None:
        code, reason = SIGNAL_CODE_BASE + number, f"it received {name}"
        self._record(code, reason)
        logger.critical("ended by a signal", reason=reason, exit_code=code)

    def _record(self, code: int, reason: str) -> None:
        # Save the exit reason only while holding the lock. Otherwise another process may be using the directory.
        if self._lock is not None and self._lock.is_in_place():
            save_run(self._lock.path.parent, self._run.ended(code, reason))

    def _configure_logs(self, file: str) -> None:
        settings = self._settings
        configure_logs(
            level=settings.log_level,
            format=settings.log_format,
            file=file,
            file_bytes_max=settings.log_file_bytes_max,
            node=settings.node_id,
        )


def _log_previous_run(directory: Path) -> None:
    """Logs an unclean end of the previous process, which may have been unable to write to the log itself."""
    last = load_run(directory)
    if last is not None and last.code != 0:
        known = {"ended_with": last.code, "ended_at": last.ended_at} if last.reason else {}
        logger.warning(
            "the previous run did not stop cleanly", previous_run=last.started, reason=last.likely_reason(), **known
        )


async def _watch_directory(lock: ProcessFile, on_fatal: OnFatal) -> None:
    """Stops the node if its data directory is deleted or replaced. Otherwise its writes would be lost, and a second
    process could use the new directory with the same node id."""
    while await asyncio.to_thread(lock.is_in_place):  # noqa: ASYNC110 - there is no event to wait for
        await asyncio.sleep(aligned(DIRECTORY_CHECK_SECONDS))
    on_fatal(DataDirectoryGone(f"data directory {lock.path.parent} was deleted or replaced while the node ran"))


async def _watch_threads(on_fatal: OnFatal) -> None:
    """Stops the node if a thread dies of an uncaught exception. Otherwise the node would wait for it forever."""
    loop = asyncio.get_running_loop()

    def report(name: str, error: BaseException) -> None:
        logger.critical("thread died", thread=name, exc_info=error)
        with contextlib.suppress(RuntimeError):  # the loop was closed in the meantime
            loop.call_soon_threadsafe(on_fatal, error)

    on_thread_error(report)
