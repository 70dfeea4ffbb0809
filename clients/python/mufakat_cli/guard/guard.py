"""The guard: a process between `mufakat lock run` and its command, which stops the command when the lock ends.

    lock run ──socket──> guard ──> command ──> its child processes

`lock run` cannot stop the command if `lock run` itself is killed or suspended. The guard has its own process group,
so it keeps running even if the whole group of `lock run` gets a signal. The guard reacts to these events:

| event | the command and all its descendants get |
|---|---|
| the socket closes, because `lock run` was killed | SIGKILL |
| the lock expires | SIGTERM, and SIGKILL after the grace time |
| a signal ends the command | SIGTERM (unless that signal reached them too), and time to exit until the lock ends |

Each line on the socket is a word and a number. The guard receives `held SECONDS` (the time left on the lock),
`signal NUMBER` (send this signal to the command) and `remaining NUMBER` (send it to processes that outlive the
command). The guard sends `started PID`, `expired 0`, `failed ERRNO` (the command could not be executed) and
`signalled NUMBER` (this signal ended the command). It exits with the exit code of the command.

`mufakat queue run` reuses its guards (see `serve`). A message's visibility timeout then has the role of the lock.

This source runs with `python -S` and without a file (see `starting`), so it imports only the standard library.
"""

import os
import select
import signal
import sys
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from functools import cache

# Importing `typing` would delay each command of `lock run`. Type checkers recognize this name.
TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import NoReturn

#: Signals that `lock run` forwards to the command. SIGINT, SIGHUP and SIGQUIT can also come from a terminal.
FORWARDED_SIGNALS = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP, signal.SIGQUIT)
#: Exit codes for a command that cannot be started, as in shells.
NOT_EXECUTABLE, NOT_FOUND = 126, 127
#: Interval at which the process table is read while processes are ending.
POLL_SECONDS = 0.02
#: Polling interval while waiting for processes that outlive the command. On Linux, SIGCHLD wakes the guard sooner.
SLOW_POLL_SECONDS = 0.5
#: Id of the init process. The guard never signals init or the kernel (id 0), which are ancestors of all processes.
INIT_PID = 1
#: The first argument of a guard that runs its command many times.
SERVE = "serve"
REQUEST_BYTES_MAX = 16_384

#: Options of prctl(2).
_PR_SET_PDEATHSIG, _PR_SET_CHILD_SUBREAPER = 1, 36


@cache
def _load_prctl() -> Callable[..., object] | None:
    if sys.platform == "linux":
        # Python can be built without ctypes. The guard then cannot adopt orphaned processes, as on macOS.
        with suppress(ImportError):
            import ctypes

            function = ctypes.CDLL(None).prctl
            function.argtypes = (ctypes.c_int, *[ctypes.c_ulong] * 4)
            return function
    return None


def _prctl(option: int, value: int) -> None:
    """Sets an option of this process on Linux. Other systems have no such options."""
    if function := _load_prctl():
        function(option, value, 0, 0, 0)


def adopt_orphans() -> None:
    """Makes this process, not init, the new parent of orphaned descendants, so that `descendants` finds them."""
    _prctl(_PR_SET_CHILD_SUBREAPER, 1)


def _processes_by_proc() -> list[tuple[int, int, int]]:
    """Returns `(pid, parent pid, process group)` for each process, except zombies."""
    rows = []
    for name in filter(str.isdecimal, os.listdir("/proc")):
        with suppress(OSError, ValueError), open(f"/proc/{name}/stat", "rb") as file:
            state, parent, group, *more = file.read().rpartition(b")")[2].split()
            # Skip zombies. But a "zombie" with several threads is still running: only its main thread has ended.
            if state != b"Z" or more[14] != b"1":
                rows.append((int(name), int(parent), int(group)))
    return rows


