"""Merges the logs of several nodes by time, and prints them as text or JSON.

    2026-11-27 23:11:02.123 node1  warning  peer unreachable  peer=node2
                            node1           Fatal Python error: Aborted

A line that is not a JSON object, such as interpreter output, is printed unchanged after the node's previous line.
Terminal control characters in fields are escaped, because fields can contain text from clients.
"""

import json
import sys
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from datetime import UTC, datetime
from typing import Any, TextIO

from mufakat_cli.output import visible

#: Sorts before every timestamp.
_NEVER = datetime.min.replace(tzinfo=UTC)

#: Fields that are not printed as name=value, because they have their own column or are hidden.
_COLUMNS = frozenset({"timestamp", "level", "event", "node", "logger", "exception"})

_LEVEL_WIDTH = len("critical")
_TIME_WIDTH = len("2026-11-27 23:11:02.123")

_RESET, _DIM, _CYAN = "\033[0m", "\033[2m", "\033[36m"
_LEVEL_COLOURS = {
    "debug": _DIM,
    "info": "\033[32m",
    "warning": "\033[33m",
    "error": "\033[31m",
    "critical": "\033[1;31m",
}


@dataclass(frozen=True, slots=True)
class LogLine:
    node_id: str
    raw: str
    #: The parsed line, or None if it is not a JSON object.
    fields: dict[str, Any] | None
    #: The timestamp of the line, if it has one.
    written: datetime | None

    @classmethod
    def of(cls, node_id: str, raw: str) -> LogLine:
        fields = _object(raw)
        stamp = fields.get("timestamp") if fields is not None else raw.partition(" ")[0]
        return cls(node_id, raw, fields, _time(stamp))


def by_time(logs: Mapping[str, Sequence[str]]) -> list[LogLine]:
    """Merges the lines of all nodes in time order. Each node's lines keep their order, even if its clock jumped."""
    placed = []
    for node_id, raws in logs.items():
        latest = _NEVER
        for raw in raws:
            line = LogLine.of(node_id, raw)
            latest = max(latest, line.written or latest)
            placed.append((latest, line))
    placed.sort(key=lambda each: each[0])
    return [line for _, line in placed]


def wants_colours(stream: TextIO, environ: Mapping[str, str]) -> bool:
    return stream.isatty() and not environ.get("NO_COLOR") and environ.get("TERM") != "dumb"


class LogView:
    """Formats and prints log lines.

    Args:
        node_ids: the ids that determine the width of the node column.
        as_json: print one JSON object per line, including the node id.
        stream: defaults to standard output.
    """

    def __init__(
        self, node_ids: Iterable[str], *, as_json: bool = False, colours: bool = False, stream: TextIO | None = None
    ) -> None:
        self._node_width = max(map(len, node_ids), default=0)
        self._as_json = as_json
        self._colours = colours
        self._stream = stream or sys.stdout

    def show(self, lines: Iterable[LogLine]) -> None:
        """Prints the lines. Raises BrokenPipeError if the reader has closed the pipe."""
        encoding = self._stream.encoding or "utf-8"
        for line in lines:
            text = self.render(line)
            print(text.encode(encoding, "backslashreplace").decode(encoding), file=self._stream)
        self._stream.flush()

    def render(self, line: LogLine) -> str:
        """Formats one log line. The result has several lines if it includes a traceback."""
        if self._as_json:
            return _as_json(line)
        fields = line.fields
        node = self._painted(_CYAN, line.node_id.ljust(self._node_width))
        if fields is None:
            return f"{' ' * _TIME_WIDTH} {node}  {line.raw}"
        level = str(fields.get("level", ""))
        further = " ".join(
            f"{self._painted(_DIM, _shown(name) + '=')}{_shown(value)}"
            for name, value in fields.items()
            if name not in _COLUMNS
        )
        columns = (
            f"{self._painted(_DIM, _clock(line.written))} {node}",
            self._painted(_LEVEL_COLOURS.get(level, ""), _shown(level).ljust(_LEVEL_WIDTH)),
            visible(str(fields.get("event", ""))),
            *((further,) if further else ()),
        )
        return "\n".join(("  ".join(columns), *_traceback(fields)))

    def _painted(self, colour: str, text: str) -> str:
        return f"{colour}{text}{_RESET}" if self._colours and colour else text


def _object(raw: str) -> dict[str, Any] | None:
    if not raw.startswith("{"):
        return None
    try:
        value = json.loads(raw)
    except ValueError, RecursionError:
        return None
    return value if isinstance(value, dict) else None


def _time(stamp: Any) -> datetime | None:
    try:
        time = datetime.fromisoformat(stamp)
    except TypeError, ValueError:
        return None
    return time if time.tzinfo is not None else time.replace(tzinfo=UTC)


def _clock(time: datetime | None) -> str:
    if time is None:
        return " " * _TIME_WIDTH
    return time.astimezone(UTC).replace(tzinfo=None).isoformat(" ", "milliseconds")


def _as_json(line: LogLine) -> str:
    if line.fields is None:
        return json.dumps({"node": line.node_id, "event": line.raw})
    if line.fields.get("node") == line.node_id:
        return line.raw
    return json.dumps({**line.fields, "node": line.node_id})


def _shown(value: Any) -> str:
    """Formats a field value: a single word is unchanged, and anything else becomes JSON."""
    if isinstance(value, str) and value and value.isprintable() and " " not in value and '"' not in value:
        return value
    return visible(json.dumps(value, ensure_ascii=False))


def _traceback(fields: Mapping[str, Any]) -> list[str]:
    return [f"    {visible(line)}" for line in str(fields.get("exception", "")).splitlines()]
