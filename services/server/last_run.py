"""Records how a node's process ended, for `mufakat status` and for the node's next start.

The file `LAST_RUN` in the data directory holds one JSON record. The node writes it when it starts, and adds the exit
code and the reason when it ends. The record has a fixed size and is overwritten in place, so it can be written even
on a full disk. If the record of an ended process has no reason, the process was killed or crashed.
"""

import contextlib
import os
import re
import time
from pathlib import Path
from typing import Annotated

import msgspec

from mufakat_server.common.clock import wall_us
from mufakat_server.common.system.start_mark import is_of_this_boot

LAST_RUN_NAME = "LAST_RUN"
RECORD_BYTES = 4_096
#: Keeps the record within `RECORD_BYTES`, even if JSON needs six bytes for each character.
REASON_LENGTH_MAX = 600
#: Shells and container engines report the exit code 128 + N for a process that signal N has ended.
SIGNAL_CODE_BASE = 128


class Run(msgspec.Struct, frozen=True, kw_only=True):
    #: The start time of the process, from `common.system.start_mark`.
    started: str
    #: The number of processes that the OOM killer had ended on this host when the node started, if it is known.
    oom_kills: int | None = None
    code: int | None = None
    #: A clause such as "it received SIGTERM". Empty while the process runs.
    reason: str = ""
    #: The wall clock at the end.
    ended_s: Annotated[int, msgspec.Meta(ge=0, lt=2**35)] | None = None

    def ended(self, code: int, reason: str) -> Run:
        shortened = reason[:REASON_LENGTH_MAX].encode(errors="replace").decode()
        return msgspec.structs.replace(self, code=code, reason=shortened, ended_s=wall_us() // 1_000_000)

    @property
    def ended_at(self) -> str | None:
        return None if self.ended_s is None else time.strftime("%Y-%m-%d %H:%M:%S UTC", time.gmtime(self.ended_s))

    def likely_reason(self) -> str:
        """Returns the recorded reason, or else describes the possible causes of the end of the process."""
        if self.reason:
            return self.reason
        if not is_of_this_boot(self.started):
            return "it recorded no reason; since then, its host was restarted or its data was moved to another host"
        causes = "it recorded no reason; possible causes are SIGKILL or a crash of the interpreter"
        now = oom_kills()
        if now is None or self.oom_kills is None:
            return causes
        if now > self.oom_kills:
            return f"{causes}; the kernel has killed a process for lack of memory since the node started (see dmesg)"
        return f"{causes}; the kernel has not killed any process for lack of memory"


def oom_kills() -> int | None:
    """Returns the number of processes that the OOM killer has ended since the boot. Only Linux reports it."""
    try:
        found = re.search(rb"^oom_kill (\d+)$", Path("/proc/vmstat").read_bytes(), re.MULTILINE)
    except OSError:
        return None
    return int(found[1]) if found else None


def load_run(data_dir: Path) -> Run | None:
    """Returns the record, or None if it is missing or unreadable."""
    try:
        with open(data_dir / LAST_RUN_NAME, "rb") as file:
            return msgspec.json.decode(file.read(RECORD_BYTES), type=Run)
    except OSError, ValueError, msgspec.DecodeError, RecursionError:
        return None


def save_run(data_dir: Path, run: Run) -> None:
    """Overwrites the record. Ignores errors, which would otherwise prevent a start or hide the node's real error."""
    with contextlib.suppress(OSError):
        descriptor = os.open(data_dir / LAST_RUN_NAME, os.O_WRONLY | os.O_CREAT, 0o600)
        try:
            os.write(descriptor, msgspec.json.encode(run).ljust(RECORD_BYTES - 1) + b"\n")
        finally:
            os.close(descriptor)