def _processes_by_ps() -> list[tuple[int, int, int]]:
    """Like `_processes_by_proc`, for systems without /proc."""
    # Imported late, because the command waits for the guard's imports.
    import subprocess

    words = ["/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "stat="]
    with subprocess.Popen(words, stdout=subprocess.PIPE, text=True) as ps:
        rows = [line.split() for line in ps.communicate()[0].splitlines()]
    return [(int(row[0]), int(row[1]), int(row[2])) for row in rows if row[3][0] != "Z" and int(row[0]) != ps.pid]


def descendants(known: Collection[int] = (), *, group: int = 0, spared: Collection[int] = ()) -> set[int]:
    """Returns the running descendants of this process.

    Args:
        known: processes that count as descendants even if their parent has changed.
        group: the members of this process group count, too; 0 means no group.
        spared: processes that are left out, with their own descendants.
    """
    if sys.platform == "linux" and not known and not group:
        # A process without children need not read the table, which takes long on a busy host.
        try:
            os.waitid(os.P_ALL, 0, os.WEXITED | os.WNOHANG | os.WNOWAIT)
        except ChildProcessError:
            return set()
    children: dict[int, list[int]] = {}
    pending = []
    for pid, parent, its_group in _processes_by_proc() if sys.platform == "linux" else _processes_by_ps():
        if pid <= INIT_PID:
            continue
        children.setdefault(parent, []).append(pid)
        if parent == os.getpid() or pid in known or (group > INIT_PID and its_group == group):
            pending.append(pid)
    found: set[int] = set()
    while pending:
        pid = pending.pop()
        if pid not in found and pid not in spared:
            found.add(pid)
            pending += children.get(pid, ())
    return found


def _signal_all(pids: Collection[int], number: int) -> set[int]:
    """Sends a signal and returns the processes that received it. Processes of other users do not receive it."""
    reached = set()
    # Signal parents (usually lower ids) first. If a shell's child died first, the shell would start its next command.
    for pid in sorted(pid for pid in pids if pid > INIT_PID):
        with suppress(ProcessLookupError, PermissionError):
            os.kill(pid, number)
            reached.add(pid)
    return reached


def kill_descendants(known: Collection[int] = (), *, group: int = 0, spared: Collection[int] = ()) -> None:
    """Kills the `descendants`, including those that start in the meantime, and returns when all have ended."""
    while known := _signal_all(descendants(known, group=group, spared=spared), signal.SIGKILL):
        # waitpid() works only for children, so the process table is polled.
        time.sleep(POLL_SECONDS)


def _is_in_group(pid: int, group: int) -> bool:
    try:
        return os.getpgid(pid) == group
    except OSError:
        return False


def _execute(
    words: Sequence[str], permission: int, report: Callable[[str, int], None], stdout: int | None
) -> NoReturn:
    """Runs in the forked child: waits for a byte on the pipe `permission`, and then executes the command."""
    code = NOT_EXECUTABLE
    try:
        # Ask the kernel to kill the command if the guard dies. `lock run` may have been killed at the same time.
        _prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        # Restore the default actions. Python ignores these signals, and the command would inherit that.
        for number in (signal.SIGPIPE, signal.SIGXFSZ):
            signal.signal(number, signal.SIG_DFL)
        if stdout is not None:
            os.dup2(stdout, 1)
            os.close(stdout)
        if os.read(permission, 1):
            os.execvp(words[0], list(words))
    except (OSError, ValueError) as error:
        code = NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        report("failed", getattr(error, "errno", 0))
        # Ignore SIGTTOU. Otherwise, printing from a background process group could suspend this process.
        signal.signal(signal.SIGTTOU, signal.SIG_IGN)
        print(f"{words[0]}: {getattr(error, 'strerror', error)}", file=sys.stderr, flush=True)
    finally:
        os._exit(code)


class Guard:
    """Runs one command.

    Args:
        channel: file descriptor of the socket to `lock run`.
        parent: id of `lock run`.
        leads_a_group: the command gets a new process group. Otherwise it runs in the group of `lock run`.
        held_s: remaining time of the lock.
        grace_s: time between SIGTERM and SIGKILL.
    """

    def __init__(self, channel: int, parent: int, leads_a_group: bool, held_s: float, grace_s: float) -> None:
        self._channel = channel
        os.set_inheritable(channel, False)
        self._parent = parent
        self._leads_a_group = leads_a_group
        self._held_until_s = time.monotonic() + held_s
        self._grace_s = grace_s
        #: An incomplete line from the socket.
        self._unread = b""
        self._is_parent_gone = self._was_signalled = False
        #: Process id and process group of the command.
        self._pid = self._group = 0
        #: Exit code of the command, or the negative number of the signal that ended it; None while it runs.
        self._code: int | None = None
        #: Becomes readable when a signal arrives.
        self._wakeup, self._wakeup_writer = os.pipe()

    def run(self, words: Sequence[str], *, waits_for_remaining: bool = True, stdout: int | None = None) -> int:
        """Returns the exit code of the command, or 128 plus the number of the signal that ended it.

        Args:
            waits_for_remaining: if false, processes that outlive a signalled command get only the grace time.
            stdout: the descriptor for the standard output of the command. This method closes it.
        """
        adopt_orphans()
        self._start(words, stdout)
        while self._code is None and self._is_held():
            self._wait(self._held_until_s - time.monotonic())
        if self._code is None or self._is_parent_gone or (self._code < 0 and not waits_for_remaining):
            self._end_all()
        # Stop leftover processes only after a signal. After a normal exit, they may be intended daemons.
        elif self._code < 0 or (self._code and self._was_signalled):
            self._wait_for_remaining(-self._code)
        while self._code is None:
            # Kill the command by its id, because the process table may not list it (a chroot with an empty /proc).
            _signal_all({self._pid}, signal.SIGKILL)
            self._wait(POLL_SECONDS)
        if self._code < 0:
            self._report("signalled", -self._code)
        return self._code if self._code >= 0 else 128 - self._code

    def close(self) -> None:
        """Prepares this process for another `Guard`."""
        signal.set_wakeup_fd(-1)
        for number in FORWARDED_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, signal.SIG_DFL)
        for descriptor in (self._channel, self._wakeup, self._wakeup_writer):
            os.close(descriptor)

    def _start(self, words: Sequence[str], stdout: int | None) -> None:
        # Unblock SIGINT. `lock run` blocked it, so that Ctrl-C causes no traceback while the guard's Python starts.
        if signal.getsignal(signal.SIGINT) is not signal.SIG_IGN:
            signal.signal(signal.SIGINT, signal.SIG_DFL)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGINT})
        signal.signal(signal.SIGCHLD, lambda *_: None)
        permission, writer = os.pipe()
        self._pid = os.fork()
        if not self._pid:
            os.close(writer)
            _execute(words, permission, self._report, stdout)
        if stdout is not None:
            os.close(stdout)
        self._group = self._pid if self._leads_a_group else os.getpgrp()
        if self._leads_a_group:
            with suppress(ProcessLookupError):
                os.setpgid(self._pid, self._pid)
        else:
            # Leave the process group of `lock run`, and also its session. If the guard stayed in the session, the
            # kernel would take it for a shell that can resume the command. Ctrl-Z would then suspend the command
            # even if there is no real shell to resume it.
            os.setsid()
        os.set_blocking(self._wakeup_writer, False)
        signal.set_wakeup_fd(self._wakeup_writer, warn_on_full_buffer=False)
        # Make the first `_wait` return at once: the child may have died before the wakeup pipe was set up.
        signal.raise_signal(signal.SIGCHLD)
        for number in FORWARDED_SIGNALS:
            if signal.getsignal(number) is not signal.SIG_IGN:
                signal.signal(number, self._signal_parent)
        self._report("started", self._pid)
        # Start the command only now, when the guard is outside the process group of `lock run`. Otherwise one
        # SIGKILL to that group could kill both the guard and `lock run`, and leave the command running.
        os.write(writer, b"!")
        os.close(writer)
        os.close(permission)

    def _is_held(self) -> bool:
        """Returns True if `lock run` is alive and holds the lock. Notifies `lock run` if the lock has expired."""
        if time.monotonic() >= self._held_until_s:
            self._report("expired", 0)
            return False
        return not self._is_parent_gone

    def _wait_for_remaining(self, ended_by: int) -> None:
        """Asks the processes that outlive the command to stop, and waits. Kills them if the lock ends first."""
        # Do not signal a process twice, because many programs then abort their graceful shutdown. A signal from a
        # terminal has already reached the whole process group.
        is_from_terminal = ended_by in FORWARDED_SIGNALS and ended_by != signal.SIGTERM
        is_group_signalled = self._was_signalled if self._leads_a_group else is_from_terminal
        left = descendants(group=self._own_group)
        signalled = {pid for pid in left if is_group_signalled and _is_in_group(pid, self._group)}
        _signal_all(left - signalled, signal.SIGTERM)
        while left and self._is_held():
            self._wait(min(self._held_until_s - time.monotonic(), SLOW_POLL_SECONDS))
            left = descendants(left, group=self._own_group)
        if left:
            self._end_all()

    @property
    def _own_group(self) -> int:
        """The group that contains only processes of the command; 0 if there is none."""
        return self._group if self._leads_a_group else 0

    def _end_all(self) -> None:
        group = self._own_group
        left = descendants(group=group)
        if not self._is_parent_gone:
            left = _signal_all(left, signal.SIGTERM)
        until_s = time.monotonic() + self._grace_s
        while left and not self._is_parent_gone and time.monotonic() < until_s:
            self._wait(POLL_SECONDS)
            left = descendants(left, group=group)
        kill_descendants(left, group=group)

    def _wait(self, seconds: float) -> None:
        """Waits up to `seconds` for a line from `lock run` or for a signal, and handles it."""
        watched = [self._wakeup] if self._is_parent_gone else [self._wakeup, self._channel]
        ready = select.select(watched, [], [], max(seconds, 0.0))[0]
        if self._wakeup in ready:
            os.read(self._wakeup, 4096)
        if self._channel in ready:
            self._read()
        with suppress(ChildProcessError):
            # Adopted processes are reaped here, too.
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                if ended[0] == self._pid and self._code is None:
                    self._code = os.waitstatus_to_exitcode(ended[1])

    def _read(self) -> None:
        try:
            data = os.read(self._channel, 1 << 16)
        except ConnectionResetError:
            data = b""
        self._is_parent_gone = not data
        *lines, self._unread = (self._unread + data).split(b"\n")
        for word, number in map(bytes.split, lines):
            if word == b"held":
                self._held_until_s = time.monotonic() + float(number)
            elif self._code is not None:
                _signal_all(descendants(group=self._own_group), int(number))
            elif word == b"signal":
                self._was_signalled = True
                with suppress(ProcessLookupError, PermissionError):
                    (os.killpg if self._leads_a_group else os.kill)(self._pid, int(number))

    def _report(self, word: str, number: int) -> None:
        with suppress(ConnectionError):
            os.write(self._channel, f"{word} {number}\n".encode())

    def _signal_parent(self, number: int, _frame: object) -> None:
        """Forwards a signal to `lock run`. A command that signals its parent process means to reach `lock run`."""
        if os.getppid() == self._parent:
            with suppress(ProcessLookupError):
                os.kill(self._parent, number)


