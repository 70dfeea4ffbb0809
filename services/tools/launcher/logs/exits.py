"""Explains why a node's process has ended, for `mufakat status`.

The best source is the record that a node writes about its run (`services.server.last_run`), or the container engine.
The end of the node's log may also have output of the Python interpreter, for example after a crash or a failed
import.
"""

import re
import signal
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from itertools import takewhile
from pathlib import Path
from typing import Any

from mufakat_cli.output import visible
from mufakat_server.services.server.last_run import SIGNAL_CODE_BASE, load_run
from mufakat_server.services.server.process_file import LockState

from .view import LogLine

#: Number of log lines to search. After a crash, the stacks of all threads follow the line with the cause.
SEARCHED_LINES = 400
#: Maximum length of a quoted line of output.
QUOTED_LENGTH_MAX = 200

_NO_REASON = "its log does not show a reason"
_CRASH = re.compile(r"^Fatal Python error: (.*)", re.MULTILINE)
#: A JSON log record, which may begin in the middle of a line of the interpreter.
_RECORD = re.compile(r'\{".*\}\n')
#: Matches the records that prove that an earlier crash belongs to an earlier process.
_OTHER_RUN = re.compile(r"\bserving\b|previous_run|exit_code")
#: The signals that the interpreter reports after `_CRASH`.
_CRASH_SIGNALS = {
    "Segmentation fault": "SIGSEGV",
    "Aborted": "SIGABRT",
    "Bus error": "SIGBUS",
    "Illegal instruction": "SIGILL",
    "Floating point exception": "SIGFPE",
    "Floating-point exception": "SIGFPE",
}
#: The usual signals by exit code. Containers use the numbers of Linux, which may differ from those of this host.
_CONTAINER_SIGNALS = {137: "SIGKILL", 143: "SIGTERM"}


@dataclass(frozen=True, slots=True)
class Exit:
    """The end of a node's process. `code` and `at` are None if they are unknown."""

    #: A clause such as "it received SIGTERM".
    reason: str
    code: int | None = None
    at: str | None = None

    def __str__(self) -> str:
        when = f" at {self.at}" if self.at else ""
        code = "" if self.code is None else f" with exit code {self.code}"
        return visible(f"ended{when}{code}: {self.reason.removesuffix('.')}.")


def process_exit(data_dir: Path, seen: LockState, log: Sequence[str]) -> Exit | None:
    """Explains why a node outside Docker has ended. Returns None if it stopped cleanly and recorded no reason."""
    run = load_run(data_dir)
    # Ignore the record of an earlier run. A process that ends early, or runs an older release, does not replace it.
    if run is not None and (not seen.started or run.started != seen.started):
        run = None
    if run is not None and run.reason:
        return Exit(run.reason, run.code, run.ended_at)
    if not seen.is_left_behind:
        return None
    if crash := _crash(log):
        return crash
    if seen.was_starting:
        # Such a process has not written a record, but it may have logged an error.
        return Exit(f"it did not finish starting; {_last_words(log)}")
    return Exit(run.likely_reason() if run else "it recorded no reason; possibly SIGKILL or a host restart")


def container_exit(state: Mapping[str, Any], log: Sequence[str]) -> Exit:
    """Explains the end of a container. `state` is the field `State` of `docker inspect`."""
    code = int(state["ExitCode"])
    finished = str(state.get("FinishedAt", ""))
    at = f"{finished[:19].replace('T', ' ')} UTC" if finished.endswith("Z") and finished > "1970" else None
    if state.get("OOMKilled"):
        reason = "the kernel killed it for lack of memory"
    elif state.get("Error"):
        reason = str(state["Error"])
    elif crash := _crash(log):
        reason = crash.reason
    elif code > SIGNAL_CODE_BASE:
        reason = f"it received {_CONTAINER_SIGNALS.get(code, f'signal {code - SIGNAL_CODE_BASE}')}"
    elif (last := _last_record(log)).get("exit_code") == code:
        reason = "; ".join(str(last[name]) for name in ("reason", "error", "advice") if name in last)
    else:
        reason = _last_words(log) if code else "it was stopped"
    return Exit(reason, code, at)


def _output(log: Sequence[str]) -> list[str]:
    """Returns the lines after the last log record, last line first. The interpreter has written them."""
    return [line for line in takewhile(lambda line: not LogLine.of("", line).written, reversed(log)) if line.strip()]


def _crash(log: Sequence[str]) -> Exit | None:
    # Other threads keep logging while one reports its crash. So records may interrupt or follow the report.
    lines = [*takewhile(lambda line: not (LogLine.of("", line).written and _OTHER_RUN.search(line)), reversed(log))]
    causes = _CRASH.findall(_RECORD.sub("", "".join(f"{line}\n" for line in reversed(lines))))
    if not causes:
        return None
    cause = causes[-1]
    # If no signal caused the fatal error, the interpreter ends itself with SIGABRT.
    number = getattr(signal, _CRASH_SIGNALS.get(cause, "SIGABRT"), None)
    return Exit(f"the interpreter crashed ({cause}); the log has its stack", number and SIGNAL_CODE_BASE + number)


def _last_words(log: Sequence[str]) -> str:
    """Quotes the end of the log if it is output of the interpreter or a fatal error."""
    output = _output(log)
    words = output[0].strip() if output else str(_last_record(log).get("error", ""))
    is_reason = output or _last_record(log).get("exit_code")
    return f"its log ends with `{words[:QUOTED_LENGTH_MAX]}`" if words and is_reason else _NO_REASON


def _last_record(log: Sequence[str]) -> dict[str, Any]:
    return (LogLine.of("", log[-1]).fields or {}) if log else {}
