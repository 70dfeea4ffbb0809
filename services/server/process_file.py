"""Manages the lock file that shows which process runs a node on a data directory.

The file is named `PROCESS`. The node locks it with flock, and writes one JSON record (`ProcessRecord`) into it.

Only the lock proves that a node is running; the record does not. The kernel releases the lock when the process ends
for any reason, and a copy of the directory is not locked. When the CLI starts a node, the CLI takes the lock and
the node inherits it. So the lock is held throughout startup, even if the CLI is killed. The record is padded to a
fixed size and is overwritten in place, which also works on a full disk.
"""

import contextlib
import json
import os
import time
from dataclasses import asdict, dataclass
from pathlib import Path
from typing import Any

from mufakat_server.common.system.start_mark import start_mark
from mufakat_server.raft.storage.errors import DataDirectoryInUse
from mufakat_server.services.compat.detection import mark_version0_logs

try:
    import fcntl
except ImportError:  # Windows
    fcntl = None  # type: ignore[assignment]  # mypy expects a module here

PROCESS_NAME = "PROCESS"
#: The environment variable that passes the file descriptor of the inherited lock to a node.
INHERITED_VARIABLE = "MUFAKAT_PROCESS_LOCK"
RECORD_BYTES = 1_024
#: Special values of `pid`. PID_EXITED: the last process exited cleanly. PID_STARTING: a process is starting.
PID_EXITED, PID_STARTING = 0, -1
#: How long to retry taking the lock. A process that only checks the lock (`probe_lock`) also holds it briefly.
TAKE_SECONDS_MAX = 1.0
POLL_SECONDS = 0.01


@dataclass(frozen=True, slots=True)
class ProcessRecord:
    node: str
    #: Always positive in a record that `probe_lock` returns.
    pid: int
    #: The start time of the process, from `common.system.start_mark`.
    started: str


@dataclass(frozen=True, slots=True)
class LockState:
    is_held: bool
    #: Describes the running process if the lock is held, and the crashed process if the lock is free. None if the
    #: record is unreadable, a process is just starting, or the last process exited cleanly.
    record: ProcessRecord | None
    #: A process was started but has not recorded its id.
    was_starting: bool = False
    #: The start time of the last process, even after a clean exit. Empty if it is unknown.
    started: str = ""

    @property
    def is_left_behind(self) -> bool:
        """Whether the last process ended without a clean shutdown."""
        return not self.is_held and (self.record is not None or self.was_starting)


class ProcessFile:
    """A node's lock on its data directory. Use `take_process` or `reserve` to get it."""

    def __init__(self, path: Path, descriptor: int) -> None:
        self.path = path
        #: The open file that holds the lock.
        self.descriptor = descriptor

    def note(self, node: str) -> None:
        """Records that this process runs the node. Raises OSError."""
        pid = os.getpid()
        self._write(ProcessRecord(node, pid, start_mark(pid) or ""))

    def leave(self, started: str = "") -> None:
        """Records a clean exit, and keeps the node id. `started` is the start time of the process. Raises OSError."""
        self._note_instead(PID_EXITED, started)

    def expect(self) -> None:
        """Records that a process is about to start. Raises OSError."""
        self._note_instead(PID_STARTING)

    def is_in_place(self) -> bool:
        """Returns False if the path no longer refers to the locked file, as after the directory was deleted."""
        mine = os.fstat(self.descriptor)
        try:
            return os.path.samestat(mine, os.stat(self.path))
        except OSError:
            return False

    def close(self) -> None:
        """Closes the file. This releases the lock unless another process has inherited it."""
        os.close(self.descriptor)

    def _note_instead(self, pid: int, started: str = "") -> None:
        node = _field(os.pread(self.descriptor, RECORD_BYTES, 0), "node")
        self._write(ProcessRecord(str(node or ""), pid, started))

    def _write(self, record: ProcessRecord) -> None:
        content = json.dumps(asdict(record)).encode().ljust(RECORD_BYTES - 1) + b"\n"
        assert len(content) == RECORD_BYTES
        os.pwrite(self.descriptor, content, 0)


def is_possible() -> bool:
    """Returns whether a node process can run on this platform. Windows has no inheritable file lock."""
    return fcntl is not None


def reserve(directory: Path) -> ProcessFile:
    """Takes the lock for a process that is about to start.

    Raises:
        DataDirectoryInUse: another process holds the lock.
        OSError: the file cannot be created.
    """
    assert fcntl is not None
    directory.mkdir(parents=True, exist_ok=True, mode=0o700)
    path = directory / PROCESS_NAME
    if not path.exists():
        mark_version0_logs(directory)
    descriptor = os.open(path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
    until = time.monotonic() + TAKE_SECONDS_MAX
    try:
        while True:
            try:
                fcntl.flock(descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
                break
            except BlockingIOError:
                if time.monotonic() > until:
                    raise DataDirectoryInUse(f"data directory {directory} is in use by another process") from None
                time.sleep(POLL_SECONDS)
        reserved = ProcessFile(path, descriptor)
        reserved.expect()
    except BaseException:
        os.close(descriptor)
        raise
    return reserved


def take_process(data_dir: str, inherited: str = "") -> ProcessFile:
    """Returns the inherited lock if it is valid, and otherwise takes the lock. Raises like `reserve`.

    Args:
        inherited: the value of `INHERITED_VARIABLE`.
    """
    directory = Path(data_dir).absolute()
    if inherited.isdigit():
        given = ProcessFile(directory / PROCESS_NAME, int(inherited))
        with contextlib.suppress(OSError):
            if given.is_in_place():
                os.set_inheritable(given.descriptor, False)
                return given
    return reserve(directory)


def probe_lock(directory: Path) -> LockState:
    """Returns the state of the lock file in a data directory.

    Raises:
        OSError: the file exists but cannot be opened.
    """
    try:
        descriptor = os.open(directory / PROCESS_NAME, os.O_RDONLY | getattr(os, "O_CLOEXEC", 0))
    except FileNotFoundError, NotADirectoryError:
        return LockState(False, None)
    try:
        content = os.pread(descriptor, RECORD_BYTES, 0)
        was_starting, started = _field(content, "pid") == PID_STARTING, str(_field(content, "started") or "")
        return LockState(not _is_free(descriptor), _decode(content), was_starting, started)
    finally:
        os.close(descriptor)


def _is_free(descriptor: int) -> bool:
    if fcntl is None:
        return True
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    fcntl.flock(descriptor, fcntl.LOCK_UN)
    return True


def _field(content: bytes, name: str) -> Any:
    try:
        return json.loads(content)[name]
    except ValueError, TypeError, KeyError, RecursionError:
        return None


def _decode(content: bytes) -> ProcessRecord | None:
    try:
        record = ProcessRecord(**json.loads(content))
    except ValueError, TypeError, RecursionError:
        return None
    fits = (type(record.node), type(record.pid), type(record.started)) == (str, int, str)
    return record if fits and record.pid > PID_EXITED else None
