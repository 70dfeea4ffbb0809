"""Tests log formatting (common/telemetry/logs.py) and log files (common/telemetry/log_file.py), including rotation
and a full disk."""

import errno
import io
import json
import logging
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from mufakat_server.common.telemetry.log_file import LogFile
from mufakat_server.common.telemetry.logs import (
    AUDIT_LOGGER,
    SPARSE_KINDS_MAX,
    SparseLog,
    configure_audit_log,
    configure_logs,
    get_logger,
    reopen_log_file,
)
from tests.helpers import ManualClock
from tests.windows_drive import imitate_windows_drive


@pytest.fixture(autouse=True)
def root_logger_as_before() -> Iterator[None]:
    root = logging.getLogger()
    handlers, level = root.handlers[:], root.level
    yield
    for handler in root.handlers:
        if handler not in handlers:
            handler.close()
    root.handlers[:] = handlers
    root.setLevel(level)


def test_logs_are_json_lines_unless_the_stream_is_a_terminal():
    """Libraries log in the same format. An exception and its traceback are one line."""
    stream = io.StringIO()
    configure_logs(stream=stream, node="node1")

    get_logger("raft.node").info("elected", term=7)
    logging.getLogger("aiohttp.server").warning("odd %s", "request")
    get_logger("x").error("failed", exc_info=ZeroDivisionError("by zero"))

    own, library, failure = map(json.loads, stream.getvalue().splitlines())
    assert own.items() >= {"node": "node1", "event": "elected", "term": 7, "level": "info"}.items()
    assert (own["logger"], own["timestamp"][-1]) == ("raft.node", "Z")
    assert library.items() >= {"node": "node1", "event": "odd request", "logger": "aiohttp.server"}.items()
    assert "ZeroDivisionError: by zero" in failure["exception"]


def test_an_existing_logger_follows_a_later_configuration():
    """Modules create their loggers at import time."""
    early = get_logger("early")
    stream = io.StringIO()
    configure_logs(stream=stream, level="warning")

    early.info("unheard")
    early.warning("heard")

    assert [json.loads(line)["event"] for line in stream.getvalue().splitlines()] == ["heard"]


def test_the_text_format_overrides_terminal_detection():
    stream = io.StringIO()
    configure_logs(stream=stream, format="text")

    get_logger("x").info("elected", term=7)

    assert "term=7" in stream.getvalue()
    assert not stream.getvalue().startswith("{")


def test_repeated_warnings_are_rate_limited_and_counted():
    """A client that is rejected a thousand times per second must not fill the disk."""
    lines: list[tuple[str, dict]] = []
    logger = SimpleNamespace(warning=lambda event, **fields: lines.append((event, fields)))
    clock = ManualClock(0)
    sparse = SparseLog(logger, lambda: clock.now_ms / 1000)

    for _ in range(100):
        sparse.warning("refused", "malformed", address="a")
    sparse.warning("refused", "slow", address="b")
    clock.advance(10_000)
    sparse.warning("refused", "malformed", address="c")

    assert lines == [
        ("refused", {"address": "a"}),
        ("refused", {"address": "b"}),
        ("refused", {"address": "c", "left_out": 99}),
    ]


def test_the_rate_limiter_tracks_a_bounded_number_of_kinds():
    logger = SimpleNamespace(warning=lambda event, **fields: None)
    sparse = SparseLog(logger)

    for number in range(10 * SPARSE_KINDS_MAX):
        sparse.warning("refused", str(number))

    assert len(sparse._kinds) <= SPARSE_KINDS_MAX


# Log files


def events(path: Path) -> list[str]:
    return [json.loads(line)["event"] for line in path.read_text().splitlines()]


def test_the_log_rotates_and_keeps_one_older_file(tmp_path: Path) -> None:
    """The files use at most twice the size limit, and no line is split."""
    path = tmp_path / "node.log"
    configure_logs(file=str(path), file_bytes_max=4_096, node="node1")

    for number in range(200):
        get_logger("x").info("line", number=number)

    older, newer = path.with_name("node.log.1"), path
    assert sorted(each.name for each in tmp_path.iterdir()) == ["node.log", "node.log.1"]
    assert all(0 < each.stat().st_size <= 4_096 for each in (older, newer))
    numbers = [json.loads(line)["number"] for each in (older, newer) for line in each.read_text().splitlines()]
    assert numbers == list(range(numbers[0], 200))


def test_the_audit_log_is_separate_json_and_rotates_like_the_log(tmp_path: Path, monkeypatch) -> None:
    for name, value in (("handlers", []), ("propagate", True), ("level", 0)):
        monkeypatch.setattr(logging.getLogger(AUDIT_LOGGER), name, value)
    log, audit = tmp_path / "node.log", tmp_path / "audit"
    configure_logs(level="error", format="text", file=str(log))
    configure_audit_log(str(audit), file_bytes_max=4_096, node="node1")

    for number in range(60):
        get_logger(AUDIT_LOGGER).info("audit", number=number)
    audit.rename(tmp_path / "moved")
    reopen_log_file()
    get_logger(AUDIT_LOGGER).info("audit", number=60)

    lines = [line for name in ("audit.1", "moved", "audit") for line in (tmp_path / name).read_text().splitlines()]
    assert [json.loads(line)["number"] for line in lines] == list(range(61))
    assert (log.read_text(), len(audit.read_text().splitlines())) == ("", 1)


