"""`mufakat worker --reload` runs its command line in a child process, and restarts that when a file changes.

The child drains when a pipe from its parent closes. So it also ends if the parent is killed, and a restart does not
count as its first SIGTERM. `watchfiles.run_process` would not let the jobs drain.
"""

import _thread
import os
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from subprocess import Popen
from threading import Event

import click

from .entry import unblock_sigterm
from .errors import BadUsage, CommandFailed
from .output import visible

#: The exit of the worker is noticed within this time.
CHECK_MS = 200
#: The environment variable with the child's end of the pipe.
PIPE_VARIABLE = "_MUFAKAT_RELOAD_PIPE"


def follow_parent(stop: Callable[[], None]) -> None:
    """In the child, calls `stop` in another thread when the pipe closes. Does nothing in any other process."""
    if PIPE_VARIABLE not in os.environ:
        return
    # The processes that a job starts get neither the variable nor the pipe.
    pipe = int(os.environ.pop(PIPE_VARIABLE))
    os.set_inheritable(pipe, False)

    def wait() -> None:
        os.read(pipe, 1)
        stop()

    # `threading` would keep a record of this thread, which gevent's patches could no longer convert.
    _thread.start_new_thread(wait, ())


class _Child:
    """One run of the worker. Windows cannot pass a pipe or a signal, so a worker is terminated there."""

    def __init__(self) -> None:
        words = [sys.executable, *(word for word in sys.orig_argv[1:] if word != "--reload")]
        pipe, writer = os.pipe()
        self._writer = os.fdopen(writer, "wb")
        with os.fdopen(pipe, "rb"):
            if sys.platform == "win32":
                self.process = Popen(words)
            else:
                self.process = Popen(words, env={**os.environ, PIPE_VARIABLE: str(pipe)}, pass_fds=(pipe,))

    def forward(self, number: int) -> None:
        """The worker may also get the signal directly, and then ignores this copy."""
        if sys.platform != "win32":
            self.process.send_signal(number)

    def stop(self) -> None:
        self._writer.close()
        if sys.platform == "win32":
            self.process.terminate()
        self.process.wait()


class Reloader:
    """Watches the current folder, and keeps one worker running. An instance is used once."""

    def __init__(self) -> None:
        self._child: _Child | None = None
        self._has_changed = False
        #: The first signal, or 0.
        self._ended_by = 0
        self._ended = Event()

    def run(self) -> int:
        """Returns the exit code."""
        try:
            from watchfiles import Change, PythonFilter, watch
        except ImportError:
            raise CommandFailed("--reload needs the package watchfiles: pip install watchfiles") from None

        for number in (signal.SIGTERM, signal.SIGINT):
            if number == signal.SIGTERM or signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._on_signal)
        unblock_sigterm()
        is_source = PythonFilter()
        # With a filter, `watch` would yield nothing while other files keep changing, such as those of a database.
        watching = watch(
            *_roots(),
            watch_filter=None,
            stop_event=self._ended,
            rust_timeout=CHECK_MS,
            yield_on_timeout=True,
            ignore_permission_denied=True,
        )
        try:
            # The first step starts the child, so that no change is missed.
            for changes in watching:
                if changed := [path for _, path in changes if is_source(Change.modified, path)]:
                    self._on_changed(min(changed))
                if self._child is None:
                    self._start()
                elif self._has_exited(self._child.process) and not self._ended_by:
                    if self._child.process.returncode == BadUsage.exit_code and not self._has_changed:
                        return BadUsage.exit_code
                    click.echo("The worker has exited. It starts again when a file changes.", err=True)
            if self._child is not None:
                self._child.process.wait()
        finally:
            if self._child is not None:
                self._child.stop()
        return 128 + self._ended_by

    def _on_signal(self, number: int, _frame: object) -> None:
        if not self._ended_by:
            self._ended_by = number
            self._ended.set()
        if self._child is not None:
            self._child.forward(number)

    def _on_changed(self, path: str) -> None:
        if self._child is not None:
            click.echo(visible(f"{os.path.relpath(path)} has changed, so the worker restarts."), err=True)
            self._has_changed = True
            self._child.stop()
            self._child = None

    def _start(self) -> None:
        if self._ended_by:
            return
        self._child = _Child()
        if self._ended_by:
            self._child.forward(self._ended_by)

    @staticmethod
    def _has_exited(process: Popen[bytes]) -> bool:
        """Returns True only once."""
        return process.returncode is None and process.poll() is not None


def _roots() -> list[Path]:
    """Returns the folders to watch.

    On Linux, watchfiles skips the rest of a tree after an unreadable folder, even with `ignore_permission_denied`. So
    each folder beside the path to an unreadable one is a tree of its own.
    """
    errors: list[OSError] = []
    for _ in os.walk(".", onerror=errors.append):
        pass
    above = {each for error in errors if isinstance(error, PermissionError) for each in Path(error.filename).parents}
    return [Path(), *(each for folder in sorted(above) for each in folder.iterdir() if each.is_dir())]
