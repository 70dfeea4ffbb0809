"""Starts, finds, freezes and stops detached operating system processes.

The system reuses process ids, so a process is identified by its id and its start time (`common.system.start_mark`).
Both are checked immediately before a signal is sent. A node's process holds a file lock on its data directory.
"""

import contextlib
import os
import shlex
import signal
import socket
import subprocess
import time
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.services.server.process_file import INHERITED_VARIABLE, PROCESS_NAME, ProcessFile, probe_lock

POLL_SECONDS = 0.01

#: Time that a process may take to exit after SIGKILL, or to pause after SIGSTOP.
KILL_SECONDS_MAX = 10.0

#: Time that a new process may take to write its id to the PROCESS file, the lock file of its data directory.
NAME_SECONDS_MAX = 15.0


@dataclass(frozen=True, slots=True)
class Process:
    pid: int
    #: The start time from the operating system. It distinguishes processes that have the same id.
    started: str
    #: The data directory that the process has locked.
    data_dir: Path

    def is_alive(self) -> bool:
        """Returns True if the process is running and is not a zombie."""
        return start_mark(self.pid) == self.started

    def send(self, signal_number: int) -> None:
        """Sends a signal, unless the process has exited. Raises PermissionError if it belongs to another user."""
        if self.is_alive():
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal_number)

    def freeze(self) -> None:
        """Sends SIGSTOP, and waits until the process has paused or exited. Raises the same errors as `end_all`."""
        self.send(signal.SIGSTOP)
        until = time.monotonic() + KILL_SECONDS_MAX
        while self.is_alive() and not is_frozen(self.pid):
            if time.monotonic() > until:
                raise TimeoutError(f"Process {self.pid} has not paused yet after SIGSTOP; it may be blocked on I/O")
            time.sleep(POLL_SECONDS)

    def wait_end(self, timeout_seconds: float) -> bool:
        """Waits until the process has exited and released its data directory. Returns False on timeout."""
        until = time.monotonic() + timeout_seconds
        # A multithreaded process can appear as a zombie before it has released its file lock, so check the lock too.
        while self.is_alive() or self._holds_lock():
            if time.monotonic() > until:
                return False
            # Collect the exit status if the process is our child.
            with contextlib.suppress(ChildProcessError):
                os.waitpid(self.pid, os.WNOHANG)
            time.sleep(POLL_SECONDS)
        return True

    def _holds_lock(self) -> bool:
        seen = probe_lock(self.data_dir)
        # The lock may already belong to a new process. The start time in the lock file shows whose lock it is.
        return seen.is_held and (seen.record is None or seen.record.started == self.started)


def is_frozen(pid: int) -> bool:
    """Returns True if a signal such as SIGSTOP has paused the process."""
    if not os.path.isdir("/proc/self"):
        listed = subprocess.run(["ps", "-o", "stat=", "-p", str(pid)], capture_output=True, check=False)
        return listed.stdout.strip().startswith(b"T")
    try:
        # The state follows the command name, which is in parentheses and may contain anything. See proc(5).
        return Path(f"/proc/{pid}/stat").read_bytes().rpartition(b")")[2].startswith(b" T")
    except OSError:
        return False


def holder(data_dir: Path) -> Process | None:
    """Returns the process that has locked the data directory, or None. May wait for its id to be written.

    Raises:
        TimeoutError: the directory is locked, but the process cannot be identified.
        OSError: the directory cannot be read.
    """
    until = time.monotonic() + NAME_SECONDS_MAX
    while (seen := probe_lock(data_dir)).is_held:
        if seen.record is not None:
            process = Process(seen.record.pid, seen.record.started, data_dir)
            if process.is_alive():
                return process
            # The process named in the file has exited. Poll until the lock is free or a new process writes its id.
        if time.monotonic() > until - NAME_SECONDS_MAX / 2 and (found := _find_lock_holder(data_dir)):
            return found
        if time.monotonic() > until:
            raise TimeoutError(
                f"An unknown process has locked {data_dir}. Find it with "
                f"`fuser {shlex.quote(str(data_dir / PROCESS_NAME))}`, and stop it manually"
            )
        time.sleep(POLL_SECONDS)
    return None


def _find_lock_holder(data_dir: Path) -> Process | None:
    """Finds the holder of the lock through /proc (Linux only)."""
    path = data_dir / PROCESS_NAME
    # Check twice and keep only processes found both times, because CLI commands also hold the lock briefly.
    found = _lock_holders(path)
    time.sleep(POLL_SECONDS)
    found &= _lock_holders(path)
    found.discard(os.getpid())
    return next((Process(pid, mark, data_dir) for pid in sorted(found) if (mark := start_mark(pid))), None)


def _lock_holders(path: Path) -> set[int]:
    found = set()
    for descriptor in Path("/proc").glob("[0-9]*/fd/*"):
        with contextlib.suppress(OSError):
            if os.path.samestat(os.stat(descriptor), os.stat(path)):
                # proc(5): fdinfo has a line `lock: 1: FLOCK ...`, even if the process only inherited the lock.
                info = Path(*descriptor.parts[:3], "fdinfo", descriptor.name).read_text(encoding="ascii")
                if "FLOCK" in info and "WRITE" in info:
                    found.add(int(descriptor.parts[2]))
    return found


def spawn(
    command: Sequence[str], *, environ: Mapping[str, str], folder: Path, log_path: Path, lock: ProcessFile
) -> None:
    """Starts a detached process in a new session. It inherits `lock` and appends its output to `log_path`.

    Raises:
        OSError: the process cannot be started.
    """
    with open(log_path, "ab") as log:
        child = subprocess.Popen(
            command,
            env={**environ, INHERITED_VARIABLE: str(lock.descriptor)},
            cwd=folder,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,
            pass_fds=(lock.descriptor,),
        )
    # Set a return code, so that Popen does not warn about a child that is never waited for.
    child.returncode = 0


def end_all(processes: Mapping[str, Process], *, grace_seconds: float) -> set[str]:
    """Sends SIGTERM to all processes, then SIGKILL to those still running after `grace_seconds`.

    Waits until all have exited, and returns the names of the killed processes.

    Raises:
        TimeoutError: a process survives SIGKILL, for example because it is blocked on a device.
        PermissionError: a process belongs to another user.
    """
    for process in processes.values():
        process.send(signal.SIGTERM)
        # A frozen process handles SIGTERM only after it has resumed.
        process.send(signal.SIGCONT)
    until = time.monotonic() + grace_seconds
    killed = {name for name, each in processes.items() if not each.wait_end(max(0.0, until - time.monotonic()))}
    kill_all([processes[name] for name in killed])
    return killed


def kill_all(processes: Sequence[Process]) -> None:
    """Sends SIGKILL and waits until the processes have exited. Raises the same errors as `end_all`."""
    for process in processes:
        process.send(signal.SIGKILL)
    until = time.monotonic() + KILL_SECONDS_MAX
    for process in processes:
        if not process.wait_end(max(0.0, until - time.monotonic())):
            raise TimeoutError(f"Process {process.pid} did not exit after SIGKILL; it may be blocked on I/O")


def is_port_free(host: str, port: int) -> bool:
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    with socket.socket(family, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((host, port))
        except OSError:
            return False
    return True