def test_a_file_that_cannot_be_opened_fails_immediately(tmp_path: Path) -> None:
    with pytest.raises(FileNotFoundError):
        configure_logs(file=str(tmp_path / "nowhere" / "node.log"))


PRINTING = """
import os, sys
from mufakat_server.common.telemetry.logs import configure_logs, get_logger
from tests.windows_drive import imitate_windows_drive
if sys.argv[2] == "Windows":
    imitate_windows_drive()
configure_logs(file=sys.argv[1], file_bytes_max=4096)
for number in range(200):
    get_logger("x").info("line", number=number)
    print("printed", number, flush=True)
    os.write(2, b"written\\n")
"""


@pytest.mark.long
@pytest.mark.parametrize(("shares", "drive"), [(True, "Linux"), (False, "Linux"), (True, "Windows")])
def test_stdout_and_stderr_follow_the_log_through_rotation(tmp_path: Path, shares: bool, drive: str) -> None:
    """Crash output of the interpreter must appear in the current log file, not in a rotated file. Output that was
    not directed to the log file is unaffected."""
    path = tmp_path / "node.log"
    output = path if shares else tmp_path / "terminal"

    with open(output, "ab") as stream:
        subprocess.run(
            [sys.executable, "-c", PRINTING, str(path), drive],
            stdout=stream,
            stderr=stream,
            check=True,
            timeout=60,
            cwd=Path(__file__).parents[2],
        )

    lines = path.read_text().splitlines()
    if shares:
        assert lines[-2:] == ["printed 199", "written"]
        assert path.with_name("node.log.1").stat().st_size <= 4_096 + 100
    else:
        assert all(line.startswith("{") for line in lines)
        assert len(output.read_text().splitlines()) == 400


@pytest.mark.parametrize("drive", ["Linux", "Windows"])
def test_a_renamed_log_file_is_reopened_as_soon_as_that_is_possible(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, drive: str
) -> None:
    """`logrotate` renames the file and may then compress it."""
    if drive == "Windows":
        imitate_windows_drive(monkeypatch.setattr)
    path, renamed = tmp_path / "node.log", tmp_path / "node.log-1"
    configure_logs(file=str(path))
    get_logger("x").info("before")
    os.replace(path, renamed)

    path.mkdir()
    reopen_log_file()
    path.rmdir()
    reopen_log_file()
    get_logger("x").info("after")

    assert events(renamed) == ["before", "cannot reopen the log file; logging continues in the old file"]
    assert events(path) == ["log file reopened", "after"]


class Disk:
    """Replaces `os.write` with a version that fails with ENOSPC after `room` bytes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.room = 1 << 40
        self._write = os.write
        monkeypatch.setattr(os, "write", self.write)

    def write(self, descriptor: int, data: bytes) -> int:
        if self.room == 0:
            raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
        written = self._write(descriptor, data[: self.room])
        self.room -= written
        return written


def test_a_full_disk_only_loses_log_lines(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    """Logging raises no exception and prints no traceback. Later, the log reports the number of lost lines."""
    path = tmp_path / "node.log"
    configure_logs(file=str(path), file_bytes_max=1 << 20)
    logger = get_logger("x")
    disk = Disk(monkeypatch)
    logger.info("before")

    disk.room = 20
    for _ in range(5):
        logger.info("lost")
    disk.room = 1 << 40
    logger.info("after")
    logger.info("later")

    lines = path.read_text().splitlines()
    assert json.loads(lines[0])["event"] == "before"
    assert len(lines[1]) == 20
    lost, after, later = (json.loads(line) for line in lines[2:])
    assert lost["event"] == "5 lines of this log were lost: writing to the disk failed"
    assert (after["event"], later["event"]) == ("after", "later")
    assert capfd.readouterr() == ("", "")


def test_a_file_that_cannot_be_rotated_keeps_growing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No line may be lost if the folder becomes read-only."""
    path = tmp_path / "node.log"
    configure_logs(file=str(path), file_bytes_max=4_096)

    def refuse(*arguments: object) -> None:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    monkeypatch.setattr(os, "replace", refuse)
    for _ in range(200):
        get_logger("x").info("line")

    assert events(path) == ["line"] * 200


def test_a_broken_stream_is_ignored(capfd: pytest.CaptureFixture[str]) -> None:
    """This happens when the terminal is closed or the reader of a pipe exits."""

    class Gone(io.StringIO):
        def write(self, text: str) -> None:
            raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE))

    configure_logs(stream=Gone())

    get_logger("x").info("unheard")

    assert capfd.readouterr() == ("", "")


def test_a_formatting_error_does_not_raise(tmp_path: Path, capfd: pytest.CaptureFixture[str]) -> None:
    """The error is printed to stderr, as with the standard handlers of `logging`."""
    handler = LogFile(str(tmp_path / "node.log"), bytes_max=0)

    handler.emit(logging.makeLogRecord({"msg": "%d", "args": ("no number",)}))
    handler.close()

    assert "Logging error" in capfd.readouterr().err