def serve(descriptor: int, parent: int, grace_s: float, words: Sequence[str]) -> int:
    """Runs the command once for each request on a control socket. Returns the exit code for this process.

    A request is `SECONDS NAME=VALUE...` with null bytes as separators. Its file descriptors are the socket for
    this run, standard input, and optionally standard output.
    The guard confirms a request with one byte, and later sends the exit code as one byte. If the command leaves a
    process running, the guard exits with that code instead. Otherwise a later run could kill that process.
    """
    # Imported late, because `lock run` does not need it.
    import socket

    no_input = os.dup(0)
    with socket.socket(fileno=descriptor) as control, suppress(ConnectionError):
        control.set_inheritable(False)
        while (received := socket.recv_fds(control, REQUEST_BYTES_MAX, 3))[0]:
            request, (channel, stdin, *stdout) = received[:2]
            held_s, *variables = request.split(b"\0")
            control.send(b"!")
            os.environb.update(each.partition(b"=")[::2] for each in variables)
            os.dup2(stdin, 0)
            os.close(stdin)
            guard = Guard(channel, parent, True, float(held_s), grace_s)
            code = guard.run(words, waits_for_remaining=False, stdout=stdout[0] if stdout else None)
            with suppress(ChildProcessError):
                os.waitpid(-1, os.WNOHANG)
                return code
            guard.close()
            os.dup2(no_input, 0)
            control.send(bytes([code]))
    # Never return 0 here: if a request is open, `queue run` would acknowledge its message.
    return NOT_EXECUTABLE


def main(arguments: Sequence[str]) -> int:
    if arguments[0] == SERVE:
        _, control, parent, grace_s, *words = arguments
        return serve(int(control), int(parent), float(grace_s), words)
    channel, parent, leads, held_s, grace_s, *words = arguments
    return Guard(int(channel), int(parent), leads == "True", float(held_s), float(grace_s)).run(words)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
