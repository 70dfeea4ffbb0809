"""Tests services/tools/launcher/logs/view.py and tail.py, which merge and format the logs of several nodes."""

import io
import json
import os
import re

import pytest

from mufakat_server.services.tools.launcher.logs.tail import TAIL_BYTES, LogTail
from mufakat_server.services.tools.launcher.logs.view import LogLine, LogView, by_time, wants_colours
from tests.windows_drive import imitate_windows_drive


def raw(second: float, event: str, **fields: object) -> str:
    seconds = f"{second:09.6f}" if second % 1 else f"{int(second):02d}"
    shared = {"timestamp": f"2026-11-27T23:11:{seconds}Z", "level": "info", "logger": "raft.node"}
    return json.dumps({**shared, "event": event, **fields})


def rendered(line: str, node_id: str = "node1", **options: bool) -> str:
    return LogView(["node1", "queue2"], **options).render(LogLine.of(node_id, line))


@pytest.mark.parametrize(
    ("logs", "shown"),
    [
        # A timestamp without a fraction must sort correctly: `02Z` is before `02.5Z`.
        ({"a": [raw(2, "2"), raw(3, "4")], "b": [raw(1, "1"), raw(2.5, "3")]}, ["1", "2", "3", "4"]),
        # A plain line, such as a traceback, stays after the previous record of its node.
        ({"a": [raw(1, "2"), "its end", raw(3, "4")], "b": ["1", raw(2, "3")]}, ["1", "2", "its end", "3", "4"]),
        # The lines of one node keep their order even if its clock was set back.
        ({"a": [raw(9, "2"), raw(1, "3")], "b": [raw(5, "1")]}, ["1", "2", "3"]),
    ],
)
def test_lines_of_all_nodes_are_sorted_by_time(logs, shown):
    assert shown == [line.fields["event"] if line.fields else line.raw for line in by_time(logs)]


@pytest.mark.parametrize(
    ("line", "shown"),
    [
        (
            raw(2.123456, "peer unreachable", level="warning", peer="node2", node="node1", tries=3, why="no route"),
            '2026-11-27 23:11:02.123 node1   warning   peer unreachable  peer=node2 tries=3 why="no route"',
        ),
        (
            raw(1, "failed", exception="Traceback (most recent call last):\n  line"),
            "2026-11-27 23:11:01.000 node1   info      failed\n    Traceback (most recent call last):\n      line",
        ),
        ("Fatal Python error: {x}", f"{'':23} node1   Fatal Python error: {{x}}"),
        ("{broken", f"{'':23} node1   {{broken"),
        # Logs contain queue names, so terminal escape sequences must be escaped.
        (
            raw(1, "queue \x1b[2Jpurged", odd="a\x9bb"),
            '2026-11-27 23:11:01.000 node1   info      queue \\u001b[2Jpurged  odd="a\\u009bb"',
        ),
    ],
)
def test_line_shows_time_node_level_event_and_fields(line, shown):
    assert rendered(line) == shown
    # JSON output includes the node and is never coloured.
    told = json.loads(rendered(line, as_json=True, colours=True))
    assert told["node"] == "node1" and told["event"]


def test_colours_do_not_change_the_text():
    plain, painted = (rendered(raw(1, "x", level="error", a=1), colours=each) for each in (False, True))

    assert painted != plain == re.sub("\033\\[\\d*m", "", painted)


class Terminal(io.StringIO):
    def isatty(self) -> bool:
        return True


def test_colours_need_a_terminal_and_respect_no_color():
    assert wants_colours(Terminal(), {})
    assert not wants_colours(io.StringIO(), {})
    assert not wants_colours(Terminal(), {"NO_COLOR": "1"})
    assert not wants_colours(Terminal(), {"TERM": "dumb"})


def test_characters_that_the_terminal_cannot_encode_are_escaped():
    output = io.BytesIO()
    stream = io.TextIOWrapper(output, encoding="ascii")

    LogView(["a"], stream=stream).show([LogLine.of("a", raw(1, "x", who="Jürgen"))])

    assert b"who=J\\xfcrgen" in output.getvalue()


# Reading a log file


def test_last_lines_include_the_rotated_file(tmp_path):
    """Right after a rotation, the new file is almost empty."""
    path = tmp_path / "node.log"
    path.with_name("node.log.1").write_text("1\n2\n3\n")
    path.write_text("4\n")

    assert LogTail(path).last_lines(3) == ["2", "3", "4"]
    assert LogTail(path).last_lines(1) == ["4"]
    assert LogTail(path).last_lines(0) == []
    assert LogTail(tmp_path / "nowhere").last_lines(3) == []


def test_last_lines_returns_the_requested_number_of_complete_lines(tmp_path):
    path = tmp_path / "node.log"
    line = "x" * 1000
    path.write_text(f"{line}\n" * (6 * TAIL_BYTES // 1000))

    for count in (10, 1_000, 1_500):
        tail = LogTail(path)
        assert tail.last_lines(count) == [line] * count
        assert tail.new_lines() == []


def test_new_lines_returns_each_complete_line_once(tmp_path):
    path = tmp_path / "node.log"
    tail = LogTail(path)
    nothing = tail.last_lines(5) + tail.new_lines()
    found = []
    with open(path, "a", buffering=1) as log:
        for piece in ("a\nb", "c", "\nd\n"):
            log.write(piece)
            log.flush()
            found.append(tail.new_lines())

    assert nothing == []
    assert found == [["a"], [], ["bc", "d"]]


@pytest.mark.parametrize("drive", ["Linux", "Windows"])
def test_rotation_loses_no_line(tmp_path, monkeypatch, drive):
    if drive == "Windows":
        imitate_windows_drive(monkeypatch.setattr)
    path = tmp_path / "node.log"
    path.write_text("1\n")
    tail = LogTail(path)
    found = tail.last_lines(5)

    with open(path, "a") as log:
        log.write("2\nlast words")
    os.replace(path, path.with_name("node.log.1"))
    found += tail.new_lines()
    path.write_text("3\n")
    found += tail.new_lines()
    with open(path, "a") as log:
        log.write("4\n")
    found += tail.new_lines()

    assert found == ["1", "2", "last words", "3", "4"]


def test_truncated_file_is_read_from_the_start(tmp_path):
    path = tmp_path / "node.log"
    path.write_text("1\n2\n")
    tail = LogTail(path)
    tail.last_lines(5)

    path.write_text("3\n")

    assert tail.new_lines() == ["3"]
